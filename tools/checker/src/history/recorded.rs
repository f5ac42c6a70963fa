//! What is known only of a history that was put together from recordings.
//!
//! Must not judge.

use std::time::Duration;

use super::{Fact, History, Map, Name, RecordId, Seen};

#[derive(Debug, Default)]
pub(super) struct Recorded {
    /// For how long records are kept at least.
    retention: Duration,
    beginnings: Map<Name, Beginning>,
    /// By sighting.
    origins: Vec<Origin>,
}

/// When a reader began.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Beginning {
    /// How many events had happened.
    pub(crate) after: usize,
    pub(crate) at_ms: u64,
    pub(crate) from_oldest: bool,
}

/// How a record that was read relates to the recorded puts, of which several may have equal data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A call of this record explains it.
    Put(RecordId),
    /// Another record was acknowledged at its place.
    Altered,
    /// It equals this record, whose calls do not explain it.
    Copy(RecordId),
    /// It equals no record.
    Foreign,
}

impl Recorded {
    pub(super) fn matched(&self, seen: Seen) -> Option<RecordId> {
        match self.origins.get(seen.index())? {
            Origin::Put(id) | Origin::Copy(id) => Some(*id),
            Origin::Altered | Origin::Foreign => None,
        }
    }

    fn is_explained(&self, seen: Seen) -> bool {
        !matches!(self.origins.get(seen.index()), Some(Origin::Copy(_) | Origin::Foreign))
    }
}

impl History {
    /// An empty history for recordings: a record that no reader could meet is then no breach, and a
    /// whole reading covers what was there when it began. Records that are older than `retention`
    /// may be gone.
    pub fn recorded(retention: Duration) -> History {
        let recorded = Some(Recorded { retention, ..Recorded::default() });
        History { recorded, ..History::new() }
    }

    /// Whether it was put together from recordings.
    pub(crate) fn is_recorded(&self) -> bool {
        self.recorded.is_some()
    }

    /// A reader begins: what was acked before this is there to be read.
    pub(crate) fn reading_begins(&mut self, reader: Name, at_ms: u64, from_oldest: bool) {
        let beginning = Beginning { after: self.events.len(), at_ms, from_oldest };
        if let Some(recorded) = &mut self.recorded {
            recorded.beginnings.insert(reader, beginning);
        }
    }

    pub(crate) fn beginning_of(&self, reader: Name) -> Option<Beginning> {
        self.recorded.as_ref()?.beginnings.get(&reader).copied()
    }

    /// All readers that have said when they began.
    pub(crate) fn beginnings(&self) -> impl Iterator<Item = (Name, Beginning)> {
        let all = self.recorded.iter().flat_map(|recorded| &recorded.beginnings);
        all.map(|(reader, beginning)| (*reader, *beginning))
    }

    /// Lets all times count from this one, which none of them precedes.
    pub(crate) fn count_from(&mut self, began_ms: u64) {
        for noted in &mut self.events {
            noted.at_ms -= began_ms;
        }
        for aside in &mut self.asides {
            aside.at -= Duration::from_millis(began_ms);
        }
        for beginning in self.recorded.iter_mut().flat_map(|it| it.beginnings.values_mut()) {
            beginning.at_ms -= began_ms;
        }
    }

    pub(crate) fn set_origins(&mut self, origins: Vec<Origin>) {
        if let Some(recorded) = &mut self.recorded {
            recorded.origins = origins;
        }
    }

    /// Whether a recorded call has stored this record, or was acknowledged at its place.
    pub(crate) fn is_explained(&self, seen: Seen) -> bool {
        self.recorded.as_ref().is_none_or(|recorded| recorded.is_explained(seen))
    }

    /// Takes the user's word on the recordings. Unless they have `all_puts`, the promises do not
    /// see the records that no call explains.
    pub(crate) fn assume(&mut self, all_puts: bool, retention: Duration) {
        let Some(recorded) = &mut self.recorded else { return };
        recorded.retention = retention;

        for noted in &mut self.events {
            let (Fact::Read(reader, seen) | Fact::Passed(reader, seen)) = noted.fact else {
                continue;
            };
            noted.fact = if all_puts || recorded.is_explained(seen) {
                Fact::Read(reader, seen)
            } else {
                Fact::Passed(reader, seen)
            };
        }
    }

    /// Whether a record that was acked by this event may be gone by the time a reader began.
    pub(crate) fn may_be_gone(&self, event: usize, reader: Name) -> bool {
        let Some((recorded, beginning)) = self.recorded.as_ref().zip(self.beginning_of(reader))
        else {
            return false;
        };
        let age = beginning.at_ms.saturating_sub(self.events[event].at_ms);
        Duration::from_millis(age) > recorded.retention
    }
}
