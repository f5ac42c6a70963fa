//! A backup that succeeds can be restored without the cluster's disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::ensure;
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use tristream_blackbox::clusters::secured;
use tristream_blackbox::command;

use super::{Expected, STREAM, contents, options, put, read_all, run, secret_file, start};

const KEY_FILE_VARIABLE: &str = "TRISTREAM_STORAGE_KEY_FILE";

/// Creates an encrypted stream with some records.
async fn fill(cluster: &Cluster) -> anyhow::Result<Expected> {
    let client = secured::sdk(cluster, ZONES[0])?;
    sdk::create_stream(&client, STREAM, 3).await?;
    start(&client, "alias/aws/kinesis").await?;

    let mut expected = Expected::new();
    for number in 0..20 {
        let name = format!("{number:02}");
        put(&client, &name).await?;
        expected.push((name, true));
    }
    Ok(expected)
}

async fn lose_everything(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.stop().await?;
    Ok(fs::remove_dir_all(cluster.data_dir())?)
}

async fn check_every_node(cluster: &Cluster, expected: &Expected) -> anyhow::Result<()> {
    for zone in ZONES {
        admin::wait_whole(&cluster.kinesis(zone)?, PROCESS_LIMIT).await?;
        ensure!(read_all(&secured::sdk(cluster, zone)?).await? == *expected, "{zone}");
    }
    Ok(())
}

fn key_file(cluster: &Cluster) -> PathBuf {
    cluster.data_dir().join("secrets/storage-key")
}

/// The line of a key file that is the key.
fn key_of(file: &Path) -> anyhow::Result<String> {
    let text = fs::read_to_string(file)?;
    Ok(String::from_iter(text.lines().filter(|line| !line.starts_with('#'))))
}

fn holds(dir: &Path, key: &str) -> anyhow::Result<bool> {
    let mut files = Vec::new();
    contents(dir, &mut files)?;
    Ok(files.iter().any(|file| memchr::memmem::find(file, key.as_bytes()).is_some()))
}

async fn attempt(cluster: &Cluster, line: &str) -> anyhow::Result<Output> {
    command::output(&mut cluster.tristream(line), PROCESS_LIMIT).await
}

fn asks_for_a_choice(output: &Output) -> bool {
    let said = String::from_utf8_lossy(&output.stderr);
    !output.status.success() && said.contains("--storage-key include") && said.contains("kept")
}

/// The drill for nodes that share a secrets directory, in which they have generated the key. A
/// secured cluster has encrypted its records before it got its secret, so it needs both.
async fn drill(as_compose: bool, is_secured: bool) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options { as_compose, ..Options::default() }).await?;
    let elsewhere = tempfile::tempdir()?;
    let [backup, secret] = ["backup", "secret"].map(|it| elsewhere.path().join(it));
    let data_dir = cluster.data_dir();
    let key = key_of(&key_file(&cluster))?;
    let expected = fill(&cluster).await?;

    let mut restore = format!("restore {} --data-dir {}", backup.display(), data_dir.display());
    // The tools of Compose have this flag as a variable.
    let mut flags = String::new();
    if as_compose {
        flags = format!(" --secrets {}/secrets", data_dir.display());
        restore += &format!("/az-a --az az-a{flags}");
    }
    if is_secured {
        run(&cluster, &format!("secure{flags}")).await?;
        fs::copy(secret_file(&cluster), &secret)?;
        restore += &format!(" --secret-file {}", secret.display());
    }

    run(&cluster, &format!("backup {}{flags}", backup.display())).await?;
    run(&cluster, &format!("backup {} --verify", backup.display())).await?;
    ensure!(holds(&backup, &key)? != is_secured, "only a secret seals the key");
    lose_everything(&mut cluster).await?;

    run(&cluster, &restore).await?;
    cluster.up().await?;
    check_every_node(&cluster, &expected).await?;

    // Still nobody has a copy, so the next backup needs no flag either.
    let next = elsewhere.path().join("next");
    let said = run(&cluster, &format!("backup {} --json{flags}", next.display())).await?;
    ensure!(!said.contains(r#""included_storage_key_ids":[]"#), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_alone_restores_an_open_cluster_of_up() -> anyhow::Result<()> {
    drill(false, false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_and_the_secret_restore_a_secured_cluster_of_up() -> anyhow::Result<()> {
    drill(false, true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_alone_restores_an_open_cluster_of_compose() -> anyhow::Result<()> {
    drill(true, false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_and_the_secret_restore_a_secured_cluster_of_compose() -> anyhow::Result<()> {
    drill(true, true).await
}

/// The drill for nodes that were started one by one, with the operator's own key.
async fn drill_of_three_processes(is_secured: bool) -> anyhow::Result<()> {
    let elsewhere = tempfile::tempdir()?;
    let [backup, key, secrets] = ["backup", "key", "secrets"].map(|it| elsewhere.path().join(it));
    fs::write(&key, "5a".repeat(32))?;
    let key_path: &str = key.display().to_string().leak();

    let mut cluster = Cluster::start(Options::default()).await?;
    let data_dir = cluster.data_dir();
    let settings_of = |zone| fs::read(data_dir.join(zone).join("node.toml"));
    let settings = ZONES.map(settings_of);
    cluster.stop().await?;
    fs::remove_dir_all(data_dir.join("secrets"))?;
    cluster.use_variables(vec![(KEY_FILE_VARIABLE, key_path)]);
    cluster.start_by_hand().await?;
    let expected = fill(&cluster).await?;

    let mut flags = String::new();
    let mut restore =
        format!("restore {} --az az-a --data-dir {}/az-a", backup.display(), data_dir.display());
    if is_secured {
        flags = format!(" --secrets {}", secrets.display());
        run(&cluster, &format!("secure{flags}")).await?;
        restore += &format!(" --secret-file {}", secrets.display());
    }

    run(&cluster, &format!("backup {}{flags}", backup.display())).await?;
    ensure!(!holds(&backup, &key_of(&key)?)?, "the operator's key is in the backup");
    lose_everything(&mut cluster).await?;

    run(&cluster, &format!("{restore} --storage-key-file {key_path}")).await?;
    for (zone, settings) in ZONES.into_iter().zip(settings) {
        fs::create_dir_all(data_dir.join(zone))?;
        fs::write(data_dir.join(zone).join("node.toml"), settings?)?;
    }
    if is_secured {
        // The test's clients take the root key from there too.
        fs::rename(&secrets, data_dir.join("secrets"))?;
        let secret_path: &str = secret_file(&cluster).display().to_string().leak();
        let secret = ("TRISTREAM_SECRET_FILE", secret_path);
        cluster.use_variables(vec![(KEY_FILE_VARIABLE, key_path), secret]);
    }
    cluster.start_by_hand().await?;
    check_every_node(&cluster, &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_and_the_operators_key_restore_three_open_nodes() -> anyhow::Result<()> {
    drill_of_three_processes(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_and_the_operators_keys_restore_three_secured_nodes() -> anyhow::Result<()> {
    drill_of_three_processes(true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_of_unknown_origin_fails_the_backup_until_the_operator_chooses() -> anyhow::Result<()>
{
    let mut cluster = Cluster::start(Options::default()).await?;
    let key = key_of(&key_file(&cluster))?;
    fs::write(key_file(&cluster), &key)?;
    let backup = tempfile::tempdir()?;
    let back_up = format!("backup {}", backup.path().display());
    let verify = format!("{back_up} --verify");

    run(&cluster, &back_up).await?;
    let expected = fill(&cluster).await?;
    for line in [&back_up, &verify] {
        let output = attempt(&cluster, line).await?;
        ensure!(asks_for_a_choice(&output), "`{line}`: {output:?}");
    }

    run(&cluster, &format!("{back_up} --storage-key kept")).await?;
    run(&cluster, &verify).await?;
    ensure!(!holds(backup.path(), &key)?);

    run(&cluster, &format!("{back_up} --storage-key include")).await?;
    run(&cluster, &back_up).await?;
    lose_everything(&mut cluster).await?;

    let data_dir = cluster.data_dir();
    let source = backup.path().display();
    run(&cluster, &format!("restore {source} --data-dir {}", data_dir.display())).await?;
    cluster.up().await?;
    check_every_node(&cluster, &expected).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_generated_key_that_cannot_be_read_fails_the_backup() -> anyhow::Result<()> {
    let cluster = Cluster::start(Options::default()).await?;
    fill(&cluster).await?;
    let elsewhere = tempfile::tempdir()?;

    let mut back_up = cluster.tristream(&format!("backup {}/backup", elsewhere.path().display()));
    back_up.env("TRISTREAM_UP_DIR", elsewhere.path());
    let output = command::output(&mut back_up, PROCESS_LIMIT).await?;

    ensure!(asks_for_a_choice(&output), "{output:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_gets_the_key_only_by_choice() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let url = archive.path().display().to_string();
    let mut cluster = Cluster::start(options(&["--archive", &url])).await?;
    let key = key_of(&key_file(&cluster))?;
    let expected = fill(&cluster).await?;

    let output = attempt(&cluster, "backup").await?;
    ensure!(asks_for_a_choice(&output), "{output:?}");
    run(&cluster, "backup --storage-key kept").await?;
    ensure!(!holds(archive.path(), &key)?);

    run(&cluster, "backup --storage-key include").await?;
    run(&cluster, "backup").await?;
    lose_everything(&mut cluster).await?;

    run(&cluster, &format!("restore {url} --adopt --data-dir {}", cluster.data_dir().display()))
        .await?;
    cluster.use_up_arguments(&[]);
    cluster.up().await?;
    check_every_node(&cluster, &expected).await
}
