//! Every kind of group elects a leader on disks that are slow from the start.

use std::time::Duration;

use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

const SEATS: [usize; 3] = [0, 1, 2];

async fn serves_after_a_restart(sync_time: Duration) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream("orders", 1).await?;

    for seat in SEATS {
        cluster.crash(seat).await?;
        cluster.disk(seat).set_sync_latency(0, sync_time, sync_time);
    }
    for seat in SEATS {
        cluster.run(seat).await?;
    }

    cluster.wait_ready(&SEATS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_restarts_on_disks_that_sync_in_400_ms() -> anyhow::Result<()> {
    serves_after_a_restart(Duration::from_millis(400)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_restarts_on_disks_that_sync_in_800_ms() -> anyhow::Result<()> {
    serves_after_a_restart(Duration::from_millis(800)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_restarts_on_disks_that_sync_in_1500_ms() -> anyhow::Result<()> {
    serves_after_a_restart(Duration::from_millis(1500)).await
}
