//! A shard: the real state machine, behind one log that stands for its Raft group, and a leader
//! that follows the real rules of the appender.
//!
//! Invariant: the machine has applied exactly the committed entries. Must not know the bounds of a
//! search.

use bytes::Bytes;
use tristream_control::reshard::checked::{Call, Response};
use tristream_log::EntryId;
use tristream_proto::domain::{HashKey, Origin, SequenceNumber, Shard, ShardMap, Timestamp};
use tristream_raft::Machine;
use tristream_state::shard::Inheritance;
use tristream_state::shard::checked::{self, Choice, Outcome, Outline, ShardMachine};

use crate::{Refusal, require};

/// The size of a window's row for one call.
const ROW_BYTES: usize = 65;

/// Shrinks the window, so that a few records reach its limits. The default shrinks nothing.
#[derive(Clone, Copy, Default)]
pub(crate) struct Scale {
    pub(crate) has_small_parts: bool,
    pub(crate) window_rows: Option<u8>,
}

#[derive(Clone, Copy)]
pub(crate) struct Stored {
    pub(crate) origin: Option<Origin>,
    pub(crate) number: SequenceNumber,
    pub(crate) arrival: Timestamp,
}

/// A replica that takes itself for the leader. The default is the true leader.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Replica {
    /// How many committed entries it lacks.
    pub(crate) behind: usize,
    /// It has dropped its window, which it may do once the children are published.
    pub(crate) is_retired: bool,
}

#[derive(Clone)]
pub(crate) struct Group {
    pub(crate) shard: Shard,
    scale: Scale,
    pub(crate) machine: ShardMachine,
    /// The committed entries, by index. Raft's own have no command.
    pub(crate) log: Vec<Option<Bytes>>,
    pub(crate) records: Vec<Stored>,
    /// Puts and seals that are proposed. Other entries take effect at once, since no decision
    /// depends on them before.
    pub(crate) in_flight: Vec<Bytes>,
    /// How many of those an earlier leader proposed.
    pub(crate) of_earlier_terms: usize,
    /// The window has dropped a row for lack of room.
    pub(crate) has_forgotten: bool,
}

impl Group {
    pub(crate) fn new(shard: &Shard, scale: Scale) -> Group {
        Group {
            shard: shard.clone(),
            scale,
            machine: ShardMachine::new(shard),
            log: vec![],
            records: vec![],
            in_flight: vec![],
            of_earlier_terms: 0,
            has_forgotten: false,
        }
    }

    /// The rule for routers: a put may reach any shard that has owned its key, however late and
    /// often.
    pub(crate) fn admits(&self, map: &ShardMap, key: HashKey) -> Result<(), Refusal> {
        require(map.get(self.shard.id).is_some(), "the shard is not published")?;
        require(self.shard.range.contains(key), "the shard has never owned the key")
    }

    /// Whether readers may learn of the shard's end, and replicas may drop its window.
    pub(crate) fn is_closed_in(&self, map: &ShardMap) -> bool {
        map.get(self.shard.id).is_some_and(|shard| !shard.is_open())
    }

    fn of_this_term(&self) -> &[Bytes] {
        &self.in_flight[self.of_earlier_terms..]
    }

    fn is_ready(&self) -> Result<(), Refusal> {
        let waits = checked::awaits_earlier_terms(self.of_earlier_terms == 0);
        require(!waits, "the leader has not applied the entries of earlier terms")?;
        let waits = checked::awaits_seal(self.of_this_term().iter().any(is_seal));
        require(!waits, "the leader's seal is in flight")
    }

    /// What the leader does with a put.
    pub(crate) fn choose(&self, put: &[Option<Origin>]) -> Result<Choice<()>, Refusal> {
        self.is_ready()?;
        let known = Vec::from_iter(put.iter().map(|origin| self.machine.find((*origin)?)));
        Ok(checked::choose(self.machine.closed(), Some(&known), || {
            let mut in_flight = self.of_this_term().iter().flat_map(origins).flatten();
            let places = Vec::from_iter(put.iter().flatten().map(|origin| origin.unmarked()));
            in_flight.any(|origin| places.contains(&origin.unmarked())).then_some(())
        }))
    }

    /// The timestamp of the next entry, if the leader's clock shows `now`.
    pub(crate) fn timestamp(&self, now: Timestamp) -> Timestamp {
        let proposed = self.in_flight.iter().map(|it| Timestamp(ShardMachine::stamp_ms(it)));
        proposed.fold(now.max(self.machine.last_arrival()), Ord::max)
    }

    /// The leader proposes a seal, or an entry of new records.
    pub(crate) fn propose(&mut self, command: &Bytes) -> Result<(), Refusal> {
        self.is_ready()?;
        require(self.machine.closed().is_none(), "the shard is not open")?;
        let origins = origins(command);
        for (at, origin) in origins.iter().enumerate().filter(|(_, origin)| origin.is_some()) {
            require(!origins[..at].contains(origin), "the entry has a record twice")?;
            match self.choose(&[*origin])? {
                Choice::Append => {}
                Choice::Park(()) => return Err("an entry in flight has one of the records"),
                Choice::Answer | Choice::Refuse(_) => return Err("a record is already stored"),
            }
        }
        let timestamp = Timestamp(ShardMachine::stamp_ms(command));
        require(timestamp == self.timestamp(timestamp), "the timestamp is below an earlier one")?;
        self.in_flight.push(command.clone());
        Ok(())
    }

    /// The oldest entry in flight is committed.
    pub(crate) fn commit(&mut self) -> Result<Option<Outcome>, Refusal> {
        require(!self.in_flight.is_empty(), "no entry is in flight")?;
        self.of_earlier_terms = self.of_earlier_terms.saturating_sub(1);
        let command = self.in_flight.remove(0);
        Ok(self.apply(Some(command)))
    }

    /// A new leader is elected, whose log has the first `kept` entries in flight.
    pub(crate) fn fail_over(&mut self, kept: usize) {
        self.in_flight.truncate(kept);
        self.of_earlier_terms = self.in_flight.len();
    }

    /// Adds an entry to the log, and applies it.
    pub(crate) fn apply(&mut self, entry: Option<Bytes>) -> Option<Outcome> {
        let at = EntryId { index: self.log.len() as u64, ..EntryId::default() };
        self.log.push(entry.clone());
        let Some(command) = entry else {
            self.machine.advance(at);
            return None;
        };
        let mut reply = self.machine.apply(at, &command).expect("the product made the command");
        if let Some(rows) = self.scale.window_rows {
            reply.forgotten += self.machine.shrink_window(usize::from(rows) * ROW_BYTES, at.index);
        }
        self.has_forgotten |= reply.forgotten > 0;
        if let Outcome::Appended(it) = &reply.outcome {
            for (counter, origin) in (it.first.counter..).zip(origins(&command)) {
                let number = SequenceNumber { counter, ..it.first };
                self.records.push(Stored { origin, number, arrival: it.arrival });
            }
        }
        Some(reply.outcome)
    }

    /// The next entry by which an inheritance changes this child.
    pub(crate) fn next_inherited(&self, inheritance: &Inheritance) -> Option<Bytes> {
        let has = self.machine.inherited();
        let steps = checked::steps(inheritance.clone()).ok()?.into_iter();
        let mut news = steps.filter(|it| it.brings_news(&has)).filter_map(|it| it.command().ok());
        news.find(|command| {
            self.clone().apply(Some(command.clone())) != Some(Outcome::Inherited(has.clone()))
        })
    }

    /// The response to a call of the controller. `None` while the call needs another entry.
    pub(crate) fn respond(&self, call: &Call) -> Option<Response> {
        let window = |after: &u64| {
            if self.scale.has_small_parts {
                self.machine.smallest_window(*after)
            } else {
                self.machine.window(*after)
            }
        };
        match call {
            Call::Copy(_, after) => Some(Response::Part(window(after))),
            Call::Seal(_, after) => Some(Response::Sealed((self.machine.sealed()?, window(after)))),
            Call::Inherit(_, inheritance) if self.next_inherited(inheritance).is_none() => {
                Some(Response::Inherited(self.machine.inherited()))
            }
            Call::Inherit(..) | Call::Propose(_) => None,
        }
    }

    /// The shard as a replica has it.
    pub(crate) fn seen_by(&self, replica: Replica) -> Group {
        let mut group = Group::new(&self.shard, self.scale);
        for entry in &self.log[..self.log.len() - replica.behind] {
            group.apply(entry.clone());
        }
        if replica.is_retired {
            group.machine.drop_window();
        }
        group
    }
}

pub(crate) fn is_seal(command: &Bytes) -> bool {
    matches!(checked::outline(command), Ok(Outline::Seal { .. }))
}

/// The origin of each record of an entry.
pub(crate) fn origins(command: &Bytes) -> Vec<Option<Origin>> {
    let Ok(Outline::Append { count, .. }) = checked::outline(command) else { return vec![] };
    let mut origins = vec![None; count as usize];
    for run in checked::calls(command).expect("the product made the command") {
        for (origin, ordinal) in origins[run.start as usize..].iter_mut().zip(run.ordinals) {
            *origin = Some(Origin { call: run.call, ordinal, first_attempt: run.first_attempt });
        }
    }
    origins
}
