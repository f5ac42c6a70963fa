//! Invokes a handler on the records of a batch, with the filters, retries and failure destination
//! of a mapping.
//!
//! Invariant: a record is passed to the handler only when all earlier ones of its lane have
//! succeeded, are in the same invocation, or were given up on. A lane has all records of a key, and
//! all lanes of a batch end before the next begins.

mod event;
mod queue;
mod rules;

use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use tristream_cli::when;
use tristream_client::domain::{CallId, Origin, PartitionKey, Record, StreamName, Timestamp};
use tristream_client::{Aggregate, Batch, Client, UserRecord};
use tristream_jobs::mapping::Rules;
use tristream_jobs::prefix::{utc, uuid};

pub(crate) use self::event::Source;
pub(crate) use self::queue::Queue;
use self::rules::{Chunk, Verdict};
use crate::bucket::Bucket;
use crate::doubt::Doubt;
use crate::function::{Failure, Function, PAYLOAD_BYTES_MAX};
use crate::progress::{Counts, Trouble, Turn};
use crate::runner::Work;

/// The data of a batch, which then fits into one event unless its records are tiny.
pub(crate) const BATCH_BYTES_MAX: usize = 4 << 20;

/// The work of a mapping.
pub(crate) struct Handler {
    /// Tells the cluster's time.
    pub(crate) client: Client,
    pub(crate) function: Arc<Function>,
    pub(crate) source: Source,
    pub(crate) rules: Rules,
    pub(crate) sink: Option<Sink>,
    /// The concurrent invocations of a shard, and the most records in each. A stored batch may have
    /// more.
    pub(crate) lanes: (usize, usize),
}

/// A failure destination.
pub(crate) enum Sink {
    Bucket(Bucket),
    Stream(Client, StreamName),
    Queue(Arc<Queue>),
}

impl Work for Handler {
    fn process<'a>(&'a self, batch: &'a Batch, turn: &'a mut Turn) -> BoxFuture<'a, Counts> {
        Box::pin(self.handle(batch, turn))
    }
}

impl Handler {
    async fn handle(&self, batch: &Batch, turn: &mut Turn) -> Counts {
        // Only the KPL sends the records of an aggregate again if it is in the wrong shard, so the
        // handler gets them in any case.
        let mut records = if self.rules.unpacks {
            crate::unpack(batch, false).0
        } else {
            batch.records.iter().map(UserRecord::from).collect()
        };
        let count = records.len();
        records.retain(|record| rules::passes(&self.rules, record));
        let mut counts = Counts { filtered: count - records.len(), ..Counts::default() };
        let (mut count, size) = self.lanes;
        // The key of a packed aggregate says nothing about the keys in it.
        if count > 1
            && !self.rules.unpacks
            && batch.records.iter().any(|it| matches!(Aggregate::parse(it), Ok(Some(_))))
        {
            count = 1;
        }
        let lanes = rules::lanes(records, count).into_iter().enumerate();
        let lanes =
            lanes.map(|(lane, records)| self.run_lane(batch, records, size, turn.lane(lane)));
        for lane in join_all(lanes).await {
            counts.delivered += lane.delivered;
            counts.set_aside += lane.set_aside;
            counts.discarded += lane.discarded;
        }
        counts
    }

    /// The records that are too old, and the rest. Their times are those of the nodes, so the
    /// cluster must confirm what this machine's clock says.
    async fn without_old<'a>(&self, chunk: Chunk<'a>) -> (Chunk<'a>, Chunk<'a>) {
        let (old, rest) = chunk.clone().without_old(&self.rules, when::now());
        if old.records.is_empty() {
            return (old, rest);
        }

        // While the time is unknown, no record is old.
        let now = when::cluster_now(&self.client).await.unwrap_or(Timestamp(0));
        chunk.without_old(&self.rules, now)
    }

    async fn run_lane(
        &self,
        batch: &Batch,
        records: Vec<UserRecord>,
        size: usize,
        mut turn: Turn,
    ) -> Counts {
        let turn = &mut turn;
        let mut counts = Counts::default();
        let events: Vec<_> = (records.chunks(size))
            .flat_map(|part| crate::runs(part, PAYLOAD_BYTES_MAX, |it| self.source.bytes(it)))
            .collect();
        // The next one is last.
        let mut chunks: Vec<Chunk<'_>> = events.into_iter().rev().map(Chunk::new).collect();
        let mut doubt = Doubt::default();

        while let Some(chunk) = chunks.pop() {
            let (old, chunk) = self.without_old(chunk).await;
            if !old.records.is_empty() {
                self.give_up(batch, &old, event::TOO_OLD, turn, &mut counts).await;
                doubt = Doubt::default();
            }

            let Some(first) = chunk.records.first() else { continue };
            let invoked = self.function.invoke(
                &self.source.function_arn,
                self.source.event(chunk.records),
                &mut doubt,
                &turn.progress,
            );
            let failure = match invoked.await {
                Ok(response) => rules::first_failure(&self.rules, chunk.records, &response),
                Err(Failure::TooLarge(_)) if chunk.records.len() > 1 => {
                    chunks.extend(crate::halves(chunk.records).map(Chunk::new));
                    continue;
                }
                Err(Failure::Error(trouble) | Failure::TooLarge(trouble)) => Some((0, trouble)),
                Err(Failure::Unavailable(trouble)) => {
                    turn.back_off(first.sequence_number, &trouble).await;
                    chunks.push(chunk);
                    continue;
                }
            };

            counts.delivered += failure.as_ref().map_or(chunk.records.len(), |(done, _)| *done);
            let Some((done, trouble)) = failure else { continue };
            self.function.note_failure();
            match chunk.after_failure(&self.rules, done, trouble.clone()) {
                Verdict::Halve(first, second) => chunks.extend([second, first]),
                Verdict::Retry(rest) => {
                    turn.back_off(rest.records[0].sequence_number, &trouble).await;
                    chunks.push(rest);
                }
                Verdict::GiveUp(rest) => {
                    self.give_up(batch, &rest, "RetryAttemptsExhausted", turn, &mut counts).await;
                }
            }
        }
        counts
    }

    async fn give_up(
        &self,
        batch: &Batch,
        chunk: &Chunk<'_>,
        condition: &str,
        turn: &mut Turn,
        counts: &mut Counts,
    ) {
        let first = &chunk.records[0];
        let count = chunk.records.len();
        let shard = batch.shard;
        let number = first.sequence_number;
        let id =
            crate::digest(&format!("{} {number} {} {count}", batch.id, first.subsequence_number));

        let document = |has_payload| self.source.failure(chunk, condition, id, has_payload);
        match &self.sink {
            None => counts.discarded += count,
            Some(Sink::Bucket(bucket)) => {
                let time = utc(first.arrival).format("%Y/%m/%d/%Y-%m-%dT%H.%M.%S").to_string();
                let key = format!("aws/lambda/{}/{shard}/{time}-{}", self.source.mapping, uuid(id));
                let body = document(true);
                turn.persist(number, || bucket.put(&key, body.clone())).await;
            }
            Some(Sink::Queue(queue)) => {
                let message = document(false);
                turn.persist(number, || queue.send(&message)).await;
            }
            Some(Sink::Stream(client, stream)) => {
                let record = Record {
                    partition_key: PartitionKey::new(&shard.to_string())
                        .unwrap_or_else(PartitionKey::absent),
                    explicit_hash_key: None,
                    data: document(false),
                    origin: Some(Origin::new(CallId(id.to_be_bytes()), 0)),
                };
                let put = || async {
                    let stored = Box::pin(client.put(stream, record.clone())).await;
                    stored.map_err(|error| Trouble::new("Lambda.FailureDestination", error))
                };
                turn.persist(number, put).await;
            }
        }

        counts.set_aside += if self.sink.is_some() { count } else { 0 };
        let (code, fate) = match self.sink {
            Some(_) => ("Lambda.RecordsSetAside", "set aside"),
            None => ("Lambda.RecordsDiscarded", "discarded"),
        };
        let reason = chunk.trouble.as_ref().map_or("", |trouble| &trouble.message);
        let why = format!("{fate} {count} records of {shard} from {number} ({condition}) {reason}");
        turn.progress.note(&Trouble::new(code, why.trim_end()));
    }
}
