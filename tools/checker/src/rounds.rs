//! Checks a long run in rounds, so that its memory does not grow with its length.
//!
//! Once all readers have passed enough records, the history gives way to a copy without them. The
//! same promises judge the old history as one that is in progress. Of its records, only a digest
//! remains, with which the final readers are compared.
//!
//! Invariant: a check counts once. What the copy shows by itself will be judged again in the next
//! round, so it is subtracted from this one.
//!
//! | part | file |
//! |---|---|
//! | which records are forgotten, and which are carried over | `rounds/cut.rs` |
//! | what is kept of the forgotten ones, and the final comparison | `rounds/digests.rs` |
//! | the verdicts of all rounds together | `rounds/totals.rs` |
//! | the records and notes that the recording keeps | `rounds/evidence.rs` |

mod cut;
mod digests;
mod evidence;
#[cfg(test)]
mod tests;
mod totals;

use std::ops::Range;
use std::time::Duration;

use tristream_client::domain::Durability;
use tristream_client::recording::{self, Note};

use self::digests::{Comparison, Digests};
use self::evidence::Evidence;
use self::totals::Totals;
use crate::history::{Fact, History, Name, RecordId, Selection};
use crate::losses::Losses;
use crate::promises::Verdict;
use crate::report::Meter;

pub use self::cut::{Readers, Round, YOUNG_MS};
pub use self::digests::Audit;
pub use self::totals::Total;

/// A round has at least so many records. A shorter run is checked and recorded as a whole.
pub const ROUND_RECORDS: usize = 100_000;

const SURVIVE: &str = "acked_records_survive";

/// Judges a history, and leaves it as it was.
pub type Judge<'a> = &'a dyn Fn(&mut History) -> Vec<Verdict>;

/// What the rounds so far have shown.
pub struct Rounds {
    stream: String,
    count: usize,
    /// The events before this time have been measured.
    measured_ms: u64,
    unknown: usize,
    earlier_faults: usize,
    totals: Totals,
    losses: Losses,
    digests: Digests,
    meter: Meter,
    evidence: Option<Evidence>,
}

impl Rounds {
    /// For a run on this stream, of a cluster at this level.
    pub fn new(stream: &str, durability: Durability) -> Rounds {
        Rounds {
            stream: stream.to_owned(),
            count: 0,
            measured_ms: 0,
            unknown: 0,
            earlier_faults: 0,
            totals: Totals::default(),
            losses: Losses::of(&History::new(), durability),
            digests: Digests::default(),
            meter: Meter::default(),
            evidence: None,
        }
    }

    /// How many have ended.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The records that they have acknowledged and forgotten.
    pub fn acked(&self) -> usize {
        self.losses.acked
    }

    /// The times that no round has covered yet, up to `until_ms`.
    pub fn window(&self, until_ms: u64) -> Range<u64> {
        self.measured_ms..until_ms
    }

    /// Judges a round, and forgets it. Returns a promise that is broken, unless the level of
    /// durability explains that.
    pub fn check(&mut self, mut round: Round, judge: Judge<'_>) -> Option<&'static str> {
        let again = judge(&mut round.carried());
        let verdicts = judge(&mut round.history);
        let history = &round.history;
        let is_forgotten = |id: RecordId| !round.is_carried(id);

        self.losses.add(Losses::among(history, self.losses.durability, is_forgotten));
        self.digests.add(&round);
        self.measure(history, round.until_ms, &verdicts);
        self.earlier_faults += round.forgotten_faults;
        self.count += 1;

        let mut unexpected = None;
        for verdict in &verdicts {
            let again = again.iter().find(|again| again.promise == verdict.promise);
            let has_counted = self.totals.add_round(verdict, again, history, is_forgotten);

            // A breach that is carried over counts in a later round. Only a loss that is not known
            // yet could still explain it.
            let is_certain = has_counted || verdict.broken > 0 && self.losses.durability.is_full();
            let is_expected = self.is_expected(verdict.promise);
            if is_certain && !is_expected {
                unexpected.get_or_insert(verdict.promise);
            }

            let is_graver = self.evidence.as_ref().is_none_or(|it| it.is_expected && !is_expected);
            if has_counted && is_graver {
                self.evidence = Some(Evidence::of(history, verdict, is_expected));
            }
        }
        unexpected
    }

    fn is_expected(&self, promise: &str) -> bool {
        let is_loss = matches!(promise, SURVIVE | "acks_are_durable");
        is_loss && !self.losses.durability.is_full()
    }

    fn measure(&mut self, history: &History, until_ms: u64, verdicts: &[Verdict]) {
        let window = self.window(until_ms);
        let accused = verdicts.iter().flat_map(|verdict| &verdict.records);
        let accused = accused.map(|id| (history[*id].sender, history[*id].number)).collect();
        self.meter.add(history, &self.stream, window.clone(), &accused);

        let is_unknown =
            |(at, fact): &(u64, Fact)| window.contains(at) && matches!(fact, Fact::Unknown(..));
        self.unknown += history.timed().filter(is_unknown).count();
        self.measured_ms = until_ms;
    }

    /// Prepares a final reader. `history` is that of the last round.
    pub fn audit(&self, reader: &str, history: &History) -> Audit {
        Audit::new(Name::of(reader), &self.digests, history)
    }

    /// Compares what the final readers have found with the digests, and takes the records that may
    /// have expired by now out of the history. Returns whether none of the records is lost.
    pub fn conclude_audits(&mut self, audits: &[Audit], history: &mut History) -> bool {
        let Comparison { checked, losses, lost, extras, reorderings } =
            self.digests.compare(audits, history);

        // A lower level may lose a record, but these have been read.
        if lost > 0 && !self.losses.durability.is_full() {
            self.totals.add_comparison("read_records_survive", checked, losses.clone(), lost);
        }
        self.totals.add_comparison(SURVIVE, checked, losses, lost);
        self.totals.add_comparison("no_phantom_records", 0, extras, 0);
        self.totals.add_comparison("order_within_shard", 0, reorderings, 0);

        if history.is_past_retention(0) {
            *history = without_expired(history);
        }
        lost == 0
    }

    /// Adds the last round, with its verdicts. Returns the verdicts and the losses of the run.
    /// Unless the stream `is_read` to its end, a record that no reader has may still exist.
    pub fn finish(
        &mut self,
        history: &History,
        verdicts: &[Verdict],
        is_read: bool,
    ) -> (Vec<Total>, Losses) {
        for verdict in verdicts {
            let is_broken = self.totals.add_round(verdict, None, history, |_| true);
            let is_expected = self.is_expected(verdict.promise);
            let is_graver = self.evidence.as_ref().is_none_or(|it| it.is_expected && !is_expected);
            if self.count > 0 && is_broken && is_graver && !verdict.about.is_empty() {
                self.evidence = Some(Evidence::of(history, verdict, is_expected));
            }
        }

        let last = Losses::of(history, self.losses.durability);
        if self.count == 0 {
            self.losses = last;
            self.unknown = history.unknown();
        } else {
            self.losses.add(last);
            self.measure(history, u64::MAX, verdicts);
        }

        // Every output takes the number of lost records from this promise.
        let totals = self.totals.take();
        let survival = totals.iter().find(|total| total.promise == SURVIVE);
        if let Some(survival) = survival.filter(|_| is_read) {
            self.losses.raise_to(survival.finding.affected());
        }
        (totals, self.losses.clone())
    }

    /// The attempts of unknown outcome, once the run is finished.
    pub fn unknown(&self) -> usize {
        self.unknown
    }

    /// Turns the history of the last round into the one to record: the records around the gravest
    /// violation or else the newest, the notes of the run, and its traffic. A run of one round
    /// stays as it is.
    pub fn abridge(&mut self, history: &mut History) {
        if self.count == 0 {
            return;
        }

        let whole = recording::Rounds {
            rounds: self.count + 1,
            acked: self.losses.acked,
            unknown: self.unknown,
            earlier_faults: self.earlier_faults,
            traffic: std::mem::take(&mut self.meter).finish(history, &self.stream),
        };
        let evidence = self.evidence.take().unwrap_or_else(|| Evidence::of_newest(history));
        *history = evidence.with_notes_of(history);
        // The traffic counts from the first line of the recording.
        history.note_at(Duration::ZERO, Note::Rounds(Box::new(whole)));
    }
}

impl History {
    /// Records are kept for this long. A run that lasts longer does not miss the older ones.
    pub fn set_retention(&mut self, retention: Duration) {
        self.past.retention = Some(retention);
    }
}

fn without_expired(history: &History) -> History {
    let mut is_young = vec![true; history.records().len()];
    for (at_ms, fact) in history.timed() {
        if let Fact::Sent(id) = fact
            && history.is_past_retention(at_ms)
        {
            is_young[id.index()] = false;
        }
    }
    history.excerpt(&Selection { records: &is_young, keeps_other: &|_| true })
}
