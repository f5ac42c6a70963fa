//! Evaluates writes on the leader, and proposes their effects. Also deletes the items whose time to
//! live has ended.
//!
//! One batch is in flight at a time, and each call in it sees the changes of the earlier ones, so
//! no key needs a lock. Invariant: a response is sent only once its batch has taken effect. Must
//! not know what a call does.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use tristream_base::planted;
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::Timestamp;
use tristream_raft::ProposeError;
use tristream_tables::{Draft, Request, Response};

use super::batch::{self, Batch, Row};
use super::calls::{Lookup, Remembered};
use super::machine::Machine;
use super::space::{LEASE_BYTES_MAX, admit, changed_bytes};
use super::{Attempt, CallId, Replica, evaluate, tokens};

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
    attempt: Attempt,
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
        attempt: Attempt,
        request: Arc<Request>,
        bytes: usize,
    ) -> Result<Response, ProposeError> {
        let busy = || ProposeError::Unavailable("too many writes to the tables are waiting".into());
        let bytes = self.bytes.clone().try_acquire_many_owned(bytes.min(WAITING_BYTES_MAX) as u32);
        let (reply, response) = oneshot::channel();
        let waiting = Waiting { attempt, request, reply, _bytes: bytes.map_err(|_| busy())? };
        self.queue.try_send(waiting).map_err(|_| busy())?;
        response.await.unwrap_or_else(|_| Err(ProposeError::Unknown("the group stopped".into())))
    }
}

async fn run(replica: Arc<Replica>, mut queue: mpsc::Receiver<Waiting>, tasks: Tasks) {
    // The term and the time of this node's last proposal. The time between two leaders is not
    // counted, so a call is never forgotten early.
    let mut last = None::<(u64, Instant)>;
    let mut expiry_due = Instant::now();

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
        // The machine counts whole milliseconds, so the remainder is left for the next batch.
        let elapsed = Duration::from_millis((begun - since).as_millis() as u64);

        let calls = std::iter::from_fn(|| first.take().or_else(|| queue.try_recv().ok()));
        let mut replies = Vec::new();
        let batch = replica.inspect(|machine| {
            let time = Time { now: replica.clock.now(), elapsed, expires };
            plan(machine, calls, time, &mut replies)
        });
        // After a failure, the dropped replies report an unknown outcome, and the callers try
        // another node.
        let Ok(batch) = batch else { continue };

        if batch.rows.is_empty() && batch.calls.is_empty() {
            last = Some((term, since));
            continue;
        }

        last = Some((term, since + elapsed));
        let commit = commit(replica.clone(), batch, term, replies);
        if planted!(EarlyUnlock) { tasks.spawn(Kind::Helper, commit) } else { commit.await }
    }
}

/// Proposes a batch, and sends its responses.
async fn commit(replica: Arc<Replica>, batch: Batch, term: u64, replies: Vec<(Reply, Response)>) {
    let outcome = propose(&replica, batch, term).await;
    for (reply, response) in replies {
        let _ = reply.send(outcome.clone().map(|()| response));
    }
}

/// Waits until a batch has taken effect.
pub(super) async fn propose(
    replica: &Replica,
    batch: Batch,
    term: u64,
) -> Result<(), ProposeError> {
    let mut leadership = replica.group.watch_leader();
    let applied = async {
        let proposal = replica.group.propose(batch.encode_to_vec().into(), Some(term)).await?;
        let void = || ProposeError::Unavailable("another write to the tables came first".into());
        proposal.await?.1.then_some(()).ok_or_else(void)
    };
    tokio::select! {
        biased;
        outcome = applied => outcome,
        _ = leadership.wait_for(|now| now.term != term || !now.ready_here) => {
            Err(ProposeError::Unknown("the tables have another leader".into()))
        }
    }
}

struct Time {
    now: Timestamp,
    /// Since the last batch.
    elapsed: Duration,
    /// Whether expired items are deleted.
    expires: bool,
}

/// Evaluates waiting calls until a batch is full. Replies at once to those that need no entry, and
/// adds the others to `replies`.
fn plan(
    machine: &Machine,
    calls: impl Iterator<Item = Waiting>,
    Time { now, elapsed, expires }: Time,
    replies: &mut Vec<(Reply, Response)>,
) -> io::Result<Batch> {
    let time_ms = machine.time_ms + elapsed.as_millis() as u64;
    let is_full = machine.calls.is_full(time_ms);
    let has_reserve = machine.calls.has_reserve(time_ms);
    let mut draft = Draft::new(machine.rows());
    let mut responses = BTreeMap::<CallId, Remembered>::new();
    let mut rows_bytes = machine.bytes();
    let mut batch_bytes = 0;
    if expires {
        tristream_tables::expire(&mut draft, now, EXPIRED_PER_BATCH)?;
    }
    for Waiting { attempt, request, reply, .. } in calls.filter(|call| !call.reply.is_closed()) {
        match attempt.look_up(|id| responses.get(&id).or_else(|| machine.calls.get(id))) {
            Lookup::Repeats(id, response) if responses.contains_key(&id) => {
                replies.push((reply, response.clone()));
            }
            Lookup::Repeats(_, response) => {
                let _ = reply.send(Ok(response.clone()));
            }
            Lookup::Unclaimed(response) => {
                let Attempt { call, first_attempt } = attempt;
                let response = response.clone();
                batch_bytes += response.body.len();
                responses.insert(call, Remembered { response: response.clone(), first_attempt });
                replies.push((reply, response));
            }
            Lookup::New(Attempt { call, first_attempt }) => {
                let repeated = request.idempotency().and_then(|token| {
                    let id = CallId(token.id);
                    Some(tokens::repeat(
                        token,
                        machine
                            .calls
                            .token(id, time_ms)
                            .or(responses.get(&id).map(|it| &it.response))?,
                    ))
                });
                let new_token = if repeated.is_none() { request.idempotency() } else { None };
                let (mut response, changes) = match repeated {
                    Some(response) => (response, Default::default()),
                    None => evaluate(&request, &draft, now)?,
                };
                if is_full && !(has_reserve && response.body.len() <= LEASE_BYTES_MAX) {
                    let why = "the tables cannot remember the responses to more writes".to_owned();
                    let _ = reply.send(Err(ProposeError::Unavailable(why)));
                    // The evaluation counts, so that refused calls cannot keep the batch open.
                    batch_bytes += response.body.len().max(BATCH_BYTES / BATCH_CALLS);
                    if batch_bytes >= BATCH_BYTES {
                        break;
                    }
                    continue;
                }
                match admit(&draft, &machine.sizes, rows_bytes, &changes)? {
                    Ok(after) => {
                        rows_bytes = after;
                        batch_bytes += changed_bytes(&changes);
                        draft.extend(changes);
                    }
                    Err(refusal) => response = refusal.into(),
                }
                batch_bytes += response.body.len();
                if let Some(token) = new_token
                    && response.status == 200
                {
                    let response = tokens::entry(token, &response);
                    responses
                        .insert(CallId(token.id), Remembered { response, first_attempt: None });
                }
                responses.insert(call, Remembered { response: response.clone(), first_attempt });
                replies.push((reply, response));
            }
        }
        if batch_bytes >= BATCH_BYTES || replies.len() >= BATCH_CALLS {
            break;
        }
    }
    Ok(Batch {
        version: machine.version,
        time_ms,
        rows: draft.into_changes().into_iter().map(|(key, value)| Row { key, value }).collect(),
        calls: responses.iter().map(|(id, call)| batch::Call::of(*id, call)).collect(),
        queues: None,
    })
}

#[cfg(test)]
mod tests {
    use tristream_base::clock::SystemClock;
    use tristream_base::disk::SimulatedDisk;
    use tristream_proto::domain::GroupId;
    use tristream_raft::{Alone, Seed};
    use tristream_tables::Call;

    use super::super::{Handle, OpenStore};
    use super::*;

    /// A write that fails with a small response.
    fn request() -> Arc<Request> {
        let body = r#"{"TableName": "missing"}"#.into();
        let call = Call { operation: "DeleteTable".into(), body, ..Call::default() };
        Arc::new(Request::parse(&call).unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn the_clock_keeps_the_fractions_of_milliseconds() {
        let config = tristream_log::Config {
            segment_bytes: 1 << 20,
            ..tristream_log::Config::new("log".into())
        };
        let Alone { groups, tasks, .. } = Alone::start(SimulatedDisk::new(), config, 50).await;
        let store: OpenStore = Arc::new(|| Ok(Box::new(BTreeMap::new())));
        let founders = [groups.me()];
        let clock = Arc::new(SystemClock);
        let tables =
            Handle::open(&groups, Seed::Founders(&founders), store, clock, &tasks).await.unwrap();
        groups.campaign(GroupId::TABLES);
        tables.watch_leader().wait_for(|it| it.ready_here).await.unwrap();
        let mut times_ms = Vec::new();
        let mut instants = Vec::new();
        for id in 0..=100 {
            instants.push(Instant::now());
            tables
                .write(Attempt { call: CallId([id; 16]), first_attempt: None }, request(), 1)
                .await
                .unwrap();
            times_ms.push(tables.replica.group.inspect(|machine| machine.time_ms));
            tokio::time::advance(Duration::from_micros(900)).await;
        }
        let counted = times_ms[100] - times_ms[0];
        let passed = instants[100] - instants[0];
        assert!(counted.abs_diff(passed.as_millis() as u64) <= 1, "{counted} ms of {passed:?}");
    }

    #[test]
    fn large_responses_leave_room_to_remember_small_ones() {
        for (mebibytes, admitted) in [(32, 1), (40, 0)] {
            let large = Response { status: 200, body: vec![0; mebibytes << 20].into() };
            let mut machine = Machine::in_memory().unwrap();
            machine.calls.add(&[batch::Call::new(CallId([0; 16]), &large)], 0).unwrap();
            let (reply, _response) = oneshot::channel();
            let _bytes = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
            let call = Waiting {
                attempt: Attempt { call: CallId([1; 16]), first_attempt: None },
                request: request(),
                reply,
                _bytes,
            };
            let time = Time { now: Timestamp(0), elapsed: Duration::ZERO, expires: false };
            let batch = plan(&machine, [call].into_iter(), time, &mut Vec::new()).unwrap();
            assert_eq!(batch.calls.len(), admitted);
        }
    }
}
