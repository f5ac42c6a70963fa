//! What a run lost at its level of durability: which acked records, by which fault, and why.
//!
//! Pure. Invariant: a record counts as lost only if its shard was read whole and no reader ever got
//! it at its place. So a record that was seen and then vanished stays a breach of the other
//! promises. Must not know how a run goes.

mod blame;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tristream_client::domain::Durability;
use tristream_client::recording::{self, Note};

use self::blame::Timeline;
use crate::history::{Event, History, Position, RecordId};
use crate::promises::{Verdict, acked_records_survive};

/// The promises that only full durability makes. `acked_records_survive` is judged at every level:
/// it is the subject.
const NOT_MADE: [&str; 2] = ["acks_are_durable", "tips_are_fresh"];
/// Records of one loss that a terminal shows.
const SHOWN_MAX: usize = 3;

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
    /// Why it could take them.
    pub why: String,
    /// Which.
    pub records: Vec<LostRecord>,
}

/// An acked record that is gone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRecord {
    /// Its number in the recording.
    pub record: usize,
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
    /// Its place among the events.
    place: usize,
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
        let timeline = Timeline::of(history.asides());
        let mut by_fault = Vec::<Loss>::new();
        let mut lost = BTreeSet::new();
        for ack in broken_acks(history).into_iter().filter(|ack| lost.insert(ack.id)) {
            let Position { shard, number } = ack.position;
            let copies = history.copies(ack.id).iter();
            let copies = copies.filter(|copy| Some(copy.at) == number.place());
            let why = blame::why(durability, history.has_copies().then(|| copies.count()));
            let fault = timeline.blame(durability, shard, [ack.sent, ack.at]);
            let record = LostRecord {
                record: ack.id.0,
                key: history.intent(ack.id).key.clone(),
                shard: shard.clone(),
                sequence_number: number.to_string(),
                acked_ms: ack.at.as_millis() as u64,
                stored_again: ack.stored_again,
            };
            match by_fault.iter_mut().rfind(|loss| loss.fault == fault && loss.why == why) {
                Some(loss) => loss.records.push(record),
                None => by_fault.push(Loss { fault, why, records: vec![record] }),
            }
        }
        Losses { durability, acked: history.acked(), lost: lost.len(), by_fault }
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
                why: loss.why.clone(),
                count: loss.records.len() as u64,
                records: loss.records.iter().map(ToString::to_string).collect(),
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
    let places: Vec<usize> = broken_acks(history).iter().map(|ack| ack.place).collect();
    let mut verdicts = history.doubting(&places, judge);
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
    let mut whole = BTreeSet::new();
    let mut read = BTreeMap::<_, BTreeSet<_>>::new();
    for event in history.events() {
        match event {
            Event::ReadAll(_, shard) => whole.insert(shard),
            Event::Read(_, got) => read.entry(&got.data).or_default().insert(&got.position),
            _ => continue,
        };
    }
    let mut sent = vec![Duration::ZERO; history.intents().len()];
    let events = history.timed().enumerate();
    let broken = events.filter_map(|(place, (at, event))| {
        if let Event::Sent(id) | Event::SentAgain(id) = event {
            sent[id.0] = at;
        }
        let Event::Acked(id, position) = event else { return None };
        let found = read.get(&history.intent(*id).data);
        let is_gone = found.is_none_or(|found| !found.contains(position));
        let ack = BrokenAck {
            place,
            at,
            sent: sent[id.0],
            id: *id,
            position,
            stored_again: found.is_some(),
        };
        (is_gone && whole.contains(&position.shard)).then_some(ack)
    });
    broken.collect()
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Losses { durability, acked, lost, by_fault } = self;
        let mark = if durability.is_full() { "" } else { " (TURNED DOWN)" };
        write!(f, "durability {durability}{mark}: {lost} of {acked} acked records lost")?;
        for Loss { fault, why, records } in by_fault {
            write!(f, "\n  {} lost: {fault}\n    {why}", records.len())?;
            records.iter().take(SHOWN_MAX).try_for_each(|record| write!(f, "\n      {record}"))?;
            if records.len() > SHOWN_MAX {
                write!(f, "\n      and {} more, which --json names", records.len() - SHOWN_MAX)?;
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
