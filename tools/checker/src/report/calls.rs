//! The calls of each producer, from sending to answer.
//!
//! Invariants: every attempt to put a record is in exactly one call; in a long run, calls that lie
//! close together and end alike are joined, so that the page stays small. Must not judge.

mod gaps;

use serde::{Deserialize, Serialize};

use self::gaps::{Gap, Gaps};
use super::window::{Accused, Window};
use super::{Span, Timeline, wording};
use crate::history::{Fact, Map, Name, Reason, RecordId};

/// Producers with a lane of their own. Further ones share one.
const LANES_MAX: usize = 12;
const CALLS_MAX: usize = 150_000;
const CALLS_MAX_IN_ROUNDS: usize = 20_000;
/// Different reasons of failures that are kept, and the characters of each.
const REASONS_MAX: usize = 2_000;
const REASON_CHARS_MAX: usize = 240;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Calls {
    pub(super) producers: Vec<Producer>,
    /// Names of shards and reasons of failures, to which calls refer.
    details: Vec<String>,
    /// Times in which calls waited and no shard acked.
    gaps: Vec<Gap>,
    /// The same of single shards.
    pub(super) shard_gaps: Vec<Gap>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Producer {
    name: String,
    /// By the time of sending.
    pub(super) calls: Vec<Call>,
}

/// How a call ended. `page/producers.js` knows these by their numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
    const ALL: [Outcome; 5] =
        [Outcome::Acked, Outcome::Refused, Outcome::Unknown, Outcome::Repeated, Outcome::Accused];

    pub(super) fn is_acked(self) -> bool {
        matches!(self, Outcome::Acked | Outcome::Accused)
    }
}

/// Records that were sent together and ended alike.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(into = "Row", try_from = "Row")]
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

/// A call as the page has it: its start, length, outcome, records, first record and detail.
#[derive(Serialize, Deserialize)]
struct Row(u64, u64, u8, u64, u64, usize);

impl From<Call> for Row {
    fn from(Call { span, outcome, records, first, detail, .. }: Call) -> Row {
        Row(span.from, span.length(), outcome as u8, records, first, detail)
    }
}

impl TryFrom<Row> for Call {
    type Error = &'static str;

    fn try_from(
        Row(from, length, outcome, records, first, detail): Row,
    ) -> Result<Call, &'static str> {
        let outcome = *Outcome::ALL.get(usize::from(outcome)).ok_or("an unknown outcome")?;
        let span = Span { from, to: from.saturating_add(length) };
        Ok(Call { lane: 0, span, outcome, records, first, detail })
    }
}

/// Numbers texts in the order in which they come.
#[derive(Default)]
struct Texts {
    places: Map<String, usize>,
    shown: Vec<String>,
}

impl Texts {
    fn place(&mut self, text: &str, show: fn(&str) -> String) -> usize {
        self.places.get(text).copied().unwrap_or_else(|| {
            self.places.insert(text.to_owned(), self.shown.len());
            self.shown.push(show(text));
            self.shown.len() - 1
        })
    }

    /// Once there are `most` texts, each new one counts as `other`.
    fn place_within(&mut self, most: usize, text: &str, other: &str) -> usize {
        let fits = self.shown.len() < most || self.places.contains_key(text);
        self.place(if fits { text } else { other }, |text| wording::cut(text, REASON_CHARS_MAX))
    }
}

/// What the attempts of one call have in common.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Ending {
    sender: Name,
    span: Span,
    outcome: Outcome,
    detail: Detail,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Detail {
    Shard(Name),
    Why(Reason),
    Unanswered,
}

/// The calls so far.
#[derive(Default)]
pub(super) struct Log {
    lanes: Texts,
    details: Texts,
    calls: Vec<Call>,
    /// Calls are joined within 2 to this power of milliseconds.
    grain: u32,
    gaps: Gaps,
}

impl Log {
    /// Adds the calls that have ended in a window.
    pub(super) fn add(&mut self, run: &Timeline<'_>, window: &Window, accused: &Accused) {
        let is_chaos = run.is_chaos();
        let mut calls = Vec::<Call>::new();
        let mut indexes = Map::default();
        each_attempt(run, window, accused, |id, ending| {
            let index = *indexes.entry(ending).or_insert_with(|| {
                calls.push(self.call(run, is_chaos, id, ending));
                calls.len() - 1
            });
            calls[index].records += 1;
        });
        drop(indexes);

        calls.sort_by_key(|call| call.span);
        self.gaps.add(&calls, &self.details.shown);
        self.calls.append(&mut calls);
        self.join(if window.is_whole() { CALLS_MAX } else { CALLS_MAX_IN_ROUNDS });
    }

    /// A call that has no records yet, and whose first one will be this.
    fn call(
        &mut self,
        run: &Timeline<'_>,
        is_chaos: bool,
        first: RecordId,
        ending: Ending,
    ) -> Call {
        let Ending { sender, span, outcome, detail } = ending;
        let detail = match detail {
            Detail::Shard(shard) => self.details.place(&shard, wording::shard),
            Detail::Why(why) => self.details.place_within(REASONS_MAX, &run.history[why], ""),
            Detail::Unanswered => self.details.place("no answer was recorded", str::to_owned),
        };

        // Under a high load, each client of chaos has several producers, such as `native-0/2`.
        let client = sender.rsplit_once('/').filter(|_| is_chaos).map(|(client, _)| client);
        let lane = self.lanes.place_within(LANES_MAX, client.unwrap_or(&sender), "others");
        Call { lane, span, outcome, records: 0, first: run.history[first].number, detail }
    }

    /// Joins the calls of a lane that begin and end in the same grain of time, which is as fine as
    /// `most` allows.
    fn join(&mut self, most: usize) {
        let several_shards = self.details.place("several shards", str::to_owned);
        for grain in self.grain..u64::BITS {
            self.grain = grain;
            let key = |it: &Call| (it.span.from >> grain, it.span.to >> grain, it.lane, it.outcome);
            self.calls.sort_by_key(key);
            self.calls.dedup_by(|next, kept| {
                let is_alike = key(next) == key(kept);
                if is_alike {
                    kept.absorb(next, several_shards);
                }
                is_alike
            });
            if self.calls.len() <= most {
                break;
            }
        }
        self.calls.shrink_to_fit();
    }

    pub(super) fn finish(mut self) -> Calls {
        let lanes = self.lanes.shown.into_iter();
        let mut producers = Vec::from_iter(lanes.map(|name| Producer { name, calls: Vec::new() }));
        self.calls.sort_by_key(|call| call.span);
        for call in self.calls {
            producers[call.lane].calls.push(call);
        }

        let (gaps, shard_gaps) = self.gaps.finish();
        Calls { producers, details: self.details.shown, gaps, shard_gaps }
    }
}

impl Call {
    fn absorb(&mut self, other: &Call, several_shards: usize) {
        self.records += other.records;
        self.span.from = self.span.from.min(other.span.from);
        self.span.to = self.span.to.max(other.span.to);
        if self.outcome.is_acked() && self.detail != other.detail {
            self.detail = several_shards;
        }
    }
}

/// Calls `end` for each attempt to put a record that has ended in the window.
fn each_attempt(
    run: &Timeline<'_>,
    window: &Window,
    accused: &Accused,
    mut end: impl FnMut(RecordId, Ending),
) {
    let history = run.history;
    // By record: since when an attempt has been under way.
    let mut waiting = vec![None; history.records().len()];

    for (at, fact) in history.timed() {
        let Some(id) = fact.put() else { continue };
        let sender = history[id].sender;
        let (outcome, detail) = match fact {
            Fact::Acked(_, place) if accused.contains(&(sender, history[id].number)) => {
                (Outcome::Accused, Detail::Shard(history[place].shard))
            }
            Fact::Acked(_, place) => (Outcome::Acked, Detail::Shard(history[place].shard)),
            Fact::Refused(_, why) => (Outcome::Refused, Detail::Why(why)),
            Fact::Unknown(_, why) => (Outcome::Unknown, Detail::Why(why)),
            Fact::SentAgain(_) => (Outcome::Repeated, Detail::Why(Reason::default())),
            _ => (Outcome::Unknown, Detail::Why(Reason::default())),
        };

        // An attempt that begins ends the one before it, if that still waits.
        let sent = match fact {
            Fact::Sent(_) | Fact::SentAgain(_) => waiting[id.index()].replace(at),
            _ => waiting[id.index()].take().or(Some(at)),
        };
        if let Some(from) = sent.filter(|_| window.has(at)) {
            end(id, Ending { sender, span: Span { from, to: at.max(from) }, outcome, detail });
        }
    }

    if !window.is_last() {
        return;
    }
    for id in history.ids() {
        let Some(from) = waiting[id.index()] else { continue };
        let sender = history[id].sender;
        let span = Span { from, to: run.end_of(sender) };
        end(id, Ending { sender, span, outcome: Outcome::Unknown, detail: Detail::Unanswered });
    }
}
