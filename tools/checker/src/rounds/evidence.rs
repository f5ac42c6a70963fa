//! What the recording of a run in rounds keeps: some records with all their events, and the notes
//! of the newest faults.
//!
//! Invariant: it is a history by itself, in which the same promises find the same violation.

use std::collections::BTreeMap;
use std::time::Duration;

use tristream_client::recording::Note;

use crate::history::{Aside, History, RecordId, Selection, Set};
use crate::promises::Verdict;

/// So many records are kept before the first that a violation names, and as many after it.
const AROUND: u32 = 10_000;
/// The faults whose notes are kept.
const FAULTS_MAX: usize = 500;
/// The samples of the logs explain a loss, which is found within this time.
const SAMPLES_KEPT: Duration = Duration::from_secs(60);

pub(super) struct Evidence {
    history: History,
    /// Whether the level of durability explains its violation.
    pub(super) is_expected: bool,
}

impl Evidence {
    /// The records that a verdict tells of, and those that were sent around the first of them.
    pub(super) fn of(history: &History, verdict: &Verdict, is_expected: bool) -> Evidence {
        let places = verdict.about.iter().flat_map(|about| &about.places);
        let places: Set<_> = places.filter_map(|at| history.place_of(at)).collect();
        let read = history.sightings().filter(|seen| places.contains(&history[*seen].place));
        let acked = history
            .acks()
            .filter(|(_, at)| history.place_of(at).is_some_and(|it| places.contains(&it)));

        let mut named = Vec::from_iter(verdict.about.iter().flat_map(|it| it.records.clone()));
        named.extend(read.filter_map(|seen| history.record_of(seen)));
        named.extend(acked.map(|(id, _)| id));
        Evidence { history: around(history, &named), is_expected }
    }

    pub(super) fn of_newest(history: &History) -> Evidence {
        Evidence { history: around(history, &[]), is_expected: true }
    }

    /// Its records and its samples of the logs, with all other notes of the run.
    pub(super) fn with_notes_of(self, run: &History) -> History {
        let mut history = self.history;
        let is_sample = |aside: &Aside| matches!(aside.note, Note::Log { .. });
        history.asides.retain(is_sample);
        for aside in run.asides().iter().filter(|aside| !is_sample(aside)) {
            let after = history.events_until(aside.at.as_millis() as u64 + 1);
            history.asides.push(Aside { after, ..aside.clone() });
        }
        history
    }
}

/// The `named` records and those around the first of them, or else the newest.
fn around(history: &History, named: &[RecordId]) -> History {
    let newest = (history.records().len() as u32).saturating_sub(AROUND);
    let middle = named.first().map_or(newest, |first| first.0);

    let mut records = Vec::from_iter(history.ids().map(|id| id.0.abs_diff(middle) <= AROUND));
    for id in named {
        records[id.index()] = true;
    }
    history.excerpt(&Selection { records: &records, keeps_other: &|_| true })
}

/// Forgets old samples of the logs, and what was noted before the newest faults. Returns how many
/// faults those were.
pub(super) fn forget_old_notes(history: &mut History) -> usize {
    let now = history.age();
    let is_fault = |aside: &&Aside| matches!(aside.note, Note::FaultBegins { .. });
    let notes = &mut history.asides;
    notes.retain(|it| !matches!(it.note, Note::Log { .. }) || now < it.at + SAMPLES_KEPT);

    let Some(oldest) = notes.iter().rev().filter(is_fault).nth(FAULTS_MAX - 1).cloned() else {
        return 0;
    };
    let passes = |note: &Note| {
        use Note::{FaultBegins, FaultEnds, Health, Leaders, Moves, Replicas};
        matches!(
            note,
            FaultBegins { .. }
                | FaultEnds { .. }
                | Health { .. }
                | Leaders { .. }
                | Moves { .. }
                | Replicas { .. }
        )
    };
    let old = Vec::from_iter(notes.extract_if(.., |it| it.at < oldest.at && passes(&it.note)));

    // The nodes are now watched from the oldest fault on, with the leaders of that time.
    let mut leaders = BTreeMap::new();
    for aside in &old {
        if let Note::Leaders { leaders: changed } = &aside.note {
            leaders.extend(changed.clone());
        }
    }
    for aside in notes.iter_mut().filter(|it| matches!(it.note, Note::Watching { .. })) {
        aside.at = oldest.at;
    }
    let first_kept = notes.iter().position(|it| passes(&it.note)).unwrap_or_default();
    notes.insert(first_kept, Aside { note: Note::Leaders { leaders }, ..oldest });

    old.iter().filter(is_fault).count()
}
