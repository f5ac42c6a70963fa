//! The calls of each producer, from sending to answer.
//!
//! Invariants: every attempt to put a record is in exactly one call; in a long run, calls that lie
//! close together and end alike are joined, so that the page stays small. Must not judge.

use std::collections::{BTreeMap, HashMap, HashSet};

use serde::{Serialize, Serializer};
use tristream_client::recording::Event;

use super::gaps::{self, Gap};
use super::{Span, Timeline, wording};

/// Producers with a lane of their own. Further ones share one.
const LANES_MAX: usize = 12;
const CALLS_MAX: usize = 150_000;
/// Different reasons of failures that are kept, and the characters of each.
const REASONS_MAX: usize = 2_000;
const REASON_CHARS_MAX: usize = 240;

#[derive(Debug, Serialize)]
pub(super) struct Calls {
    pub(super) producers: Vec<Producer>,
    /// Names of shards and reasons of failures, to which calls refer.
    details: Vec<String>,
    /// Times in which calls waited and no shard acked.
    gaps: Vec<Gap>,
    /// The same of single shards.
    pub(super) shard_gaps: Vec<Gap>,
}

#[derive(Debug, Serialize)]
pub(super) struct Producer {
    name: String,
    /// By the time of sending.
    pub(super) calls: Vec<Call>,
}

/// How a call ended. `page/producers.js` knows these by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Acked,
    Refused,
    Unknown,
    /// It was sent again under its id before it had an outcome.
    Repeated,
    /// Acked, and a breach is about its records.
    Accused,
}

impl Outcome {
    pub(super) fn is_acked(self) -> bool {
        matches!(self, Outcome::Acked | Outcome::Accused)
    }
}

/// Records that were sent together and ended alike.
#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    lane: usize,
    pub(super) span: Span,
    pub(super) outcome: Outcome,
    pub(super) records: u64,
    /// The number of the first one.
    first: u64,
    /// Its shard, or why it failed.
    pub(super) detail: usize,
}

impl Serialize for Call {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        let Call { span, outcome, records, first, detail, .. } = *self;
        (span.from, span.length(), outcome as u8, records, first, detail).serialize(out)
    }
}

/// Numbers texts in the order in which they come.
#[derive(Default)]
struct Texts<'a> {
    places: HashMap<&'a str, usize>,
    shown: Vec<String>,
}

impl<'a> Texts<'a> {
    fn place(&mut self, text: &'a str, show: fn(&str) -> String) -> usize {
        *self.places.entry(text).or_insert_with(|| {
            self.shown.push(show(text));
            self.shown.len() - 1
        })
    }

    /// Once there are `most` texts, each new one counts as `other`.
    fn place_within(&mut self, most: usize, text: &'a str, other: &'a str) -> usize {
        let fits = self.shown.len() < most || self.places.contains_key(text);
        self.place(if fits { text } else { other }, |text| wording::cut(text, REASON_CHARS_MAX))
    }
}

impl Calls {
    pub(super) fn of(run: &Timeline<'_>, accused: &HashSet<(&str, u64)>) -> Calls {
        let mut lanes = Texts::default();
        let mut details = Texts::default();
        let mut waiting = BTreeMap::new();
        let mut calls = Vec::new();

        let mut end = |(by, first), span, outcome: Outcome, detail| {
            let detail = if outcome.is_acked() {
                details.place(detail, wording::shard)
            } else {
                details.place_within(REASONS_MAX, detail, "")
            };
            let lane = lanes.place_within(LANES_MAX, by, "others");
            calls.push(Call { lane, span, outcome, records: 1, first, detail });
        };

        for (at, by, event) in run.events() {
            let (record, outcome, detail) = match event {
                Event::Invoke { record, .. } => (record, Outcome::Unknown, ""),
                Event::Again { record } => (record, Outcome::Repeated, ""),
                Event::Ok { record, shard, .. } if accused.contains(&(by, *record)) => {
                    (record, Outcome::Accused, shard.as_str())
                }
                Event::Ok { record, shard, .. } => (record, Outcome::Acked, shard.as_str()),
                Event::Refused { record, why } => (record, Outcome::Refused, why.as_str()),
                Event::Unknown { record, why } => (record, Outcome::Unknown, why.as_str()),
                _ => continue,
            };

            // An attempt that begins ends the one before it, if that still waits.
            let sent = match event {
                Event::Invoke { .. } | Event::Again { .. } => waiting.insert((by, *record), at),
                _ => waiting.remove(&(by, *record)).or(Some(at)),
            };
            if let Some(from) = sent {
                end((by, *record), Span { from, to: at.max(from) }, outcome, detail);
            }
        }

        for (name, from) in waiting {
            end(
                name,
                Span { from, to: run.ends[name.0] },
                Outcome::Unknown,
                "no answer was recorded",
            );
        }

        calls.sort_by_key(|call| call.span);
        let gaps = gaps::of_all(&calls);
        let shard_gaps = gaps::of_shards(&calls, &details.shown);

        let mut producers: Vec<Producer> =
            lanes.shown.into_iter().map(|name| Producer { name, calls: Vec::new() }).collect();
        let several = details.place("several shards", str::to_owned);
        joined(calls, several).into_iter().for_each(|call| producers[call.lane].calls.push(call));
        Calls { producers, details: details.shown, gaps, shard_gaps }
    }
}

/// Joins the calls of a lane that begin and end in the same grain of time, which is as fine as
/// [`CALLS_MAX`] allows.
fn joined(mut calls: Vec<Call>, several_shards: usize) -> Vec<Call> {
    for grain in 0..u64::BITS {
        let key =
            |call: &Call| (call.span.from >> grain, call.span.to >> grain, call.lane, call.outcome);
        calls.sort_by_key(key);
        calls.dedup_by(|next, kept| {
            let is_alike = key(next) == key(kept);
            if is_alike {
                kept.records += next.records;
                kept.span = Span {
                    from: kept.span.from.min(next.span.from),
                    to: kept.span.to.max(next.span.to),
                };
                if kept.outcome.is_acked() && kept.detail != next.detail {
                    kept.detail = several_shards;
                }
            }
            is_alike
        });
        if calls.len() <= CALLS_MAX {
            break;
        }
    }
    calls.sort_by_key(|call| call.span);
    calls
}
