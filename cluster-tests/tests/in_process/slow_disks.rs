//! Every kind of group elects a leader on disks that are slow from the start.

use std::time::Duration;

use tokio::time::timeout;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

const SEATS: [usize; 3] = [0, 1, 2];

async fn restarted(sync_time: Duration) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream("orders", 1).await?;

    for seat in SEATS {
        cluster.crash(seat).await?;
        cluster.disk(seat).set_sync_latency(0, sync_time, sync_time);
    }
    for seat in SEATS {
        cluster.run(seat).await?;
    }
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_restarts_on_disks_that_sync_in_400_ms() -> anyhow::Result<()> {
    restarted(Duration::from_millis(400)).await?.wait_ready(&SEATS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_restarts_on_disks_that_sync_in_800_ms() -> anyhow::Result<()> {
    restarted(Duration::from_millis(800)).await?.wait_ready(&SEATS).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_cluster_restarts_on_disks_that_sync_in_1500_ms() -> anyhow::Result<()> {
    let cluster = restarted(Duration::from_millis(1500)).await?;

    // Several elections of up to ten seconds fail before one is given enough time.
    for seat in SEATS {
        let mut readiness = cluster.node(seat).readiness();
        timeout(Duration::from_secs(180), readiness.wait_for(Result::is_ok)).await??;
    }
    Ok(())
}
