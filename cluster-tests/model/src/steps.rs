//! Every step that a state allows within the bounds: those of the operator, the producer, the
//! shards, the controller and the reader, and the faults.
//!
//! Invariant: a step changes the state. Must not know what is checked.

use std::ops::ControlFlow::{self, Continue};
use std::time::Duration;

use tristream_control::reshard::checked::{Call, Response};
use tristream_proto::domain::{
    Batch, GroupId, HashKey, NodeId, PartitionKey, Record, ShardId, Timestamp,
};
use tristream_state::metadata::{self, Command, StreamMode, View, cluster_version};
use tristream_state::shard::checked::{self, Choice, ENTRIES_IN_FLIGHT_MAX, Outcome};

use crate::action::Action;
use crate::attempt::{Attempt, addressee};
use crate::bounds::Bounds;
use crate::group::{Group, Replica, Scale, origins};
use crate::pool::{Memo, Pool, Ref};
use crate::reader::Reader;
use crate::state::{A1, A2, B1, Caller, NOW, Records, State, bit, members, stream};

/// Takes a step and the state after it, and may end the enumeration.
type Visit<'a> = &'a mut dyn FnMut(Action, State) -> ControlFlow<()>;
/// The results of a step that may not be possible.
type Steps<K, V> = Memo<K, Option<V>>;
/// A shard after a call, and its response if the call is complete.
type Served = (Ref<Group>, Option<Ref<Response>>);
/// The metadata after a publication, and its response.
type Published = (Ref<View>, Ref<Response>);
/// A reader, the metadata, and the shard that it reads.
type Reading = (Ref<Reader>, Ref<View>, Ref<Group>);

pub(crate) struct World {
    pub(crate) bounds: Bounds,
    known: Known,
}

#[derive(Default)]
struct Known {
    views: Pool<View>,
    groups: Pool<Group>,
    attempts: Pool<Attempt>,
    calls: Pool<Call>,
    responses: Pool<Response>,
    readers: Pool<Reader>,
    new_groups: Memo<(Ref<View>, ShardId), Ref<Group>>,
    new_attempts: Steps<(Ref<View>, ShardId), Ref<Attempt>>,
    new_readers: Memo<Ref<View>, Ref<Reader>>,
    waiting: Memo<(Ref<Attempt>, usize), Ref<Call>>,
    reshards: Steps<(Ref<View>, ShardId, ShardId), Ref<View>>,
    publications: Steps<(Ref<View>, Ref<Call>), Published>,
    puts: Steps<(Ref<Group>, Records), (Ref<Group>, Records)>,
    commits: Steps<Ref<Group>, (Ref<Group>, Records, bool)>,
    failovers: Memo<(Ref<Group>, usize), Ref<Group>>,
    served: Steps<(Ref<Group>, Ref<Call>, Replica), Served>,
    responded: Steps<(Ref<Attempt>, usize, Ref<Response>), Ref<Attempt>>,
    reads: Steps<Reading, (Ref<Reader>, Records)>,
}

/// The metadata group has id 0, and the groups of the only stream follow in the order of its
/// shards.
pub(crate) fn shard_of(group: GroupId) -> usize {
    group.0 as usize - 1
}

/// The clock of shard 0 is five seconds ahead.
fn clock(group: &Group) -> Timestamp {
    NOW.after(Duration::from_secs(if group.shard.id.index() == 0 { 5 } else { 0 }))
}

fn with(mut state: State, group: Ref<Group>) -> State {
    state.groups[shard_of(group.shard.group)] = Some(group);
    state
}

fn faulted(state: State) -> State {
    State { faults: state.faults + 1, ..state }
}

fn add(state: &mut State, caller: Option<Caller>) {
    *state.callers.iter_mut().find(|it| it.is_none()).expect("the bounds leave room") = caller;
}

impl World {
    pub(crate) fn new(bounds: Bounds) -> World {
        World { bounds, known: Known::default() }
    }

    pub(crate) fn records(&self) -> Records {
        (1 << self.bounds.records) - 1
    }

    pub(crate) fn first_state(&self) -> State {
        let create = Command::CreateStream {
            name: "model".parse().expect("a valid name"),
            shard_count: self.bounds.shards.into(),
            mode: if self.bounds.concurrent {
                StreamMode::OnDemand
            } else {
                StreamMode::Provisioned
            },
            now: NOW,
            record_bytes_max: 1 << 20,
            tags: Default::default(),
            nodes: [1, 2, 3].map(NodeId).into(),
            settings: Default::default(),
        };
        let empty = View { cluster_version: cluster_version::NEWEST, ..View::default() };
        let view = self.change(&empty, &create).expect("the stream is new");
        let name = stream(&view).name.clone();
        let incarnation = stream(&view).incarnation;
        let view = self.change(&view, &Command::ActivateStream { name, incarnation });
        self.settle(State {
            view: view.expect("the stream exists"),
            groups: Default::default(),
            callers: Default::default(),
            reader: None,
            acked: 0,
            delivered: 0,
            reshards: 0,
            faults: 0,
            has_wrong_ack: false,
        })
    }

    /// Visits the steps from a state. With `is_calm`, these are only the steps that will happen
    /// without further faults.
    pub(crate) fn steps(&self, state: &State, is_calm: bool, visit: Visit) -> ControlFlow<()> {
        if state.is_beyond_the_window() {
            return Continue(());
        }
        let may_fail = !is_calm && state.faults < self.bounds.faults;
        for (slot, caller) in state.callers.into_iter().flatten().enumerate() {
            if !is_calm || matches!(caller, Caller::Controller(_)) {
                let mut others = *state;
                others.callers[slot] = None;
                self.caller_steps(others, caller, may_fail, &mut |action, after| {
                    let after = self.settle(after);
                    if after == *state { Continue(()) } else { visit(action, after) }
                })?;
            }
        }
        self.operator_steps(state, visit)?;
        for &group in state.groups() {
            self.shard_steps(state, group, may_fail, visit)?;
            self.producer_steps(state, group, visit)?;
        }
        self.reader_steps(state, visit)
    }

    /// Opens the groups of new shards, and begins an attempt at each reshard that has none, as the
    /// driver does.
    fn settle(&self, mut state: State) -> State {
        let view = state.view;
        for shard in stream(&view).all_shards() {
            let Bounds { whole_windows, window_rows, .. } = self.bounds;
            let open = || {
                let mut group =
                    Group::new(shard, Scale { has_small_parts: !whole_windows, window_rows });
                // A log begins with its membership, and with the blank entry of the first leader.
                group.apply(None);
                group.apply(None);
                self.group(group)
            };
            state.groups[shard_of(shard.group)]
                .get_or_insert_with(|| self.known.new_groups.get((view, shard.id), open));
        }

        for reshard in stream(&view).reshards.iter().map(|it| it.id()) {
            let drives =
                |it: &_| matches!(it, Some(Caller::Controller(it)) if it.reshard == reshard);
            if !state.callers.iter().any(drives) {
                let begin = || self.attempt(Attempt::begin(stream(&view), reshard));
                add(
                    &mut state,
                    self.known.new_attempts.get((view, reshard), begin).map(Caller::Controller),
                );
            }
        }

        state.callers.sort_unstable_by_key(|caller| match caller {
            Some(Caller::Controller(it)) => (0, it.number()),
            Some(Caller::Deposed(it)) => (1, it.number()),
            Some(Caller::Late(it)) => (2, it.number()),
            None => (3, 0),
        });
        state
    }

    fn operator_steps(&self, state: &State, visit: Visit) -> ControlFlow<()> {
        let stream = stream(&state.view);
        let running = state.callers.iter().filter(|it| matches!(it, Some(Caller::Controller(_))));
        if state.reshards == self.bounds.reshards || running.count() == 2 {
            return Continue(());
        }
        for (one, other) in stream.map.open().flat_map(|a| stream.map.open().map(move |b| (a, b))) {
            let shard = one.id;
            let adjacent = other.id;
            let view = self.known.reshards.get((state.view, shard, adjacent), || {
                let name = stream.name.clone();
                let incarnation = stream.incarnation;
                let now = NOW;
                let while_updating = self.bounds.concurrent;
                let at = HashKey(one.range.first.0.midpoint(one.range.last.0) + 1);
                let command = if shard == adjacent {
                    Command::SplitShard { name, incarnation, shard, at, now, while_updating }
                } else {
                    Command::MergeShards { name, incarnation, shard, adjacent, now, while_updating }
                };
                self.change(&state.view, &command)
            });
            if let Some(view) = view {
                let after = State { view, reshards: state.reshards + 1, ..*state };
                visit(Action::Reshard, self.settle(after))?;
            }
        }
        Continue(())
    }

    fn producer_steps(&self, state: &State, group: Ref<Group>, visit: Visit) -> ControlFlow<()> {
        let shard = shard_of(group.shard.group);
        let map = &stream(&state.view).map;
        let sent = self.records() & if self.records() & !state.acked & !A2 == 0 { !0 } else { !A2 };
        let reaching = members(sent).filter(|it| group.admits(map, it.key).is_ok());
        let reaching: Records = reaching.map(|it| it.bit).sum();
        for records in [A1, B1, A1 | B1, A2].into_iter().filter(|it| it & !reaching == 0) {
            match self.known.puts.get((group, records), || self.put(group, records)) {
                Some((_, 0)) => {
                    let has_wrong_ack = members(records).any(|it| {
                        let number = group.machine.find(it.origin);
                        state.copies(it).all(|copy| Some(copy.number) != number)
                    });
                    let after = State { acked: state.acked | records, has_wrong_ack, ..*state };
                    if after != *state {
                        visit(Action::Retry { shard, records }, after)?;
                    }
                }
                // A put with known records leads to the same state as the put of its new ones.
                Some((group, new)) if new == records => {
                    visit(Action::Put { shard, records }, with(*state, group))?;
                }
                _ => {}
            }
        }
        Continue(())
    }

    /// The shard after a put, and the records that it has proposed. A put that waits or is refused
    /// is no step.
    fn put(&self, group: Ref<Group>, records: Records) -> Option<(Ref<Group>, Records)> {
        match group.choose(&Vec::from_iter(members(records).map(|it| Some(it.origin)))).ok()? {
            Choice::Answer => return Some((group, 0)),
            Choice::Park(()) | Choice::Refuse(_) => return None,
            Choice::Append => {}
        }
        let new = || members(records).filter(|it| group.machine.find(it.origin).is_none());
        let records = new().map(|it| Record {
            partition_key: PartitionKey::new("key").expect("a valid key"),
            explicit_hash_key: Some(it.key),
            origin: Some(it.origin),
            data: Default::default(),
        });
        let batch = Batch { arrival: group.timestamp(clock(&group)), records: records.collect() };
        Some((self.propose(&group, &checked::append(&batch))?, new().map(|it| it.bit).sum()))
    }

    fn propose(&self, group: &Group, command: &bytes::Bytes) -> Option<Ref<Group>> {
        let mut group = group.clone();
        group.propose(command).ok()?;
        (group.in_flight.len() <= ENTRIES_IN_FLIGHT_MAX).then(|| self.group(group))
    }

    fn shard_steps(
        &self,
        state: &State,
        group: Ref<Group>,
        may_fail: bool,
        visit: Visit,
    ) -> ControlFlow<()> {
        let Some(entry) = group.in_flight.first() else { return Continue(()) };
        let shard = shard_of(group.shard.group);
        let committed = self.known.commits.get(group, || {
            let mut group = Group::clone(&group);
            let is_stored = matches!(group.commit().ok()?, Some(Outcome::Appended(_)));
            Some((self.group(group), origins(entry).into_iter().map(bit).sum(), is_stored))
        });
        if let Some((after, records, is_stored)) = committed {
            let after = with(*state, after);
            let action = |is_acked| Action::Commit { shard, records, is_stored, is_acked };
            visit(action(false), after)?;
            if is_stored && group.of_earlier_terms == 0 && records & !state.acked != 0 {
                visit(action(true), State { acked: state.acked | records, ..after })?;
            }
        }
        for kept in (0..=group.in_flight.len()).filter(|_| may_fail) {
            let after = self.known.failovers.get((group, kept), || {
                let mut group = Group::clone(&group);
                group.fail_over(kept);
                self.group(group)
            });
            let action = Action::ShardFailover { shard, kept, of: group.in_flight.len() };
            visit(action, faulted(with(*state, after)))?;
        }
        Continue(())
    }

    /// The steps of a caller, which `others` lacks.
    fn caller_steps(
        &self,
        others: State,
        caller: Caller,
        may_fail: bool,
        visit: Visit,
    ) -> ControlFlow<()> {
        let (attempt, role): (_, fn(_) -> _) = match caller {
            Caller::Controller(attempt) => (attempt, Caller::Controller),
            Caller::Deposed(attempt) => (attempt, Caller::Deposed),
            Caller::Late(call) => {
                return self.call_steps(others, caller, call, &|_| None, false, visit);
            }
        };
        for (number, call) in &attempt.waiting {
            let keep = || self.known.calls.keep(format!("{call:?}"), call.clone());
            let call = self.known.waiting.get((attempt, *number), keep);
            let next = |response: Ref<Response>| {
                let after = || self.attempt(attempt.after(*number, Response::clone(&response)));
                self.known.responded.get((attempt, *number, response), after).map(role)
            };
            self.call_steps(others, caller, call, &next, may_fail, visit)?;
            if may_fail && !matches!(*call, Call::Copy(..)) {
                let mut after = faulted(others);
                add(&mut after, Some(caller));
                add(&mut after, Some(Caller::Late(call)));
                visit(Action::Repeat(call), after)?;
            }
        }
        if may_fail && matches!(caller, Caller::Controller(_)) {
            for keeps_running in [false, true] {
                let mut after = faulted(others);
                add(&mut after, keeps_running.then_some(Caller::Deposed(attempt)));
                visit(Action::ControllerFailover { attempt, keeps_running }, after)?;
            }
        }
        Continue(())
    }

    /// The ways in which a call is served. `next` gives the caller after a response.
    fn call_steps(
        &self,
        others: State,
        caller: Caller,
        call: Ref<Call>,
        next: &dyn Fn(Ref<Response>) -> Option<Caller>,
        may_fail: bool,
        visit: Visit,
    ) -> ControlFlow<()> {
        let mut served = |mut after: State, replica, response: Option<Ref<Response>>| {
            add(&mut after, response.map_or(Some(caller), next));
            visit(Action::Serve { caller, call, replica, response }, after)
        };
        if let Call::Propose(command) = &*call {
            // A refused publication would be retried forever, so it is a dead end.
            let published = self.known.publications.get((others.view, call), || {
                let done = self.response(Response::Proposed(metadata::Outcome::Done));
                Some((self.change(&others.view, command)?, done))
            });
            let Some((view, done)) = published else { return Continue(()) };
            return served(State { view, ..others }, Replica::default(), Some(done));
        }
        let group = others.groups[shard_of(addressee(&call))].expect("its reshard has begun");
        let is_closed = group.is_closed_in(&stream(&others.view).map);
        for behind in 0..if may_fail { group.log.len() } else { 1 } {
            for is_retired in [false, true].into_iter().filter(|it| !it || is_closed) {
                let replica = Replica { behind, is_retired };
                let serve = || self.serve(group, &call, replica);
                if let Some((group, response)) =
                    self.known.served.get((group, call, replica), serve)
                {
                    let before = if behind > 0 { faulted(others) } else { others };
                    served(with(before, group), replica, response)?;
                }
            }
        }
        Continue(())
    }

    fn serve(&self, group: Ref<Group>, call: &Call, replica: Replica) -> Option<Served> {
        let current = group.respond(call);
        if replica != Replica::default() {
            let response = group.seen_by(replica).respond(call)?;
            return (Some(&response) != current.as_ref())
                .then(|| (group, Some(self.response(response))));
        }
        let after = match call {
            _ if current.is_some() => group,
            Call::Inherit(_, inheritance) => {
                let mut child = Group::clone(&group);
                child.apply(group.next_inherited(inheritance));
                self.group(child)
            }
            _ if group.in_flight.iter().any(crate::group::is_seal) => return None,
            _ => self.propose(&group, &checked::seal(group.timestamp(clock(&group))))?,
        };
        Some((after, after.respond(call).map(|it| self.response(it))))
    }

    fn reader_steps(&self, state: &State, visit: Visit) -> ControlFlow<()> {
        let keep = |reader: Reader| self.known.readers.keep(format!("{reader:?}"), reader);
        let stream = stream(&state.view);
        if self.bounds.reader && state.reader.is_none() {
            let reader = self.known.new_readers.get(state.view, || keep(Reader::start(stream)));
            return visit(Action::ReaderStarts, State { reader: Some(reader), ..*state });
        }
        let Some(reader) = state.reader else { return Continue(()) };
        for &group in state.groups().filter(|it| reader.positions.contains_key(&it.shard.id)) {
            let read = self.known.reads.get((reader, state.view, group), || {
                let mut reader = Reader::clone(&reader);
                let record = reader.read(stream, &group).ok()?;
                Some((keep(reader), bit(record.and_then(|it| it.origin))))
            });
            if let Some((reader, records)) = read {
                let reader = Some(reader);
                let delivered = state.delivered | records;
                let action = Action::Read { shard: shard_of(group.shard.group), records };
                visit(action, State { reader, delivered, ..*state })?;
            }
        }
        Continue(())
    }

    /// The metadata after a command, unless it is refused.
    fn change(&self, view: &View, command: &Command) -> Option<Ref<View>> {
        let (after, metadata::Outcome::Done) = metadata::apply(view, command) else { return None };
        let after = after.unwrap_or_else(|| view.clone());
        Some(self.known.views.keep(format!("{after:?}"), after))
    }

    fn group(&self, group: Group) -> Ref<Group> {
        let identity = (&group.shard, &group.log, &group.in_flight, group.of_earlier_terms);
        self.known.groups.keep(format!("{identity:?}"), group)
    }

    fn attempt(&self, attempt: Attempt) -> Option<Ref<Attempt>> {
        (!attempt.waiting.is_empty())
            .then(|| self.known.attempts.keep(attempt.identity.clone(), attempt))
    }

    fn response(&self, response: Response) -> Ref<Response> {
        self.known.responses.keep(format!("{response:?}"), response)
    }
}
