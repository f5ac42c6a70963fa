//! Right after two of six nodes have failed, new shards and the tables are placed on the other
//! four.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::Instant;
use tristream_blackbox::clients::{leases, sdk};
use tristream_blackbox::clusters::admin::{self, Group, View};
use tristream_blackbox::clusters::processes::{Added, Cluster, Options, ZONES};

const LIMIT: Duration = Duration::from_secs(60);
/// A node that has been silent for less keeps its vote in the metadata group.
const SHORT_SILENCE: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread")]
async fn new_groups_avoid_two_killed_nodes() -> anyhow::Result<()> {
    let (cluster, mut added, before) = six_nodes().await?;
    let killed = [added.remove(0), added.remove(0)].map(|node| node.kinesis.clone());
    avoid(&before, &killed, &cluster.kinesis(ZONES[2])?).await.with_context(|| cluster.last_words())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_groups_avoid_a_frozen_metadata_leader_which_keeps_its_vote() -> anyhow::Result<()> {
    let (cluster, mut added, before) = six_nodes().await?;
    let zone = metadata(&before)?.leader.and_then(|node| before.az(node)).context("no leader")?;
    let other = usize::from(zone == ZONES[0]);
    cluster.pause(zone)?;
    let failed = [cluster.kinesis(zone)?, added.remove(other).kinesis.clone()];
    let result = avoid(&before, &failed, &cluster.kinesis(ZONES[other])?).await;
    cluster.resume(zone)?;
    result.with_context(|| cluster.last_words())
}

/// The leader sees no node of one zone respond, as it also does after a pause of its own.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn new_groups_go_to_the_node_of_a_silent_zone_that_was_heard_last() -> anyhow::Result<()> {
    let (cluster, mut added, before) = six_nodes().await?;
    let leading = metadata(&before)?.leader.and_then(|node| before.az(node));
    let leading = leading.context("no leader")?;
    let silent = usize::from(leading == ZONES[0]);
    let address = cluster.kinesis(leading)?;
    let client = sdk::client(&address, 10);

    let killed = added.remove(silent).kinesis.clone();
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.pause(ZONES[silent])?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let created = client.create_stream().stream_name("orders").shard_count(4).send().await;
    cluster.resume(ZONES[silent])?;
    created?;

    sdk::wait_shards(&client, "orders", 4, LIMIT).await?;
    let killed = before.nodes.iter().find(|node| node.kinesis == killed).context("no node")?.id;
    let after = admin::view(&address).await?;
    let groups = after.groups.iter().chain(&after.dormant_groups);
    let shards: Vec<&Group> = groups.filter(|it| it.stream.as_deref() == Some("orders")).collect();
    ensure!(shards.len() == 4, "{shards:?}");
    ensure!(shards.iter().all(|it| !it.members.contains(&killed)), "{killed} is dead: {shards:?}");
    Ok(())
}

async fn six_nodes() -> anyhow::Result<(Cluster, Vec<Added>, View)> {
    let up_arguments = vec!["--no-worker".to_owned()];
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let address = cluster.kinesis(ZONES[0])?;
    let client = sdk::client(&address, 5);
    sdk::create_stream(&client, "first", 4).await?;
    let added = cluster.grow(&[]).await?;
    sdk::delete_stream(&client, "first").await?;
    let view = admin::wait("a metadata leader", LIMIT, async || {
        let view = admin::view(&address).await?;
        Ok((metadata(&view)?.leader > Some(0)).then_some(view))
    });
    Ok((cluster, added, view.await?))
}

fn metadata(view: &View) -> anyhow::Result<&Group> {
    view.groups.iter().find(|it| it.stream.is_none()).context("no metadata group")
}

/// Creates groups of every kind through the node at `address`, just after the nodes at `failed`
/// have failed.
async fn avoid(before: &View, failed: &[String], address: &str) -> anyhow::Result<()> {
    let since = Instant::now();
    let client = sdk::client(address, 10);
    let failed = before.nodes.iter().filter(|node| failed.contains(&node.kinesis));
    let failed: Vec<u64> = failed.map(|node| node.id).collect();
    ensure!(failed.len() == 2 && before.tables.is_none(), "{before:?}");
    tokio::time::sleep(Duration::from_secs(1)).await;

    admin::wait("the stream to exist", LIMIT, async || {
        // A call that is forwarded to the frozen leader has an unknown outcome.
        let _ = client.create_stream().stream_name("orders").shard_count(4).send().await;
        sdk::open_shards(&client, "orders").await.map(Some)
    })
    .await?;
    sdk::wait_shards(&client, "orders", 4, LIMIT).await?;
    let split = client.split_shard().stream_name("orders").shard_to_split("shardId-000000000000");
    split.new_starting_hash_key("1000").send().await?;
    sdk::wait_shards(&client, "orders", 5, LIMIT).await?;
    leases::create(address).await?;

    let after = admin::view(address).await?;
    let shards = after.groups.iter().chain(&after.dormant_groups);
    let shards = shards.filter(|it| it.stream.as_deref() == Some("orders"));
    let groups: Vec<&Group> = shards.chain(&after.tables).collect();
    ensure!(groups.len() == 7, "{groups:?}");
    for group in groups {
        // A group has four members while it moves for balance in the zone that lost no node.
        let all_run = group.members.iter().all(|node| !failed.contains(node));
        ensure!(all_run && group.members.len() >= 3, "{failed:?} have failed: {group:?}");
    }
    let has_same_voters = metadata(&after)?.members == metadata(before)?.members;
    ensure!(has_same_voters || since.elapsed() > SHORT_SILENCE, "a vote has moved: {after:?}");
    Ok(())
}
