//! The holder of one shard in one epoch. It reads the shard, *fixes* each batch by storing its
//! bounds in the cluster, hands the batch out, and stores its commit. A *step* is a request that
//! stores bounds, or ends or releases the shard.
//!
//! Invariants: a batch is handed out only while its bounds are the stored ones, as far as the
//! holder knows. A step is repeated until the cluster accepts it or fences the holder. The holder
//! finishes by ending or releasing its shard, so that a live member never keeps a lease on a shard
//! that it does not read. Must not know other shards.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use md5::{Digest, Md5};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep};
use tristream_proto::domain::{SequenceNumber, Shard, StoredRecord};
use tristream_proto::wire::consumer_groups_client::ConsumerGroupsClient;
use tristream_proto::wire::{self, step_request::Step};

use super::driver::Outlets;
use super::reader::{Reader, at};
use super::{Batch, BatchId, Commit, GroupOptions, is_final};
use crate::client::{Client, answer};
use crate::error::{Error, accepted};
use crate::retry::Policy;
use crate::subscription::{Start, Subscription};

/// The pause before a step is repeated, after it has failed for the client's whole deadline.
const PAUSE: Duration = Duration::from_millis(200);

/// What the holders of a member share.
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) join: wire::GroupJoin,
    pub(super) options: GroupOptions,
    pub(super) outlets: Outlets,
    /// One permit per open subscription.
    pub(super) turns: Arc<Semaphore>,
    /// Whether the member has more shards than permits.
    pub(super) is_crowded: AtomicBool,
}

/// What the cluster wants of a holder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wish {
    Hold,
    Release,
}

pub(super) struct Holder {
    shared: Arc<Shared>,
    shard: Shard,
    /// The fields that are the same in all of this holder's requests.
    request: wire::StepRequest,
    instance: u64,
    generation: u64,
    /// The batch bounds that the cluster has stored: the records after `position` are not done, and
    /// `upto` has the last sequence number and the record count of the fixed batch, if there is
    /// one.
    position: SequenceNumber,
    upto: Option<(SequenceNumber, u32)>,
    wishes: watch::Receiver<Wish>,
    reader: Reader,
}

impl Holder {
    pub(super) fn new(
        shared: Arc<Shared>,
        assignment: &wire::Assignment,
        lease: &wire::ShardLease,
        shard: &Shard,
        wishes: watch::Receiver<Wish>,
    ) -> Result<Holder, Error> {
        let bad = |error: &dyn std::error::Error| Error::Protocol(error.to_string());
        let number = |text: &str| text.parse::<SequenceNumber>().map_err(|error| bad(&error));
        let bounds = lease.bounds.clone().unwrap_or_default();
        let position = number(&bounds.position)?;
        let upto = match bounds.upto.as_str() {
            "" => None,
            upto => Some((number(upto)?, bounds.count)),
        };
        let stream = assignment.stream.parse().map_err(|error| bad(&error))?;
        let first =
            SequenceNumber::of_place(shard.id, shard.creation_second, position.position_after());
        let reader =
            Reader::new(Subscription::new(shared.client.clone(), stream, shard, Start::At(first)));
        let request = wire::StepRequest {
            stream: assignment.stream.clone(),
            incarnation: shared.join.incarnation,
            group: shared.join.group.clone(),
            member: shared.join.member.clone(),
            shard_index: shard.id.index(),
            epoch: lease.epoch,
            ..Default::default()
        };
        let shard = shard.clone();
        let instance = assignment.instance;
        let generation = lease.generation;
        Ok(Holder { shared, shard, request, instance, generation, position, upto, wishes, reader })
    }

    /// Holds the shard until it ends or is lost. An error is final for the member.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let mut assigned = self.wishes.clone();
        let last = tokio::select! {
            biased;
            () = async { while assigned.changed().await.is_ok() {} } => Step::Release(true),
            last = self.work() => last?,
        };
        self.reader.end_turn();
        let is_end = matches!(last, Step::End(_));
        if !self.step(last).await? && is_end {
            self.step(Step::Release(true)).await?;
        }
        Ok(())
    }

    /// Hands out batches, and returns the holder's last step.
    async fn work(&mut self) -> Result<Step, Error> {
        let shared = self.shared.clone();
        while !self.is_recalled() {
            let gap = self.gap_as_batch();
            let buffer = &mut self.reader.buffer;
            let is_held = match self.upto {
                Some((upto, count)) if buffer.covers(upto) => {
                    let records = buffer.take(upto);
                    self.finish(&records, upto, count).await?
                }
                Some(_) => self.wait(None).await.map(|()| true)?,
                None => match buffer.next_batch(&shared.options, Instant::now()).or(gap) {
                    Some(batch) => self.advance(self.position, Some(batch)).await?,
                    None if buffer.is_at_end => return Ok(Step::End(true)),
                    None => {
                        let due = buffer.due_at(&shared.options);
                        self.wait(due).await.map(|()| true)?
                    }
                },
            };
            if !is_held {
                break;
            }
        }
        Ok(Step::Release(true))
    }

    /// The bounds of a batch of only expired records, if no record follows them yet. Its commit
    /// moves the checkpoint past the gap, which would otherwise be reported again and again.
    fn gap_as_batch(&self) -> Option<(SequenceNumber, u32)> {
        let last = self.reader.skipped?;
        (self.reader.buffer.is_empty() && last > self.position).then_some((last, 1))
    }

    fn is_recalled(&self) -> bool {
        *self.wishes.borrow() == Wish::Release
    }

    /// Waits for records, a change of the assignment, or the time `due`.
    async fn wait(&mut self, due: Option<Instant>) -> Result<(), Error> {
        tokio::select! {
            biased;
            Ok(()) = self.wishes.changed() => Ok(()),
            () = at(due) => Ok(()),
            read = self.reader.read(&self.shared) => read,
        }
    }

    /// Hands out the fixed batch until the application commits it, and stores the commit. Returns
    /// `false` if the holder must stop, because it was asked to release the shard or is fenced.
    async fn finish(
        &mut self,
        records: &[StoredRecord],
        upto: SequenceNumber,
        count: u32,
    ) -> Result<bool, Error> {
        let mut reply = None;
        if records.is_empty() {
            tracing::debug!(shard = %self.shard.id, count, "all records of a batch have expired");
        }
        while reply.is_none() && !records.is_empty() {
            if self.is_recalled() {
                return Ok(false);
            }
            reply = self.hand_out(records, upto, count).await?;
        }
        let next = self.reader.buffer.next_batch(&self.shared.options, Instant::now());
        let next = if self.is_recalled() { None } else { next };
        let is_held = self.advance(upto, next).await?;
        if let Some(reply) = reply {
            let _ = reply.send(if is_held { Commit::Done } else { Commit::Fenced });
        }
        Ok(is_held)
    }

    /// Hands out a batch once, and reads ahead meanwhile. Returns `None` if the batch is dropped
    /// without a commit.
    async fn hand_out(
        &mut self,
        records: &[StoredRecord],
        upto: SequenceNumber,
        count: u32,
    ) -> Result<Option<oneshot::Sender<Commit>>, Error> {
        let (commit, committed) = oneshot::channel();
        let batch = Batch {
            id: self.batch_id(upto),
            shard: self.shard.id,
            range: self.shard.range,
            records: records.to_vec(),
            expired: (count as usize).saturating_sub(records.len()),
            epoch: self.request.epoch,
            generation: self.generation,
            commit,
            deadline: self.shared.client.options().deadline,
        };
        let Holder { shared, reader, .. } = self;
        let outcome = async {
            if shared.outlets.batches.send(batch).await.is_err() {
                // The member was dropped, which also ends this task.
                std::future::pending::<()>().await;
            }
            committed.await.ok()
        };
        tokio::select! {
            biased;
            reply = outcome => Ok(reply),
            Err(error) = reader.fill(shared) => Err(error),
        }
    }

    fn batch_id(&self, upto: SequenceNumber) -> BatchId {
        let Holder { request: wire::StepRequest { stream, group, .. }, shard, position, .. } = self;
        let instance = self.instance;
        let generation = self.generation;
        let name =
            format!("{stream} {group} {instance} {} {generation} {position} {upto}", shard.id);
        BatchId(u128::from_be_bytes(Md5::digest(name).into()))
    }

    /// Stores new bounds. Returns `false` if the holder is fenced.
    async fn advance(
        &mut self,
        position: SequenceNumber,
        upto: Option<(SequenceNumber, u32)>,
    ) -> Result<bool, Error> {
        let is_held = self.step(Step::Advance(bounds(position, upto))).await?;
        self.position = position;
        self.upto = upto;
        Ok(is_held)
    }

    /// Repeats a step until the cluster has accepted it (`true`) or has fenced the holder
    /// (`false`).
    async fn step(&mut self, step: Step) -> Result<bool, Error> {
        let bounds = Some(bounds(self.position, self.upto));
        let expired_unread =
            self.reader.skipped.take().map(|it| it.to_string()).unwrap_or_default();
        let request =
            wire::StepRequest { bounds, step: Some(step), expired_unread, ..self.request.clone() };
        let call = |route| {
            let request = request.clone();
            async move {
                let response = answer(ConsumerGroupsClient::new(route).step(request).await)?;
                accepted(response.refusal)?;
                Ok(!response.is_fenced)
            }
        };
        loop {
            match self.shared.client.ask_over(Policy::Always, call).await {
                Err(error) if !is_final(&error) => self.shared.outlets.report(error),
                outcome => return outcome,
            }
            sleep(PAUSE).await;
        }
    }
}

fn bounds(position: SequenceNumber, upto: Option<(SequenceNumber, u32)>) -> wire::BatchBounds {
    let (upto, count) = upto.map(|(upto, count)| (upto.to_string(), count)).unwrap_or_default();
    wire::BatchBounds { position: position.to_string(), upto, count }
}
