//! A node loses its data directory and joins again, while writes go on.

use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::types::{ShardIteratorType, StartingPosition};
use bytes::Bytes;
use tonic::transport::Channel;
use tristream_client::domain::{ShardId, StreamName};
use tristream_client::wire::operator_client::OperatorClient;
use tristream_client::{Client, Options, wire};
use tristream_cluster_tests::clients::sdk;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Fate, Load, put};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_server::config::Config;

use super::older_releases::upgrade_by_full_stop;

const STREAM: &str = "orders";

fn stream() -> StreamName {
    STREAM.parse().expect("a legal name")
}

/// A client that retries for longer than any election on a busy machine takes.
fn patient(cluster: &Cluster) -> anyhow::Result<Client> {
    cluster.client(&[0, 1, 2], Options { deadline: Duration::from_secs(60), ..Options::default() })
}

async fn replace(cluster: &mut Cluster, seat: usize) -> anyhow::Result<u64> {
    cluster.wipe(seat).await?;
    cluster.run(seat).await?;
    cluster.wait_whole(seat).await
}

async fn judge_everywhere(cluster: &Cluster, attempts: &[Attempt]) -> anyhow::Result<()> {
    for seat in 0..3 {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        judge(attempts, &read).with_context(|| format!("at node {seat}"))?;
    }
    Ok(())
}

fn operator(cluster: &Cluster, seat: usize) -> anyhow::Result<OperatorClient<Channel>> {
    let address = format!("http://{}", cluster.config(seat).own().peer);
    Ok(OperatorClient::new(Channel::from_shared(address)?.connect_lazy()))
}

async fn set_rate(cluster: &Cluster, bytes_per_second: u64) -> anyhow::Result<()> {
    let mut operator = operator(cluster, 0)?;
    let response = operator.set_move_rate(wire::SetMoveRateRequest { bytes_per_second }).await?;
    ensure!(response.get_ref().refusal.is_none(), "{response:?}");
    Ok(())
}

pub(super) async fn waits_for(cluster: &Cluster, seat: usize, reason: &str) -> anyhow::Result<()> {
    let ready = cluster.node(seat).readiness();
    let says = async || ready.borrow().as_ref().is_err_and(|why| why.contains(reason));
    wait_until(reason, says).await.with_context(|| format!("{:?}", *ready.borrow()))
}

#[tokio::test(flavor = "multi_thread")]
async fn all_three_nodes_are_replaced_in_turn_under_load() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 3).await?;
    let client = patient(&cluster)?;
    let load = Load::start(&client, STREAM, "writer", 3);
    load.wait_acked(30).await?;
    client.split_shard(&stream(), ShardId::from(0), None).await?;
    let is_dormant =
        async || client.cluster_status().await.is_ok_and(|it| it.dormant_groups.len() == 1);
    wait_until("the closed shard is dormant", is_dormant).await?;

    for (seat, id) in [(2, 4), (0, 5), (1, 6)] {
        ensure!(replace(&mut cluster, seat).await? == id);
        load.wait_acked(30).await?;
    }
    let attempts = load.finish().await?;
    let failed: Vec<_> = attempts.iter().filter(|it| !matches!(it.fate, Fate::Acked(_))).collect();
    ensure!(failed.is_empty(), "{failed:?}");
    judge_everywhere(&cluster, &attempts).await?;
    for shard in client.describe_stream(&stream()).await?.map.shards() {
        let mut replicas: Vec<u64> = shard.replicas.iter().map(|node| node.0).collect();
        replicas.sort_unstable();
        ensure!(replicas == [4, 5, 6], "{shard:?}");
    }

    // `--join` does nothing on a current directory.
    cluster.power_loss_everywhere(33).await?;
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    ensure!(cluster.wait_whole(2).await? == 4);
    judge_everywhere(&cluster, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_resume_after_a_crash_of_the_driver_at_each_step() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 20).await?;
    let load = Load::start(&patient(&cluster)?, STREAM, "writer", 2);
    load.wait_acked(30).await?;
    cluster.wipe(2).await?;
    cluster.stops().arm("move.learner_added");
    cluster.run(2).await?;
    for next in ["move.joint", "move.promoted", "move.finished", "no further point"] {
        let driver = cluster.stops().held().await?;
        cluster.power_loss(driver, 33).await?;
        cluster.stops().arm(next);
        cluster.run(driver).await?;
    }
    ensure!(cluster.wait_whole(2).await? == 4);
    // The successor has everything, so the cluster does without another node.
    cluster.crash(0).await?;
    load.wait_acked(30).await?;
    let attempts = load.finish().await?;
    judge(&attempts, &read_whole(cluster.kinesis(2), STREAM).await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_replaced_in_the_middle_of_a_split() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 2).await?;
    let client = patient(&cluster)?;
    let load = Load::start(&client, STREAM, "writer", 4);
    load.wait_acked(30).await?;
    cluster.stops().arm("reshard.window_copied");
    client.split_shard(&stream(), ShardId::from(0), None).await?;
    let lost = (cluster.stops().held().await? + 1) % 3;
    cluster.wipe(lost).await?;
    cluster.run(lost).await?;
    let has_all = async || {
        let moves = client.cluster_status().await.ok().and_then(|status| status.moves);
        moves.is_some_and(|moves| moves.groups_left == 0)
    };
    wait_until("the parents and the children have moved", has_all).await?;
    cluster.stops().release();
    cluster.wait_whole(lost).await?;
    ensure!(cluster.wait_active(STREAM).await?.map.open().count() == 3);
    load.wait_acked(30).await?;
    judge_everywhere(&cluster, &load.finish().await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_move_is_shown_serves_reads_and_keeps_other_zones_from_being_replaced()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream("bulk", 1).await?;
    let client = patient(&cluster)?;
    for _ in 0..100 {
        put(&client, "bulk", "key", Bytes::from(vec![b'x'; 1_000_000])).await?;
    }
    let load = Load::start(&client, "bulk", "writer", 1);
    load.wait_acked(5).await?;
    let last = load.finish().await?.pop().context("no put")?;
    let Fate::Acked(number) = last.fate else { anyhow::bail!("{last:?}") };
    set_rate(&cluster, 1 << 20).await?;
    cluster.wipe(2).await?;
    cluster.run(2).await?;
    cluster.wait_ready(&[2]).await?;
    let is_under_way = async || {
        let moves = client.cluster_status().await.ok().and_then(|status| status.moves);
        moves.is_some_and(|it| {
            it.seconds_left > Some(0) && it.bytes_left > 50_000_000 && it.node == 4
        })
    };
    wait_until("the status shows the move", is_under_way).await?;

    // The new node serves the end of the shard, which it does not have yet, through another one.
    let aws = sdk::client(cluster.kinesis(2), 3);
    let shard = "shardId-000000000000";
    let at = ShardIteratorType::AtSequenceNumber;
    let iterator = aws.get_shard_iterator().stream_name("bulk").shard_id(shard);
    let iterator = iterator.shard_iterator_type(at).starting_sequence_number(number.to_string());
    let iterator = iterator.send().await?.shard_iterator;
    let page = aws.get_records().set_shard_iterator(iterator).send().await?;
    ensure!(
        page.records.first().is_some_and(|it| it.sequence_number == number.to_string()),
        "{page:?}"
    );
    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/bulk";
    let consumer = aws.register_stream_consumer().stream_arn(arn).consumer_name("c").send().await?;
    let consumer = consumer.consumer.context("no consumer")?.consumer_arn;
    let latest = StartingPosition::builder().r#type(ShardIteratorType::Latest).build()?;
    let subscribe =
        aws.subscribe_to_shard().consumer_arn(consumer).shard_id(shard).starting_position(latest);
    let mut events = subscribe.send().await?.event_stream;
    let newest = put(&client, "bulk", "key", "newest".into()).await?;
    let pushed = async {
        loop {
            let event = events.recv().await?.context("the subscription ended")?;
            let records =
                event.as_subscribe_to_shard_event().map(|it| it.records()).unwrap_or_default();
            if let Some(first) = records.first() {
                return anyhow::Ok(first.sequence_number.clone());
            }
        }
    };
    ensure!(tokio::time::timeout(PATIENCE, pushed).await?? == newest.to_string());

    // The shard still needs both original nodes, so an empty directory in the place of one must
    // wait.
    cluster.stop(1).await?;
    let own = cluster.data_dir(1);
    let empty = cluster.directory().join("empty");
    cluster.config_mut(1).data_dir = empty;
    cluster.config_mut(1).join = true;
    cluster.run(1).await?;
    waits_for(&cluster, 1, "has yet to receive 1 groups").await?;
    cluster.stop(1).await?;
    cluster.config_mut(1).data_dir = own;
    cluster.run(1).await?;
    cluster.wait_ready(&[0]).await?;

    set_rate(&cluster, 0).await?;
    ensure!(cluster.wait_whole(2).await? == 4 && cluster.wait_whole(1).await? == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_lost_a_node_before_its_upgrade_is_repaired() -> anyhow::Result<()> {
    let older = |config: &mut Config| config.cluster_version_max = 3;
    let mut cluster = Cluster::start_with(Storage::Simulated, older).await?;
    cluster.create_stream(STREAM, 2).await?;
    let load = Load::start(&patient(&cluster)?, STREAM, "writer", 2);
    load.wait_acked(30).await?;
    let attempts = load.finish().await?;
    cluster.wipe(2).await?;
    upgrade_by_full_stop(&mut cluster, &[2, 0, 1]).await?;
    ensure!(cluster.wait_whole(2).await? == 4);
    judge_everywhere(&cluster, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_gives_up_its_leaderships_until_it_restarts() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start_with(Storage::Simulated, |it| it.raft.rebalance_after_ms = 100).await?;
    cluster.create_stream(STREAM, 6).await?;
    let client = patient(&cluster)?;
    let load = Load::start(&client, STREAM, "writer", 2);
    let leads = async || {
        let status = client.cluster_status().await.unwrap();
        status.groups.iter().filter(|group| [0, 1].contains(&group.leader)).count()
    };
    ensure!(leads().await > 0);
    let mut operator = operator(&cluster, 1)?;
    operator.drain(wire::DrainRequest { node: 1, seconds: 600, is_forwarded: false }).await?;
    wait_until("the other nodes lead everything", async || leads().await == 0).await?;
    ensure!(client.cluster_status().await?.nodes[0].drained_seconds > 0);
    cluster.crash(0).await?;
    cluster.run(0).await?;
    wait_until("leaderships return", async || {
        let status = client.cluster_status().await.unwrap();
        status.nodes[0].drained_seconds == 0 && status.groups.iter().any(|group| group.leader == 1)
    })
    .await?;
    judge_everywhere(&cluster, &load.finish().await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_expire_during_a_move_are_not_copied() -> anyhow::Result<()> {
    let brief = |config: &mut Config| config.retention_override_seconds = Some(2);
    let mut cluster = Cluster::start_with(Storage::Real, brief).await?;
    cluster.create_stream(STREAM, 1).await?;
    let aws = sdk::client(cluster.kinesis(0), 3);
    let longer = aws.increase_stream_retention_period().stream_name(STREAM);
    longer.retention_period_hours(8_760).send().await?;
    set_rate(&cluster, 1 << 20).await?;
    // At this rate, copying them would take longer than the test waits.
    let client = patient(&cluster)?;
    for _ in 0..120 {
        put(&client, STREAM, "key", Bytes::from(vec![b'x'; 1_000_000])).await?;
    }
    cluster.wipe(2).await?;
    cluster.run(2).await?;
    let is_copying = async || {
        let moves = client.cluster_status().await.ok().and_then(|status| status.moves);
        moves.is_some_and(|it| it.bytes_per_second > 100_000 && it.bytes_left > 90_000_000)
    };
    wait_until("the records are being copied", is_copying).await?;
    let shorter = aws.decrease_stream_retention_period().stream_name(STREAM);
    shorter.retention_period_hours(24).send().await?;
    cluster.wait_whole(2).await.map(drop)
}
