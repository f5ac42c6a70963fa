//! Batching: the task that gathers a shard's waiting puts into entries while this node leads the
//! shard, proposes the entries, and answers the producers.
//!
//! Invariant: see `appender`. A put waits for at most one entry in flight at a time, and is
//! examined again when Raft reports that entry's outcome. A proposal that Raft refuses is never
//! repeated here: the router's retry rule owns that wait. Must not know readers or streams.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tristream_base::clock::Clock;
use tristream_base::metrics::traffic::{Metric, Samples, Source};
use tristream_base::quotas::{Figures, Writes};
use tristream_log::EntryId;
use tristream_proto::domain::{NodeId, Timestamp};
use tristream_proto::{observe, planted};
use tristream_raft::{Leadership, Proposal, ProposeError};

use super::control::{Step, StepReply};
use super::in_flight::{Content, Entry, EntryBuilder, Proposed, RecordsInFlight};
use super::pacer::{Limits, Turn};
use super::quota::{self, Admitted};
use super::rules::{self, Choice};
use super::{Inbox, Reply, TOUCH_INTERVAL, Target, early};
use crate::shard::keys::ShardKeys;
use crate::shard::machine::{self, Appended, Closed, Outcome};
use crate::shard::queue::{Put, Queue};
use crate::shard::{AppendError, checked, command};

/// How many entries of one shard may be in flight: while one is being synced to disk, the next one
/// is already being sent. A higher limit would make entries smaller, and each entry has an overhead
/// equal to the cost of twenty records.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 2;
// The dedupe window must have room for all entries in flight, because a retried put that waits for
// one of these entries then looks up its sequence numbers in the window.
const _: () = assert!(
    ENTRIES_IN_FLIGHT_MAX * tristream_proto::domain::limits::BATCH_RECORDS_MAX
        < crate::shard::dedupe_window::ROWS_MAX
);

/// A proposed entry, and its outcome once Raft has one.
type Pending<T> = BoxFuture<'static, (Proposed, Result<T, ProposeError>)>;
type Placement = (Proposal<machine::Reply>, Turn);
type Applied = (EntryId, machine::Reply);

/// What woke the task.
enum Event {
    /// Raft has accepted or refused a proposal.
    Placed(Proposed, Result<Placement, ProposeError>),
    /// An entry in flight was applied, or has failed.
    Ended(Proposed, Result<Applied, ProposeError>),
    /// The pacer permits the next entry of puts.
    Turn(Turn),
    LeaderChanged,
    GroupClosed,
    /// A put or a step was queued.
    Arrived,
    /// It is time to check again whether this leader still reaches a majority.
    Tick,
}

/// The state that this leader keeps for one Raft term.
struct Term {
    number: u64,
    last_timestamp: Timestamp,
    /// A seal was proposed, and may still take effect.
    is_sealing: bool,
    records_in_flight: RecordsInFlight,
    /// The shard's write quota, or `None` if it is unlimited.
    quota: Option<Writes>,
}

impl Term {
    /// The next entry's timestamp: not below that of any earlier entry, in flight or applied.
    fn next_timestamp(&mut self, applied: Timestamp, now: Timestamp) -> Timestamp {
        self.last_timestamp = self.last_timestamp.max(applied).max(now);
        self.last_timestamp
    }
}

pub(super) struct Task {
    inbox: Arc<Inbox>,
    leader: watch::Receiver<Leadership>,
    me: NodeId,
    clock: Arc<dyn Clock>,
    target: Arc<dyn Target>,
    figures: Option<Arc<Figures>>,
    keys: ShardKeys,
    term: Option<Term>,
    next_entry_id: u64,
    /// The pacer's limits on entries in flight, for this shard's stream and for the node. Set at
    /// the first put.
    limits: Option<Limits>,
    /// Set while this shard waits for a `Turn`, which is the pacer's permission to propose one
    /// entry of puts.
    pacing: Option<BoxFuture<'static, Turn>>,
    /// The bytes that were waiting at the last turn. About as many will gather before the next one.
    backlog_bytes: usize,
    proposing: Option<Pending<Placement>>,
    in_flight: FuturesUnordered<Pending<Applied>>,
    /// Puts that wait for an entry in flight, by the entry's id. They are examined again when Raft
    /// reports its outcome.
    parked: BTreeMap<u64, Vec<Put<Reply>>>,
}

impl Task {
    pub(super) fn new(
        inbox: Arc<Inbox>,
        target: Arc<dyn Target>,
        me: NodeId,
        clock: Arc<dyn Clock>,
        figures: Option<Arc<Figures>>,
        keys: ShardKeys,
    ) -> Task {
        Task {
            inbox,
            leader: target.watch_leader(),
            me,
            clock,
            target,
            figures,
            keys,
            term: None,
            next_entry_id: 0,
            limits: None,
            pacing: None,
            backlog_bytes: 0,
            proposing: None,
            in_flight: FuturesUnordered::new(),
            parked: BTreeMap::new(),
        }
    }

    /// Proposes what it can, waits for an event, and repeats this until the group closes.
    pub(super) async fn run(mut self) {
        let mut turn = None;
        loop {
            self.propose_next(turn.take());
            match self.next_event().await {
                Event::Placed(proposed, Ok((proposal, turn))) => {
                    self.in_flight.push(Box::pin(turn.until(early::outcome(proposed, proposal))));
                }
                Event::Placed(proposed, Err(error)) | Event::Ended(proposed, Err(error)) => {
                    self.ended(proposed, Err(error));
                }
                Event::Ended(proposed, Ok(applied)) => self.ended(proposed, Ok(applied)),
                Event::Turn(granted) => turn = Some(granted),
                Event::LeaderChanged | Event::Arrived | Event::Tick => {}
                Event::GroupClosed => return,
            }
        }
    }

    async fn next_event(&mut self) -> Event {
        let Task { inbox, leader, pacing, proposing, in_flight, .. } = self;
        let somebody_waits = inbox.is_waiting();

        let placed = async {
            match proposing {
                Some(placing) => {
                    let (proposed, result) = placing.await;
                    *proposing = None;
                    Event::Placed(proposed, result)
                }
                None => std::future::pending().await,
            }
        };
        let paced = async {
            let Some(waiting) = pacing else { return std::future::pending().await };
            let turn = waiting.await;
            *pacing = None;
            Event::Turn(turn)
        };

        tokio::select! {
            biased;
            placed = placed => placed,
            paced = paced => paced,
            Some((proposed, result)) = in_flight.next() => Event::Ended(proposed, result),
            changed = leader.changed() => match changed {
                Ok(()) => Event::LeaderChanged,
                Err(_) => Event::GroupClosed,
            },
            () = inbox.arrived.notified() => Event::Arrived,
            () = sleep(TOUCH_INTERVAL), if somebody_waits => Event::Tick,
        }
    }

    /// Proposes the next entry, if this node leads and not too many entries are in flight. `turn`
    /// is the pacer's permission to propose one entry of puts. If it is not used, it is dropped, so
    /// that another shard can get it.
    fn propose_next(&mut self, turn: Option<Turn>) {
        let leadership = *self.leader.borrow_and_update();
        if leadership.leader != Some(self.me) {
            let leader = leadership.leader;
            self.inbox.refuse_all(&AppendError::NotLeader { leader });
            return;
        }

        // Clients may still reach a leader that has lost its majority. Its entries in flight may
        // never have an outcome, so the queued puts are refused now, while their callers still have
        // time to try another node.
        if !self.target.in_touch() {
            self.inbox.refuse_all(&super::out_of_touch());
            return;
        }

        // A new leader knows the last timestamp and the stored calls only after it has applied the
        // entries of earlier terms.
        if !leadership.ready_here {
            observe!((self.target.group(), checked::Event::Elected(leadership.term, self.me)));
        }
        if rules::awaits_earlier_terms(leadership.ready_here) {
            return;
        }
        self.begin_term(leadership.term);

        let has_room = self.proposing.is_none() && self.in_flight.len() < ENTRIES_IN_FLIGHT_MAX;
        let is_sealing = self.term.as_ref().is_some_and(|term| term.is_sealing);
        if !has_room || rules::awaits_seal(is_sealing) {
            return;
        }

        // A step, such as a seal, goes before the puts that wait.
        let has_proposed_step = self.propose_step();
        if has_proposed_step {
            return;
        }

        match self.target.closed() {
            None => {
                if let Some(turn) = turn.or_else(|| self.ask_for_turn()) {
                    self.propose_puts(turn);
                }
            }
            Some(Closed::Waiting) => self.inbox.refuse_puts(&Closed::Waiting.into()),
            Some(Closed::Sealed) => self.answer_after_seal(),
        }
    }

    /// Begins a term, if it is a new one. By now every entry of earlier terms is applied here, or
    /// never will be.
    fn begin_term(&mut self, number: u64) {
        if self.term.as_ref().is_some_and(|term| term.number == number) {
            return;
        }

        // Assume that the write quota was used up when the shard's newest record arrived, and
        // refill it for the time since then. This leader then never grants quota that the previous
        // one has used, but has some for the puts that waited during the election.
        let idle = self.clock.now().since(self.target.last_arrival());
        let quota =
            self.figures.as_ref().map(|figures| Writes::after(idle, figures, Instant::now()));
        self.term = Some(Term {
            number,
            last_timestamp: Timestamp::default(),
            is_sealing: false,
            records_in_flight: RecordsInFlight::default(),
            quota,
        });

        self.inbox.timestamps.lock().clear();

        // The entries that parked puts waited for are now decided, so examine those puts again.
        for put in std::mem::take(&mut self.parked).into_values().flatten() {
            self.inbox.put_back(put);
        }
    }

    /// Proposes the next queued step (a seal, an inherit command or a fence). Returns whether it
    /// proposed one.
    fn propose_step(&mut self) -> bool {
        let Some(term) = &mut self.term else { return false };

        let (waiting, command) = loop {
            let Some(waiting) = self.inbox.steps.lock().next() else { return false };
            if waiting.deadline <= Instant::now() {
                let _ = waiting.reply.send(Err(super::too_late()));
                continue;
            }

            match (&waiting.step, self.target.sealed()) {
                (Step::Inherit(command) | Step::Fence(command), _) => {
                    let command = command.clone();
                    break (waiting, command);
                }
                (Step::Seal, None) => {
                    term.is_sealing = true;
                    let timestamp =
                        term.next_timestamp(self.target.last_arrival(), self.clock.now());
                    break (waiting, command::seal(timestamp));
                }
                (Step::Seal, Some(sealed)) => {
                    let _ = waiting.reply.send(Ok(Outcome::Sealed(sealed)));
                }
            }
        };

        self.propose(Content::Step(waiting.step, waiting.reply), command, Turn::default());
        true
    }

    /// Asks the node's pacer for a `Turn`, which is the permission to propose one entry of puts.
    /// Returns `None` if no put is queued, or if the shard must wait, in which case the permission
    /// arrives later as `Event::Turn`.
    fn ask_for_turn(&mut self) -> Option<Turn> {
        let has_asked = self.pacing.is_some();
        if has_asked || !self.inbox.queue.lock().is_waiting() {
            return None;
        }

        let limits =
            self.limits.get_or_insert_with(|| self.inbox.depth.pacer.limits(self.keys.stream()));
        let expected_bytes = self.inbox.queue.lock().waiting_bytes().max(self.backlog_bytes);
        // A stream that is alone takes nothing from others, so its entries count as the smallest.
        let charged_bytes = if self.keys.is_only_stream() { 0 } else { expected_bytes };

        match limits.turn(charged_bytes, &self.clock) {
            Ok(turn) => Some(turn),
            Err(wait_for_turn) => {
                // `next_event` polls this future.
                self.pacing = Some(wait_for_turn);
                None
            }
        }
    }

    /// Proposes one entry of queued puts, if any of them has a new record.
    fn propose_puts(&mut self, turn: Turn) {
        let bytes_max =
            if self.keys.is_only_stream() { usize::MAX } else { turn.bytes(&*self.clock) };
        self.backlog_bytes = self.inbox.queue.lock().waiting_bytes();

        // The gathered puts may all be duplicates or refused. Then the next ones get the turn.
        loop {
            let gathered = self.inbox.with(|queue| queue.gather_to(bytes_max, Instant::now()));
            super::answer(gathered.expired, &super::too_late());
            if gathered.puts.is_empty() {
                return;
            }

            let mut puts = gathered.puts;
            let has_proposed_claim = self.propose_claim(&mut puts);
            if has_proposed_claim {
                puts.into_iter().for_each(|put| self.inbox.put_back(put));
                return;
            }

            if let Some((mut entry, command)) = self.build_entry(puts) {
                entry.early = self.target.early(&command, entry.arrival);
                self.propose(Content::Puts(entry), command, turn);
                return;
            }
            self.inbox.timestamps.lock().remove(&self.next_entry_id);
        }
    }

    /// Proposes a claim if one of these puts has arrived after its own retry, and parks that put.
    /// Returns whether it proposed one.
    fn propose_claim(&mut self, puts: &mut Vec<Put<Reply>>) -> bool {
        let claims = puts.iter().map(|put| self.target.needed_claim(&put.records));
        let first = claims.enumerate().find_map(|(at, claim)| Some((at, claim?)));
        let Some((at, claim)) = first else { return false };

        self.parked.entry(self.next_entry_id).or_default().push(puts.remove(at));
        self.propose(Content::Claim, command::claim(claim), Turn::default());
        true
    }

    /// Builds an entry from the new records of these puts. Returns `None` if there are none, a
    /// replica's disk is nearly full, or the encryption key is missing. Puts that were stored
    /// before are answered, and a put that shares a record with an entry in flight waits for that
    /// entry. Only the remaining puts are charged to the write quota, so no record is charged twice
    /// and no stored record is refused.
    fn build_entry(&mut self, puts: Vec<Put<Reply>>) -> Option<(Entry, bytes::Bytes)> {
        let term = self.term.as_mut()?;
        let applied = self.target.last_arrival();
        let timestamp =
            self.inbox.stamp(self.next_entry_id, || term.next_timestamp(applied, self.clock.now()));
        let no_room = self.target.no_room();
        let cipher = self.keys.cipher(self.target.fence());
        let now = Instant::now();
        let mut builder =
            EntryBuilder::new(self.next_entry_id, timestamp, &mut term.records_in_flight);

        for mut put in puts {
            // Deduplicate: look for the put's records in the dedupe window, then in flight.
            self.target.separate_calls(&mut put.records);
            let known = self.target.known(&put.records);
            let choice =
                rules::choose(None, known.as_deref(), || builder.find_in_flight(&put, &known));

            // If some of the records were stored before, a refusal must not claim "no effect".
            let is_new = known.is_none();
            let refusal = |error| if is_new { error } else { super::in_doubt(&error) };

            match choice {
                Choice::Answer => self.inbox.answer_known(put, known),
                Choice::Park(id) if builder.is_lost(id) => self.inbox.refuse(put, no_outcome()),
                Choice::Park(id) => self.parked.entry(id).or_default().push(put),
                Choice::Refuse(closed) => self.inbox.refuse(put, closed.into()),
                Choice::Append => {
                    if let Some(error) = &no_room {
                        self.inbox.refuse(put, refusal(error.clone()));
                        continue;
                    }
                    if let Err(error) = &cipher {
                        self.inbox.refuse(put, refusal(error.clone().into()));
                        continue;
                    }

                    match quota::admit(term.quota.as_mut(), put, known, now) {
                        Admitted::New(put, known) => builder.add(put, known),
                        Admitted::Known(put, known) => self.inbox.answer_known(put, known),
                        Admitted::None(put) => self.inbox.refuse(put, AppendError::OverQuota),
                    }
                }
            }
        }

        builder.finish(cipher.ok()?)
    }

    /// Hands an entry to Raft, for the current term only. `Event::Placed` reports the result.
    fn propose(&mut self, content: Content, command: bytes::Bytes, turn: Turn) {
        let Some(term) = self.term.as_ref().map(|term| term.number) else { return };
        let proposed = Proposed { id: self.next_entry_id, term, content };
        self.next_entry_id += 1;
        observe!((self.target.group(), checked::Event::Proposed(term, self.me, command.clone())));

        // The turn stays with the entry until the entry has an outcome.
        let placing = self.target.propose(command, term);
        self.proposing =
            Some(Box::pin(
                async move { (proposed, placing.await.map(|proposal| (proposal, turn))) },
            ));
    }

    /// Answers waiting puts that were stored before the seal, and refuses the others, which must be
    /// sent to the child shards.
    fn answer_after_seal(&mut self) {
        loop {
            let gathered = self.inbox.with(|queue| queue.gather(Instant::now()));
            super::answer(gathered.expired, &super::too_late());
            if gathered.puts.is_empty() {
                return;
            }

            for put in gathered.puts {
                let known = self.target.known(&put.records);
                match rules::choose(Some(Closed::Sealed), known.as_deref(), || None::<u64>) {
                    Choice::Answer => self.inbox.answer_known(put, known),
                    _ => self.inbox.refuse(put, AppendError::Sealed),
                }
            }
        }
    }

    /// Handles the outcome of an entry.
    fn ended(&mut self, proposed: Proposed, result: Result<Applied, ProposeError>) {
        self.inbox.timestamps.lock().remove(&proposed.id);
        let result = result.map_err(AppendError::from);
        if let Ok((_, reply)) = &result {
            self.inbox.depth.metrics.observe_forgotten(reply.forgotten);
        }

        match proposed.content {
            Content::Puts(entry) => {
                if let Ok((id, _)) = &result {
                    self.target.committed(*id);
                }
                let stored = result.and_then(|(id, reply)| stored(&entry, id, reply));

                // An entry with an unknown outcome may still commit, so its records must not be
                // proposed again in this term.
                if let Some(term) = self.term.as_mut().filter(|term| term.number == proposed.term) {
                    match stored {
                        Err(AppendError::Unknown(_)) => term.records_in_flight.lose(proposed.id),
                        _ => term.records_in_flight.remove(proposed.id),
                    }
                }

                self.settle(entry, &stored);
                self.unpark(proposed.id, stored.err());
            }
            Content::Step(step, reply) => self.step_ended(step, reply, proposed.term, result),
            Content::Claim => self.claim_ended(proposed.id, result.err()),
        }
    }

    /// A put whose claim has failed gets that error, and its caller waits before it tries again.
    /// Back in the queue, it would propose the same claim at once, and Raft refuses every proposal
    /// during a leadership transfer, although this node is still the leader.
    fn claim_ended(&mut self, entry_id: u64, error: Option<AppendError>) {
        match error {
            Some(error) if !planted!(RefusedClaimRepeated) => {
                for put in self.parked.remove(&entry_id).unwrap_or_default() {
                    self.inbox.refuse(put, error.clone());
                }
            }
            error => self.unpark(entry_id, error),
        }
    }

    fn step_ended(
        &mut self,
        step: Step,
        reply: StepReply,
        proposed_in: u64,
        result: Result<Applied, AppendError>,
    ) {
        // A seal with an unknown outcome may still take effect, so proposals stay blocked.
        let has_known_outcome = !matches!(result, Err(AppendError::Unknown(_)));
        let has_seal_ended = step == Step::Seal && has_known_outcome;
        if has_seal_ended
            && let Some(term) = &mut self.term
            && term.number == proposed_in
        {
            term.is_sealing = false;
        }

        let outcome = result.and_then(|(_, reply)| match reply.outcome {
            Outcome::NoEffect(closed) => Err(closed.into()),
            outcome => Ok(outcome),
        });
        let _ = reply.send(outcome);
    }

    /// Answers all puts of an entry, in order, and frees their room in the queue.
    fn settle(&self, mut entry: Entry, stored: &Result<Appended, AppendError>) {
        self.inbox.with(|queue| queue.settle(entry.put_count, entry.cost_bytes));

        // Also count an entry whose outcome is unknown. It usually commits, and the retries of its
        // puts are then deduplicated and not counted.
        if let Ok(_) | Err(AppendError::Unknown(_)) = stored {
            let (records, bytes) = entry.incoming;
            let samples = [
                (Metric::IncomingRecords, records),
                (Metric::IncomingBytes, bytes),
                (Metric::WriteThrottled, Samples::new(records.count, 0, 0, 0)),
            ];
            self.inbox.depth.metrics.traffic().count(Source::Shard(self.target.group()), &samples);
        }

        let first = stored.as_ref().map(|appended| appended.first).map_err(Clone::clone);
        entry.answer(&first);
        self.inbox.depth.metrics.observe_deduplicated(entry.repeated);
    }

    /// Handles the puts that waited for an entry, once Raft has reported its outcome. If that
    /// outcome is unknown, so is theirs. Otherwise, a put whose records are now all stored gets
    /// their sequence numbers, and any other put returns to the queue.
    fn unpark(&mut self, entry_id: u64, error: Option<AppendError>) {
        for put in self.parked.remove(&entry_id).unwrap_or_default() {
            if let Some(AppendError::Unknown(why)) = &error {
                self.inbox.refuse(put, AppendError::Unknown(why.clone()));
                continue;
            }

            let known = self.target.known(&put.records);
            if rules::is_whole(known.as_deref()) {
                self.inbox.answer_known(put, known)
            } else {
                self.inbox.put_back(put)
            }
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        // Puts in flight fail with an unknown outcome, because their reply channels are dropped.
        // Queued puts had no effect, so they are refused.
        let closing = AppendError::Unavailable("the shard is closing".to_owned());
        super::answer(self.inbox.with(Queue::close), &closing);
        for waiting in self.inbox.steps.lock().close() {
            let _ = waiting.reply.send(Err(closing.clone()));
        }
    }
}

/// Converts the state machine's reply to an append into the result for its puts.
fn stored(entry: &Entry, id: EntryId, reply: machine::Reply) -> Result<Appended, AppendError> {
    match reply.outcome {
        Outcome::Appended(appended) => {
            let place = (appended.first.position().index, appended.arrival, appended.count);
            let expected = (id.index, entry.arrival, entry.count);
            assert_eq!(place, expected, "a proposal was answered with another's outcome");
            Ok(appended)
        }
        Outcome::NoEffect(closed) => Err(closed.into()),
        // Any other reply is a bug.
        other => Err(AppendError::Unknown(format!("an append returned {other:?}"))),
    }
}

fn no_outcome() -> AppendError {
    AppendError::Unknown("an earlier attempt may still be stored".to_owned())
}
