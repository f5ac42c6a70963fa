//! After a disaster, backups and archives keep what the cluster has lost, and refused data
//! directories stay refused.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::process::Command;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT as LIMIT};
use tristream_blackbox::command;

const LOST: [&str; 2] = ["az-a", "az-b"];
/// A node that still runs after this time was not refused.
const REFUSAL_LIMIT: Duration = Duration::from_secs(30);

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

/// Runs a command that must fail with `words`, and returns its last message.
async fn refusal(cluster: &Cluster, line: &str, words: &str) -> anyhow::Result<String> {
    let output = command::output(&mut cluster.tristream(line), REFUSAL_LIMIT).await?;
    let said = command::tail(&String::from_utf8_lossy(&output.stderr), 1);
    ensure!(!output.status.success(), "`{line}` succeeds");
    ensure!(said.contains(words), "`{line}` does not say {words:?}: {said}");
    Ok(said)
}

/// A path beside the cluster's data.
fn beside(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.data_dir().with_file_name(name)
}

fn node(dir: &Path) -> String {
    format!("node --config {}", dir.join("node.toml").display())
}

async fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    command::stdout(Command::new("cp").arg("-R").arg(from).arg(to), LIMIT).await.map(drop)
}

/// Exchanges two directories.
fn swap(one: &Path, other: &Path) -> anyhow::Result<()> {
    let between = one.with_extension("swapped");
    for (from, to) in [(one, &*between), (other, one), (&between, other)] {
        fs::rename(from, to)?;
    }
    Ok(())
}

async fn put(cluster: &Cluster, stream: &str, count: usize) -> anyhow::Result<()> {
    let lines = beside(cluster, "lines");
    fs::write(&lines, String::from_iter((0..count).map(|number| format!("{number}\n"))))?;
    run(cluster, &format!("put {stream} --file {}", lines.display())).await.map(drop)
}

async fn create(cluster: &Cluster, stream: &str, records: usize) -> anyhow::Result<()> {
    run(cluster, &format!("stream create {stream} --shards 1 --wait")).await?;
    put(cluster, stream, records).await
}

async fn count(cluster: &Cluster, stream: &str) -> anyhow::Result<usize> {
    let line = format!("tail {stream} --from trim-horizon --no-follow --raw");
    Ok(run(cluster, &line).await?.lines().count())
}

/// All nodes have 30 records of `orders`. Then az-c stops and misses 50 more, a split, and the
/// stream `late` with 20.
async fn with_lagging_node(options: Options) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(options).await?;
    create(&cluster, "orders", 30).await?;
    admin::wait("all replicas to have everything", LIMIT, async || {
        let groups = admin::view(&cluster.kinesis("az-a")?).await?.groups;
        let is_whole = |it: &admin::Group| it.replicas.iter().filter(|it| it.lag == 0).count() == 3;
        Ok(groups.iter().all(is_whole).then_some(()))
    })
    .await?;
    cluster.terminate("az-c").await?;
    // These are more entries than a recovery adds to the shard's log.
    for _ in 0..25 {
        put(&cluster, "orders", 1).await?;
    }
    run(&cluster, "stream split orders 0 --wait").await?;
    put(&cluster, "orders", 25).await?;
    create(&cluster, "late", 20).await?;
    Ok(cluster)
}

/// Loses az-a and az-b, whose directories move [`beside`] the cluster's, and recovers from az-c
/// onto two empty nodes.
async fn recover(cluster: &mut Cluster) -> anyhow::Result<()> {
    for zone in LOST {
        cluster.kill(zone).await?;
        let dir = cluster.data_dir().join(zone);
        let away = beside(cluster, zone);
        if away.exists() {
            fs::remove_dir_all(&away)?;
        }
        fs::rename(&dir, &away)?;
        fs::create_dir(&dir)?;
        for name in ["node.toml", "archive.toml"].iter().filter(|it| away.join(it).exists()) {
            fs::copy(away.join(name), dir.join(name))?;
        }
    }
    if !cluster.is_running("az-c") {
        cluster.restart("az-c")?;
    }
    LOST.iter().try_for_each(|zone| cluster.join(zone))?;
    admin::wait("both empty nodes to wait", LIMIT, async || {
        let plan: Value =
            serde_json::from_str(&run(cluster, "recover az-a az-b --dry-run --json").await?)?;
        Ok((plan["replaced"].as_array().map(Vec::len) == Some(2)).then_some(()))
    })
    .await?;
    run(cluster, "recover az-a az-b --yes").await?;
    for address in cluster.addresses() {
        admin::wait_whole(&address, LIMIT).await?;
    }
    Ok(())
}

/// Runs the `tristream restore` that `message` advises, and checks that the new cluster has all 100
/// records.
async fn advice_gets_the_records_back(message: &str) -> anyhow::Result<()> {
    let advice = message.split('`').find(|part| part.starts_with("tristream restore "));
    let advice = advice.with_context(|| format!("no restore is advised: {message}"))?;
    let mut new = Cluster::start(Options::default()).await?;
    new.stop().await?;
    fs::remove_dir_all(new.data_dir())?;
    let line = advice.replace("NEW_DIR", &new.data_dir().to_string_lossy());
    run(&new, line.trim_start_matches("tristream ")).await?;
    new.up().await?;
    for address in new.addresses() {
        admin::wait_whole(&address, LIMIT).await?;
    }
    let counts = (count(&new, "orders").await?, count(&new, "late").await?);
    ensure!(counts == (80, 20), "`{advice}` restores {counts:?}");
    Ok(())
}

fn names(dir: &Path) -> anyhow::Result<BTreeSet<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_backup_is_never_updated_across_a_recovery() -> anyhow::Result<()> {
    let mut cluster = with_lagging_node(Options::default()).await?;
    backups(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn backups(cluster: &mut Cluster) -> anyhow::Result<()> {
    let first = beside(cluster, "first");
    let second = beside(cluster, "second");
    let backup = |dir: &Path| format!("backup {}", dir.display());
    run(cluster, &backup(&first)).await?;
    let files = names(&first)?;
    recover(cluster).await?;
    ensure!(count(cluster, "orders").await? == 30);
    // After a restart the sealed shard is dormant, and its node no longer notices that the backup
    // has more entries.
    cluster.stop().await?;
    cluster.up().await?;
    let said = refusal(cluster, &backup(&first), "was recovered").await?;
    ensure!(names(&first)? == files, "the refused backup was changed");
    advice_gets_the_records_back(&said).await?;

    // The new history is backed up as usual, until the next recovery.
    run(cluster, &backup(&second)).await?;
    create(cluster, "later", 1).await?;
    run(cluster, &backup(&second)).await?;
    recover(cluster).await?;
    refusal(cluster, &backup(&second), "was recovered").await?;
    let metadata = files.iter().find(|name| name.starts_with("0-0-")).context("no metadata")?;
    fs::remove_file(first.join(metadata))?;
    refusal(cluster, &backup(&first), "was recovered").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_partial_backup_is_not_replaced_by_one_from_a_lagging_node() -> anyhow::Result<()> {
    let mut cluster = with_lagging_node(Options::default()).await?;
    let backup = format!("backup {}", beside(&cluster, "backup").display());
    admin::wait("az-a to have everything", LIMIT, async || {
        let groups = admin::view(&cluster.kinesis("az-a")?).await?.groups;
        let is_whole = |it: &admin::Group| it.replicas.iter().all(|it| it.node == 3 || it.lag == 0);
        Ok(groups.iter().all(is_whole).then_some(()))
    })
    .await?;
    // The next heartbeat tells az-a that all of that is committed.
    let line =
        format!("--from trim-horizon --no-follow --raw --endpoint {}", cluster.peer("az-a")?);
    run(&cluster, &format!("tail late {line}")).await?;
    cluster.terminate("az-b").await?;
    refusal(&cluster, &backup, "the backup is partial").await?;
    let files = names(&beside(&cluster, "backup"))?;
    cluster.kill("az-a").await?;
    cluster.restart("az-c")?;
    cluster.wait_serving("az-c").await?;
    refusal(&cluster, &backup, "have older metadata").await?;
    ensure!(names(&beside(&cluster, "backup"))? == files, "the refused backup was changed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_backup_is_not_updated_by_a_cluster_that_was_reset() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    let data = cluster.data_dir();
    let older = beside(&cluster, "older");
    let [of_stream, of_records] =
        ["stream", "records"].map(|name| format!("backup {}", beside(&cluster, name).display()));
    create(&cluster, "orders", 1).await?;
    cluster.stop().await?;
    copy(&data, &older).await?;
    cluster.up().await?;
    for _ in 0..20 {
        put(&cluster, "orders", 1).await?;
    }
    run(&cluster, &of_records).await?;
    create(&cluster, "late", 1).await?;
    run(&cluster, "stream delete orders").await?;
    run(&cluster, &of_stream).await?;
    cluster.stop().await?;
    swap(&data, &older)?;
    cluster.up().await?;

    // The backup and the cluster have no shard in common.
    let lost_stream = refusal(&cluster, &of_stream, "reset to older data").await;
    // The shard is sealed before the end of the backup's copy, and is dormant after the restart.
    run(&cluster, "stream split orders 0 --wait").await?;
    cluster.stop().await?;
    cluster.up().await?;
    let lost_records = refusal(&cluster, &of_records, "reset to older data").await;
    ensure!(lost_stream.is_ok() && lost_records.is_ok(), "{lost_stream:?}\n{lost_records:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn an_archive_keeps_what_a_recovery_has_lost_until_it_is_released() -> anyhow::Result<()> {
    let archive = tempfile::tempdir()?;
    let flags = format!("--archive {} --archive-history 1s", archive.path().display());
    let up_arguments = flags.split(' ').map(str::to_owned).collect();
    let mut cluster = with_lagging_node(Options { up_arguments, ..Options::default() }).await?;
    archives(&mut cluster, archive.path()).await.with_context(|| cluster.last_words())
}

async fn archives(cluster: &mut Cluster, archive: &Path) -> anyhow::Result<()> {
    let write_point = async |cluster: &Cluster| {
        let point: Value = serde_json::from_str(&run(cluster, "backup --json").await?)?;
        anyhow::Ok(archive.join(point["cluster"].as_str().context("no prefix")?).join("points"))
    };
    let has_points = |dir: &Path| names(dir).is_ok_and(|names| !names.is_empty());
    let old = write_point(cluster).await?;
    recover(cluster).await?;
    // A sweep has ended when the next one deletes a point.
    for _ in 0..2 {
        let newest = names(&write_point(cluster).await?)?.pop_last().context("no point")?;
        admin::wait("a sweep", LIMIT, async || {
            Ok((!write_point(cluster).await?.join(&newest).exists()).then_some(()))
        })
        .await?;
    }
    ensure!(has_points(&old), "the restore points from before the recovery were deleted");
    let status = run(cluster, "status").await?;
    advice_gets_the_records_back(&status).await?;

    let released = status.split_whitespace().find(|word| word.ends_with("/released"));
    fs::write(released.with_context(|| format!("no release is advised: {status}"))?, "")?;
    admin::wait("the release to take effect", LIMIT, async || {
        write_point(cluster).await?;
        Ok((!has_points(&old) && !run(cluster, "status").await?.contains("/released"))
            .then_some(()))
    })
    .await?;
    ensure!(count(cluster, "orders").await? >= 30);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn nodes_that_were_given_up_stay_refused_and_say_how_to_get_their_records()
-> anyhow::Result<()> {
    let mut cluster = with_lagging_node(Options::default()).await?;
    given_up(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn given_up(cluster: &mut Cluster) -> anyhow::Result<()> {
    recover(cluster).await?;
    let [a, b] = LOST.map(|zone| cluster.data_dir().join(zone));
    for (zone, dir) in LOST.iter().zip([&a, &b]) {
        cluster.terminate(zone).await?;
        swap(dir, &beside(cluster, zone))?;
        refusal(cluster, &node(dir), "was replaced by").await?;
    }
    cluster.terminate("az-c").await?;
    let start_a = node(&a);
    let start_b = node(&b);
    let words = "recovered without it";
    let (said, _) =
        tokio::try_join!(refusal(cluster, &start_a, words), refusal(cluster, &start_b, words))?;
    ensure!(!said.contains("delete"), "{said}");
    advice_gets_the_records_back(&said).await?;

    // The old directory of az-a rejoins, and replaces the node that the recovery had admitted.
    swap(&b, &beside(cluster, "az-b"))?;
    cluster.restart("az-b")?;
    cluster.restart("az-c")?;
    let mut rejoin = cluster.tristream(&format!("{start_a} --rejoin"));
    let mut rejoined = rejoin.stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    admin::wait_whole(&cluster.kinesis("az-a")?, LIMIT).await?;
    rejoined.kill().await?;
    cluster.restart("az-a")?;
    admin::wait_whole(&cluster.kinesis("az-a")?, LIMIT).await?;
    cluster.terminate("az-a").await?;

    swap(&a, &beside(cluster, "az-a"))?;
    refusal(cluster, &start_a, "Keep it until").await?;
    cluster.stop().await?;
    refusal(cluster, &start_a, "Keep it until").await?;

    // What the rejoin has set aside is a data directory too.
    fs::copy(a.join("node.toml"), beside(cluster, "az-a/set-aside/node.toml"))?;
    swap(&a, &beside(cluster, "az-a/set-aside"))?;
    refusal(cluster, &start_a, words).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_copy_stays_refused_without_a_witness() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    let original = cluster.data_dir().join("az-c");
    let second = beside(&cluster, "second");
    cluster.terminate("az-c").await?;
    copy(&original, &second).await?;
    cluster.restart("az-c")?;
    admin::wait_whole(&cluster.kinesis("az-c")?, LIMIT).await?;
    let mut settings: toml::Table = toml::from_str(&fs::read_to_string(second.join("node.toml"))?)?;
    settings.insert("data_dir".to_owned(), second.to_string_lossy().as_ref().into());
    settings.retain(|key, _| !key.starts_with("tls_"));
    for port in ["peer_listen", "kinesis_listen"] {
        settings.insert(port.to_owned(), "127.0.0.1:0".into());
    }
    fs::write(second.join("node.toml"), toml::to_string(&settings)?)?;
    refusal(&cluster, &node(&second), "is a copy").await?;
    cluster.stop().await?;
    let said = refusal(&cluster, &node(&second), "is a copy").await?;

    // Without the file that the message names, only the peers decide again.
    fs::remove_file(said.rsplit(' ').next().unwrap_or_default())?;
    swap(&original, &second)?;
    fs::copy(second.join("node.toml"), original.join("node.toml"))?;
    cluster.restart("az-c")?;
    cluster.wait_serving("az-c").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_behind_a_cut_link_is_not_given_up() -> anyhow::Result<()> {
    let up_arguments = vec!["--enable-faults".to_owned(), "--stream=orders:1".to_owned()];
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    run(&cluster, "fault partition --az az-a --from az-b --for 5m").await?;
    cluster.wipe("az-c").await?;
    cluster.join("az-c")?;
    // Until the empty node responds, the command fails for the lack of a second zone.
    admin::wait("the objection of az-b", LIMIT, async || {
        refusal(&cluster, "recover az-b az-c --dry-run", "az-b is running").await.map(Some)
    })
    .await
    .map(drop)
}
