//! One state of a search, and the producer's records.

use std::fmt;
use std::sync::Arc;

use tristream_control::reshard::checked::Call;
use tristream_proto::domain::{CallId, HashKey, Origin, Timestamp};
use tristream_state::metadata::{Stream, View};
use tristream_state::shard::checked::Closed;

use crate::action::{list, purpose};
use crate::attempt::Attempt;
use crate::bounds::{FAULTS_MAX, SHARDS_MAX};
use crate::group::{Group, Stored, is_seal, origins};
use crate::pool::Ref;
use crate::reader::Reader;

/// Clocks stand still, so only the protocol can make timestamps and sequence numbers rise.
pub(crate) const NOW: Timestamp = Timestamp(1_000_000);

/// A set of the producer's records, with one bit for each.
pub(crate) type Records = u8;
pub(crate) const A1: Records = 1;
pub(crate) const A2: Records = 2;
pub(crate) const B1: Records = 4;

/// The letter of a record is its key. One call puts a1 and b1, and once both are acknowledged,
/// another puts a2.
pub(crate) struct Sample {
    pub(crate) bit: Records,
    name: &'static str,
    pub(crate) origin: Origin,
    pub(crate) key: HashKey,
}

const fn sample(bit: Records, name: &'static str, call: u8, ordinal: u16, key: u128) -> Sample {
    Sample { bit, name, origin: Origin::new(CallId([call; 16]), ordinal), key: HashKey(key) }
}

static SAMPLES: [Sample; 3] =
    [sample(A1, "a1", 1, 0, 0), sample(B1, "b1", 1, 1, u128::MAX), sample(A2, "a2", 2, 0, 0)];

pub(crate) fn members(records: Records) -> impl Iterator<Item = &'static Sample> {
    SAMPLES.iter().filter(move |sample| records & sample.bit != 0)
}

pub(crate) fn bit(origin: Option<Origin>) -> Records {
    SAMPLES.iter().find(|sample| Some(sample.origin) == origin).map_or(0, |sample| sample.bit)
}

pub(crate) fn names(records: Records) -> String {
    list(members(records).map(|sample| sample.name))
}

/// The source of calls to shards and to the metadata.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Caller {
    /// An attempt of the metadata leader.
    Controller(Ref<Attempt>),
    /// An attempt of a former leader, which does not know that it was replaced.
    Deposed(Ref<Attempt>),
    /// A call that is still in the network, although nobody waits for its response.
    Late(Ref<Call>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct State {
    pub(crate) view: Ref<View>,
    /// By shard index.
    pub(crate) groups: [Option<Ref<Group>>; SHARDS_MAX],
    /// Sorted. There is room for two reshards at a time, and for what each fault leaves behind.
    pub(crate) callers: [Option<Caller>; 2 + FAULTS_MAX],
    pub(crate) reader: Option<Ref<Reader>>,
    pub(crate) acked: Records,
    pub(crate) delivered: Records,
    pub(crate) reshards: u8,
    pub(crate) faults: u8,
    /// A retry was acknowledged with a number that its record does not have.
    pub(crate) has_wrong_ack: bool,
}

pub(crate) fn stream(view: &View) -> &Arc<Stream> {
    view.streams.values().next().expect("the model has one stream")
}

impl State {
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Ref<Group>> {
        self.groups.iter().map_while(Option::as_ref)
    }

    pub(crate) fn copies(&self, record: &Sample) -> impl Iterator<Item = &Stored> {
        let origin = Some(record.origin);
        self.groups().flat_map(|it| &it.records).filter(move |it| it.origin == origin)
    }

    pub(crate) fn stored_twice(&self) -> Records {
        let all = self.groups().flat_map(|it| &it.records).map(|it| bit(it.origin));
        all.fold((0, 0), |(once, twice), bit| (once | bit, twice | once & bit)).1
    }

    /// A window that overflows may store a retry again, without end. So the search stops at the
    /// second copy.
    pub(crate) fn is_beyond_the_window(&self) -> bool {
        self.groups().any(|it| it.has_forgotten) && self.stored_twice() != 0
    }
}

pub(crate) fn phase(group: &Group) -> &'static str {
    match group.machine.closed() {
        None => "open",
        Some(Closed::Waiting) => "waiting",
        Some(Closed::Sealed) => "sealed",
    }
}

/// The explorer shows this.
impl fmt::Debug for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owners = stream(&self.view).map.open().map(|it| format!("shard {}", it.id.index()));
        writeln!(f, "The map assigns the keys to {}.", list(owners))?;
        for group in self.groups() {
            let stored = list(group.records.iter().map(|it| names(bit(it.origin))));
            let known = SAMPLES.iter().filter(|it| group.machine.find(it.origin).is_some());
            let in_flight = list(group.in_flight.iter().map(|entry| {
                if is_seal(entry) {
                    "its seal".to_owned()
                } else {
                    names(origins(entry).into_iter().map(bit).sum())
                }
            }));
            write!(f, "Shard {} is {}. ", group.shard.id.index(), phase(group))?;
            let known = list(known.map(|it| it.name));
            writeln!(f, "Stored: {stored}. In its window: {known}. In flight: {in_flight}.")?;
        }
        let calls = |it: &Attempt| list(it.waiting.iter().map(|(_, call)| purpose(call)));
        for caller in self.callers.iter().flatten() {
            match caller {
                Caller::Controller(it) => writeln!(f, "The controller is about to {}.", calls(it)),
                Caller::Deposed(it) => writeln!(f, "A deposed controller may {}.", calls(it)),
                Caller::Late(call) => writeln!(f, "A late call may {}.", purpose(call)),
            }?;
        }
        write!(f, "Acknowledged: {}. Read: {}.", names(self.acked), names(self.delivered))
    }
}
