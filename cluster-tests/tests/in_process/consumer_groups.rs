//! Native consumer groups: where they begin, repeats, fencing, order through reshards, balance, and
//! cleaning up.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, stream};
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;
use tristream_client::domain::{HashKey, Retry, SequenceNumber, Shard, ShardId, StreamName};
use tristream_client::wire::consumer_groups_client::ConsumerGroupsClient;
use tristream_client::wire::{self, step_request::Step};
use tristream_client::{Batch, Client, Commit, Error, GroupOptions, Member, Options, Start};
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_cluster_tests::runs::group_members::items;

/// How long a test watches for something that must not happen.
const QUIET: Duration = Duration::from_millis(1_500);

/// A stream of one test.
struct Scene<'a> {
    cluster: &'a Cluster,
    client: Client,
    stream: StreamName,
}

impl Scene<'_> {
    async fn new<'a>(cluster: &'a Cluster, name: &str, shards: u32) -> anyhow::Result<Scene<'a>> {
        let stream = cluster.create_stream(name, shards).await?.name;
        Ok(Scene { cluster, client: cluster.client(&[0, 1, 2], Options::default())?, stream })
    }

    async fn put(&self, data: &'static str) -> anyhow::Result<SequenceNumber> {
        Ok(put(&self.client, self.stream.as_str(), "key", data.into()).await?)
    }

    async fn join(&self, group: &str, start: Start, records: usize) -> anyhow::Result<Member> {
        Ok(self.client.group_with(&self.stream, group, options(start, records)).await?)
    }

    /// A partition key of each open shard.
    async fn keys(&self) -> anyhow::Result<Vec<String>> {
        let stream = self.client.describe_stream(&self.stream).await?;
        let key_of = |shard: &Shard| {
            (0..999).map(|key| format!("k{key}")).find(|key| shard.range.contains(HashKey::of(key)))
        };
        stream.map.open().map(key_of).collect::<Option<_>>().context("a shard has no key")
    }

    /// Splits the shard of the key, to which `data` is put first.
    async fn put_and_split(&self, data: &'static str) -> anyhow::Result<()> {
        let shard = self.put(data).await?.shard;
        self.client.split_shard(&self.stream, shard, None).await?;
        wait_until("the shard is closed", async || {
            let stream = self.client.describe_stream(&self.stream).await;
            stream.is_ok_and(|stream| stream.map.open().all(|open| open.id != shard))
        })
        .await?;
        self.cluster.wait_active(self.stream.as_str()).await.map(drop)
    }

    /// Waits until the stream's groups have no item whose range key begins with `prefix`.
    async fn wait_removed(&self, prefix: &str) -> anyhow::Result<()> {
        let is_left = |item: &Value| {
            let begins = |name: &str, with: &str| {
                item[name]["S"].as_str().is_some_and(|it| it.starts_with(with))
            };
            begins("group", self.stream.as_str()) && begins("item", prefix)
        };
        wait_until("the items are removed", async || {
            items(self.cluster.kinesis(0)).await.is_ok_and(|items| !items.iter().any(is_left))
        })
        .await
    }
}

/// Batches of exactly this many records, except at the end of a shard.
fn options(start: Start, records: usize) -> GroupOptions {
    let mut options = GroupOptions::default();
    options.start = start;
    options.batch_records_max = records;
    options.batch_window = 10 * PATIENCE;
    options
}

async fn next(member: &mut Member) -> anyhow::Result<Batch> {
    let batch = async {
        loop {
            match member.next().await {
                Err(error) if error.retry() != Retry::Never => {}
                outcome => return outcome,
            }
        }
    };
    Ok(timeout(PATIENCE, batch).await.context("no batch")??)
}

/// Commits the next batch, and returns its data. The only member of a group keeps its shards even
/// on a busy machine.
async fn consume(member: &mut Member) -> anyhow::Result<String> {
    let batch = next(member).await?;
    let data = data(&batch);
    ensure!(batch.commit().await? == Commit::Done, "{data} is fenced");
    Ok(data)
}

fn data(batch: &Batch) -> String {
    batch.user_records().map(|record| String::from_utf8_lossy(&record.data).into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_keep_their_promises() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    a_start_is_resolved_once(&cluster).await.context("start")?;
    an_heir_repeats_the_batch_of_a_fenced_member(&cluster).await.context("repeat")?;
    a_step_is_repeatable_and_needs_the_current_epoch(&cluster).await.context("steps")?;
    children_wait_for_the_commits_of_their_ancestors(&cluster).await.context("order")?;
    members_share_evenly_and_write_nothing_while_idle(&cluster).await.context("balance")?;
    a_group_ends_with_its_stream(&cluster).await.context("deletion")?;
    a_member_leaves_a_leader_that_is_cut_off(&cluster).await.context("partition")?;
    a_new_leader_removes_members_that_do_not_return(&mut cluster).await.context("election")
}

async fn a_start_is_resolved_once(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "start", 1).await?;
    scene.put_and_split("a").await?;
    scene.put("b").await?;
    sleep(Duration::from_millis(5)).await;
    scene.put("c").await?;
    let mut oldest = scene.join("oldest", Start::TrimHorizon, 1).await?;
    ensure!(consume(&mut oldest).await? + &consume(&mut oldest).await? == "ab");
    let time = next(&mut oldest).await?.records[0].arrival;
    drop(scene.join("time", Start::Timestamp(time), 9).await?);
    drop(scene.join("latest", Start::Latest, 9).await?);
    scene.put("d").await?;
    ensure!(consume(&mut scene.join("latest", Start::Latest, 1).await?).await? == "d");
    ensure!(consume(&mut scene.join("time", Start::TrimHorizon, 2).await?).await? == "cd");
    Ok(())
}

async fn an_heir_repeats_the_batch_of_a_fenced_member(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "repeat", 1).await?;
    for data in ["a", "b", "c"] {
        scene.put(data).await?;
    }

    // This member's runtime stands still between its batch and its commit.
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let stream = scene.stream.clone();
    let (first_sender, first) = tokio::sync::oneshot::channel();
    let (resume, resumed) = std::sync::mpsc::channel();
    let stalled = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut member =
                client.group_with(&stream, "g", options(Start::TrimHorizon, 2)).await?;
            let batch = next(&mut member).await?;
            let _ = first_sender.send((batch.id, batch.epoch, data(&batch)));
            resumed.recv()?;
            anyhow::Ok(batch.commit().await?)
        })
    });
    let (id, epoch, printed) = first.await?;

    let mut heir = scene.join("g", Start::Latest, 1).await?;
    let repeat = next(&mut heir).await?;
    ensure!(
        (repeat.id, &*data(&repeat), &*printed) == (id, "ab", "ab") && repeat.epoch > epoch,
        "{repeat:?}"
    );

    resume.send(())?;
    let late = tokio::task::spawn_blocking(|| stalled.join()).await?.ok().context("a panic")??;
    ensure!(late == Commit::Fenced, "{late:?}");

    drop(repeat);
    let again = next(&mut heir).await?;
    ensure!(again.id == id, "a dropped batch is handed out again: {again:?}");
    ensure!(again.commit().await? == Commit::Done);
    let last = next(&mut heir).await?;
    ensure!(last.id != id && data(&last) == "c", "{last:?}");
    Ok(())
}

/// Joins without the client, so that steps can be repeated and delayed.
async fn a_step_is_repeatable_and_needs_the_current_epoch(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "steps", 1).await?;
    let [a, b] = [scene.put("a").await?, scene.put("b").await?].map(|number| number.to_string());
    let incarnation = scene.client.describe_stream(&scene.stream).await?.incarnation.0;
    let stream = "steps".to_owned();
    let group = "g".to_owned();
    let member = "raw".to_owned();
    let start = Some(wire::group_join::Start::TrimHorizon(true));
    let join = wire::GroupJoin { stream, incarnation, group, member, instance: None, start };
    let lease = timeout(PATIENCE, first_lease(cluster, &join)).await??;
    let node = stub(cluster, 0).await?;

    let step = async |from: &wire::BatchBounds, step: Step| {
        let wire::GroupJoin { stream, group, member, .. } = join.clone();
        let epoch = lease.epoch;
        let bounds = Some(from.clone());
        let step = Some(step);
        let request = wire::StepRequest {
            expired_unread: String::new(),
            stream,
            incarnation,
            group,
            member,
            shard_index: 0,
            epoch,
            bounds,
            step,
        };
        let response = node.clone().step(request).await?.into_inner();
        match response.refusal {
            Some(refusal) => Err(anyhow::Error::from(Error::from(refusal))),
            None => Ok(!response.is_fenced),
        }
    };

    let unread = lease.bounds.clone().context("no bounds")?;
    let fixed = wire::BatchBounds { upto: a.clone(), count: 1, ..unread.clone() };
    let second = wire::BatchBounds { position: a, upto: b.clone(), count: 1 };
    let done = wire::BatchBounds { position: b, ..Default::default() };

    ensure!(step(&unread, Step::Advance(done.clone())).await.is_err(), "it skips records");
    for (from, to) in [(&unread, &fixed), (&unread, &fixed), (&fixed, &second), (&fixed, &second)] {
        ensure!(step(from, Step::Advance(to.clone())).await?, "{to:?}");
    }
    ensure!(!step(&unread, Step::Advance(fixed)).await?, "a late step goes back");

    let mut heir = scene.join("g", Start::Latest, 9).await?;
    let repeat = next(&mut heir).await?;
    ensure!(data(&repeat) == "b", "{repeat:?}");
    ensure!(
        !step(&second, Step::Advance(done)).await? && !step(&second, Step::Release(true)).await?
    );
    Ok(())
}

async fn stub(cluster: &Cluster, seat: usize) -> anyhow::Result<ConsumerGroupsClient<Channel>> {
    let endpoint = Channel::from_shared(format!("http://{}", cluster.config(seat).own().peer))?;
    Ok(ConsumerGroupsClient::new(endpoint.connect().await?))
}

/// Is a member until it holds a shard.
async fn first_lease(
    cluster: &Cluster,
    join: &wire::GroupJoin,
) -> anyhow::Result<wire::ShardLease> {
    for seat in (0..3).cycle() {
        let ping = wire::MemberPing { join: Some(join.clone()) };
        let (_joined, left) = tokio::sync::oneshot::channel::<()>();
        let pings = stream::iter([ping]).chain(stream::pending()).take_until(left);
        let mut node = stub(cluster, seat).await?;
        let mut events = node.join(pings).await?.into_inner();
        while let Some(event) = events.message().await? {
            if let Some(lease) = event.assignment.and_then(|mut it| it.leases.pop()) {
                return Ok(lease);
            }
        }
    }
    bail!("the seats never end")
}

async fn children_wait_for_the_commits_of_their_ancestors(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "order", 1).await?;
    let mut member = scene.join("g", Start::Latest, 1).await?;
    scene.put_and_split("a").await?;
    scene.put_and_split("b").await?;
    scene.put("c").await?;
    let first = next(&mut member).await?;
    ensure!(data(&first) == "a", "{first:?}");
    let early = timeout(QUIET, member.next()).await;
    ensure!(early.is_err(), "{early:?} came before the commit of its ancestor");
    ensure!(first.commit().await? == Commit::Done, "a slow batch keeps its shard");
    ensure!(consume(&mut member).await? + &consume(&mut member).await? == "bc");
    Ok(())
}

async fn members_share_evenly_and_write_nothing_while_idle(
    cluster: &Cluster,
) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "balance", 5).await?;
    let mut members = vec![];
    for (count, expected) in [(1, &[5][..]), (3, &[1, 2, 2]), (2, &[2, 3])] {
        members.truncate(count);
        while members.len() < count {
            members.push(scene.client.group(&scene.stream, "g").await?);
        }
        wait_until("the shards are shared", async || {
            let mut held: Vec<usize> = members.iter().map(|member| member.shards().len()).collect();
            held.sort_unstable();
            held == expected
        })
        .await?;
    }

    let written = async || Some(scene.client.cluster_status().await.ok()?.tables?.committed);
    wait_until("the tables are quiet", async || {
        let before = written().await;
        sleep(QUIET).await;
        before.is_some() && before == written().await
    })
    .await?;

    // With fewer subscriptions than shards, the shards take turns.
    drop(members);
    let few = cluster.client(&[0, 1, 2], Options { subscriptions_max: 3, ..Options::default() })?;
    let mut member = few.group_with(&scene.stream, "g", options(Start::Latest, 1)).await?;
    let keys = scene.keys().await?;
    for key in &keys {
        put(&scene.client, "balance", key, "x".into()).await?;
    }
    for _ in keys {
        consume(&mut member).await?;
    }
    Ok(())
}

async fn a_group_ends_with_its_stream(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "deleted", 1).await?;
    let mut member = scene.join("g", Start::TrimHorizon, 1).await?;
    scene.put("old").await?;
    consume(&mut member).await?;
    scene.client.delete_stream(&scene.stream).await?;
    for _ in 0..2 {
        let error = next(&mut member).await.err().context("a batch of a deleted stream")?;
        ensure!(matches!(error.downcast_ref(), Some(Error::StreamNotFound(_))), "{error}");
    }
    scene.wait_removed("").await?;
    wait_until("the stream is created again", async || {
        scene.client.create_stream(&scene.stream, Some(1)).await.is_ok()
    })
    .await?;
    cluster.wait_active("deleted").await?;
    scene.put("new").await?;
    ensure!(consume(&mut scene.join("g", Start::TrimHorizon, 1).await?).await? == "new");
    Ok(())
}

async fn a_member_leaves_a_leader_that_is_cut_off(cluster: &Cluster) -> anyhow::Result<()> {
    let scene = Scene::new(cluster, "partition", 3).await?;
    let mut cut_off = scene.join("g", Start::Latest, 1).await?;
    let status = scene.client.cluster_status().await?;
    let leader = status.tables.context("no tables")?.leader;
    let is_leader = |seat: &usize| {
        status.nodes.iter().any(|node| node.id == leader && node.az == cluster.config(*seat).az)
    };
    let seat = (0..3).find(is_leader).unwrap_or(0);
    cluster.wires().freeze_out(seat);
    // This member gets all shards unless the first one finds the new leader. Then it leaves them to
    // that one.
    let others = cluster.client(&[(seat + 1) % 3], Options::default())?;
    wait_until("a new leader admits a member", async || {
        let Ok(member) = others.group(&scene.stream, "g").await else { return false };
        wait_until("it has a shard", async || !member.shards().is_empty()).await.is_ok()
    })
    .await?;
    for key in scene.keys().await? {
        wait_until("a put is stored", async || {
            put(&others, "partition", &key, "a".into()).await.is_ok()
        })
        .await?;
        ensure!(consume(&mut cut_off).await? == "a");
    }
    cluster.wires().rejoin(seat);
    Ok(())
}

async fn a_new_leader_removes_members_that_do_not_return(
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    let Scene { client, stream, .. } = Scene::new(cluster, "election", 1).await?;
    let lost = client.group(&stream, "lost").await?;
    let mut kept = client.group_with(&stream, "kept", options(Start::Latest, 1)).await?;
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    let prefix = format!("member/{}", lost.id());
    drop(lost);
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    cluster.wait_active("election").await?;
    let scene = Scene { cluster, client, stream };
    scene.wait_removed(&prefix).await?;
    scene.put("a").await?;
    ensure!(consume(&mut kept).await? == "a");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_goes_on_after_its_batches_and_shards_have_expired() -> anyhow::Result<()> {
    let change =
        |config: &mut tristream_server::config::Config| config.retention_override_seconds = Some(5);
    let cluster = Cluster::start_with(Storage::Real, change).await?;
    let open = Scene::new(&cluster, "open", 1).await?;
    let closed = Scene::new(&cluster, "closed", 1).await?;
    let mut first = open.join("g", Start::Latest, 1).await?;
    let mut stuck = closed.join("g", Start::Latest, 1).await?;
    let (fixed, never_committed) =
        tokio::try_join!(async { open.put("a").await.and(next(&mut first).await) }, async {
            closed.put("a").await.and(next(&mut stuck).await)
        },)?;
    drop((first, fixed));
    closed.put_and_split("b").await?;
    closed.wait_removed(&ShardId::from(0).to_string()).await?;
    wait_until("the batch is fenced", async || never_committed.is_fenced()).await?;
    closed.put("c").await?;
    ensure!(consume(&mut stuck).await? == "c");
    wait_until("the record has expired", async || {
        let Ok(mut oldest) =
            open.client.subscribe(&open.stream, 0.into(), Start::TrimHorizon).await
        else {
            return false;
        };
        matches!(oldest.next().await, Ok(Some(event)) if event.records.is_empty())
    })
    .await?;
    let mut heir = open.join("g", Start::Latest, 1).await?;
    open.put("b").await?;
    ensure!(consume(&mut heir).await? == "b");
    Ok(())
}
