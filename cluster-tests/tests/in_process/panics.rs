//! A permanent loop that panics runs again, and the node says so.

use anyhow::ensure;
use bytes::Bytes;
use tristream_client::Options;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::read_all;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
const LOOPS: [&str; 3] = ["leader publishing", "repair", "retention"];

#[tokio::test(flavor = "multi_thread")]
async fn loops_that_have_panicked_still_do_their_work() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::prepare(Storage::Simulated, |it| it.retention_override_seconds = Some(2))?;
    for seat in 0..3 {
        LOOPS.iter().for_each(|name| cluster.stops().panic_at(seat, name));
        cluster.run(seat).await?;
    }

    // Nothing works unless the leader of the metadata is published.
    cluster.wait_ready(&[0, 1, 2]).await?;
    cluster.create_stream(STREAM, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let is_stored = async || put(&client, STREAM, "key", Bytes::from("data")).await.is_ok();
    wait_until("a put is acked", is_stored).await?;

    let is_empty =
        async || read_all(cluster.kinesis(0), STREAM).await.is_ok_and(|it| it.records.is_empty());
    wait_until("retention removes the record", is_empty).await?;

    let restarts = admin::metric(cluster.kinesis(0), "tristream_task_restarts_total").await?;
    ensure!(restarts as usize == LOOPS.len(), "{restarts} restarts");
    let warnings = cluster.node(0).metrics().warnings().texts().join("\n");
    for name in LOOPS {
        ensure!(warnings.contains(&format!("\"{name}\" panicked")), "{warnings}");
    }
    Ok(())
}
