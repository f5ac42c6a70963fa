//! An orderly stop is no failure, whatever the node is doing at the time.

use anyhow::ensure;
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;

const ZONE: &str = "az-c";

#[tokio::test]
async fn a_node_that_stops_while_it_opens_a_new_stream_logs_no_error() -> anyhow::Result<()> {
    let up_arguments = vec!["--enable-faults".to_owned()];
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let log_path = cluster.data_dir().join(ZONE).join("node.log");

    // The node opens a few groups with each sync, so it is still at work when it stops.
    let line = format!("fault slow-disk --az {ZONE} --by 300ms --for 10m");
    command::stdout(&mut cluster.tristream(&line), PATIENCE).await?;
    let client = sdk::client(&cluster.kinesis("az-a")?, 3);
    client.create_stream().stream_name("new").shard_count(300).send().await?;
    admin::wait("the first group to open", PATIENCE, async || {
        Ok(std::fs::read_to_string(&log_path)?.contains("group opened").then_some(()))
    })
    .await?;

    cluster.terminate(ZONE).await?;

    let log = std::fs::read_to_string(&log_path)?;
    let is_complaint = |line: &&str| line.contains("ERROR") || line.contains("a job failed");
    let complaints: Vec<_> = log.lines().filter(is_complaint).collect();
    ensure!(complaints.is_empty(), "{complaints:#?}");
    Ok(())
}
