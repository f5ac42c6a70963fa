//! A node whose log has lost synced writes, although its file of marks knows nothing of it. Such a
//! node is not refused (`stale_directories.rs`), and only the leaders' alarm shows the loss.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;
use tristream_base::witness;
use tristream_client::Options;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::Load;
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_all, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
/// The node that forgets.
const PAST: usize = 2;
/// For how long it may take to make it whole.
const LIMIT: Duration = Duration::from_secs(60);

pub(super) fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let from = entry.path();
        let to = to.join(entry.file_name());
        if from.is_dir() {
            copy(&from, &to)?
        } else {
            std::fs::copy(from, to)?;
        }
    }
    Ok(())
}

/// Starts the node on the directory `past`, with marks that hide the loss from its peers.
pub(super) async fn go_back_unnoticed(
    cluster: &mut Cluster,
    seat: usize,
    past: &Path,
) -> anyhow::Result<()> {
    // This start notes that the log had every block of which the peers were told.
    cluster.stop(seat).await?;
    cluster.wires().isolate(seat);
    cluster.run(seat).await?;
    let ready = cluster.node(seat).readiness();
    let runs = async || ready.borrow().as_ref().is_err_and(|why| !why.contains("starting"));
    wait_until("the node has opened its groups", runs).await?;
    cluster.stop(seat).await?;
    cluster.wires().rejoin(seat);

    let dir = cluster.data_dir(seat);
    std::fs::copy(dir.join(witness::FILE), past.join(witness::FILE))?;
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(past, &dir)?;
    cluster.run(seat).await
}

/// Waits until these nodes have everything, as `tristream status` shows by its column LAG.
async fn in_step(cluster: &Cluster, nodes: &[u64]) -> anyhow::Result<()> {
    let asked = cluster.kinesis(nodes[0] as usize - 1);
    wait_until("no replica lags", async || {
        let Ok(view) = admin::view(asked).await else { return false };
        view.groups.iter().all(|group| {
            let has_all = |node| group.replicas.iter().any(|r| r.node == node && r.lag == 0);
            group.leader.is_some() && nodes.iter().all(|&node| has_all(node))
        })
    })
    .await
}

/// Whether this node warns that the other one has lost memory.
fn warns(cluster: &Cluster, seat: usize) -> bool {
    let texts = cluster.node(seat).metrics().warnings().texts();
    texts.iter().any(|text| text.starts_with("az-c is missing records that it had acknowledged"))
}

/// Whether this node counts another one that has lost memory.
async fn counts(cluster: &Cluster, seat: usize) -> bool {
    let count = admin::metric(cluster.kinesis(seat), "tristream_peers_with_lost_memory").await;
    count.is_ok_and(|count| count == 1.0)
}

/// Whether no node warns, and the one that forgot has everything again.
async fn is_whole(cluster: &Cluster) -> bool {
    let read = read_all(cluster.kinesis(PAST), STREAM).await;
    read.is_ok_and(|read| !read.stale) && !(0..3).any(|seat| warns(cluster, seat))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_folder_from_the_past_is_noticed_and_made_whole_by_new_leaders() -> anyhow::Result<()> {
    let mut cluster = Cluster::start_with(Storage::Real, |_| {}).await?;
    cluster.create_stream(STREAM, 3).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let load = Load::start(&client, STREAM, "before", 4);
    load.wait_acked(50).await?;
    let mut attempts = load.finish().await?;
    cluster.stop(PAST).await?;
    let dir = cluster.data_dir(PAST);
    let past = cluster.directory().join("past");
    copy(&dir, &past)?;
    cluster.run(PAST).await?;
    cluster.wait_ready(&[PAST]).await?;
    let load = Load::start(&client, STREAM, "after", 8);
    load.wait_acked(100).await?;
    attempts.extend(load.finish().await?);
    in_step(&cluster, &[1, 2, 3]).await?;
    ensure!((0..3).all(|seat| !warns(&cluster, seat)), "a restart is no loss of memory");

    go_back_unnoticed(&mut cluster, PAST, &past).await?;
    wait_until("a leader notices it", async || {
        counts(&cluster, 0).await || counts(&cluster, 1).await
    })
    .await?;
    ensure!((0..2).any(|seat| warns(&cluster, seat)), "and says so");

    cluster.stop(PAST).await?;
    in_step(&cluster, &[1, 2]).await?;
    cluster.run(PAST).await?;
    // One leader may notice it later than the other.
    let until = Instant::now() + LIMIT;
    while !is_whole(&cluster).await {
        ensure!(Instant::now() < until, "the node stays behind");
        for seat in 0..2 {
            if warns(&cluster, seat) {
                cluster.stop(seat).await?;
                cluster.run(seat).await?;
                cluster.wait_ready(&[seat]).await?;
                in_step(&cluster, &[1, 2]).await?;
            }
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    in_step(&cluster, &[1, 2, 3]).await?;
    let load = Load::start(&client, STREAM, "whole", 4);
    load.wait_acked(20).await?;
    attempts.extend(load.finish().await?);
    judge(&attempts, &read_whole(cluster.kinesis(PAST), STREAM).await?)
}
