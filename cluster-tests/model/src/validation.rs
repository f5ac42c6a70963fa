//! Checks that a simulated run is a behavior of the model without bounds: each event is a step that
//! the model allows, with the same outcome, or else changes nothing that the model sees.
//!
//! An entry is committed when the first replica applies it. The run has ended by now, so it is
//! known in advance which proposals will be committed, and which elections will succeed. Must not
//! know the faults of the run.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tristream_control::reshard::checked::{Call, Response};
use tristream_log::EntryId;
use tristream_proto::domain::{
    GroupId, Incarnation, NodeId, Record, SequenceNumber, ShardId, StreamName,
};
use tristream_proto::planted;
use tristream_state::metadata::{self, Command, Stream, View};
use tristream_state::shard::checked::{self, Outline};

use crate::attempt::{Attempt, addressee};
use crate::events::{self, Event, Outcome};
use crate::group::{Group, Replica, Scale, is_seal};
use crate::reader::Reader;
use crate::{Refusal, require};

/// A term and its leader.
type Term = (u64, NodeId);
type ReshardId = (Incarnation, ShardId);
type Entry = Option<(Bytes, Outcome)>;

/// Validates the events that this thread has recorded, against the model without planted bugs.
/// Returns how often each action occurred, or the first event that the model refuses, and why.
pub fn validate() -> Result<BTreeMap<&'static str, u64>, String> {
    let events = events::take();
    planted::switch_on(None);
    let mut run = Run::default();
    let mut seen = BTreeSet::new();
    for event in &events {
        if let Event::Applied(group, at, entry) = event
            && seen.insert((*group, at.index))
        {
            let commands = run.to_commit.entry((*group, (at.term, at.node))).or_default();
            commands.extend(entry.iter().map(|it| &it.0).filter(|it| is_proposed(it)));
        }
    }
    for (number, event) in events.iter().enumerate() {
        run.step(event).map_err(|why| format!("{why} (event {number}: {event})"))?;
    }
    let unheard = run.reshards.values().flat_map(|it| &it.calls).filter(|it| it.is_unheard);
    run.actions.insert("call_without_response", unheard.count() as u64);
    Ok(run.actions)
}

/// Whether the model has this command in flight before its commit.
fn is_proposed(command: &Bytes) -> bool {
    matches!(checked::outline(command), Ok(Outline::Append { .. } | Outline::Seal { .. }))
}

#[derive(Default)]
struct Run<'a> {
    /// For each term with a committed entry, the puts and seals that it will still propose and
    /// commit.
    to_commit: BTreeMap<(GroupId, Term), VecDeque<&'a Bytes>>,
    committed: BTreeMap<(GroupId, u64), (EntryId, &'a Entry)>,
    view: View,
    shards: BTreeMap<GroupId, Shard>,
    reshards: BTreeMap<ReshardId, Reshard<'a>>,
    reader: Option<Reader>,
    actions: BTreeMap<&'static str, u64>,
}

struct Shard {
    group: Group,
    /// The newest version of the stream that lists the shard.
    stream: Arc<Stream>,
    term: Term,
    /// How many entries in flight the next failover will lose.
    doomed: usize,
    acked: BTreeSet<SequenceNumber>,
    parent_in: Option<ReshardId>,
    child_in: Option<ReshardId>,
}

struct Reshard<'a> {
    first_attempt: Attempt,
    /// The newest attempt of each node, and the numbers of the calls that it was seen to make.
    attempts: BTreeMap<NodeId, (Attempt, BTreeSet<usize>)>,
    /// Every call so far, since it may arrive late.
    calls: Vec<Made<'a>>,
}

struct Made<'a> {
    node: NodeId,
    call: &'a Call,
    /// The length of its addressee's log when it was made.
    length: usize,
    /// It has taken effect, and its caller has not heard of that.
    is_unheard: bool,
}

impl<'a> Run<'a> {
    fn count(&mut self, action: &'static str, has_occurred: bool) {
        *self.actions.entry(action).or_default() += u64::from(has_occurred);
    }

    fn shard(&mut self, group: GroupId) -> Result<&mut Shard, Refusal> {
        self.shards.get_mut(&group).ok_or("the metadata has no such shard")
    }

    fn step(&mut self, event: &'a Event) -> Result<(), Refusal> {
        match event {
            Event::Applied(group, at, entry) => {
                match self.committed.insert((*group, at.index), (*at, entry)) {
                    Some(first) => require(first == (*at, entry), "two replicas disagree"),
                    None if *group == GroupId::META => self.change_metadata(entry),
                    None => self.commit(*group, *at, entry),
                }
            }
            Event::Shard(group, checked::Event::Elected(term, node)) => {
                self.elect(*group, (*term, *node))
            }
            Event::Shard(group, checked::Event::Proposed(term, node, command)) => {
                self.propose(*group, (*term, *node), command)
            }
            Event::Shard(group, checked::Event::Put(records)) => {
                let Shard { group, stream, .. } = self.shard(*group)?;
                records.iter().try_for_each(|record| group.admits(&stream.map, record.hash_key()))
            }
            Event::Shard(group, checked::Event::Acknowledged(records, numbers)) => records
                .iter()
                .zip(numbers)
                .try_for_each(|(it, number)| self.acknowledge(*group, it, *number)),
            Event::Shard(group, checked::Event::WindowDropped) => {
                let Shard { group, stream, .. } = self.shard(*group)?;
                require(group.is_closed_in(&stream.map), "the children are not published")
            }
            Event::Called(node, call) => self.call(*node, call),
            Event::Responded(node, call, response) => self.respond(*node, call, response),
            Event::Read(stream, shard, number) => self.read(stream, *shard, *number),
        }
    }

    fn change_metadata(&mut self, entry: &Entry) -> Result<(), Refusal> {
        let Some((command, Outcome::Metadata(outcome))) = entry else { return Ok(()) };
        let command = Command::from_json(command).map_err(|_| "the command is invalid")?;
        let (after, expected) = metadata::apply(&self.view, &command);
        let action = match *command.change() {
            Command::SplitShard { .. } => Some("split"),
            Command::MergeShards { .. } => Some("merge"),
            Command::FinishReshard { incarnation, reshard, .. } => {
                self.arrive(
                    Some((incarnation, reshard)),
                    &|it| matches!(it, Call::Propose(it) if **it == command),
                )?;
                Some("publish")
            }
            _ => None,
        };

        if let Some(action) = action {
            require(*outcome == expected, "the model has another outcome")?;
            self.count(action, after.is_some());
        }

        if *outcome != expected {
            return Ok(());
        }
        let Some(view) = after else { return Ok(()) };
        for stream in view.streams.values() {
            for listed in stream.all_shards() {
                let shard = self.shards.entry(listed.group).or_insert_with(|| Shard {
                    group: Group::new(listed, Scale::default()),
                    stream: stream.clone(),
                    term: (0, NodeId(0)),
                    doomed: 0,
                    acked: BTreeSet::new(),
                    parent_in: None,
                    child_in: None,
                });
                shard.stream = stream.clone();
                for reshard in &stream.reshards {
                    let id = (stream.incarnation, reshard.id());
                    if reshard.parents.contains(&listed.id) {
                        shard.parent_in = Some(id);
                    } else if reshard.children.contains(listed) {
                        shard.child_in = Some(id);
                    }
                    self.reshards.entry(id).or_insert_with(|| Reshard {
                        first_attempt: Attempt::begin(stream, id.1),
                        attempts: BTreeMap::new(),
                        calls: vec![],
                    });
                }
            }
        }

        self.view = view;
        Ok(())
    }

    /// A term without a committed entry is no step.
    fn elect(&mut self, group: GroupId, term: Term) -> Result<(), Refusal> {
        let succeeds = self.to_commit.contains_key(&(group, term));
        let shard = self.shard(group)?;
        if succeeds && term > shard.term {
            let in_flight = shard.group.in_flight.len();
            shard.group.fail_over(in_flight - std::mem::take(&mut shard.doomed));
            shard.term = term;
            self.count("shard_failover", in_flight > 0);
        }
        Ok(())
    }

    fn propose(&mut self, group: GroupId, term: Term, command: &Bytes) -> Result<(), Refusal> {
        self.elect(group, term)?;
        let to_commit =
            if is_proposed(command) { self.to_commit.get_mut(&(group, term)) } else { None };
        let Some(to_commit) = to_commit else { return Ok(()) };
        let is_doomed = to_commit.is_empty();
        let will_commit = to_commit.pop_front_if(|next| *next == command).is_some();
        let shard = self.shard(group)?;
        if !will_commit {
            // It is lost in a failover, or else Raft has refused it.
            let is_in_flight =
                is_doomed && term == shard.term && shard.group.propose(command).is_ok();
            shard.doomed += usize::from(is_in_flight);
            return Ok(());
        }
        require(term == shard.term, "a deposed leader commits an entry")?;
        shard.group.propose(command)?;
        if is_seal(command) {
            let reshard = shard.parent_in;
            self.arrive(reshard, &|call| matches!(call, Call::Seal(to, _) if *to == group))?;
        }
        self.count(if is_seal(command) { "seal" } else { "put" }, true);
        Ok(())
    }

    fn commit(&mut self, id: GroupId, at: EntryId, entry: &Entry) -> Result<(), Refusal> {
        self.elect(id, (at.term, at.node))?;
        let Shard { group, child_in, .. } = self.shard(id)?;
        require(at.index == group.log.len() as u64, "the log has a gap")?;

        let Some((command, outcome)) = entry else {
            group.apply(None);
            return Ok(());
        };

        let expected;
        if is_proposed(command) {
            require(group.in_flight.first() == Some(command), "another entry is next")?;
            expected = group.commit()?;
            self.count("commit", true);
        } else if checked::outline(command) == Ok(Outline::Inherit) {
            let before = group.clone();
            let reshard = *child_in;
            expected = group.apply(Some(command.clone()));
            if group.machine.inherited() != before.machine.inherited() {
                let is_next = |it: &_| before.next_inherited(it).as_ref() == Some(command);
                self.arrive(
                    reshard,
                    &|call| matches!(call, Call::Inherit(to, it) if *to == id && is_next(it)),
                )?;
                self.count("inherit", true);
            }
        } else {
            expected = group.apply(Some(command.clone()));
        }

        require(
            expected.map(Outcome::Shard).as_ref() == Some(outcome),
            "the model has another outcome",
        )
    }

    fn acknowledge(
        &mut self,
        group: GroupId,
        record: &Record,
        number: SequenceNumber,
    ) -> Result<(), Refusal> {
        let Shard { group, acked, .. } = self.shard(group)?;
        let found = group.records.binary_search_by_key(&number, |it| it.number);
        let is_stored = found.is_ok_and(|at| group.records[at].origin == record.origin);
        let is_known = record.origin.and_then(|it| group.machine.find(it)) == Some(number);
        let is_retry = !is_stored || !acked.insert(number);
        self.count("retry", is_retry);
        require(if is_retry { is_known } else { is_stored }, "the record does not have this number")
    }

    /// A call takes effect. Some attempt must have made it.
    fn arrive(
        &mut self,
        reshard: Option<ReshardId>,
        is_it: &dyn Fn(&Call) -> bool,
    ) -> Result<(), Refusal> {
        let reshard = reshard.and_then(|id| self.reshards.get_mut(&id));
        let made = reshard.and_then(|it| it.calls.iter_mut().rfind(|it| is_it(it.call)));
        made.ok_or("no controller has asked for this")?.is_unheard = true;
        Ok(())
    }

    /// The reshard to which a call belongs. `None` for the commands that begin reshards.
    fn reshard_of(&mut self, call: &Call) -> Result<Option<&mut Reshard<'a>>, Refusal> {
        let id = match call {
            Call::Copy(parent, _) | Call::Seal(parent, _) => self.shard(*parent)?.parent_in,
            Call::Inherit(child, _) => self.shard(*child)?.child_in,
            Call::Propose(command) => match **command {
                Command::FinishReshard { incarnation, reshard, .. } => Some((incarnation, reshard)),
                _ => return Ok(None),
            },
        };
        id.and_then(|id| self.reshards.get_mut(&id)).ok_or("no such reshard has begun").map(Some)
    }

    fn call(&mut self, node: NodeId, call: &'a Call) -> Result<(), Refusal> {
        let length = self.shards.get(&addressee(call)).map_or(0, |it| it.group.log.len());
        let Some(reshard) = self.reshard_of(call)? else { return Ok(()) };
        reshard.calls.push(Made { node, call, length, is_unheard: false });
        // An attempt makes each of its calls once, so a repeat begins a new attempt.
        let make = |(attempt, made): &mut (Attempt, BTreeSet<usize>)| {
            attempt.waiting.iter().any(|(number, it)| it == call && made.insert(*number))
        };
        if !reshard.attempts.get_mut(&node).is_some_and(make) {
            let mut attempt = (reshard.first_attempt.clone(), BTreeSet::new());
            require(make(&mut attempt), "the saga does not make this call now")?;
            let is_failover = !reshard.attempts.is_empty();
            reshard.attempts.insert(node, attempt);
            self.count("controller_failover", is_failover);
        }
        Ok(())
    }

    fn respond(&mut self, node: NodeId, call: &Call, response: &Response) -> Result<(), Refusal> {
        const UNASKED: Refusal = "the saga does not wait for this response";
        let Some(reshard) = self.reshard_of(call)? else { return Ok(()) };
        let made = reshard.calls.iter_mut().rfind(|it| (it.node, it.call) == (node, call));
        let &mut Made { length, ref mut is_unheard, .. } = made.ok_or(UNASKED)?;
        *is_unheard = false;
        let (attempt, _) = reshard.attempts.get_mut(&node).ok_or(UNASKED)?;
        let (number, _) = attempt.waiting.iter().find(|it| it.1 == *call).ok_or(UNASKED)?;
        *attempt = attempt.after(*number, response.clone());
        let Some(Shard { group, stream, .. }) = self.shards.get(&addressee(call)) else {
            return Ok(());
        };
        let gives_it = |replica| group.seen_by(replica).respond(call).as_ref() == Some(response);
        let behind = (0..=group.log.len()).find(|&behind| {
            gives_it(Replica { behind, is_retired: false })
                || group.is_closed_in(&stream.map) && gives_it(Replica { behind, is_retired: true })
        });
        let is_stale = group.log.len() - behind.ok_or("no replica gives this response")? < length;
        self.count("stale_response", is_stale);
        self.count("copy", matches!(call, Call::Copy(..)));
        Ok(())
    }

    fn read(
        &mut self,
        name: &StreamName,
        shard: ShardId,
        number: Option<SequenceNumber>,
    ) -> Result<(), Refusal> {
        self.count("reader_starts", self.reader.is_none());
        self.count(if number.is_some() { "read" } else { "shard_end" }, true);
        let stream = self.view.stream_meant(name).ok_or("the metadata has no such stream")?;
        let group = stream.map.get(shard).ok_or("the shard is not published")?.group;
        let reader = self.reader.get_or_insert_with(|| Reader::start(stream));
        let expected = reader.read(stream, &self.shards[&group].group)?;
        require(expected.map(|it| it.number) == number, "the model's reader gets something else")
    }
}
