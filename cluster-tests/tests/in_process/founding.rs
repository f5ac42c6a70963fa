//! The first start of a cluster.

use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use tristream_client::Options;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::reading::kinesis;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_state::metadata::cluster_version::NEWEST;

/// Longer than a node with a leader needs to say that it is ready.
const A_WHILE: Duration = Duration::from_millis(500);

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_serves_only_with_the_newest_version() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(Storage::Real, |_| {})?;
    for seat in [1, 2, 0] {
        cluster.run(seat).await?;
    }
    let identity = cluster.data_dir(0).join("identity.toml");
    let is_founded =
        async || std::fs::read_to_string(&identity).is_ok_and(|it| it.contains("az-c"));
    wait_until("the founding", is_founded).await?;

    // The version rises only with all three nodes, and the third one is late.
    cluster.wires().isolate(2);
    let first = cluster.kinesis(0);
    let late = async {
        let is_led = |view: admin::View| view.groups.iter().any(|it| it.leader.is_some());
        wait_until("a leader", async || admin::view(first).await.is_ok_and(is_led)).await?;
        tokio::time::sleep(A_WHILE).await;
        let stream = json!({ "StreamName": "early", "ShardCount": 1 });
        for (call, body) in [("CreateStream", stream), ("DescribeLimits", json!({}))] {
            let answer = kinesis(first, call, &body, PATIENCE).await?;
            ensure!(answer.status == 503, "{call}: {} {}", answer.status, answer.body);
        }
        let native = cluster.client(&[0], Options { deadline: A_WHILE, ..Options::default() })?;
        let refused = native.create_stream(&"early".parse()?, None).await.err();
        ensure!(refused.is_some(), "the native client created a stream");
        cluster.wires().rejoin(2);
        Ok(())
    };

    let ready = async {
        cluster.wait_ready(&[0]).await?;
        let version = admin::view(first).await?.cluster_version;
        ensure!(version == Some(NEWEST), "ready with the cluster version {version:?}");
        Ok(())
    };

    tokio::try_join!(late, ready).map(drop)
}
