//! Nodes stop and start: acknowledged records and the metadata are still there.

use anyhow::{Context, ensure};
use tristream_client::Options;
use tristream_cluster_tests::clusters::in_process::load::Load;
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_all, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

const STREAM: &str = "orders";

#[tokio::test(flavor = "multi_thread")]
async fn restarts_and_crashes_under_load_lose_nothing() -> anyhow::Result<()> {
    // Small segments, so that several are sealed, dropped and read back.
    let mut cluster =
        Cluster::start_with(Storage::Real, |config| config.log.segment_bytes = 1 << 20).await?;
    cluster.create_stream(STREAM, 2).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let load = Load::start(&client, STREAM, "w", 8);
    load.wait_acked(100).await?;

    // One after the other, stopped or crashed, with the load going on.
    for seat in 0..3 {
        cluster.stop(seat).await?;
        load.wait_acked(30).await.context("without one node")?;
        cluster.run(seat).await?;
        cluster.wait_ready(&[seat]).await?;
        cluster.crash(seat).await?;
        load.wait_acked(30).await.context("without one node")?;
        cluster.run(seat).await?;
        cluster.wait_ready(&[seat]).await?;
    }

    // All nodes die at once, just after a stream was created.
    cluster.create_stream("late", 1).await?;
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    load.wait_acked(50).await.context("after all were gone")?;

    let attempts = load.finish().await?;
    for seat in 0..3 {
        judge(&attempts, &read_whole(cluster.kinesis(seat), STREAM).await?)
            .with_context(|| format!("as node {seat} reads"))?;
        ensure!(read_all(cluster.kinesis(seat), "late").await?.records.is_empty());
    }
    Ok(())
}
