//! Real processes are drained, lose their data directories and are replaced, through the commands
//! of an operator.

#![allow(clippy::print_stdout)]

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::process::Command;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;
use tristream_blackbox::runs::replace::{self, Report, Settings};

const LIMIT: Duration = Duration::from_secs(120);

async fn under_load(settings: Settings) -> anyhow::Result<Report> {
    let settings = Settings { shards: 3, producers: 2, ..settings };
    let report = replace::run(&settings, &|words| println!("{words}")).await?;
    ensure!(report.is_clean(), "{report:#?}");
    Ok(report)
}

async fn start(flags: &[&str]) -> anyhow::Result<Cluster> {
    let up_arguments = flags.iter().map(|flag| (*flag).to_owned()).collect();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    run(&cluster, "stream create orders --shards 3 --wait").await?;
    run(&cluster, "put orders kept").await?;
    Ok(cluster)
}

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

async fn prints(cluster: &Cluster, line: &str, words: &str) -> anyhow::Result<()> {
    let printed = run(cluster, line).await?;
    ensure!(printed.contains(words), "`{line}` does not print {words:?}: {printed}");
    Ok(())
}

async fn refuses(cluster: &Cluster, line: &str, words: &str) -> anyhow::Result<()> {
    let why = run(cluster, line).await.err().with_context(|| format!("`{line}` succeeds"))?;
    ensure!(why.to_string().contains(words), "`{line}` does not say {words:?}: {why}");
    Ok(())
}

/// All nodes are whole, `zone` has the node with this id, and the first record is still there.
async fn is_replaced(cluster: &Cluster, zone: &str, id: u64) -> anyhow::Result<()> {
    prints(cluster, "moves --wait", "all nodes have every replica").await?;
    let node = admin::wait_id(&cluster.kinesis(zone)?, zone, LIMIT).await?;
    ensure!(node == id, "{zone} has node {node}");
    prints(cluster, "tail orders --from trim-horizon --no-follow --raw", "kept\n").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn all_nodes_are_replaced_in_turn_during_splits_and_no_put_fails() -> anyhow::Result<()> {
    let report = under_load(Settings { nodes: 3, split: true, ..Settings::default() }).await?;
    ensure!(report.replaced.iter().map(|it| it.node).eq([4, 5, 6]), "{report:#?}");
    ensure!(report.splits > 3, "{report:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn with_the_settings_of_compose_nodes_restart_in_turn_and_one_is_replaced()
-> anyhow::Result<()> {
    let settings = Settings { nodes: 1, restart: true, compose: true, ..Settings::default() };
    let report = under_load(settings).await?;
    ensure!((report.drains, report.replaced[0].node) == (3, 4), "{report:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_is_drained_only_while_the_others_can_do_without_it() -> anyhow::Result<()> {
    let mut cluster = start(&[]).await?;
    drains(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn drains(cluster: &mut Cluster) -> anyhow::Result<()> {
    refuses(cluster, "drain az-x", "az-a (1), az-b (2), az-c (3)").await?;
    refuses(cluster, "fault wipe az-b", "--enable-faults").await?;
    let drained: Value = serde_json::from_str(&run(cluster, "drain 2 --for 1h --json").await?)?;
    ensure!(
        drained["az"] == "az-b" && drained["drained_seconds"].as_u64() > Some(600),
        "{drained}"
    );
    let view = admin::view(&cluster.kinesis("az-b")?).await?;
    ensure!(view.groups.iter().all(|group| group.leader != Some(2)), "{view:?}");
    prints(cluster, "status", "az-b is drained for another").await?;
    refuses(cluster, "drain az-a", "`tristream drain az-b --end`").await?;
    run(cluster, "drain az-b --end").await?;
    cluster.kill("az-c").await?;
    refuses(cluster, "drain az-a --timeout 1s", "az-c does not respond").await?;
    refuses(cluster, "moves --wait --timeout 1s", "az-c does not respond").await?;
    let status = run(cluster, "status").await?;
    ensure!(!status.contains("drained"), "{status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_wiped_node_comes_back_at_the_rate_that_the_operator_sets() -> anyhow::Result<()> {
    let (cluster, other) =
        tokio::try_join!(start(&["--enable-faults"]), start(&["--enable-faults"]))?;
    let mixed = format!("fault wipe az-b --endpoint {}", other.peer("az-a")?);
    refuses(&cluster, &mixed, "correct --endpoint or --data-dir").await?;
    drop(other);
    wipes(&cluster).await.with_context(|| cluster.last_words())
}

async fn wipes(cluster: &Cluster) -> anyhow::Result<()> {
    // At the lowest rate, these take more than a minute.
    let lines = cluster.data_dir().join("lines");
    fs::write(&lines, ("x".repeat(500_000) + "\n").repeat(160))?;
    run(cluster, "stream create bulk --shards 1 --wait").await?;
    run(cluster, &format!("put bulk --file {}", lines.display())).await?;
    prints(cluster, "moves --rate 1MiB --wait", "limited to 1.0 MiB/s").await?;
    prints(cluster, "fault wipe az-b", "az-b: killed, and its data deleted").await?;

    let address = cluster.kinesis("az-b")?;
    cluster.wait_ready("az-b").await?;
    let whole = raw_http::get(&address, "/readyz?whole", LIMIT).await?;
    ensure!(whole.status == 503, "{whole:?}");
    admin::wait("an estimate of the time left", LIMIT, async || {
        let moves: Value = serde_json::from_str(&run(cluster, "moves --json").await?)?;
        Ok((moves["moves"]["seconds_left"].as_u64() > Some(0)).then_some(()))
    })
    .await?;
    prints(cluster, "status", "only two copies").await?;
    refuses(cluster, "fault wipe az-c", "az-b has yet to receive").await?;

    run(cluster, "moves --rate none").await?;
    admin::wait_whole(&address, LIMIT).await?;
    is_replaced(cluster, "az-b", 4).await?;
    ensure!(admin::wait_id(&address, "az-c", LIMIT).await? == 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn up_replaces_one_missing_or_stale_directory_and_waits_with_two() -> anyhow::Result<()> {
    let mut cluster = start(&[]).await?;
    directories(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn directories(cluster: &mut Cluster) -> anyhow::Result<()> {
    let root = cluster.data_dir();
    let at = |name: &str| root.join(name);
    cluster.stop().await?;
    fs::remove_dir_all(at("az-b"))?;
    fs::rename(at("az-c"), at("away"))?;
    cluster.launch()?;
    admin::wait("az-c to wait for a recovery", LIMIT, async || {
        let address = cluster.kinesis("az-c")?;
        let ready = tristream_blackbox::clients::raw_http::get(&address, "/readyz", LIMIT).await?;
        Ok(String::from_utf8(ready.body)?.contains("tristream recover").then_some(()))
    })
    .await?;
    ensure!(cluster.last_words().contains("`tristream recover az-b az-c`"));
    cluster.stop().await?;
    ensure!(!at("az-b/log").exists() && !at("az-c/log").exists(), "a node was admitted");
    fs::remove_dir_all(at("az-c"))?;

    command::stdout(Command::new("cp").arg("-R").arg(at("away")).arg(at("az-c")), LIMIT).await?;
    cluster.up().await?;
    ensure!(cluster.last_words().contains("az-b has no data, so a new node replaces it"));
    is_replaced(cluster, "az-b", 4).await?;

    // The running nodes remember that az-c has written more than its copy holds.
    cluster.kill("az-c").await?;
    fs::remove_dir_all(at("az-c"))?;
    fs::rename(at("away"), at("az-c"))?;
    let config = format!("node --config {}", at("az-c/node.toml").display());
    refuses(cluster, &config, "is stale").await?;
    cluster.stop().await?;
    let why = cluster.up().await.err().context("`up` starts with a stale directory")?;
    ensure!(why.to_string().contains("`tristream up` with --rejoin az-c"), "{why}");
    cluster.use_up_arguments(&["--rejoin", "az-c"]);
    cluster.up().await?;
    ensure!(at("az-c/set-aside/identity.toml").exists());
    is_replaced(cluster, "az-c", 5).await
}
