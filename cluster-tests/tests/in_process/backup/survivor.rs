//! Restores from the data directory of one node.

use std::fs;

use serde_json::json;
use tristream_client::domain::ShardId;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::kinesis;

use super::*;

/// Crashes all nodes once the one in `seat` has all of `attempts`.
async fn crash_all(cluster: &mut Cluster, seat: usize, attempts: &[Attempt]) -> anyhow::Result<()> {
    judge(attempts, &read_whole(cluster.kinesis(seat), STREAM).await?)?;
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_surviving_directory_gives_the_records_that_it_does_not_know_to_be_committed()
-> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let unused = tempfile::tempdir()?;
    is_refused(restore(&old.data_dir(0), unused.path(), 0), "stop that node first").await?;
    is_refused(restore(old.directory(), unused.path(), 0), "name one, such as").await?;
    // Without a third node, every acknowledgment needs the disk of the survivor.
    old.stop(2).await?;
    let attempts = fill(&old, "first", 16).await?;
    old.crash(0).await?;
    let (new, report) = start_from(&old.data_dir(0), 2).await?;
    ensure!(shards_with(&report, "incomplete").is_empty(), "{report}");
    continues(&new, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_split_whose_children_were_opened_is_finished() -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let attempts = fill(&old, "first", 16).await?;
    old.stop(2).await?;
    old.stops().arm("reshard.opened");
    patient(&old)?.split_shard(&stream(), ShardId::from(0), None).await?;
    old.stops().held().await?;
    old.crash(0).await?;
    let (new, report) = start_from(&old.data_dir(0), 0).await?;
    let children = [1, 2].map(|index| ShardId::from(index).to_string());
    ensure!(shards_with(&report, "continues_in") == children.into(), "{report}");
    continues(&new, &attempts).await?;

    // The KCL never finishes a shard whose only child does not name two parents.
    let [split, closed] = [0, 1].map(|index| ShardId::from(index).to_string());
    ensure!(parents_of_children(&new, &split).await? == [json!([split]), json!([split])]);
    ensure!(parents_of_children(&new, &closed).await? == [json!([closed, closed])]);
    Ok(())
}

/// `ParentShards` of each child that GetRecords names at the end of a closed shard.
async fn parents_of_children(cluster: &Cluster, shard: &str) -> anyhow::Result<Vec<Value>> {
    let node = cluster.kinesis(0);
    let end = json!({"StreamName": STREAM, "ShardId": shard, "ShardIteratorType": "LATEST"});
    let iterator = kinesis(node, "GetShardIterator", &end, PATIENCE).await?.body;
    let page = kinesis(node, "GetRecords", &iterator, PATIENCE).await?.body;
    let children = page["ChildShards"].as_array().with_context(|| page.to_string())?;
    Ok(children.iter().map(|child| child["ParentShards"].clone()).collect())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_cluster_is_restored_with_a_learner() -> anyhow::Result<()> {
    in_mid_move("move.learner_added").await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_cluster_is_restored_with_a_joint_membership() -> anyhow::Result<()> {
    in_mid_move("move.joint").await
}

async fn in_mid_move(point: &'static str) -> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let attempts = fill(&old, "first", 16).await?;
    old.wipe(2).await?;
    old.stops().arm(point);
    old.run(2).await?;
    // The metadata group moves first, and then the shard.
    old.stops().held().await?;
    old.stops().arm(point);
    old.stops().held().await?;
    let dir = old.directory().join("backup");
    old.wait_ready(&[2]).await?;
    succeeds(backup(&old, 2, &dir)).await?;
    crash_all(&mut old, 0, &attempts).await?;

    for source in [old.data_dir(0), dir] {
        let (new, report) = start_from(&source, 1).await?;
        ensure!(shards_with(&report, "incomplete").is_empty(), "{report}");
        continues(&new, &attempts).await?;
    }
    let (new, report) = start_from(&old.data_dir(2), 2).await?;
    let warning = report["shards"][0]["incomplete"].as_str().unwrap_or_default();
    ensure!(warning.contains("held no complete replica"), "{report}");
    fill(&new, "later", 16).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_directory_that_was_set_aside_is_restored_without_its_damaged_entry() -> anyhow::Result<()>
{
    const DAMAGED: &str = "the data of the record that is damaged";
    let mut old = Cluster::start(Storage::Real).await?;
    old.create_stream(STREAM, 1).await?;
    let mut attempts = fill(&old, "first", 16).await?;
    old.stop(0).await?;
    put(&patient(&old)?, STREAM, "key", DAMAGED.into()).await?;
    attempts.extend(fill(&old, "second", 16).await?);
    old.run(0).await?;
    old.wait_whole(0).await?;
    old.stop(2).await?;
    old.config_mut(2).rejoin = true;
    old.run(2).await?;
    old.wait_whole(2).await?;
    let aside = old.data_dir(2).join("set-aside");
    for path in files_in(&aside.join("log"))?.keys() {
        let mut content = fs::read(path)?;
        if let Some(at) = memchr::memmem::find(&content, DAMAGED.as_bytes()) {
            content[at] ^= 1;
            fs::write(path, content)?;
        }
    }
    let (new, report) = start_from(&aside, 0).await?;
    ensure!(
        report["shards"][0]["incomplete"] == "its log has damaged entries, which were left out: 1",
        "{report}"
    );
    continues(&new, &attempts).await
}
