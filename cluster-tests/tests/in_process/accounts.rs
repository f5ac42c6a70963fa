//! The account and region in the names that native clients give to streams.

use anyhow::ensure;
use serde_json::json;
use tristream_client::Options;
use tristream_cluster_tests::clusters::in_process::reading::kinesis;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};

#[tokio::test(flavor = "multi_thread")]
async fn a_native_client_may_spell_out_the_clusters_own_account_and_region() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream("000000000000/us-east-1/orders", 1).await?;
    cluster.create_stream("111111111111/us-east-1/theirs", 1).await?;
    let body = json!({ "StreamName": "orders" });
    let seen = kinesis(cluster.kinesis(0), "DescribeStreamSummary", &body, PATIENCE).await?;
    ensure!(seen.status == 200, "{seen:?}");
    let client = cluster.client(&[1], Options::default())?;
    let deleted = client.delete_stream(&"000000000000/us-east-1/theirs".parse()?).await;
    ensure!(deleted.is_err(), "the stream of another account was deleted");
    Ok(client.delete_stream(&"000000000000/us-east-1/orders".parse()?).await?)
}
