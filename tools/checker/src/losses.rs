//! What a run lost at its level of durability: which acked records, by which fault, and why.
//!
//! Pure. Invariant: a record counts as lost only if no reader ever got it at its place, although
//! its shard was read whole or, in a round or a recording, across that place. So a record that was
//! seen and then vanished stays a breach of the other promises, and only the total of a run
//! includes it. Must not know how a run goes.

mod blame;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_client::domain::Durability;
use tristream_client::recording::{self, Note};

use self::blame::Timeline;
use crate::history::{Fact, History, Position, RecordId, Set};
use crate::promises::Verdict;
use crate::promises::acked_records_survive::{self, Shelves};

/// The promises that only full durability makes. `acked_records_survive` is judged at every level:
/// it is the subject.
const NOT_MADE: [&str; 2] = ["acks_are_durable", "tips_are_fresh"];
/// Records of one loss that a terminal shows.
const SHOWN_MAX: usize = 3;
/// Records of one loss that its note has.
const NOTED_MAX: usize = 200;
/// Lost records that a run in rounds names. Of further losses it names the first few records.
const NAMED_MAX: usize = 100_000;

/// The losses of a run whose records do not expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// The setting of the cluster.
    pub durability: Durability,
    /// Records acked.
    pub acked: usize,
    /// Those of them that are not where their acks said.
    pub lost: usize,
    /// All of these, in the order of their first acks.
    pub by_fault: Vec<Loss>,
}

/// The records that one fault took in one way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The fault and its time, in words.
    pub fault: String,
    /// Its ID in the recording.
    #[serde(skip)]
    pub fault_id: Option<String>,
    /// Why it could take them.
    pub why: String,
    /// Which.
    pub records: Vec<LostRecord>,
    /// How many more there are. Only a long run leaves any out.
    #[serde(default)]
    pub further_records: usize,
}

impl Loss {
    /// How many records were lost.
    pub fn count(&self) -> usize {
        self.records.len() + self.further_records
    }
}

/// An acked record that is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecord {
    /// Its number in the recording.
    pub record: u64,
    /// Its partition key.
    pub key: Option<String>,
    /// The shard that its ack named.
    pub shard: String,
    /// The number that its ack named.
    pub sequence_number: String,
    /// When its client had the ack, since the run began.
    pub acked_ms: u64,
    /// Another attempt of its put stored it under another number.
    pub stored_again: bool,
}

/// An ack of a record that is not at its place.
struct BrokenAck<'a> {
    /// Its index among the events.
    event: usize,
    at: Duration,
    /// When the attempt began that it answers.
    sent: Duration,
    id: RecordId,
    position: &'a Position,
    stored_again: bool,
}

impl Losses {
    /// Finds the losses of a history that has notes of faults and leaders.
    pub fn of(history: &History, durability: Durability) -> Losses {
        Losses::among(history, durability, |_| true)
    }

    /// The same for some of its records.
    pub(crate) fn among(
        history: &History,
        durability: Durability,
        counts: impl Fn(RecordId) -> bool,
    ) -> Losses {
        let timeline = Timeline::of(history.asides());
        let mut by_fault = Vec::<Loss>::new();
        let mut lost = BTreeSet::new();
        for ack in broken_acks(history) {
            if !counts(ack.id) || !lost.insert(ack.id) {
                continue;
            }

            let Position { shard, number } = ack.position;
            let copies = history.copies(ack.id).iter();
            let copies = copies.filter(|copy| Some(copy.at) == number.place());
            let why = blame::why(durability, history.has_copies().then(|| copies.count()));
            let (fault, fault_id) = timeline.blame(durability, shard, [ack.sent, ack.at]);
            let record = LostRecord {
                record: history[ack.id].number,
                key: history.intent(ack.id).key.map(str::to_owned),
                shard: shard.to_string(),
                sequence_number: number.to_string(),
                acked_ms: ack.at.as_millis() as u64,
                stored_again: ack.stored_again,
            };
            match by_fault.iter_mut().rfind(|loss| loss.fault == fault && loss.why == why) {
                Some(loss) => loss.records.push(record),
                None => {
                    let records = vec![record];
                    by_fault.push(Loss { fault, fault_id, why, records, further_records: 0 });
                }
            }
        }

        let acked: Set<RecordId> =
            history.acks().map(|(id, _)| id).filter(|id| counts(*id)).collect();
        Losses { durability, acked: acked.len(), lost: lost.len(), by_fault }
    }

    /// Adds those of a later round.
    pub(crate) fn add(&mut self, later: Losses) {
        for mut loss in later.by_fault {
            let named = loss.records.len().min(NAMED_MAX.saturating_sub(self.lost).max(SHOWN_MAX));
            self.lost += loss.count();
            loss.further_records += loss.records.drain(named..).len();
            loss.records.shrink_to_fit();

            let is_alike = |it: &&mut Loss| it.fault == loss.fault && it.why == loss.why;
            match self.by_fault.iter_mut().rfind(is_alike) {
                Some(known) => {
                    known.records.append(&mut loss.records);
                    known.further_records += loss.further_records;
                }
                None => self.by_fault.push(loss),
            }
        }
        self.acked += later.acked;
    }

    /// Adds the records that one reader got and another did not, so that `missing` are lost in all.
    pub(crate) fn raise_to(&mut self, missing: usize) {
        if missing <= self.lost {
            return;
        }

        self.by_fault.push(Loss {
            fault: "no fault is known".to_owned(),
            fault_id: None,
            why: "One reader got them, but another found them missing or changed.".to_owned(),
            records: Vec::new(),
            further_records: missing - self.lost,
        });
        self.lost = missing;
    }

    /// Whether they are why this promise is broken, and the level allows them.
    pub fn explain(&self, promise: &str) -> bool {
        promise == "acked_records_survive" && self.lost > 0 && !self.durability.is_full()
    }

    /// The level and the losses, for the page of the run.
    pub fn notes(&self) -> impl Iterator<Item = Note> {
        let lost = self.by_fault.iter().map(|loss| {
            Note::Lost(recording::Loss {
                fault: loss.fault.clone(),
                fault_id: loss.fault_id.clone(),
                why: loss.why.clone(),
                count: loss.count() as u64,
                records: loss.records.iter().take(NOTED_MAX).map(ToString::to_string).collect(),
            })
        });
        lost.chain([Note::Durability { durability: self.durability.to_string() }])
    }
}

/// What `judge` says of the promises that a level makes. Below full durability a lost record breaks
/// `acked_records_survive` only: for the others its put has an unknown outcome, so they show
/// whether all else is right.
pub fn verdicts(
    history: &mut History,
    durability: Durability,
    judge: fn(&History) -> Vec<Verdict>,
) -> Vec<Verdict> {
    if durability.is_full() {
        return judge(history);
    }
    let events: Vec<usize> = broken_acks(history).iter().map(|ack| ack.event).collect();
    let mut verdicts = history.doubting(&events, judge);
    verdicts.retain(|verdict| !NOT_MADE.contains(&verdict.promise));
    let survival = acked_records_survive::check(history);
    if let Some(doubted) = verdicts.iter_mut().find(|it| it.promise == survival.promise) {
        let rest = std::mem::replace(doubted, survival);
        // The losses must not hide that a record which was committed is missing somewhere.
        verdicts.extend(
            (rest.broken > 0).then_some(Verdict { promise: "read_records_survive", ..rest }),
        );
    }
    verdicts
}

fn broken_acks(history: &History) -> Vec<BrokenAck<'_>> {
    let mut whole = Set::default();
    let mut read = Set::default();
    let mut is_stored = vec![false; history.records().len()];
    for fact in history.facts() {
        match fact {
            Fact::ReadAll(_, shard) => {
                whole.insert(shard);
            }
            Fact::Read(_, seen) if let Some(id) = history.record_of(seen) => {
                read.insert((id, history[seen].place));
                is_stored[id.index()] = true;
            }
            _ => {}
        }
    }

    // A recorded reader may have begun and ended anywhere in a shard.
    let recorded = history.is_recorded().then(|| Shelves::of(history));
    let is_covered = |event: usize, position: &Position| {
        let is_passed_in_round = history.is_in_progress && history.is_reached(position);
        let is_passed_in_recording = recorded.as_ref().is_some_and(|it| it.is_due(event, position));
        whole.contains(&position.shard) || is_passed_in_round || is_passed_in_recording
    };

    let mut sent_ms = vec![0; history.records().len()];
    let mut broken = Vec::new();
    for (event, (at_ms, fact)) in history.timed().enumerate() {
        match fact {
            Fact::Sent(id) | Fact::SentAgain(id) => sent_ms[id.index()] = at_ms,
            Fact::Acked(id, place)
                if !read.contains(&(id, place)) && is_covered(event, &history[place]) =>
            {
                broken.push(BrokenAck {
                    event,
                    at: Duration::from_millis(at_ms),
                    sent: Duration::from_millis(sent_ms[id.index()]),
                    id,
                    position: &history[place],
                    stored_again: is_stored[id.index()],
                });
            }
            _ => {}
        }
    }
    broken
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Losses { durability, acked, lost, by_fault } = self;
        let mark = if durability.is_full() { "" } else { " (TURNED DOWN)" };
        write!(f, "durability {durability}{mark}: {lost} of {acked} acked records lost")?;
        for loss @ Loss { fault, why, records, further_records, .. } in by_fault {
            write!(f, "\n  {} lost: {fault}\n    {why}", loss.count())?;
            records.iter().take(SHOWN_MAX).try_for_each(|record| write!(f, "\n      {record}"))?;
            if loss.count() > SHOWN_MAX && !records.is_empty() {
                let named = if *further_records == 0 { ", which --json names" } else { "" };
                write!(f, "\n      and {} more{named}", loss.count() - SHOWN_MAX)?;
            }
        }
        Ok(())
    }
}

impl fmt::Display for LostRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LostRecord { record, sequence_number, .. } = self;
        let key = self.key.as_deref().unwrap_or_default();
        let at = self.acked_ms as f64 / 1000.0;
        let again = if self.stored_again { "; a retry stored it again" } else { "" };
        write!(f, "record {record}, key {key:?}, acked at {at:.3} s as {sequence_number}{again}")
    }
}
