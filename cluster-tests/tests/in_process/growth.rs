//! Several nodes in each zone: additions, removals, balance and repair, while writes go on.

use std::num::NonZeroU64;
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::types::{ShardIteratorType, StartingPosition};
use tristream_client::domain::{NodeId, ShardId, StreamName};
use tristream_client::recording::{Note, Route};
use tristream_client::{Client, Onlooker, Options, wire};
use tristream_cluster_tests::clients::{leases, sdk};
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Fate, Load, put};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_server::config::Config;

use crate::replacement::waits_for;

const STREAM: &str = "orders";

fn stream() -> StreamName {
    STREAM.parse().expect("a legal name")
}

/// Three nodes with a stream, and a client that knows only them and outlasts any election.
async fn start(shards: u32, change: impl Fn(&mut Config)) -> anyhow::Result<(Cluster, Client)> {
    let cluster = Cluster::start_with(Storage::Simulated, change).await?;
    cluster.create_stream(STREAM, shards).await?;
    let client =
        cluster.client(&[0, 1, 2], Options { deadline: PATIENCE, ..Options::default() })?;
    Ok((cluster, client))
}

/// Waits until nothing moves and the nodes hold so many replicas.
async fn holds(client: &Client, is_right: impl Fn(&[u64]) -> bool) -> anyhow::Result<()> {
    let mut last = wire::ClusterStatusResponse::default();
    let is_settled = async || {
        tokio::time::sleep(Duration::from_millis(200)).await;
        last = client.cluster_status().await.unwrap_or_default();
        last.moves.is_none() && is_right(&Vec::from_iter(last.nodes.iter().map(|it| it.replicas)))
    };
    let settled = wait_until("the replicas have moved", is_settled).await;
    settled.with_context(|| format!("{:?}\n{:?}", last.nodes, last.moves))
}

async fn all_acked(load: Load) -> anyhow::Result<Vec<Attempt>> {
    let attempts = load.finish().await?;
    let failed: Vec<_> = attempts.iter().filter(|it| !matches!(it.fate, Fate::Acked(_))).collect();
    ensure!(failed.is_empty(), "{failed:?}");
    Ok(attempts)
}

async fn judge_at(cluster: &Cluster, seats: &[usize], attempts: &[Attempt]) -> anyhow::Result<()> {
    for &seat in seats {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        judge(attempts, &read).with_context(|| format!("at seat {seat}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_six_and_three_others_under_load() -> anyhow::Result<()> {
    let (mut cluster, client) = start(6, |_| {}).await?;
    leases::create(cluster.kinesis(0)).await?;
    leases::call(cluster.kinesis(0), "UpdateItem", leases::renewal("shard", 0, "a")).await?;
    let load = Load::start(&client, STREAM, "writer", 4);
    load.wait_acked(30).await?;
    for _ in 0..3 {
        cluster.add().await?;
    }
    holds(&client, |held| held.len() == 6 && held.iter().all(|it| (3..=4).contains(it))).await?;
    client.split_shard(&stream(), ShardId::from(0), None).await?;
    cluster.wait_active(STREAM).await?;

    for seat in 0..3 {
        client.remove_node(cluster.config(seat).name(), false).await?;
    }
    holds(&client, |held| held == [9; 3]).await?;
    for seat in 0..3 {
        let why = cluster.failure(seat).await?;
        ensure!(why.contains("removed"), "{why}");
        cluster.crash(seat).await?;
    }
    load.wait_acked(30).await?;
    let attempts = all_acked(load).await?;

    cluster.power_loss_everywhere(38).await?;
    for seat in 3..6 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[3, 4, 5]).await?;
    judge_at(&cluster, &[3, 4, 5], &attempts).await?;
    ensure!(leases::read(cluster.kinesis(4), "shard").await? == Some((1, "a".to_owned())));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_is_repaired_and_then_another_zone_can_be_lost() -> anyhow::Result<()> {
    let (mut cluster, client) = start(4, |it| it.placement.repair_after_seconds = 8).await?;
    let load = Load::start(&client, STREAM, "writer", 4);
    for _ in 0..3 {
        cluster.add().await?;
    }
    holds(&client, |held| held == [2; 6]).await?;
    cluster.crash(0).await?;
    holds(&client, |held| held.contains(&0) && held.contains(&4)).await?;
    for seat in [1, 4] {
        cluster.crash(seat).await?;
    }
    load.wait_acked(60).await?;
    client.create_stream(&"later".parse()?, Some(1)).await.context("the metadata has a quorum")?;
    judge_at(&cluster, &[2, 3, 5], &all_acked(load).await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_replaced_while_its_shards_need_it_for_a_majority() -> anyhow::Result<()> {
    let (mut cluster, client) = start(1, |it| it.placement.balance = false).await?;
    let load = Load::start(&client, STREAM, "writer", 2);
    cluster.add().await?;
    cluster.add().await?;
    load.wait_acked(10).await?;
    let attempts = all_acked(load).await?;
    cluster.crash(1).await?;
    wait_until("the metadata no longer needs az-b", async || {
        let status = client.cluster_status().await.unwrap_or_default();
        status.groups.iter().any(|it| it.group == 0 && it.members == [1, 3, 5])
    })
    .await?;
    cluster.wipe(0).await?;
    cluster.run(0).await?;
    waits_for(&cluster, 0, "az-a shares shards with az-b").await?;
    cluster.run(1).await?;
    cluster.wait_ready(&[0]).await?;
    judge_at(&cluster, &[0], &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_answers_for_shards_that_it_does_not_hold() -> anyhow::Result<()> {
    let (mut cluster, client) = start(1, |it| it.placement.balance = false).await?;
    leases::create(cluster.kinesis(0)).await?;
    let seat = cluster.add().await?;
    holds(&client, |held| held.contains(&0)).await?;
    let address = cluster.kinesis(seat);
    let load = Load::start_at(address, STREAM, "writer", 2);
    load.wait_acked(20).await?;
    judge_at(&cluster, &[seat], &all_acked(load).await?).await?;
    leases::call(address, "UpdateItem", leases::renewal("shard", 0, "a")).await?;
    ensure!(leases::read(address, "shard").await? == Some((1, "a".to_owned())));

    let aws = sdk::client(address, 3);
    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/orders";
    let consumer = aws.register_stream_consumer().stream_arn(arn).consumer_name("c").send().await?;
    let consumer = consumer.consumer.context("no consumer")?.consumer_arn;
    let latest = StartingPosition::builder().r#type(ShardIteratorType::Latest).build()?;
    let subscribe = aws.subscribe_to_shard().consumer_arn(consumer).starting_position(latest);
    let mut events = subscribe.shard_id("shardId-000000000000").send().await?.event_stream;
    let newest = put(&client, STREAM, "key", "newest".into()).await?;
    let pushed = async {
        loop {
            let event = events.recv().await?.context("the subscription ended")?;
            if let Some(first) =
                event.as_subscribe_to_shard_event().ok().and_then(|it| it.records().first())
            {
                return anyhow::Ok(first.sequence_number.clone());
            }
        }
    };
    ensure!(tokio::time::timeout(PATIENCE, pushed).await?? == newest.to_string());

    let after = aws.get_shard_iterator().stream_name(STREAM).shard_id("shardId-000000000000");
    let after = after.shard_iterator_type(ShardIteratorType::Latest).send().await?.shard_iterator;
    for _ in 0..4 {
        put(&client, STREAM, "key", vec![b'x'; 700_000].into()).await?;
    }
    let page = aws.get_records().set_shard_iterator(after).send().await?;
    ensure!(page.records().len() == 4, "a forwarded page has {} records", page.records().len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_leave_a_full_disk_and_return_when_the_other_node_is_removed() -> anyhow::Result<()>
{
    let (mut cluster, client) = start(2, |config| {
        config.placement.balance = false;
        config.log.reserve_bytes = Some(1 << 30);
    })
    .await?;
    // Far larger than the metadata, which the first node keeps.
    cluster.create_stream("large", 1).await?;
    put(&client, "large", "key", vec![b'x'; 500_000].into()).await?;
    let stores_large = async || {
        let status = client.cluster_status().await.unwrap_or_default();
        !status.nodes.iter().any(|it| it.id == 1 && (1..500_000).contains(&it.log_bytes))
    };
    wait_until("the first node has the large record", &stores_large).await?;
    cluster.add().await?;
    let load = Load::start(&client, STREAM, "writer", 4);
    load.wait_acked(30).await?;
    let on = async |node| {
        let described = client.describe_stream(&stream()).await;
        let has = |it: &tristream_client::domain::Shard| it.replicas.contains(&NodeId(node));
        described.is_ok_and(|it| it.map.shards().iter().all(has))
    };
    cluster.disk(0).set_capacity(1 << 29);
    wait_until("the shards have left the full disk", async || on(4).await).await?;
    load.wait_acked(30).await?;
    wait_until("the first node has discarded them", async || !stores_large().await).await?;

    cluster.disk(0).set_capacity(1 << 40);
    client.remove_node("az-a-2", false).await?;
    holds(&client, |held| held == [3; 3]).await?;
    // The returned replicas are needed for every quorum now.
    cluster.crash(1).await?;
    load.wait_acked(30).await?;
    judge_at(&cluster, &[0], &load.finish().await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recording_names_an_added_node_and_notes_its_moves() -> anyhow::Result<()> {
    let (mut cluster, client) = start(2, |_| {}).await?;
    let first = vec![cluster.config(0).own().peer.clone()];
    let mut onlooker = Onlooker::connect(first, &stream()).await?;
    ensure!(!onlooker.wants_status());
    cluster.stops().arm("move.learner_added");
    cluster.add().await?;
    cluster.stops().held().await?;
    let mut notes = Vec::new();
    wait_until("a move is noted", async || {
        notes.extend(onlooker.look().await.notes);
        if let Some(status) = client.cluster_status().await.ok()
            && onlooker.wants_status()
        {
            notes.extend(onlooker.take_status(status));
        }
        let to_added = |routes: &[Route]| routes.iter().any(|it| it.to == "az-a-2");
        notes.iter().any(|note| matches!(note, Note::Moves { routes } if to_added(routes)))
    })
    .await?;
    let zones = ["az-a", "az-b", "az-c", "az-a-2"].map(str::to_owned).into();
    ensure!(notes.contains(&Note::Watching { zones }), "{notes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_shown_as_leaving_until_it_is_no_longer_listed() -> anyhow::Result<()> {
    let (mut cluster, client) = start(1, |it| it.placement.balance = false).await?;
    cluster.add().await?;
    holds(&client, |held| held.len() == 4).await?;
    client.remove_node("az-a-2", false).await?;
    let watch = async |_| {
        let mut informed = None;
        loop {
            let status = client.cluster_status().await?;
            let Some(node) = status.nodes.get(3) else { return Ok(()) };
            ensure!(node.is_leaving || informed != Some(status.collected_by), "{node:?}");
            informed = node.is_leaving.then_some(status.collected_by);
        }
    };
    // With several at a time, one is being collected when the removal is applied.
    tokio::time::timeout(PATIENCE, futures::future::try_join_all((0..4).map(watch))).await??;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_shows_moves_or_planning_until_new_nodes_have_their_share() -> anyhow::Result<()>
{
    let (mut cluster, client) = start(2, |_| {}).await?;
    for _ in 0..3 {
        let seat = cluster.add().await?;
        let mut status = wire::ClusterStatusResponse::default();
        wait_until("the metadata leader has nothing to move", async || {
            status = client.cluster_status().await.unwrap_or_default();
            // Only a leader reports the replicas of its group.
            let is_from_leader =
                status.groups.first().is_some_and(|it| it.leader != 0 && !it.replicas.is_empty());
            is_from_leader
                && status.nodes.len() > seat
                && status.moves.is_none()
                && !status.is_planning
        })
        .await?;
        let new = status.nodes[seat].id;
        ensure!(status.groups[1..].iter().any(|it| it.members.contains(&new)), "{status:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_pauses_while_the_disk_of_its_destination_is_full() -> anyhow::Result<()> {
    const BYTES: u64 = 30_000_000;
    let (mut cluster, client) = start(1, |config| {
        config.placement.balance = false;
        config.log.reserve_bytes = Some(1 << 30);
    })
    .await?;
    for _ in 0..BYTES / 1_000_000 {
        put(&client, STREAM, "key", vec![b'x'; 1_000_000].into()).await?;
    }
    let seat = cluster.add().await?;
    client.set_move_rate(NonZeroU64::new(1 << 20)).await?;
    client.remove_node("az-a", false).await?;
    let new_node = async || {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let nodes = client.cluster_status().await.unwrap_or_default().nodes;
        nodes.into_iter().find(|it| it.name() == "az-a-2").unwrap_or_default()
    };
    wait_until("the copy has begun", async || new_node().await.log_bytes > 1_000_000).await?;
    cluster.disk(seat).set_capacity(1 << 29);
    wait_until("the disk is full", async || new_node().await.storage.is_some_and(|it| it.low))
        .await?;
    client.set_move_rate(None).await?;
    for _ in 0..40 {
        ensure!(new_node().await.log_bytes < BYTES, "the copy went on into the reserve");
    }
    cluster.disk(seat).set_capacity(1 << 40);
    holds(&client, |held| held == [1; 3]).await
}
