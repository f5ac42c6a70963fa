//! The members of a native consumer group, and a client that reads the group's stored positions.
//!
//! While faults come, a member sometimes drops a batch, stalls, leaves, or is cut off until it is
//! deposed and commits anyway. Invariant: a batch is in the history before anything is done with
//! it. Must not know the faults of nodes.

use std::time::Duration;

use anyhow::Context;
use futures::future::{join, try_join_all};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;
use tristream_checker::history::SequenceNumber;
use tristream_checker::promises::groups_deliver_in_order::undelivered;
use tristream_client::domain::Retry;
use tristream_client::{Batch, Commit, GroupOptions, Member, Start};

use super::{Link, Phase, Testbed, ZONES, dynamodb};
use crate::load::native::stored;

/// The name under which the members owe their deliveries.
pub(crate) const GROUP: &str = "group";
const MEMBERS: usize = 2;
/// Every batch costs a write to the tables, so records wait this long for theirs.
const WINDOW: Duration = Duration::from_millis(600);
/// Under a high load, a batch has at most so many times the usual bytes.
const BYTES_FACTOR_MAX: usize = 32;
const PAUSE: Duration = Duration::from_secs(1);

/// Runs the members until the audit has begun and they have been handed every record.
pub async fn run(seed: u64, testbed: &impl Testbed) -> anyhow::Result<()> {
    let mut random = SmallRng::seed_from_u64(seed ^ 0x6e0b);
    testbed.owe(GROUP, "the delivery of all records to a consumer group".to_owned());
    testbed.reached(Phase::Storm).await;
    let member = |_| {
        let random = SmallRng::from_rng(&mut random);
        Box::pin(Worker { random, link: Link::default(), testbed }.run())
    };
    let members = try_join_all((0..MEMBERS).map(member));
    tokio::select! {
        biased;
        failed = members => drop(failed?),
        watched = watch(&mut random, testbed) => watched?,
    }
    testbed.settle(GROUP);
    Ok(())
}

/// Reads the items of the shards, until no record is left to deliver.
async fn watch(random: &mut SmallRng, testbed: &impl Testbed) -> anyhow::Result<()> {
    loop {
        sleep(PAUSE).await;
        let scan = ("Scan", json!({"TableName": "tristream.groups", "ConsistentRead": true}));
        if let Ok(answer) =
            dynamodb::call(random.random_range(0..ZONES), scan, random, testbed).await
        {
            let body =
                dynamodb::body(&answer, &["ResourceNotFoundException", "AccessDeniedException"])?;
            let is_own = |item: &&Value| {
                item["group"]["S"].as_str().and_then(|key| key.rsplit('/').next())
                    == Some(testbed.group())
            };
            for item in body["Items"].as_array().into_iter().flatten().filter(is_own) {
                let Some(position) = item["position"]["S"].as_str() else { continue };
                let parts = || {
                    let epoch = item["epoch"]["N"].as_str()?.parse().ok()?;
                    Some((item["item"]["S"].as_str()?, epoch, SequenceNumber::parse(position)?))
                };
                let (shard, epoch, position) =
                    parts().with_context(|| format!("bad item {item}"))?;
                testbed.history(|history| history.group.note_item(shard, epoch, position));
            }
        }
        if testbed.phase() >= Phase::Audit {
            match testbed.history(|history| undelivered(history).copied()) {
                Some(record) => testbed.owe(GROUP, format!("the delivery of {record} to a group")),
                None => return Ok(()),
            }
        }
    }
}

/// A process that is one member after the other.
struct Worker<'a, T> {
    random: SmallRng,
    link: Link,
    testbed: &'a T,
}

impl<T: Testbed> Worker<'_, T> {
    /// Ends only with an error.
    async fn run(mut self) -> anyhow::Result<()> {
        let client = self.testbed.client(self.link.clone())?;
        let factor = self.testbed.load_factor();
        loop {
            let mut options = GroupOptions::default();
            options.start = Start::TrimHorizon;
            options.batch_window = WINDOW;
            // Members cut batches differently, so a repeat is the same only if its bounds were
            // stored.
            options.batch_records_max = self.random.random_range(40..400) * factor;
            options.batch_bytes_max *= factor.min(BYTES_FACTOR_MAX);
            match client.group_with(self.testbed.stream(), self.testbed.group(), options).await {
                Ok(member) => self.work(member).await?,
                Err(error) if error.retry() == Retry::Never => {
                    return Err(error).context("cannot join");
                }
                Err(error) => {
                    tracing::info!(%error, "not a member yet");
                    sleep(PAUSE).await;
                }
            }
        }
    }

    /// Takes batches until the member leaves.
    async fn work(&mut self, mut member: Member) -> anyhow::Result<()> {
        loop {
            let batch = match member.next().await {
                Ok(batch) => batch,
                Err(error) if self.testbed.has_lost_group(&error) => return Ok(()),
                Err(error) if error.retry() == Retry::Never => {
                    return Err(error).context("a member stopped");
                }
                Err(_) => continue,
            };
            let number = self.note(member.id(), &batch);
            let mischief =
                (self.testbed.phase() == Phase::Storm).then(|| self.random.random_range(0..20));
            match mischief {
                Some(0) => {
                    self.note_end(number, false);
                    return Ok(());
                }
                Some(1) => self.note_end(number, false),
                Some(2) => {
                    sleep(Duration::from_millis(self.random.random_range(0..1_500))).await;
                    self.commit(number, batch).await;
                }
                Some(3 | 4) => self.commit_cut_off(number, batch).await,
                _ => self.commit(number, batch).await,
            }
        }
    }

    fn note(&self, member: &str, batch: &Batch) -> usize {
        let Batch { id, shard, epoch, records, .. } = batch;
        tracing::info!(member, %id, %shard, epoch, records = records.len(), "a batch is handed out");
        let records = records.iter().cloned().map(stored).collect();
        let lease = (shard.to_string(), *epoch);
        self.testbed.history(|it| it.note_batch(member, (*id).into(), lease, records))
    }

    fn note_end(&self, number: usize, is_done: bool) {
        self.testbed.history(|history| history.group.note_end(number, is_done));
    }

    /// Cuts the member off, mostly for long enough to lose its shards. It commits just before it
    /// can hear of that.
    async fn commit_cut_off(&mut self, number: usize, batch: Batch) {
        tracing::info!(number, "a member is cut off");
        self.link.cut();
        sleep(Duration::from_millis(self.random.random_range(800..2_500))).await;
        let heal = async {
            sleep(Duration::from_millis(10)).await;
            self.link.heal();
        };
        join(self.commit(number, batch), heal).await;
    }

    async fn commit(&self, number: usize, batch: Batch) {
        let is_deposed = self.testbed.history(|history| history.group.note_commit(number));
        let id = batch.id;
        let outcome = batch.commit().await;
        tracing::info!(%id, is_deposed, ?outcome, "a commit ends");
        let is_done = matches!(outcome, Ok(Commit::Done));
        self.note_end(number, is_done);
        self.testbed.count("group_commits", u64::from(is_done));
        self.testbed.count("group_commits_when_deposed", u64::from(is_deposed));
    }
}
