//! The log of one node loses its end, while the second node is behind and the third is down.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::process::Command;
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Load};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{self, PATIENCE, wait_until};
use tristream_cluster_tests::clusters::processes::{Cluster, Options, ZONES};
use tristream_cluster_tests::clusters::{admin, binary};
use tristream_cluster_tests::command;

const KEY: &str = "acknowledged";

/// `TRISTREAM_FUZZ_ROUNDS` sets the number of runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_shortened_log_does_not_vote_and_nothing_is_lost() -> anyhow::Result<()> {
    for seed in 0..std::env::var("TRISTREAM_FUZZ_ROUNDS").map_or(Ok(2), |it| it.parse())? {
        let up_arguments = vec!["--no-worker".to_owned()];
        let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
        run(&mut cluster, seed)
            .await
            .with_context(|| format!("seed {seed}: {}", cluster.last_words()))?;
    }
    Ok(())
}

async fn run(cluster: &mut Cluster, seed: u64) -> anyhow::Result<()> {
    command::stdout(&mut cluster.tristream("stream create orders --shards 2"), PATIENCE).await?;
    cluster.kill("az-c").await?;
    let load = Load::start_at(&cluster.kinesis("az-a")?, "orders", KEY, 8);
    load.wait_acked(200).await?;
    let attempts = load.finish().await?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;

    let path = segments(cluster)?.pop_last().context("no segment")?;
    let mut bytes = fs::read(&path)?;
    let keys = bytes.windows(KEY.len()).enumerate().filter(|(_, it)| *it == KEY.as_bytes());
    let keys: Vec<usize> = keys.map(|(at, _)| at).collect();
    // A cut within the last block would only damage entries, which the node repairs.
    let at = SmallRng::seed_from_u64(seed).random_range(keys[0]..keys[keys.len() - 1] - 4096);
    if seed.is_multiple_of(2) {
        bytes.truncate(at)
    } else {
        bytes[at..].fill(0)
    }
    fs::write(&path, bytes)?;
    let mut cause = "durable blocks";
    if seed % 3 == 1 {
        fs::write(cluster.data_dir().join("az-b/watermark"), "")?;
        cause = "watermark is damaged";
    }

    is_refused_and_nothing_is_lost(cluster, &attempts, cause).await
}

/// Starts az-b beside az-c, which lacks the records, and only then az-a, which has them.
async fn is_refused_and_nothing_is_lost(
    cluster: &mut Cluster,
    attempts: &[Attempt],
    cause: &str,
) -> anyhow::Result<()> {
    cluster.restart("az-b")?;
    cluster.restart("az-c")?;
    let behind = cluster.kinesis("az-c")?;
    let is_decided = async || !cluster.is_running("az-b") || admin::is_ready(&behind).await;
    wait_until("az-b has stopped or voted", is_decided).await?;
    cluster.restart("az-a")?;
    cluster.wait_ready("az-c").await?;
    judge(attempts, &read_whole(&behind, "orders").await?)?;
    let said = cluster.last_words();
    ensure!(said.contains(cause) && said.contains("--rejoin"), "no cause or remedy");
    Ok(())
}

/// The power fails just after a segment has begun, and that segment is lost. Compaction has already
/// replaced its predecessor, whose footer would show that another segment followed.
#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_is_lost_with_the_power_is_missed() -> anyhow::Result<()> {
    let mut cluster = start_with_small_segments().await?;
    lose_segment_and_power(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn lose_segment_and_power(cluster: &mut Cluster) -> anyhow::Result<()> {
    let tristream = async |cluster: &Cluster, line: &str| {
        command::stdout(&mut cluster.tristream(line), PATIENCE).await
    };
    tristream(cluster, "stream create orders --shards 1").await?;

    // The records of a deleted stream make compaction rewrite the first segment once it is full.
    tristream(cluster, "stream create ballast --shards 1").await?;
    tristream(cluster, &format!("put ballast --key k {}", "x".repeat(100_000))).await?;
    tristream(cluster, "stream delete ballast").await?;
    cluster.kill("az-c").await?;

    let first = segments(cluster)?.pop_first().context("no segment")?;
    let load = Load::start_at(&cluster.kinesis("az-a")?, "orders", KEY, 1);
    wait_until("a second segment", async || segments(cluster).is_ok_and(|it| it.len() > 1)).await?;
    load.wait_acked(3).await?;
    let attempts = load.finish().await?;
    wait_until("the first segment is rewritten", async || !first.exists()).await?;

    tristream(cluster, "fault power-loss --az az-b --for 3s").await?;
    cluster.kill_all().await?;
    fs::remove_file(segments(cluster)?.first().context("no segment")?)?;

    is_refused_and_nothing_is_lost(cluster, &attempts, "durable blocks").await
}

/// A new cluster with one segment on each node. A restart would begin a second one.
async fn start_with_small_segments() -> anyhow::Result<Cluster> {
    let up_arguments = ["--no-worker", "--enable-faults"].map(str::to_owned).to_vec();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    cluster.stop().await?;

    for zone in ZONES {
        let directory = cluster.data_dir().join(zone);
        let settings = fs::read_to_string(directory.join("node.toml"))?;
        fs::remove_dir_all(&directory)?;
        fs::create_dir(&directory)?;
        fs::write(directory.join("node.toml"), settings + "[log]\nsegment_bytes = 1048576\n")?;
    }
    cluster.up().await?;
    Ok(cluster)
}

/// The segments of az-b.
fn segments(cluster: &Cluster) -> anyhow::Result<BTreeSet<PathBuf>> {
    let paths = fs::read_dir(cluster.data_dir().join("az-b/log"))?.flatten().map(|it| it.path());
    Ok(paths.filter(|it| it.extension() == Some("seg".as_ref())).collect())
}

/// Lets an old copy of the second node's directory elect a leader that lacks the first node's
/// records. No witness remains.
pub(crate) async fn diverge(cluster: &mut in_process::Cluster) -> anyhow::Result<()> {
    let directory = cluster.data_dir(1);
    let old = cluster.directory().join("old");
    cluster.stop(2).await?;
    cluster.stop(1).await?;
    command::stdout(Command::new("cp").arg("-R").arg(&directory).arg(&old), PATIENCE).await?;
    cluster.run(1).await?;
    fill(cluster.kinesis(0), KEY, 20).await?;
    cluster.crash(1).await?;
    cluster.stop(0).await?;
    fs::remove_dir_all(&directory)?;
    fs::rename(&old, &directory)?;
    fs::remove_file(cluster.data_dir(0).join("marks"))?;
    cluster.run(2).await?;
    // Each restart begins a term, and the other history needs the later one.
    for _ in 0..3 {
        cluster.run(1).await?;
        fill(cluster.kinesis(2), "other", 1).await?;
        cluster.stop(2).await?;
        cluster.stop(1).await?;
        cluster.run(2).await?;
    }
    cluster.run(1).await?;
    cluster.wait_ready(&[1, 2]).await?;
    cluster.run(0).await
}

async fn fill(address: &str, key: &str, count: u64) -> anyhow::Result<()> {
    let load = Load::start_at(address, "orders", key, 1);
    load.wait_acked(count).await?;
    load.finish().await?;
    read_whole(address, "orders").await.map(drop)
}

/// After [`diverge`], the first node says so, and a restore of its directory has its records.
pub(crate) async fn keeps_its_records(cluster: &mut in_process::Cluster) -> anyhow::Result<()> {
    for path in ["/readyz", "/admin/v1/cluster"] {
        let says_so = async || {
            let page = raw_http::get(cluster.kinesis(0), path, PATIENCE).await;
            page.is_ok_and(|it| String::from_utf8_lossy(&it.body).contains("the histories differ"))
        };
        wait_until(&format!("{path} says that the histories differ"), says_so).await?;
    }
    cluster.stop(0).await?;
    let mut restored = in_process::Cluster::prepare(in_process::Storage::Real, |_| {})?;
    let mut restore = Command::new(binary::tristream()?);
    restore.arg("restore").arg(cluster.data_dir(0)).args(["--az", "az-a", "--data-dir"]);
    command::stdout(restore.arg(restored.data_dir(0)), PATIENCE).await?;
    for seat in 0..3 {
        restored.run(seat).await?;
    }
    let read = read_whole(restored.kinesis(0), "orders").await?.records;
    ensure!(read.len() >= 20 && read.iter().all(|it| it.key.starts_with(KEY)), "{read:?}");
    Ok(())
}
