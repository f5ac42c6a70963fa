//! Finds the puts of a recording, and how long their records took to reach each reader.
//!
//! Invariant: only a reader that was running when a put was sent counts for it, so reading a stream
//! back is no delay. Must not know faults.

use std::collections::{BTreeMap, HashMap};

use tristream_client::recording::Event;

use crate::recording::Act;
use crate::report::{Span, Timeline};

/// The records of one call are recorded within this time.
const SAME_CALL_MS: u64 = 2;
/// A reader is not expected to get what was acknowledged this shortly before it was stopped.
const LAST_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Took {
    Ms(u64),
    Forever,
}

/// The records that a producer sent together, with all their attempts.
pub(super) struct Put {
    /// Until its last response, or else for as long as its producer ran.
    pub(super) span: Span,
    has_failed: bool,
    /// For each record and reader, from the sending.
    pub(super) reads: Vec<Took>,
}

impl Put {
    pub(super) fn is_acked(&self) -> bool {
        !self.has_failed
    }

    pub(super) fn latency(&self) -> Took {
        if self.has_failed { Took::Forever } else { Took::Ms(self.span.length()) }
    }
}

/// A sequence number after its length, so that it is ordered as a number.
type Number<'a> = (usize, &'a str);

struct Record<'a> {
    /// The index of its put.
    put: usize,
    ended: u64,
    /// Its shard and number, once it is acknowledged.
    place: Option<(&'a str, Number<'a>)>,
}

struct Reader<'a> {
    span: Span,
    /// By shard: when it first got each record.
    arrivals: HashMap<&'a str, BTreeMap<Number<'a>, u64>>,
}

/// Returns the puts, and the time in which each producer ran.
pub(super) fn of(run: &Timeline<'_>) -> (Vec<Put>, Vec<Span>) {
    let is_chaos = run.recording.runs().any(|run| run.kind == "chaos");
    let has_endpoint = run.ends.contains_key("endpoint-0");
    let counts = |client: &str| !(is_chaos && calls_dead_nodes(client, has_endpoint));

    let (mut puts, records) = sent(run, counts);
    let mut readers = readers(run);
    readers.retain(|name, _| counts(name));
    let load_end = records.values().map(|record| record.ended).max().unwrap_or_default();

    let mut producers = BTreeMap::new();
    for ((by, _), record) in &records {
        let put = &mut puts[record.put];
        put.span.to = put.span.to.max(record.ended);
        put.has_failed |= record.place.is_none();
        for reader in readers.values() {
            put.reads.extend(reader.delay(record, put.span.from, load_end));
        }

        let ran = producers.entry(by).or_insert(put.span);
        *ran = Span { from: ran.from.min(put.span.from), to: ran.to.max(put.span.to) };
    }
    (puts, producers.into_values().collect())
}

/// These clients of `tristream chaos` keep calling a node that is down, so they would only measure
/// the length of the fault.
fn calls_dead_nodes(client: &str, has_endpoint: bool) -> bool {
    client.starts_with("at-") || client == "live" || (client == "subscriber" && !has_endpoint)
}

/// The beginning of each put, and the records by producer and number.
fn sent<'a>(
    run: &Timeline<'a>,
    counts: impl Fn(&str) -> bool,
) -> (Vec<Put>, HashMap<(&'a str, u64), Record<'a>>) {
    let mut puts = Vec::<Put>::new();
    let mut records = HashMap::new();
    // By producer: the put to which it may still add records.
    let mut open = HashMap::<&str, usize>::new();

    for (at, by, event) in run.events().filter(|(_, by, _)| counts(by)) {
        let (number, ended, place) = match event {
            Event::Invoke { record, .. } if !records.contains_key(&(by, *record)) => {
                let is_recent = |put: &usize| at.abs_diff(puts[*put].span.from) <= SAME_CALL_MS;
                if !open.get(by).is_some_and(is_recent) {
                    open.insert(by, puts.len());
                    let span = Span { from: at, to: at };
                    puts.push(Put { span, has_failed: false, reads: Vec::new() });
                }
                let new = Record { put: open[by], ended: run.ends[by], place: None };
                records.insert((by, *record), new);
                continue;
            }
            Event::Invoke { record, .. } | Event::Again { record } => (record, run.ends[by], None),
            Event::Refused { record, .. } | Event::Unknown { record, .. } => (record, at, None),
            Event::Ok { record, shard, sequence_number } => {
                (record, at, Some((shard.as_str(), ordered(sequence_number))))
            }
            _ => continue,
        };

        open.remove(by);
        if let Some(record) = records.get_mut(&(by, *number)).filter(|it| it.place.is_none()) {
            record.ended = ended;
            record.place = place;
        }
    }
    (puts, records)
}

/// By name. All runs of an application's consumer are one reader.
fn readers<'a>(run: &Timeline<'a>) -> HashMap<&'a str, Reader<'a>> {
    let mut readers = HashMap::new();
    for ((at, by, event), act) in run.events().zip(run.recording.acts()) {
        let (name, got) = match (event, act) {
            (Event::Reading { .. }, _) => (by, None),
            (Event::Observed { shard, sequence_number, .. }, _) => {
                (by, Some((shard, sequence_number)))
            }
            (_, Some(Act::Processed { group, at })) => {
                (group.as_str(), Some((&at.shard, &at.number.0)))
            }
            _ => continue,
        };

        let new = || Reader { span: Span { from: at, to: at }, arrivals: HashMap::new() };
        let reader = readers.entry(name).or_insert_with(new);
        reader.span.to = reader.span.to.max(run.ends[by]);
        if let Some((shard, number)) = got {
            reader.arrivals.entry(shard).or_default().entry(ordered(number)).or_insert(at);
        }
    }
    readers
}

fn ordered(number: &str) -> Number<'_> {
    (number.len(), number)
}

impl Reader<'_> {
    /// `None` if this reader did not wait for the record.
    fn delay(&self, record: &Record<'_>, sent: u64, load_end: u64) -> Option<Took> {
        if sent < self.span.from {
            return None;
        }

        let (shard, number) = record.place?;
        let is_overdue = record.ended.saturating_add(LAST_MS) < self.span.to.min(load_end);
        match self.arrivals.get(shard)?.range(number..).next() {
            Some((next, at)) if *next == number => Some(Took::Ms(at.saturating_sub(sent))),
            // The record is lost rather than late, which the promises report.
            Some(_) => None,
            None => is_overdue.then_some(Took::Forever),
        }
    }
}
