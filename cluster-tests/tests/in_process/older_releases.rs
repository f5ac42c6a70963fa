//! A node refuses a peer whose release is older than the previous one, and says what to do.

use anyhow::ensure;
use tristream_client::Options;
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Load};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};
use tristream_state::metadata::cluster_version::NEWEST;

use super::replacement::waits_for;

const STREAM: &str = "orders";
const ADVICE: &str =
    "runs a release before 0.10.0, which cannot run beside this one: stop all nodes";

/// Stops all three nodes, and starts `seats` with the newest cluster version.
pub(super) async fn upgrade_by_full_stop(
    cluster: &mut Cluster,
    seats: &[usize],
) -> anyhow::Result<()> {
    for seat in 0..3 {
        cluster.stop(seat).await?;
    }
    for &seat in seats {
        cluster.config_mut(seat).cluster_version_max = NEWEST;
        cluster.run(seat).await?;
    }
    Ok(())
}

async fn start_at(version: u32) -> anyhow::Result<Cluster> {
    let cluster =
        Cluster::start_with(Storage::Simulated, |it| it.cluster_version_max = version).await?;
    cluster.create_stream(STREAM, 2).await?;
    Ok(cluster)
}

async fn upgrade(cluster: &mut Cluster, seat: usize) -> anyhow::Result<()> {
    cluster.stop(seat).await?;
    cluster.config_mut(seat).cluster_version_max = NEWEST;
    cluster.run(seat).await
}

async fn write(cluster: &Cluster, seats: &[usize], name: &str) -> anyhow::Result<Vec<Attempt>> {
    let load = Load::start(&cluster.client(seats, Options::default())?, STREAM, name, 2);
    load.wait_acked(20).await?;
    load.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_previous_release_is_upgraded_one_node_at_a_time() -> anyhow::Result<()> {
    let mut cluster = start_at(NEWEST - 1).await?;
    let mut attempts = Vec::new();
    for seat in 0..3 {
        upgrade(&mut cluster, seat).await?;
        cluster.wait_ready(&[seat]).await?;
        attempts.extend(write(&cluster, &[seat], &format!("after-{seat}")).await?);
    }
    judge(&attempts, &read_whole(cluster.kinesis(0), STREAM).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_node_waits_until_the_older_ones_have_stopped() -> anyhow::Result<()> {
    let mut cluster = start_at(NEWEST - 2).await?;
    upgrade(&mut cluster, 0).await?;
    waits_for(&cluster, 0, &format!("az-b {ADVICE}")).await?;
    let attempts = write(&cluster, &[1, 2], "beside").await?;

    upgrade(&mut cluster, 1).await?;
    waits_for(&cluster, 1, &format!("az-c {ADVICE}")).await?;

    upgrade(&mut cluster, 2).await?;
    cluster.wait_ready(&[0, 1, 2]).await?;
    judge(&attempts, &read_whole(cluster.kinesis(0), STREAM).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn running_nodes_refuse_an_older_one_that_starts_late() -> anyhow::Result<()> {
    let mut cluster = start_at(NEWEST - 2).await?;
    upgrade_by_full_stop(&mut cluster, &[0, 1]).await?;
    cluster.wait_ready(&[0, 1]).await?;

    cluster.run(2).await?;
    admin::wait("the advice", PATIENCE, async || {
        let view = raw_http::get(cluster.kinesis(0), "/admin/v1/cluster", PATIENCE).await?;
        let text = String::from_utf8(view.body)?;
        ensure!(text.contains(&format!("az-c {ADVICE}")), "{text}");
        Ok(Some(()))
    })
    .await?;
    let attempts = write(&cluster, &[0, 1], "without").await?;

    upgrade(&mut cluster, 2).await?;
    cluster.wait_ready(&[0, 1, 2]).await?;
    judge(&attempts, &read_whole(cluster.kinesis(2), STREAM).await?)
}
