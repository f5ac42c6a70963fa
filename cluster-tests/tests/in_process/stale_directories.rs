//! Data directories that must not vote: an older copy, a second copy, and that of a node which was
//! replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use tristream_base::world::World;
use tristream_client::Options;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Load};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_server::node::{self, Node};

use super::old_folder::copy;

const STREAM: &str = "orders";
const SEAT: usize = 2;

async fn write(cluster: &Cluster, name: &str) -> anyhow::Result<Vec<Attempt>> {
    let load = Load::start(&cluster.client(&[0, 1], Options::default())?, STREAM, name, 2);
    load.wait_acked(40).await?;
    load.finish().await
}

/// A cluster with records, and a copy of the directory of one node, which is running again.
async fn with_copy() -> anyhow::Result<(Cluster, Vec<Attempt>, PathBuf)> {
    let mut cluster =
        Cluster::start_with(Storage::Real, |it| it.log.segment_bytes = 1 << 20).await?;
    cluster.create_stream(STREAM, 2).await?;
    let attempts = write(&cluster, "before").await?;
    cluster.stop(SEAT).await?;
    let copied = cluster.directory().join("copy");
    copy(&cluster.data_dir(SEAT), &copied)?;
    cluster.run(SEAT).await?;
    cluster.wait_whole(SEAT).await?;
    Ok((cluster, attempts, copied))
}

/// Why the node refuses to run on `dir`.
async fn refusal(cluster: &mut Cluster, dir: &Path) -> anyhow::Result<String> {
    cluster.config_mut(SEAT).data_dir = dir.to_owned();
    let why = match cluster.run(SEAT).await {
        Ok(()) => cluster.failure(SEAT).await.with_context(|| format!("on {}", dir.display()))?,
        Err(error) => format!("{error:#}"),
    };
    cluster.crash(SEAT).await?;
    Ok(why)
}

async fn rejoin(cluster: &mut Cluster, dir: &Path, attempts: &[Attempt]) -> anyhow::Result<()> {
    cluster.config_mut(SEAT).data_dir = dir.to_owned();
    cluster.config_mut(SEAT).rejoin = true;
    cluster.run(SEAT).await?;
    ensure!(cluster.wait_whole(SEAT).await? == 4);
    ensure!(dir.join("set-aside/identity.toml").exists());
    ensure!(std::fs::read_dir(dir.join("set-aside/log"))?.count() > 0);
    judge(attempts, &read_whole(cluster.kinesis(SEAT), STREAM).await?)
}

fn files(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(files(&path)?)
        } else {
            drop(all.insert(path.clone(), std::fs::read(path)?))
        }
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_is_refused_and_then_rejoins() -> anyhow::Result<()> {
    let (mut cluster, mut attempts, copied) = with_copy().await?;
    let original = cluster.data_dir(SEAT);
    let marks = cluster.data_dir(0).join("marks");
    attempts.extend(write(&cluster, "after").await?);
    let before = std::fs::read(&marks)?;
    attempts.extend(write(&cluster, "later").await?);
    wait_until("the witness has saved a later mark", async || {
        std::fs::read(&marks).unwrap() != before
    })
    .await?;
    // The only witness has restarted since it last heard from the node.
    for seat in [SEAT, 1, 0] {
        cluster.crash(seat).await?;
    }

    cluster.run(0).await?;
    let why = refusal(&mut cluster, &copied).await?;
    ensure!(why.contains("is stale") && why.contains("--rejoin"), "{why}");
    cluster.crash(0).await?;
    let why = refusal(&mut cluster, &copied).await?;
    ensure!(why.contains("is stale"), "without any witness: {why}");

    cluster.run(0).await?;
    cluster.run(1).await?;
    rejoin(&mut cluster, &copied, &attempts).await?;
    cluster.stop(SEAT).await?;
    let why = refusal(&mut cluster, &copied).await?;
    ensure!(why.contains("has rejoined before"), "with the flag left on: {why}");

    cluster.config_mut(SEAT).rejoin = false;
    let before = files(&original)?;
    let why = refusal(&mut cluster, &original).await?;
    ensure!(why.contains("node 3, which was replaced by node 4"), "{why}");
    let mut after = files(&original)?;
    ensure!(after.remove(&original.join("refused.toml")).is_some(), "the refusal is not stored");
    ensure!(after == before, "a replaced node's data was changed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_that_starts_without_a_witness_stops_when_it_meets_one() -> anyhow::Result<()>
{
    let (mut cluster, _, copied) = with_copy().await?;
    write(&cluster, "after").await?;
    cluster.wait_whole(SEAT).await?;
    cluster.stop(SEAT).await?;
    cluster.wires().isolate(SEAT);
    cluster.config_mut(SEAT).data_dir = copied;
    cluster.run(SEAT).await?;
    let ready = cluster.node(SEAT).readiness();
    let runs = async || ready.borrow().as_ref().is_err_and(|why| !why.contains("starting"));
    wait_until("the node has opened its groups", runs).await?;
    cluster.wires().rejoin(SEAT);
    let why = cluster.failure(SEAT).await?;
    ensure!(why.contains("is stale"), "{why}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_copy_is_refused_and_rejoins_once_the_original_has_stopped() -> anyhow::Result<()>
{
    let (mut cluster, mut attempts, copied) = with_copy().await?;
    let mut config = cluster.config(SEAT).clone();
    config.data_dir = copied.clone();
    config.peer_listen = Some("127.0.0.1:0".into());
    config.kinesis_listen = Some("127.0.0.1:0".into());
    let second = Node::start(
        config,
        World { net: Arc::new(cluster.wires().of(SEAT)), ..World::real() },
        node::Options::core_only(),
    )
    .await?;
    let why = tokio::time::timeout(PATIENCE, second.failure()).await?;
    second.shutdown().await;
    ensure!(why.contains("another process is running as the same node"), "{why}");
    attempts.extend(write(&cluster, "after").await?);
    ensure!(cluster.wait_whole(SEAT).await? == 3, "the original is not disturbed");
    cluster.stop(SEAT).await?;
    rejoin(&mut cluster, &copied, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_that_stops_right_after_the_last_write_remembers_it() -> anyhow::Result<()> {
    let (mut cluster, _, copied) = with_copy().await?;
    cluster.stop(SEAT).await?;
    std::fs::remove_dir_all(&copied)?;
    copy(&cluster.data_dir(SEAT), &copied)?;
    // The witness saves its marks at its start, and then not for five seconds.
    for seat in [0, SEAT] {
        cluster.stop(seat).await?;
        cluster.run(seat).await?;
    }
    write(&cluster, "after").await?;
    cluster.wait_whole(SEAT).await?;
    for seat in [SEAT, 0, 1] {
        cluster.stop(seat).await?;
    }
    cluster.run(0).await?;
    let why = refusal(&mut cluster, &copied).await?;
    ensure!(why.contains("is stale"), "{why}");
    Ok(())
}
