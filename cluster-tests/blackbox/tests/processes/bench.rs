//! `tristream bench` on real processes.

use std::time::Duration;

use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_slow_load_ends_with_its_measurement_while_a_node_is_down() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    cluster.kill("az-c").await?;
    // Each caller's second call would be due after nine hours.
    let mut bench = cluster.tristream("bench put --http --seconds 1 --rate 1 --batch 500");
    command::stdout(&mut bench, Duration::from_secs(120)).await.map(drop)
}
