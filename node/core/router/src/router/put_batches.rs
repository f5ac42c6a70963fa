//! Combines small puts that wait to be forwarded to the same shard into one request.
//!
//! ```text
//!  puts --few requests under way--> at once
//!      `--otherwise--> wait --one of them ends--> go together
//! ```
//!
//! Invariants: every put gets the part of the response that concerns its own records. A put that
//! times out before it is sent has no effect. Must not know how a request is sent, nor what a
//! refusal means.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tristream_proto::domain::limits::{BATCH_BYTES_TARGET, PUT_RECORDS_COUNT_MAX};
use tristream_proto::domain::{NodeId, SequenceNumber};
use tristream_proto::wire;

use super::put_answer::PutAnswer;
use super::retry::AttemptError;

/// The most combined requests in flight per shard. With two, one can travel while the other is
/// being stored.
const REQUESTS_MAX: usize = 2;
/// A put with more records has a request of its own.
const RECORDS_MAX: usize = 32;
/// A put with more bytes has a request of its own.
const BYTES_MAX: usize = 64 << 10;
/// A put with less time left than this is sent alone, because a combined request has the earliest
/// deadline of its puts. `LEFT_MIN` applies when the put arrives, and `LEFT_TO_SEND_MIN` when it
/// leaves the queue.
const LEFT_MIN: Duration = Duration::from_secs(1);
const LEFT_TO_SEND_MIN: Duration = Duration::from_millis(500);

/// The answer to a put.
pub(crate) type Answer = Result<PutAnswer, AttemptError>;

/// The shard that a put is for, and the map by which it was routed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Target {
    pub(crate) node: NodeId,
    group: u64,
    incarnation: u64,
    map_version: u64,
}

/// The puts that wait for each shard.
#[derive(Clone, Default)]
pub(crate) struct PutBatches {
    queues: Arc<Mutex<HashMap<Target, Queue>>>,
}

#[derive(Default)]
struct Queue {
    /// The number of tasks that are sending requests from this queue.
    requests: usize,
    waiting: Vec<Waiting>,
}

struct Waiting {
    put: wire::PutRequest,
    bytes: usize,
    until: Instant,
    /// Set when the put joins a request. From then on it may take effect.
    is_sent: Arc<AtomicBool>,
    reply: oneshot::Sender<Option<Answer>>,
}

/// Puts that are sent in one request.
pub(crate) struct Batch {
    /// The request with the records of all these puts.
    pub(crate) request: wire::PutRequest,
    /// The earliest deadline.
    pub(crate) until: Instant,
    /// For each put, its number of records and the channel for its response.
    members: Vec<(usize, oneshot::Sender<Option<Answer>>)>,
}

/// The handle with which a queued put waits for its answer.
pub(crate) struct Ticket {
    batches: PutBatches,
    until: Instant,
    is_sent: Arc<AtomicBool>,
    answer: oneshot::Receiver<Option<Answer>>,
}

/// Whether a put may share a request. It must be small, have enough time left, and not set
/// `throttles_new`.
pub(crate) fn is_shared(put: &wire::PutRequest, left: Duration) -> bool {
    let is_small = put.records.len() <= RECORDS_MAX && bytes(put) <= BYTES_MAX;
    is_small && left >= LEFT_MIN && !put.throttles_new
}

fn bytes(put: &wire::PutRequest) -> usize {
    put.records.iter().map(|record| record.partition_key.len() + record.data.len()).sum()
}

impl PutBatches {
    /// Queues a put that must be answered within `left`. If a target is returned, the caller must
    /// send the batches that `next` yields for it, until there are none.
    pub(crate) fn join(
        &self,
        node: NodeId,
        put: wire::PutRequest,
        left: Duration,
    ) -> (Ticket, Option<Target>) {
        let bytes = bytes(&put);
        let target = Target {
            node,
            group: put.group,
            incarnation: put.incarnation,
            map_version: put.map_version,
        };
        let (reply, answer) = oneshot::channel();
        let until = Instant::now() + left;
        let is_sent = Arc::<AtomicBool>::default();
        let ticket = Ticket { batches: self.clone(), until, is_sent: is_sent.clone(), answer };
        let mut queues = self.queues.lock();
        let queue = queues.entry(target).or_default();
        queue.waiting.push(Waiting { put, bytes, until, is_sent, reply });
        let is_free = queue.requests < REQUESTS_MAX;
        queue.requests += usize::from(is_free);
        (ticket, is_free.then_some(target))
    }

    /// Takes the puts for the next request. After `None`, the calling task must stop sending.
    pub(crate) fn next(&self, target: &Target) -> Option<Batch> {
        let mut queues = self.queues.lock();
        let queue = queues.get_mut(target)?;
        let soon = Instant::now() + LEFT_TO_SEND_MIN;
        let waiting = std::mem::take(&mut queue.waiting).into_iter();
        let (late, rest): (Vec<_>, Vec<_>) =
            waiting.filter(|it| !it.reply.is_closed()).partition(|it| it.until < soon);
        queue.waiting = rest;
        for waiting in late {
            let _ = waiting.reply.send(None);
        }
        let mut records = 0;
        let mut bytes = 0;
        let fits = |waiting: &&Waiting| {
            records += waiting.put.records.len();
            bytes += waiting.bytes;
            records <= PUT_RECORDS_COUNT_MAX && bytes <= BATCH_BYTES_TARGET
        };
        let count = queue.waiting.iter().take_while(fits).count();
        let batch = batch(queue.waiting.drain(..count));
        if batch.is_none() {
            queue.requests -= 1;
            if queue.requests == 0 {
                queues.remove(target);
            }
        }
        batch
    }
}

/// Combines these puts into one request, and marks them as sent.
fn batch(waiting: impl Iterator<Item = Waiting>) -> Option<Batch> {
    let mut batch: Option<Batch> = None;
    for Waiting { mut put, until, is_sent, reply, .. } in waiting {
        is_sent.store(true, Ordering::Relaxed);
        let count = put.records.len();
        match &mut batch {
            None => batch = Some(Batch { request: put, until, members: vec![(count, reply)] }),
            Some(batch) => {
                batch.request.records.append(&mut put.records);
                batch.until = batch.until.min(until);
                batch.members.push((count, reply));
            }
        }
    }
    batch
}

impl Batch {
    /// Gives each put its part of the response. If the batch has several puts and `may_be_one_put`
    /// says that one of them may have caused the refusal, each is told to retry in a request of its
    /// own.
    pub(crate) fn answer(self, answer: &Answer, may_be_one_put: bool) {
        let has_several_puts = self.members.len() > 1;
        let mut numbers: &[SequenceNumber] = match answer {
            Ok(PutAnswer::Stored(numbers)) => numbers,
            _ => &[],
        };
        for (count, reply) in self.members {
            let own = match answer {
                _ if has_several_puts && may_be_one_put => None,
                Ok(PutAnswer::Stored(_)) => {
                    let (own, rest) = numbers.split_at(count.min(numbers.len()));
                    numbers = rest;
                    Some(Ok(PutAnswer::Stored(own.to_vec())))
                }
                other => Some(other.clone()),
            };
            let _ = reply.send(own);
        }
    }
}

impl Ticket {
    /// Waits for the answer. `Ok(None)` means that the put had no effect and must be sent alone. An
    /// error means that no answer came in time, and says whether the put was sent.
    pub(crate) async fn wait(mut self) -> Result<Option<Answer>, WasSent> {
        match timeout_at(self.until, &mut self.answer).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(WasSent(true)),
            Err(_) => {
                self.answer.close();
                // `next` holds this lock while it skips puts with a closed channel and marks the
                // others as sent. Once the lock is acquired here, `is_sent` can no longer change.
                let _queues = self.batches.queues.lock();
                Err(WasSent(self.is_sent.load(Ordering::Relaxed)))
            }
        }
    }
}

/// Whether a put without an answer may have had an effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WasSent(pub(crate) bool);

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::ShardId;

    const LONG: Duration = Duration::from_secs(10);

    fn put(group: u64, records: usize) -> wire::PutRequest {
        let records = vec![wire::Record::default(); records];
        wire::PutRequest { group, records, ..Default::default() }
    }

    fn numbers(count: u64) -> Vec<SequenceNumber> {
        let first = SequenceNumber::start_of(ShardId::from(0), 1_790_000_000);
        (0..count).map(|counter| SequenceNumber { counter, ..first }).collect()
    }

    fn join(batches: &PutBatches, group: u64, records: usize) -> (Ticket, Option<Target>) {
        batches.join(NodeId(2), put(group, records), LONG)
    }

    #[tokio::test]
    async fn puts_go_together_once_enough_requests_are_under_way() {
        let batches = PutBatches::default();
        let first = join(&batches, 1, 1);
        let second = join(&batches, 1, 1);
        let target = first.1.expect("the first one goes at once");
        assert!(second.1.is_some(), "the second one too");
        let one = batches.next(&target).unwrap();
        let _other = join(&batches, 2, 1);
        assert_eq!(one.request.records.len(), 2, "what waits already goes along");
        let third = join(&batches, 1, 2);
        let fourth = join(&batches, 1, 3);
        assert!(third.1.is_none());
        assert!(fourth.1.is_none());
        let both = batches.next(&target).unwrap();
        assert_eq!(both.request.records.len(), 5);
        both.answer(&Ok(PutAnswer::Stored(numbers(4))), false);
        let Ok(Some(Ok(PutAnswer::Stored(own)))) = third.0.wait().await else { panic!("stored") };
        assert_eq!(own, numbers(4)[..2]);
        let Ok(Some(Ok(PutAnswer::Stored(own)))) = fourth.0.wait().await else { panic!("stored") };
        assert_eq!(own, numbers(4)[2..], "the quota refused the last one");
        assert!(batches.next(&target).is_none());
        assert!(batches.next(&target).is_none());
        assert_eq!(batches.queues.lock().len(), 1, "only the other shard's is left");
    }

    #[tokio::test]
    async fn what_is_wrong_with_one_put_is_no_other_puts_answer() {
        let invalid = Err(AttemptError::Final(crate::Error::Invalid("large".to_owned())));
        let batches = PutBatches::default();
        let first = join(&batches, 1, 1);
        let second = join(&batches, 1, 1);
        let target = first.1.unwrap();
        batches.next(&target).unwrap().answer(&invalid, true);
        assert!(matches!(first.0.wait().await, Ok(None)));
        assert!(matches!(second.0.wait().await, Ok(None)));
        let alone = join(&batches, 1, 1).0;
        batches.next(&target).unwrap().answer(&invalid, true);
        assert_eq!(alone.wait().await.unwrap(), Some(invalid));
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_that_was_not_sent_in_time_never_is() {
        let batches = PutBatches::default();
        let (sent, target) = join(&batches, 1, 1);
        let target = target.unwrap();
        let _batch = batches.next(&target).unwrap();
        let (waits, _) = join(&batches, 1, 1);
        assert_eq!(waits.wait().await, Err(WasSent(false)));
        assert!(batches.next(&target).is_none());
        assert_eq!(sent.wait().await, Err(WasSent(true)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_put_that_has_waited_long_shortens_no_others_time() {
        let batches = PutBatches::default();
        let (old, target) = join(&batches, 1, 1);
        tokio::time::sleep(LONG - LEFT_TO_SEND_MIN / 2).await;
        let (young, _) = join(&batches, 1, 1);
        let batch = batches.next(&target.unwrap()).unwrap();
        assert_eq!(batch.request.records.len(), 1);
        assert!(batch.until > Instant::now() + LONG / 2);
        assert!(matches!(old.wait().await, Ok(None)), "it goes alone");
        drop(young);
    }

    #[test]
    fn large_and_late_puts_go_alone() {
        assert!(is_shared(&put(1, RECORDS_MAX), LONG));
        assert!(!is_shared(&put(1, RECORDS_MAX + 1), LONG));
        assert!(!is_shared(&put(1, 1), LEFT_MIN / 2));
    }
}
