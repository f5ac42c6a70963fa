//! Advice about data directories that are refused.

use std::fs;
use std::path::Path;

use tristream_blackbox::clusters::processes::ZONES;

use super::*;

/// Kills a cluster, and cuts off the logs of these nodes after the record of `keep_a_record`.
async fn with_shortened_logs(flags: &str, zones: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = start(flags).await?;
    keep_a_record(&cluster).await?;
    for _ in 0..5 {
        put_lines(&cluster, 2, 10_000).await?;
    }
    run(&cluster, "moves --wait").await?;
    cluster.kill_all().await?;
    for zone in zones {
        let files = fs::read_dir(cluster.data_dir().join(zone).join("log"))?.flatten();
        let segments =
            files.map(|it| it.path()).filter(|it| it.extension() == Some("seg".as_ref()));
        let segment = segments.max().context("no segment")?;
        let later =
            memchr::memmem::find(&fs::read(&segment)?, b"laterlater").context("no record")?;
        fs::File::options().write(true).open(segment)?.set_len(later as u64)?;
        // Each node judges its log alone, so that `up` knows of all of them whenever it starts.
        let message = refusal(&cluster, &node(&cluster, zone)).await?;
        ensure!(message.contains("is stale"), "{message}");
    }
    Ok(cluster)
}

fn node(cluster: &Cluster, zone: &str) -> String {
    format!("node --config {}/{zone}/node.toml", cluster.data_dir().display())
}

/// What `up` prints when it fails, without the logs of the nodes that the test harness appends.
async fn failed_up(cluster: &mut Cluster) -> anyhow::Result<String> {
    let error = cluster.up().await.err().context("`up` succeeds")?.to_string();
    Ok(error.split("\n--- data/").next().unwrap_or_default().to_owned())
}

/// Runs a restore, and then the cluster that it has written, on the ports of the old one.
async fn restores(cluster: &mut Cluster, restore: &str) -> anyhow::Result<()> {
    let up = advised(&run(cluster, restore).await?, "up --data-dir")?;
    let data = cluster.data_dir();
    let new = up.rsplit(' ').next().unwrap_or_default();
    fs::rename(&data, data.with_file_name("old"))?;
    fs::rename(new, &data)?;
    cluster.use_up_arguments(&["--no-worker"]);
    cluster.up().await?;
    serves(cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn with_three_shortened_logs_up_advises_a_restore() -> anyhow::Result<()> {
    let mut cluster = with_shortened_logs("--secure", &ZONES).await?;
    let restore = advised(&failed_up(&mut cluster).await?, "restore")?;
    cluster.use_up_arguments(&["--rejoin", "az-a"]);
    let message = failed_up(&mut cluster).await?;
    ensure!(advised(&message, "restore")? == restore, "{message}");
    ensure!(!message.contains("`tristream up` with --rejoin"), "{message}");
    restores(&mut cluster, &restore).await
}

#[tokio::test(flavor = "multi_thread")]
async fn with_three_shortened_logs_a_node_advises_a_restore() -> anyhow::Result<()> {
    let mut cluster = with_shortened_logs("", &ZONES).await?;
    let line = node(&cluster, "az-b");
    let restore = advised(&refusal(&cluster, &line).await?, "restore")?;
    let mut detailed = cluster.tristream(&format!("{line} --detailed-exit-status"));
    ensure!(command::output(&mut detailed, LIMIT).await?.status.code() == Some(81));

    let mut rejoin = cluster.tristream(&format!("{line} --rejoin"));
    let mut rejoin = rejoin.stderr(std::process::Stdio::null()).kill_on_drop(true).spawn()?;
    let waits = readiness(&cluster, "az-b", "tristream restore").await?;
    ensure!(advised(&waits, "restore")? == restore, "{waits}");
    rejoin.kill().await?;
    let new = cluster.data_dir().with_file_name("new");
    restores(&mut cluster, &restore.replace("NEW_DIR", &new.to_string_lossy())).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn with_two_shortened_logs_up_advises_a_recovery() -> anyhow::Result<()> {
    let mut cluster = with_shortened_logs("", &["az-a", "az-b"]).await?;
    let message = failed_up(&mut cluster).await?;
    let data = cluster.data_dir();
    ensure!(
        message.contains(&format!("Move {0}/az-a and {0}/az-b elsewhere", data.display())),
        "{message}"
    );
    for zone in ["az-a", "az-b"] {
        fs::rename(data.join(zone), data.with_file_name(zone))?;
    }
    cluster.launch()?;
    let notice = up_says(&cluster, "both lack their data").await?;
    let flags = notice.split("To reach this cluster, add").nth(1).and_then(|it| it.lines().next());
    // The operator takes longer than `up` waits for a cluster that needs no recovery.
    up_says(&cluster, "still waiting").await?;
    let recover =
        format!("{} --yes{}", advised(&notice, "recover az")?, flags.context("no flags")?);
    let recovered = run(&cluster, &recover).await?;
    cluster.wait_up().await?;
    follow(&cluster, &recovered, "moves --wait").await?;
    serves(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_directory_without_its_log_rejoins_and_an_empty_one_joins() -> anyhow::Result<()> {
    let mut cluster = start("").await?;
    keep_a_record(&cluster).await?;
    cluster.stop().await?;
    fs::remove_dir_all(cluster.data_dir().join("az-b/log"))?;
    let message = failed_up(&mut cluster).await?;
    let flags = message.split("`tristream up` with ").nth(1).and_then(|it| it.lines().next());
    cluster.use_up_arguments(&Vec::from_iter(flags.context(message.clone())?.split(' ')));
    cluster.up().await?;
    follow(&cluster, &up_says(&cluster, "sets its data aside").await?, "moves").await?;
    run(&cluster, "moves --wait").await?;

    cluster.wipe("az-c").await?;
    let message = refusal(&cluster, &node(&cluster, "az-c")).await?;
    ensure!(message.contains("start with --join"), "{message}");
    cluster.join("az-c")?;
    cluster.wait_ready("az-c").await?;
    run(&cluster, "moves --wait").await?;
    cluster.kill("az-a").await?;
    serves(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_node_is_backed_up_instead_of_restored() -> anyhow::Result<()> {
    let mut cluster = start("").await?;
    keep_a_record(&cluster).await?;
    let data = cluster.data_dir();
    let restore = |from: &Path| {
        format!("restore {} --data-dir {}", from.display(), data.with_file_name("new").display())
    };
    let message = refusal(&cluster, &restore(&data.join("az-a"))).await?;
    let backup = data.with_file_name("backup");
    run(&cluster, &format!("{} {}", advised(&message, "backup")?, backup.display())).await?;

    // An interrupted backup has no manifest, and an interrupted restore no log.
    fs::remove_file(backup.join("manifest-000001"))?;
    let message = refusal(&cluster, &restore(&backup)).await?;
    run(&cluster, &format!("{} {}", advised(&message, "backup")?, backup.display())).await?;
    cluster.stop().await?;
    run(&cluster, &restore(&backup)).await?;
    let new = data.with_file_name("new").join("az-a");
    fs::remove_dir_all(new.join("log"))?;
    fs::copy(data.join("az-a/node.toml"), new.join("node.toml"))?;
    advised(
        &refusal(&cluster, &format!("node --config {}/node.toml", new.display())).await?,
        "restore",
    )?;
    fs::remove_file(new.join("node.toml"))?;
    restores(&mut cluster, &restore(&backup)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_an_archive_is_backed_up_without_a_directory() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let archive = dir.path().join("archive");
    fs::create_dir(&archive)?;
    let cluster = start(&format!("--archive {}", archive.display())).await?;
    keep_a_record(&cluster).await?;
    let backup = format!("backup {}", dir.path().join("backup").display());
    let message = says("restore point", async || refusal(&cluster, &backup).await).await?;
    follow(&cluster, &message, "backup").await?;
    run(&cluster, &format!("restore {} --verify", archive.display())).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_with_a_missing_or_damaged_segment_is_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(Options::default(), |settings| {
        let log = toml::Table::from_iter([("segment_bytes".to_owned(), (1 << 20).into())]);
        settings.insert("log".to_owned(), log.into());
    })
    .await?;
    keep_a_record(&cluster).await?;
    put_lines(&cluster, 12, 500_000).await?;
    for (zone, is_missing) in [("az-b", true), ("az-c", false)] {
        run(&cluster, "moves --wait").await?;
        cluster.kill(zone).await?;
        let files = fs::read_dir(cluster.data_dir().join(zone).join("log"))?.flatten();
        let mut segments = Vec::from_iter(
            files.map(|it| it.path()).filter(|it| it.extension() == Some("seg".as_ref())),
        );
        segments.sort();
        let second = segments.get(1).context("only one segment")?;
        if is_missing {
            fs::remove_file(second)?
        } else {
            fs::write(second, vec![7; 1 << 20])?
        }
        let message = refusal(&cluster, &node(&cluster, zone)).await?;
        ensure!(message.contains("opening the log"), "{message}");
        empty(&cluster, zone)?;
        cluster.join(zone)?;
        cluster.wait_ready(zone).await?;
    }
    run(&cluster, "moves --wait").await?;
    cluster.kill("az-a").await?;
    serves(&cluster).await
}

/// Deletes everything but the settings of a node that has stopped.
fn empty(cluster: &Cluster, zone: &str) -> anyhow::Result<()> {
    let dir = cluster.data_dir().join(zone);
    let settings = fs::read(dir.join("node.toml"))?;
    fs::remove_dir_all(&dir)?;
    fs::create_dir(&dir)?;
    Ok(fs::write(dir.join("node.toml"), settings)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_names_every_file_of_a_data_directory() -> anyhow::Result<()> {
    let mut cluster = start("--secure").await?;
    keep_a_record(&cluster).await?;
    cluster.stop().await?;
    let page = fs::read_to_string(inventory::root().join("docs/operating/deploy.md"))?;
    let mut unnamed = Vec::new();
    for file in fs::read_dir(cluster.data_dir().join("az-a"))?.flatten() {
        let slash = if file.path().is_dir() { "/" } else { "" };
        let name = format!("`{}{slash}`", file.file_name().display());
        unnamed.extend((!page.contains(&name)).then_some(name));
    }
    ensure!(unnamed.is_empty(), "deploy.md must say whether these may be removed: {unnamed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn without_the_first_three_nodes_the_others_are_started_and_recovered() -> anyhow::Result<()>
{
    let mut cluster = start("--nodes 6").await?;
    keep_a_record(&cluster).await?;
    cluster.stop().await?;
    let data = cluster.data_dir();
    let mut survivors = Vec::new();
    let mut peers = Vec::new();
    ZONES.iter().try_for_each(|zone| fs::remove_dir_all(data.join(zone)))?;
    let message = failed_up(&mut cluster).await?;
    for name in ZONES.map(|zone| format!("{zone}-2")) {
        let file = data.join(&name).join("node.toml");
        let mut node = cluster.tristream(&advised(&message, "node --config")?);
        survivors
            .push(node.arg(&file).stderr(std::process::Stdio::null()).kill_on_drop(true).spawn()?);
        let settings: toml::Table = fs::read_to_string(file)?.parse()?;
        let mut nodes = settings["nodes"].as_array().into_iter().flatten();
        let own = nodes.find(|it| it.get("name").and_then(toml::Value::as_str) == Some(&name));
        peers.push(own.and_then(|it| it["peer"].as_str()).context("no address")?.to_owned());
    }
    let endpoint = format!("--endpoint {}", peers.join(","));
    let recover = format!("{} az-a az-b az-c {endpoint}", advised(&message, "recover")?);
    says("May be lost", async || run(&cluster, &format!("{recover} --dry-run")).await).await?;
    run(&cluster, &format!("{recover} --yes")).await?;
    says("", async || run(&cluster, &format!("put orders again {endpoint}")).await).await.map(drop)
}
