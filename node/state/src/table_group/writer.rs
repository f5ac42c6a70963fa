//! Evaluates writes on the leader, and proposes their effects. Also deletes the items whose time to live has ended.
//!
//! One batch is in flight at a time, and each call in it sees the changes of the earlier ones, so no key needs a lock.
//! Invariant: a response is sent only once its batch has taken effect. Must not know what a call does.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tristream_aws::Exception;
use tristream_base::planted;
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::Timestamp;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_raft::ProposeError;
use tristream_tables::{Changes, Draft, Request, Response, Rows};

use super::batch::{self, Batch, Row};
use super::machine::Machine;
use super::{CallId, Replica, evaluate};

/// The limit on all keys and values. A checkpoint of them is one write in the log that puts share.
const ROWS_BYTES_MAX: u64 = 32 << 20;
/// Existing rows may grow by this much beyond the limit, so that leases are still renewed and checkpointed.
const SPARE_BYTES: u64 = 1 << 20;
/// The limit on the rows that one call changes, which must fit into a replication message.
const CHANGED_BYTES_MAX: usize = GRPC_MESSAGE_BYTES_MAX / 4 * 3;
/// The bytes that a row adds to an entry besides its key and value.
const ROW_FRAMING_BYTES: usize = 12;
/// A batch takes no further call once it has this many bytes or calls.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_CALLS: usize = 256;
const WAITING_CALLS_MAX: usize = 8_192;
const WAITING_BYTES_MAX: usize = 32 << 20;
const EXPIRY_PAUSE: Duration = Duration::from_secs(1);
const EXPIRED_PER_BATCH: usize = 256;

/// The queue of the writer. Its task ends when all clones are dropped.
#[derive(Clone)]
pub(super) struct Writer {
    queue: mpsc::Sender<Waiting>,
    bytes: Arc<Semaphore>,
}

type Reply = oneshot::Sender<Result<Response, ProposeError>>;

struct Waiting {
    id: CallId,
    request: Arc<Request>,
    reply: Reply,
    _bytes: OwnedSemaphorePermit,
}

impl Writer {
    pub(super) fn start(replica: Arc<Replica>, tasks: &Tasks) -> Writer {
        let (queue, waiting) = mpsc::channel(WAITING_CALLS_MAX);
        tasks.spawn(Kind::Appender, run(replica, waiting, tasks.clone()));
        Writer { queue, bytes: Arc::new(Semaphore::new(WAITING_BYTES_MAX)) }
    }

    pub(super) async fn write(
        &self,
        id: CallId,
        request: Arc<Request>,
        bytes: usize,
    ) -> Result<Response, ProposeError> {
        let busy = || ProposeError::Unavailable("too many writes to the tables are waiting".into());
        let bytes = self.bytes.clone().try_acquire_many_owned(bytes.min(WAITING_BYTES_MAX) as u32);
        let (reply, response) = oneshot::channel();
        let waiting = Waiting { id, request, reply, _bytes: bytes.map_err(|_| busy())? };
        self.queue.try_send(waiting).map_err(|_| busy())?;
        response.await.unwrap_or_else(|_| Err(ProposeError::Unknown("the group stopped".into())))
    }
}

async fn run(replica: Arc<Replica>, mut queue: mpsc::Receiver<Waiting>, tasks: Tasks) {
    // The term and the time of this node's last proposal. The time between two leaders is not counted, so a call is
    // never forgotten early.
    let (mut last, mut expiry_due) = (None::<(u64, Instant)>, Instant::now());
    loop {
        let mut first = tokio::select! {
            biased;
            waiting = queue.recv() => if waiting.is_some() { waiting } else { return },
            () = sleep_until(expiry_due) => None,
        };
        let begun = Instant::now();
        let expires = begun >= expiry_due;
        if expires {
            expiry_due = tasks.next_tick(EXPIRY_PAUSE);
        }
        if first.is_none() && !replica.group.watch_leader().borrow().ready_here {
            continue;
        }
        let term = match replica.leading_term() {
            Ok(term) => term,
            Err(error) => {
                first.into_iter().for_each(|first| drop(first.reply.send(Err(error.clone()))));
                continue;
            }
        };
        let (_, since) = last.filter(|(then, _)| *then == term).unwrap_or((term, begun));
        let calls = std::iter::from_fn(|| first.take().or_else(|| queue.try_recv().ok()));
        let mut replies = Vec::new();
        let batch = replica.inspect(|machine| {
            let time = Time { now: replica.clock.now(), elapsed: begun - since, expires };
            plan(machine, calls, time, &mut replies)
        });
        // After a failure, the dropped replies report an unknown outcome, and the callers try another node.
        let Ok(batch) = batch else { continue };
        if batch.rows.is_empty() && batch.calls.is_empty() {
            last = Some((term, since));
            continue;
        }
        last = Some((term, begun));
        let commit = commit(replica.clone(), batch, term, replies);
        if planted!(EarlyUnlock) { tasks.spawn(Kind::Helper, commit) } else { commit.await }
    }
}

/// Proposes a batch, and sends its responses.
async fn commit(replica: Arc<Replica>, batch: Batch, term: u64, replies: Vec<(Reply, Response)>) {
    let mut leadership = replica.group.watch_leader();
    let applied = async {
        let proposal = replica.group.propose(batch.encode_to_vec().into(), Some(term)).await?;
        let void = || ProposeError::Unavailable("another write to the tables came first".into());
        proposal.await?.1.then_some(()).ok_or_else(void)
    };
    let outcome = tokio::select! {
        biased;
        outcome = applied => outcome,
        _ = leadership.wait_for(|now| now.term != term || !now.ready_here) => {
            Err(ProposeError::Unknown("the tables have another leader".into()))
        }
    };
    for (reply, response) in replies {
        let _ = reply.send(outcome.clone().map(|()| response));
    }
}

struct Time {
    now: Timestamp,
    /// Since the last batch.
    elapsed: Duration,
    /// Whether expired items are deleted.
    expires: bool,
}

/// Evaluates waiting calls until a batch is full. Replies at once to those that need no entry, and adds the others to
/// `replies`.
fn plan(
    machine: &Machine,
    calls: impl Iterator<Item = Waiting>,
    Time { now, elapsed, expires }: Time,
    replies: &mut Vec<(Reply, Response)>,
) -> io::Result<Batch> {
    let time_ms = machine.time_ms + elapsed.as_millis() as u64;
    let is_full = machine.calls.is_full(time_ms);
    let (mut draft, mut responses) = (Draft::new(machine.rows()), BTreeMap::new());
    let (mut rows_bytes, mut batch_bytes) = (machine.bytes(), 0);
    if expires {
        tristream_tables::expire(&mut draft, now, EXPIRED_PER_BATCH)?;
    }
    for Waiting { id, request, reply, .. } in calls.filter(|call| !call.reply.is_closed()) {
        if let Some(response) = machine.calls.get(id) {
            let _ = reply.send(Ok(response.clone()));
        } else if let Some(response) = responses.get(&id) {
            replies.push((reply, Response::clone(response)));
        } else if is_full {
            let why = "the tables cannot remember the responses to more writes".to_owned();
            let _ = reply.send(Err(ProposeError::Unavailable(why)));
        } else {
            let (mut response, changes) = evaluate(&request, &draft, now)?;
            match admit(&draft, rows_bytes, &changes)? {
                Ok(after) => {
                    (rows_bytes, batch_bytes) = (after, batch_bytes + changed_bytes(&changes));
                    draft.extend(changes);
                }
                Err(refusal) => response = refusal.into(),
            }
            batch_bytes += response.body.len();
            responses.insert(id, response.clone());
            replies.push((reply, response));
        }
        if batch_bytes >= BATCH_BYTES || replies.len() >= BATCH_CALLS {
            break;
        }
    }
    Ok(Batch {
        version: machine.version,
        time_ms,
        rows: draft.into_changes().into_iter().map(|(key, value)| Row { key, value }).collect(),
        calls: responses.iter().map(|(id, response)| batch::Call::new(*id, response)).collect(),
    })
}

fn changed_bytes(changes: &Changes) -> usize {
    let sizes = changes.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
    sizes.sum::<usize>() + ROW_FRAMING_BYTES * changes.len()
}

/// The size of `rows`, which have `bytes`, after `changes`; or why they are refused.
fn admit(rows: &dyn Rows, bytes: u64, changes: &Changes) -> io::Result<Result<u64, Exception>> {
    if changed_bytes(changes) > CHANGED_BYTES_MAX {
        return Ok(Err(Exception::validation().with_message(format!(
            "The request would change more than {} MiB at once, and had no effect. Delete some items first.",
            CHANGED_BYTES_MAX >> 20
        ))));
    }
    let (mut after, mut added_rows) = (bytes, 0);
    for (key, value) in changes {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, |it| key.len() + it.len());
        let former = rows.get(key)?;
        after = (after + size(value) as u64).saturating_sub(size(&former) as u64);
        added_rows += i64::from(value.is_some()) - i64::from(former.is_some());
    }
    let limit = ROWS_BYTES_MAX + if added_rows > 0 { 0 } else { SPARE_BYTES };
    if after > bytes && after > limit {
        let refusal = Exception::new("ItemCollectionSizeLimitExceededException");
        return Ok(Err(refusal.with_message(format!(
            "The tables of this cluster have reached their limit of {} MiB, and the request had no effect. They \
             are meant for the leases of consumers. Delete items or tables first.",
            ROWS_BYTES_MAX >> 20
        ))));
    }
    Ok(Ok(after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_tables_refuse_new_rows_and_let_existing_ones_change() {
        let rows = BTreeMap::from([(Bytes::from("a"), Bytes::from("123"))]);
        let admitted = |bytes, key: &'static str, value: Option<&'static str>| {
            let changes = Changes::from([(key.into(), value.map(Bytes::from))]);
            admit(&rows, bytes, &changes).unwrap().ok()
        };
        let (full, overfull) = (ROWS_BYTES_MAX, ROWS_BYTES_MAX + SPARE_BYTES);
        assert_eq!(admitted(full - 2, "b", Some("1")), Some(full));
        assert_eq!(admitted(full - 1, "b", Some("1")), None);
        assert_eq!(admitted(full, "a", Some("1234")), Some(full + 1));
        assert_eq!(admitted(overfull, "a", Some("1234")), None);
        assert_eq!(admitted(overfull, "a", Some("321")), Some(overfull));
        assert_eq!(admitted(overfull, "a", None), Some(overfull - 4));
    }

    #[test]
    fn changes_that_no_replication_message_holds_are_refused() {
        let changes = Changes::from([("a".into(), Some(vec![0; CHANGED_BYTES_MAX].into()))]);
        let refusal = admit(&BTreeMap::new(), 0, &changes).unwrap().unwrap_err();
        assert_eq!(refusal.name, "ValidationException");
    }
}
