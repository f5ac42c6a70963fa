//! The command `tristream fault` on a real cluster: it cuts off, pauses and kills nodes, and heals
//! them.

mod boto3;
mod calls;
mod failed_reads;
mod power;
mod published;
mod reads;
mod remote;
mod resends;
mod responses;
mod stale_readers;
mod zone_delay;

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;
use tristream_checker::recording::{self, Ruling, Settings};

/// For a command to end, and for the cluster to react.
const LIMIT: Duration = Duration::from_secs(60);
const STREAM: &str = "faulty";

async fn start(up_arguments: &[&str]) -> anyhow::Result<Cluster> {
    let up_arguments = up_arguments.iter().map(|word| (*word).to_owned()).collect();
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

/// Runs a command line that must succeed. Gives its output.
async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), LIMIT).await
}

/// The hits of the active faults of all nodes.
async fn hits(cluster: &Cluster) -> anyhow::Result<u64> {
    let mut sum = 0;
    for address in cluster.addresses() {
        let listed = raw_http::get(&address, "/admin/v1/faults", LIMIT).await?.json()?;
        for fault in listed["faults"].as_array().context("no faults")? {
            sum += fault["hits"].as_u64().context("no hits")?;
        }
    }
    Ok(sum)
}

/// The nodes from which the node in `zone` gets heartbeats.
async fn hears(cluster: &Cluster, zone: &str) -> anyhow::Result<Vec<String>> {
    let view = admin::view(&cluster.kinesis(zone)?).await?;
    Ok(view.nodes.into_iter().filter(|node| node.alive).map(|node| node.az).collect())
}

async fn wait_hears(cluster: &Cluster, zone: &str, whom: &[&str]) -> anyhow::Result<()> {
    admin::wait(&format!("{zone} to hear only {whom:?}"), LIMIT, async || {
        Ok((hears(cluster, zone).await? == whom).then_some(()))
    })
    .await
}

/// Waits until each node reaches so many peers only through a relay.
async fn wait_relayed(cluster: &Cluster, counts: [f64; 3]) -> anyhow::Result<()> {
    for (zone, count) in ZONES.into_iter().zip(counts) {
        admin::wait(&format!("{zone} to need {count} relays"), LIMIT, async || {
            let relayed = admin::metric(&cluster.kinesis(zone)?, "tristream_relayed_peers").await?;
            Ok((relayed == count).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// The zones that lead something of the stream, as the node in `zone` sees it; none while something
/// is not led.
async fn leaders(cluster: &Cluster, zone: &str) -> anyhow::Result<Option<Vec<String>>> {
    let leaders = admin::view(&cluster.kinesis(zone)?).await?.leaders(STREAM);
    Ok(leaders.into_iter().map(|(_, zone)| zone).collect())
}

/// The zone is the preferred leader of one shard, and gets it back if another node was elected
/// first.
async fn wait_leads(cluster: &Cluster, zone: &str) -> anyhow::Result<()> {
    admin::wait(&format!("{zone} to lead something"), LIMIT, async || {
        let leaders = leaders(cluster, "az-a").await?;
        Ok(leaders.filter(|zones| zones.iter().any(|leader| leader == zone)).map(|_| ()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_zone_that_is_cut_off_leads_nothing_and_comes_back() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults"]).await?;
    cut_off(&cluster).await.with_context(|| cluster.last_words())
}

async fn cut_off(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, &format!("stream create {STREAM} --shards 4 --wait")).await?;
    wait_leads(cluster, "az-b").await?;
    let history = cluster.data_dir().join("history.jsonl");
    let put = format!("put {STREAM} --key k --history {}", history.display());
    run(cluster, &format!("{put} before")).await?;

    let told = run(cluster, "fault partition --az az-b --for 5m").await?;
    ensure!(told.starts_with("az-b: no message to and from az-a, az-c, for 300s"), "{told}");
    // Only the node of az-b was told: it blocks what it sends and what it gets.
    wait_hears(cluster, "az-a", &["az-a", "az-c"]).await?;
    wait_hears(cluster, "az-c", &["az-a", "az-c"]).await?;
    wait_hears(cluster, "az-b", &["az-b"]).await?;
    admin::wait("leaders elsewhere", LIMIT, async || {
        let leaders = leaders(cluster, "az-a").await?;
        Ok(leaders.filter(|zones| zones.iter().all(|zone| zone != "az-b")).map(|_| ()))
    })
    .await?;
    run(cluster, &format!("{put} during")).await?;
    let status = run(cluster, "status").await?;
    ensure!(
        status.contains("\nfault at az-b: no message to and from az-a, az-c; heals in "),
        "{status}"
    );
    let listed: Value = serde_json::from_str(&run(cluster, "fault list --json").await?)?;
    ensure!(listed["az"] == "az-b" && listed["hits"].as_u64() > Some(0), "{listed}");

    let told = run(cluster, "fault heal").await?;
    ensure!(told.starts_with("az-b: healed: no message"), "{told}");
    for zone in ZONES {
        wait_hears(cluster, zone, &ZONES).await?;
    }
    ensure!(run(cluster, "fault heal").await? == "no fault was active\n");
    let tail = format!("tail {STREAM} --from trim-horizon --no-follow --history");
    run(cluster, &format!("{tail} {}", history.display())).await?;
    let settings = Settings { all_puts: true, ..Settings::default() };
    let judged = recording::judge(&[history], &settings)?;
    ensure!(judged.acked == 2, "{judged:#?}");
    for case in &judged.promises {
        ensure!(case.ruling == Ruling::Held, "{judged:#?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn one_link_and_one_direction_can_be_cut() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults"]).await?;
    let tested = links(&cluster).await;
    tested.with_context(|| cluster.last_words())
}

async fn links(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, "fault partition --az az-b --from az-a --for 5m").await?;
    wait_relayed(cluster, [1.0, 1.0, 0.0]).await?;
    run(cluster, "fault heal --az az-b").await?;
    wait_relayed(cluster, [0.0; 3]).await?;
    // A heartbeat and its answer need both directions, so only an election shows which direction is
    // cut: no follower gets messages of az-b, so they elect others.
    run(cluster, &format!("stream create {STREAM} --shards 4 --wait")).await?;
    wait_leads(cluster, "az-b").await?;
    run(cluster, "fault partition --az az-b --direction to --for 5m").await?;
    for zone in ["az-a", "az-c"] {
        admin::wait(&format!("{zone} to see leaders elsewhere"), LIMIT, async || {
            let leaders = leaders(cluster, zone).await?;
            Ok(leaders.filter(|zones| zones.iter().all(|zone| zone != "az-b")).map(|_| ()))
        })
        .await?;
    }
    run(cluster, "fault heal").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn processes_are_paused_killed_and_revived() -> anyhow::Result<()> {
    let mut cluster = start(&["--enable-faults"]).await?;
    processes(&mut cluster).await.with_context(|| cluster.last_words())?;
    cluster.stop().await
}

async fn processes(cluster: &mut Cluster) -> anyhow::Result<()> {
    run(cluster, "fault pause --az az-c").await?;
    ensure!(cluster.is_paused("az-c"));
    run(cluster, "fault resume --az az-c").await?;
    ensure!(!cluster.is_paused("az-c"));
    run(cluster, "fault pause --az az-c --for 200ms").await?;
    ensure!(!cluster.is_paused("az-c"), "it went on by itself");
    run(cluster, "fault pause --az az-a").await?;
    let told = run(cluster, "fault kill --az az-b").await?;
    ensure!(told.contains("tristream fault heal"), "{told}");
    ensure!(!cluster.is_running("az-b"));
    let told = run(cluster, "fault heal").await?;
    ensure!(told.contains("az-a: resumed") && told.contains("az-b: restarted"), "{told}");
    for zone in ZONES {
        ensure!(cluster.is_running(zone) && !cluster.is_paused(zone), "{zone}");
        cluster.wait_ready(zone).await?;
    }
    let refused = run(cluster, "fault kill --az az-x").await.expect_err("no such zone").to_string();
    ensure!(refused.contains("the zones are az-a, az-b, az-c"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_does_not_allow_faults_says_how_to() -> anyhow::Result<()> {
    let mut cluster = start(&[]).await?;
    let refused =
        run(&cluster, "fault partition --az az-b").await.expect_err("faults are off").to_string();
    ensure!(refused.contains("--enable-faults"), "{refused}");
    let asked = raw_http::get(&cluster.kinesis("az-b")?, "/admin/v1/faults", LIMIT).await?;
    ensure!(asked.status == 403, "{asked:?}");
    wait_hears(&cluster, "az-b", &ZONES).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn local_faults_reach_only_what_was_named_and_outlast_no_command() -> anyhow::Result<()> {
    let cluster = start(&["--no-worker"]).await?;
    let local = |line: &str| {
        let mut command = tokio::process::Command::new(cluster.binary());
        command.args(line.split(' ')).env("TRISTREAM_UP_DIR", cluster.data_dir());
        command.env("TRISTREAM_ENDPOINTS", cluster.peers().join(",")).kill_on_drop(true);
        command
    };
    let elsewhere = std::net::TcpListener::bind("127.0.0.1:0")?;
    let line = format!("fault kill --az az-c --endpoint {}", elsewhere.local_addr()?);
    let output = command::output(&mut local(&line), LIMIT).await?;
    ensure!(!output.status.success() && cluster.is_running("az-c"), "the wrong cluster was hit");

    let mut pause = local("fault pause --az az-b --for 10m").spawn()?;
    admin::wait("the pause", LIMIT, async || Ok(cluster.is_paused("az-b").then_some(()))).await?;
    pause.kill().await?;
    admin::wait("its end", LIMIT, async || Ok((!cluster.is_paused("az-b")).then_some(()))).await?;

    command::stdout(&mut local("fault kill --az az-b,az-c"), LIMIT).await?;
    command::output(&mut local("fault heal --az az-b"), LIMIT).await?;
    cluster.wait_ready("az-b").await?;
    ensure!(!cluster.is_running("az-c"), "az-c was healed too");
    Ok(())
}
