//! `Appender`: batches waiting puts into entries, and proposes these in order.
//!
//! ```text
//!  append() -> Queue --gather--> stored before? --no--> proposing (one)
//!     |___ withdraws               |                       '--placed--> in flight (a few)
//!                                  |                                       '--applied--> replies
//!                                  |__ yes: answered with its sequence numbers
//!                                  |__ in an entry in flight: parked until that entry has ended
//!                                  '__ by its own retry: parked until its claim has ended
//!  seal(), inherit() -> Steps: proposed before the waiting puts; after a seal nothing is proposed
//! ```
//!
//! One task per shard runs these stages (`task`); an `Appender` only adds requests to the task's
//! queues. While the CPU cores are busy, `pacer` limits how many entries all shards of the node
//! have in flight.
//!
//! Invariant: an entry is proposed only in the term for which its timestamp was chosen, and after
//! all entries of earlier terms were applied here. So timestamps never decrease, and no record is
//! stored twice while the shard remembers it. Entries enter the log in the order in which they were
//! built. A put is answered with "no effect" only if it was never proposed, or if Raft says that
//! the proposal had none. A put is refused for lack of room, quota or an encryption key only if no
//! earlier attempt is stored or pending. Must not know readers, streams, or what a record means.

mod control;
mod early;
mod in_flight;
mod lookups;
mod pacer;
mod pending;
mod quota;
pub(super) mod rules;
pub(super) mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::{Instant, timeout_at};
use tristream_base::clock::Clock;
use tristream_base::metrics::Metrics;
use tristream_base::quotas::Figures;
use tristream_log::EntryId;
use tristream_proto::domain::{GroupId, NodeId, Record, SequenceNumber, Timestamp};
use tristream_proto::{observe, planted};
use tristream_raft::{Group, Leadership, Proposal, ProposeError};

use self::control::{Step, Steps};
use self::early::Early;
use self::in_flight::Known;
use self::pacer::Pacer;
use self::pending::{PendingCalls, PendingPut};
use self::task::Task;
use super::checked::Event;
use super::command::Claim;
use super::keys::ShardKeys;
use super::machine::{self, Closed, Outcome, ShardMachine};
use super::queue::{Put, Queue};
use super::{AppendError, Inherited, Sealed};

/// How often, while puts wait, the leader checks that a majority of the replicas still responds to
/// it.
const TOUCH_INTERVAL: Duration = Duration::from_millis(100);
const QUEUE_NAME: &str = "shard_waiting_bytes";

/// The shard's Raft group, as the appender uses it.
pub(super) trait Target: Send + Sync + 'static {
    /// See [`Group::propose`].
    fn propose(
        &self,
        command: Bytes,
        term: u64,
    ) -> BoxFuture<'static, Result<Proposal<machine::Reply>, ProposeError>>;
    /// The group's ID.
    fn group(&self) -> GroupId;
    /// The timestamp of the newest record. Later timestamps must not be below it.
    fn last_arrival(&self) -> Timestamp;
    /// Why the shard accepts no records, or `None` if it is open.
    fn closed(&self) -> Option<Closed>;
    /// How the shard ended, if it is sealed.
    fn sealed(&self) -> Option<Sealed>;
    /// The epoch (version) of the encryption key that a leader must know before it stores records.
    /// See `keys`.
    fn fence(&self) -> u32;
    /// For each of `records`, its sequence number if it was stored before. Returns `None` if none
    /// of them was.
    fn known(&self, records: &[Record]) -> Known;
    /// See [`lookups::needed_claim`].
    fn needed_claim(&self, records: &[Record]) -> Option<Claim>;
    /// See [`lookups::separate_calls`].
    fn separate_calls(&self, records: &mut [Record]);
    /// Watches which node leads the shard.
    fn watch_leader(&self) -> watch::Receiver<Leadership>;
    /// See [`Group::in_touch`].
    fn in_touch(&self) -> bool;
    /// See [`Group::no_room`].
    fn no_room(&self) -> Option<AppendError>;
    /// Returns a future that resolves when the puts in `command` may be acknowledged ahead of their
    /// commit, or `None` if the durability level does not allow early acknowledgment.
    fn early(&self, command: &Bytes, arrival: Timestamp) -> Option<Early>;
    /// Notes that an entry's puts are acknowledged at its commit, unless they were acknowledged
    /// earlier. Receipts report this to producers (docs/guides/durability.md).
    fn committed(&self, id: EntryId);
}

impl Target for Group<ShardMachine> {
    fn group(&self) -> GroupId {
        self.id()
    }

    fn propose(
        &self,
        command: Bytes,
        term: u64,
    ) -> BoxFuture<'static, Result<Proposal<machine::Reply>, ProposeError>> {
        let group = self.clone();
        Box::pin(async move { Group::propose(&group, command, Some(term)).await })
    }

    fn last_arrival(&self) -> Timestamp {
        self.inspect(ShardMachine::last_arrival)
    }

    fn closed(&self) -> Option<Closed> {
        self.inspect(ShardMachine::closed)
    }

    fn sealed(&self) -> Option<Sealed> {
        self.inspect(ShardMachine::sealed)
    }

    fn fence(&self) -> u32 {
        self.inspect(|machine| machine.key_use().fence)
    }

    fn known(&self, records: &[Record]) -> Known {
        self.inspect(|machine| lookups::known(machine, records))
    }

    fn needed_claim(&self, records: &[Record]) -> Option<Claim> {
        self.inspect(|machine| lookups::needed_claim(machine, records))
    }

    fn separate_calls(&self, records: &mut [Record]) {
        self.inspect(|machine| lookups::separate_calls(machine, records));
    }

    fn watch_leader(&self) -> watch::Receiver<Leadership> {
        Group::watch_leader(self)
    }

    fn in_touch(&self) -> bool {
        Group::in_touch(self)
    }

    fn no_room(&self) -> Option<AppendError> {
        let why = Group::no_room(self)?;
        // `StorageFull` is final, so it is only for a put that the next leader would refuse too.
        Some(if self.is_exempt() {
            AppendError::Unavailable(why)
        } else {
            AppendError::StorageFull(why)
        })
    }

    fn early(&self, command: &Bytes, arrival: Timestamp) -> Option<Early> {
        let reached = self.ack_tracker().early(self.id(), command)?;
        let group = self.clone();
        Some(Box::pin(async move {
            let id = reached.await.ok()?;
            group.inspect(|machine| Some(machine.first_number(machine.opened()?, id, arrival)))
        }))
    }

    fn committed(&self, id: EntryId) {
        self.ack_tracker().committed(self.id(), id);
    }
}

/// The total bytes of queued and in-flight puts at all shards of this node, and the limit on the
/// number of entries that these shards have in flight.
pub(super) struct Depth {
    bytes: AtomicUsize,
    /// Once this many bytes wait, every shard throttles new puts.
    bytes_max: usize,
    pacer: Pacer,
    metrics: Arc<Metrics>,
}

impl Depth {
    pub(super) fn new(metrics: Arc<Metrics>, bytes_max: usize) -> Depth {
        Depth { bytes: AtomicUsize::new(0), bytes_max, pacer: Pacer::new(), metrics }
    }

    fn check_room(&self) -> Result<(), AppendError> {
        let waiting_bytes = self.bytes.load(Ordering::Relaxed);
        // The sum is negative for a moment if a put's release is counted before its admission.
        if waiting_bytes.cast_signed() < self.bytes_max.cast_signed() {
            Ok(())
        } else {
            Err(AppendError::Throttled { waiting_bytes })
        }
    }

    fn moved(&self, before: usize, after: usize) {
        // Wrapping addition of a difference is exact, also when it is negative.
        let difference = after.wrapping_sub(before);
        let old = self.bytes.fetch_add(difference, Ordering::Relaxed);
        self.metrics.set_queue_depth(QUEUE_NAME, old.wrapping_add(difference));
    }
}

/// One sequence number per record, in order. There are fewer if the caller accepts partial success
/// (`takes_part`) and the shard's quota had no room for the remaining records.
type Answer = Result<Vec<SequenceNumber>, AppendError>;

/// The channel and the options for answering a put.
#[derive(Debug)]
struct Reply {
    answer: oneshot::Sender<Answer>,
    /// Whether the caller accepts partial success: if the quota has no room for all records, the
    /// first ones are stored.
    takes_part: bool,
    /// Marks the put's calls as pending (see `pending`). When the put joins an entry, this guard
    /// moves to `RecordsInFlight`, because the entry can still be in flight after an early
    /// acknowledgment.
    pending: Option<PendingPut>,
}

impl Reply {
    /// Answers, unless the caller has stopped waiting.
    fn send(self, answer: Answer) {
        drop(self.pending);
        let _ = self.answer.send(answer);
    }

    fn is_closed(&self) -> bool {
        self.answer.is_closed()
    }
}

/// The queues between the callers and the task.
struct Inbox {
    queue: Mutex<Queue<Reply>>,
    steps: Mutex<Steps>,
    arrived: Notify,
    depth: Arc<Depth>,
    /// The timestamps of the entries of puts that have no outcome yet, by their ids. The clock is
    /// read under this lock, so that no timestamp is on its way here.
    timestamps: Mutex<BTreeMap<u64, Timestamp>>,
}

impl Inbox {
    /// Chooses the timestamp of an entry of puts.
    fn stamp(&self, entry: u64, choose: impl FnOnce() -> Timestamp) -> Timestamp {
        let mut timestamps = self.timestamps.lock();
        let timestamp = choose();
        timestamps.insert(entry, timestamp);
        timestamp
    }

    fn with<T>(&self, change: impl FnOnce(&mut Queue<Reply>) -> T) -> T {
        let (before, result, after) = {
            let mut queue = self.queue.lock();
            let before = queue.held_bytes();
            let result = change(&mut queue);
            (before, result, queue.held_bytes())
        };
        if before != after {
            self.depth.moved(before, after);
        }
        result
    }

    fn is_waiting(&self) -> bool {
        self.queue.lock().is_waiting() || self.steps.lock().is_waiting()
    }

    /// Refuses all queued puts and steps.
    fn refuse_all(&self, error: &AppendError) {
        self.refuse_puts(error);
        for waiting in self.steps.lock().drain() {
            let _ = waiting.reply.send(Err(error.clone()));
        }
    }

    fn refuse_puts(&self, error: &AppendError) {
        answer(self.with(Queue::drain), error);
    }

    /// Refuses a put that has left the queue.
    fn refuse(&self, put: Put<Reply>, error: AppendError) {
        self.with(|queue| queue.settle(1, put.cost_bytes()));
        put.reply.send(Err(error));
    }

    /// Returns a put that `Queue::gather` removed to the queue, unless its caller has stopped
    /// waiting.
    fn put_back(&self, put: Put<Reply>) {
        self.with(|queue| {
            if put.reply.is_closed() {
                queue.settle(1, put.cost_bytes())
            } else {
                queue.put_back(put)
            }
        });
    }

    /// Answers a gathered put all of whose records were stored before (deduplication).
    fn answer_known(&self, put: Put<Reply>, known: Known) {
        self.with(|queue| queue.settle(1, put.cost_bytes()));
        self.depth.metrics.observe_deduplicated(put.records.len());
        put.reply.send(Ok(known.into_iter().flatten().flatten().collect()));
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.depth.moved(self.queue.lock().held_bytes(), 0);
    }
}

/// Appends to one shard. Clones are handles to the same queue.
#[derive(Clone)]
pub(super) struct Appender {
    inbox: Arc<Inbox>,
    leader: watch::Receiver<Leadership>,
    target: Arc<dyn Target>,
    pending: PendingCalls,
    me: NodeId,
}

impl Appender {
    /// Returns the handle and its task, which the caller must spawn. `figures` are the shard's
    /// quotas per second.
    pub(super) fn new(
        target: impl Target,
        me: NodeId,
        clock: Arc<dyn Clock>,
        depth: Arc<Depth>,
        figures: Option<Arc<Figures>>,
        keys: ShardKeys,
    ) -> (Appender, impl Future<Output = ()> + Send + 'static) {
        let queue = Mutex::new(Queue::new());
        let steps = Mutex::default();
        let timestamps = Mutex::default();
        let inbox = Arc::new(Inbox { queue, steps, arrived: Notify::new(), depth, timestamps });
        let leader = target.watch_leader();
        let target: Arc<dyn Target> = Arc::new(target);
        let task = Task::new(inbox.clone(), target.clone(), me, clock, figures, keys);
        (Appender { inbox, leader, target, pending: PendingCalls::default(), me }, task.run())
    }

    /// No entry that is in flight here, or proposed from now on, has an earlier timestamp.
    pub(super) fn settled_time(&self, now: impl FnOnce() -> Timestamp) -> Timestamp {
        let timestamps = self.inbox.timestamps.lock();
        timestamps.values().copied().fold(now(), Timestamp::min)
    }

    /// Stores `records` in one entry, except those that were stored before. Dropping the future
    /// withdraws the put only while it is queued, not once it is in flight or waits for an earlier
    /// attempt. With `takes_part`, the first records are stored even if the shard's quota has no
    /// room for all.
    pub(super) async fn append(
        &self,
        records: Vec<Record>,
        takes_part: bool,
        deadline: Instant,
    ) -> Answer {
        observe!((self.target.group(), Event::Put(records.clone())));
        let observed = planted::observer().map(|_| records.clone());
        self.check_leads()?;
        let (sender, answer) = oneshot::channel();
        let admitted = self.inbox.with(|queue| {
            if let Err(full) = self.inbox.depth.check_room().and(queue.check_room(&records)) {
                return Err((full, records));
            }
            let pending = Some(self.pending.add(&records));
            Ok(queue.admit(records, deadline, Reply { answer: sender, takes_part, pending }))
        });
        let numbers = match admitted {
            Ok(id) => {
                let id = id?;
                let withdraw = || self.inbox.with(|queue| queue.withdraw(id)).is_some();
                self.inbox.arrived.notify_one();
                Waiting { withdraw }.outcome(answer, deadline).await?
            }
            Err((full, records)) => self.refuse_if_new(&records, full)?,
        };
        observe!((
            self.target.group(),
            Event::Acknowledged(observed.unwrap_or_default(), numbers.clone())
        ));
        Ok(numbers)
    }

    /// The response to a put that is not admitted. Returns its sequence numbers if all its records
    /// were stored before, and `refusal` only if no earlier attempt can have taken effect.
    pub(super) fn refuse_if_new(&self, records: &[Record], refusal: AppendError) -> Answer {
        if self.is_new(records)? {
            return Err(refusal);
        }
        let known = self.target.known(records).filter(|it| rules::is_whole(Some(it)));
        let known = known.ok_or_else(|| in_doubt(&refusal))?;
        self.inbox.depth.metrics.observe_deduplicated(records.len());
        Ok(known.into_iter().flatten().collect())
    }

    /// Whether none of the records is stored or pending.
    ///
    /// # Errors
    /// Fails unless the shard is open and this replica is its leader and has applied all entries of
    /// earlier terms, because no other replica can tell.
    pub(super) fn is_new(&self, records: &[Record]) -> Result<bool, AppendError> {
        if records.iter().all(|it| it.origin.is_none()) || planted!(RefusalBeforeDeduplication) {
            return Ok(true);
        }
        self.check_leads()?;
        if !self.leader.borrow().ready_here {
            return Err(AppendError::Unavailable("the new leader is not ready yet".to_owned()));
        }
        if let Some(closed) = self.target.closed() {
            return Err(closed.into());
        }

        // A call leaves `pending` only after the window has it, so the order of the checks matters.
        // The same holds for a claim, which makes an unclaimed record a known one.
        Ok(!self.pending.has_any(records)
            && self.target.needed_claim(records).is_none()
            && self.target.known(records).is_none())
    }

    /// Seals the shard. Does nothing if it is sealed.
    pub(super) async fn seal(&self, deadline: Instant) -> Result<Sealed, AppendError> {
        match self.step(Step::Seal, deadline).await? {
            Outcome::Sealed(sealed) => Ok(sealed),
            other => Err(AppendError::Unknown(format!("a seal returned {other:?}"))),
        }
    }

    /// Proposes an inherit command, which gives a child shard parts of its parents' dedupe windows,
    /// or opens it.
    pub(super) async fn inherit(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> Result<Inherited, AppendError> {
        match self.step(Step::Inherit(command), deadline).await? {
            Outcome::Inherited(inherited) => Ok(inherited),
            other => Err(AppendError::Unknown(format!("inherit returned {other:?}"))),
        }
    }

    /// Proposes a fence: an entry that keeps later leaders from storing records until they know a
    /// given encryption key (see `keys`).
    pub(super) async fn fence(&self, command: Bytes, deadline: Instant) -> Result<(), AppendError> {
        self.step(Step::Fence(command), deadline).await.map(drop)
    }

    /// Checks that this node leads the shard and that a majority of the replicas responds to it.
    pub(super) fn check_leads(&self) -> Result<(), AppendError> {
        let leader = self.leader.borrow().leader;
        if leader != Some(self.me) {
            return Err(AppendError::NotLeader { leader });
        }
        if !self.target.in_touch() {
            return Err(out_of_touch());
        }
        Ok(())
    }

    async fn step(&self, step: Step, deadline: Instant) -> Result<Outcome, AppendError> {
        self.check_leads()?;
        let (reply, answer) = oneshot::channel();
        let id = self.inbox.steps.lock().admit(step, deadline, reply)?;
        let waiting = Waiting { withdraw: || self.inbox.steps.lock().withdraw(id) };
        self.inbox.arrived.notify_one();
        waiting.outcome(answer, deadline).await
    }
}

/// A caller that waits for the outcome of a put or a step. `withdraw` removes the request from its
/// queue, and returns whether it was still queued, in which case it had no effect.
struct Waiting<F: Fn() -> bool> {
    withdraw: F,
}

impl<F: Fn() -> bool> Waiting<F> {
    async fn outcome<T>(
        &self,
        mut answer: oneshot::Receiver<Result<T, AppendError>>,
        deadline: Instant,
    ) -> Result<T, AppendError> {
        if let Ok(Ok(answer)) = timeout_at(deadline, &mut answer).await {
            return answer;
        }
        if (self.withdraw)() {
            return Err(too_late());
        }
        // The request has left the queue: either it was answered just now, or it is in an entry.
        answer.try_recv().unwrap_or_else(|_| {
            Err(AppendError::Unknown("proposed, but timed out waiting for the outcome".to_owned()))
        })
    }
}

impl<F: Fn() -> bool> Drop for Waiting<F> {
    fn drop(&mut self) {
        (self.withdraw)();
    }
}

/// Turns a refusal into an unknown outcome, because an earlier attempt of the put may have stored
/// records.
fn in_doubt(refusal: &AppendError) -> AppendError {
    AppendError::Unknown(format!(
        "an earlier attempt may have stored records, and this one was refused ({refusal})"
    ))
}

fn too_late() -> AppendError {
    AppendError::Unavailable("timed out before the put was proposed".to_owned())
}

fn out_of_touch() -> AppendError {
    AppendError::Unavailable("the leader has lost contact with the majority".to_owned())
}

fn answer(puts: Vec<Put<Reply>>, error: &AppendError) {
    for put in puts {
        put.reply.send(Err(error.clone()));
    }
}

impl From<ProposeError> for AppendError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => AppendError::NotLeader { leader },
            ProposeError::Unavailable(why) => AppendError::Unavailable(why),
            ProposeError::Unknown(why) => AppendError::Unknown(why),
        }
    }
}

#[cfg(test)]
mod tests;
