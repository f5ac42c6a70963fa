//! Copies a history without some of its records.
//!
//! Invariants: a record is kept with all of its events or with none, and the events keep their
//! order and their times. Must not know why a record is left out.

use std::time::Duration;

use super::{
    Aside, Asked, Begun, Fact, History, Map, Name, Noted, Place, Position, RecordId, Seen,
    SequenceNumber, Sighting, Tip,
};

/// What a history knows of the events that it has left out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    /// The moment of each event that was kept.
    moments: Vec<usize>,
    /// The moment of the first event after them.
    next: usize,
    /// By shard: the records up to this number may be forgotten.
    pub(crate) settled: Map<Name, SequenceNumber>,
    /// For how long records are kept, if that is known.
    pub(crate) retention: Option<Duration>,
}

impl Past {
    pub(crate) fn is_settled(&self, position: &Position) -> bool {
        self.settled.get(&position.shard).is_some_and(|last| position.number <= *last)
    }
}

/// What an excerpt keeps.
pub(crate) struct Selection<'a> {
    /// By id.
    pub(crate) records: &'a [bool],
    /// Decides on the events that belong to no record.
    pub(crate) keeps_other: &'a dyn Fn(Fact) -> bool,
}

/// The new numbers of the values that have been copied, by their old ones.
struct Renumbering {
    records: Vec<Option<RecordId>>,
    places: Vec<Option<Place>>,
    sightings: Vec<Option<Seen>>,
}

impl History {
    /// Counts all events so far, also the forgotten ones.
    pub fn moment(&self) -> usize {
        self.moment_of(self.events.len())
    }

    fn moment_of(&self, index: usize) -> usize {
        let Past { moments, next, .. } = &self.past;
        moments.get(index).copied().unwrap_or_else(|| next + index - moments.len())
    }

    /// How many of the events that are left came before a moment.
    pub(super) fn events_before(&self, moment: usize) -> usize {
        let Past { moments, next, .. } = &self.past;
        moments.partition_point(|kept| *kept < moment) + moment.saturating_sub(*next)
    }

    /// Whether a record that a reader finds at this position may be one of an earlier round.
    pub fn is_settled(&self, position: &Position) -> bool {
        self.past.is_settled(position)
    }

    /// Whether an earlier round has ended.
    pub(crate) fn has_forgotten(&self) -> bool {
        !self.past.settled.is_empty()
    }

    /// Whether a record that was sent at this time may have expired by now.
    pub fn is_past_retention(&self, sent_ms: u64) -> bool {
        let age = Duration::from_millis(self.age_ms().saturating_sub(sent_ms));
        self.past.retention.is_some_and(|retention| age > retention)
    }

    /// A copy with the selected records. It lacks what only the simulation and recordings have.
    pub(crate) fn excerpt(&self, selection: &Selection<'_>) -> History {
        let mut copy = History { started: self.started, ..History::new() };
        let mut new = Renumbering {
            records: self.copy_records(selection.records, &mut copy),
            places: vec![None; self.positions().len()],
            sightings: vec![None; self.sightings().len()],
        };

        let mut kept = Vec::new();
        for (index, &Noted { at_ms, source, fact }) in self.events.iter().enumerate() {
            let record = match fact {
                Fact::Read(_, seen) => self.record_of(seen),
                _ => fact.put(),
            };
            let is_kept = match record {
                Some(id) => selection.records[id.index()],
                None => (selection.keeps_other)(fact),
            };
            if is_kept && let Some(fact) = self.copy_fact(fact, &mut new, &mut copy) {
                copy.push_fact(source, at_ms, fact);
                kept.push(index);
            }
        }

        self.copy_probes_and_notes(&kept, &new, &mut copy);
        copy.tables = self.tables.clone();
        copy.group = self.group.renumbered(&new.records);
        copy.replicas.census.clone_from(&self.replicas.census);
        copy.is_in_progress = self.is_in_progress;
        copy.past = Past {
            moments: kept.into_iter().map(|index| self.moment_of(index)).collect(),
            next: self.moment(),
            settled: self.past.settled.clone(),
            retention: self.past.retention,
        };
        copy
    }

    fn copy_records(&self, selected: &[bool], copy: &mut History) -> Vec<Option<RecordId>> {
        let mut ids = vec![None; selected.len()];
        for id in self.ids().filter(|id| selected[id.index()]) {
            let record = &self[id];
            let new = copy.add_record(record.sender, record.number, self.intent(id));
            copy.note_lateness(new, record.late_ms);
            copy.note_follows_in_call(new, record.follows_in_call);
            ids[id.index()] = Some(new);
        }
        copy.store.intended = self.store.intended;
        ids
    }

    fn copy_fact(&self, fact: Fact, new: &mut Renumbering, copy: &mut History) -> Option<Fact> {
        let record = |id: RecordId| new.records[id.index()];
        Some(match fact {
            Fact::Sent(id) => Fact::Sent(record(id)?),
            Fact::SentAgain(id) => Fact::SentAgain(record(id)?),
            Fact::Refused(id, why) => Fact::Refused(record(id)?, copy.intern_reason(&self[why])),
            Fact::Unknown(id, why) => Fact::Unknown(record(id)?, copy.intern_reason(&self[why])),
            Fact::Acked(id, place) => {
                let known = &mut new.places[place.index()];
                let place = *known.get_or_insert_with(|| copy.intern_place(self[place]));
                Fact::Acked(record(id)?, place)
            }
            Fact::Read(reader, seen) => {
                let Sighting { place, key, data } = self[seen];
                let intern = || copy.intern_sighting(self[place], &self[key], &self[data]);
                Fact::Read(reader, *new.sightings[seen.index()].get_or_insert_with(intern))
            }
            Fact::ReadAll(..) => fact,
            Fact::Map(listing) => Fact::Map(copy.add_listing(self[listing].to_vec())),
            Fact::Passed(..) | Fact::Processed(..) | Fact::Checkpoint(..) => return None,
        })
    }

    /// `kept` has the old index of each event of the copy.
    fn copy_probes_and_notes(&self, kept: &[usize], new: &Renumbering, copy: &mut History) {
        let before = |index: usize| kept.partition_point(|kept| *kept < index);
        let moved = |tip: &Tip| Tip { asked: before(tip.asked), ..tip.clone() };

        copy.probes.tips = self.tips().iter().map(|(tip, latest)| (moved(tip), *latest)).collect();
        copy.probes.firsts_after_latest =
            self.probes.firsts_after_latest.iter().map(moved).collect();

        for (begun, latest) in self.begun() {
            let asked = match begun.asked {
                Asked::Latest { told } => Asked::Latest { told: before(told) },
                Asked::Record { id, number } => {
                    Asked::Record { id: id.and_then(|id| new.records[id.index()]), number }
                }
            };
            copy.probes.begun.push((Begun { asked, ..begun.clone() }, *latest));
        }

        let moved = |aside: &Aside| Aside { after: before(aside.after), ..aside.clone() };
        copy.asides = self.asides.iter().map(moved).collect();
    }
}
