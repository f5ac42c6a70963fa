//! Finds the puts of a recording, and how long their records took to reach each reader.
//!
//! Invariant: only a reader that was running when a put was sent counts for it, so reading a stream
//! back is no delay. Must not know faults.

use crate::history::{Fact, Map, Name, Place, SequenceNumber, Set};
use crate::report::readers::{arrival, presences};
use crate::report::window::Window;
use crate::report::{Span, Timeline};

/// The records of one call are recorded within this time.
const SAME_CALL_MS: u64 = 2;
/// A reader is not expected to get what was acknowledged this shortly before it was stopped.
const LAST_MS: u64 = 2_000;
/// The time of what never ended.
pub(super) const FOREVER: u64 = u64::MAX;

/// The records that a producer sent together, with all their attempts.
pub(super) struct Put {
    pub(super) sender: Name,
    /// From its planned start until its last response, or else for as long as its producer ran.
    pub(super) span: Span,
    /// [`FOREVER`] unless all of its records were acknowledged.
    pub(super) latency_ms: u64,
    pub(super) has_ended_in_window: bool,
    /// The delays of the window from its start to a reader, each with its number of records.
    pub(super) reads: Vec<(u64, usize)>,
}

#[derive(Clone, Copy)]
struct Record {
    /// The index of its put.
    put: u32,
    /// `None` while an attempt is under way.
    ended: Option<u64>,
    /// Where it was first acknowledged.
    place: Option<Place>,
}

/// Remembers, from one window to the next, when each reader began.
#[derive(Default)]
pub(super) struct Finder {
    began: Map<Name, u64>,
}

impl Finder {
    /// All puts of the history, with what they add to this window.
    pub(super) fn find(&mut self, run: &Timeline<'_>, window: &Window) -> Vec<Put> {
        let ignored = ignored_clients(run);
        let (mut puts, records) = sent(run, &ignored);
        for record in records.iter().flatten() {
            let put = &mut puts[record.put as usize];
            put.span.to = put.span.to.max(record.ended.unwrap_or_else(|| run.end_of(put.sender)));
            put.latency_ms = if record.place.is_some() { put.latency_ms } else { FOREVER };
        }
        for put in &mut puts {
            put.has_ended_in_window = window.has(put.span.to);
            put.latency_ms = rounded(put.latency_ms.max(put.span.length()), window);
        }

        let load_end = puts.iter().map(|put| put.span.to).max().unwrap_or_default();
        let mut readers = Map::default();
        for presence in presences(run).into_iter().filter(|it| !ignored.contains(&it.name)) {
            let from = *self.began.entry(presence.name).or_insert(presence.span.from);
            if from <= load_end {
                readers.insert(presence.name, Span { from, to: presence.span.to.min(load_end) });
            }
        }
        if !readers.is_empty() {
            Reads { run, window, readers, records: &records }.add_to(&mut puts);
        }
        puts
    }
}

/// A run in rounds keeps two digits of each time, so that its tallies stay small.
fn rounded(ms: u64, window: &Window) -> u64 {
    if window.is_whole() || ms == FOREVER || ms < 100 {
        return ms;
    }
    ms.next_multiple_of(10_u64.pow(ms.ilog10() - 1))
}

/// These clients of `tristream chaos` keep calling a node that is down, so they would only measure
/// the length of the fault.
fn ignored_clients(run: &Timeline<'_>) -> Set<Name> {
    if !run.is_chaos() {
        return Set::default();
    }
    let senders: Set<Name> = run.history.records().iter().map(|record| record.sender).collect();
    let has_endpoint = senders.iter().any(|sender| sender.starts_with("endpoint-"));

    let mut ignored: Set<Name> = senders.into_iter().filter(|it| it.starts_with("at-")).collect();
    ignored.insert(Name::of("live"));
    if !has_endpoint {
        ignored.insert(Name::of("subscriber"));
    }
    ignored
}

/// The beginning of each put, and the records by id.
fn sent(run: &Timeline<'_>, ignored: &Set<Name>) -> (Vec<Put>, Vec<Option<Record>>) {
    let history = run.history;
    let mut puts = Vec::new();
    let mut records: Vec<Option<Record>> = vec![None; history.records().len()];
    // By producer: when it sent the put to which it may still add records, and its index.
    let mut open = Map::<Name, (u64, u32)>::default();

    for (at, fact) in history.timed() {
        let Some(id) = fact.put().filter(|id| !ignored.contains(&history[*id].sender)) else {
            continue;
        };
        let sender = history[id].sender;

        let Some(record) = &mut records[id.index()] else {
            if open.get(&sender).is_none_or(|(sent, _)| at.abs_diff(*sent) > SAME_CALL_MS) {
                open.insert(sender, (at, puts.len() as u32));
                let span = Span { from: at.saturating_sub(history[id].late_ms.into()), to: at };
                let reads = Vec::new();
                puts.push(Put { sender, span, latency_ms: 0, has_ended_in_window: false, reads });
            }
            records[id.index()] = Some(Record { put: open[&sender].1, ended: None, place: None });
            continue;
        };

        open.remove(&sender);
        if record.place.is_none() {
            let begins = matches!(fact, Fact::Sent(_) | Fact::SentAgain(_));
            record.ended = (!begins).then_some(at);
            if let Fact::Acked(_, place) = fact {
                record.place = Some(place);
            }
        }
    }
    (puts, records)
}

struct Reads<'a> {
    run: &'a Timeline<'a>,
    window: &'a Window,
    /// The time in which each reader ran beside the producers.
    readers: Map<Name, Span>,
    records: &'a [Option<Record>],
}

impl Reads<'_> {
    fn add_to(&self, puts: &mut [Put]) {
        let history = self.run.history;
        let mut put_at = vec![None; history.positions().len()];
        for record in self.records.iter().flatten() {
            let Some(place) = record.place else { continue };
            put_at[place.index()].get_or_insert(record.put);
        }

        let mut arrived = Set::default();
        // By reader and shard.
        let mut highest = Map::<(Name, Name), SequenceNumber>::default();
        for (at, fact) in history.timed() {
            let Some((reader, place)) = arrival(self.run, fact) else { continue };
            let Some(span) = self.readers.get(&reader) else { continue };
            let highest = highest.entry((reader, history[place].shard)).or_default();
            *highest = history[place].number.max(*highest);

            let Some(put) = put_at[place.index()] else { continue };
            let put = &mut puts[put as usize];
            if put.span.from >= span.from && self.window.has(at) && arrived.insert((reader, place))
            {
                put.note_read(rounded(at.saturating_sub(put.span.from), self.window));
            }
        }

        if self.window.is_last() {
            self.add_overdue(puts, &highest);
        }
    }

    /// A record that a reader has passed is lost rather than late, which the promises report.
    fn add_overdue(&self, puts: &mut [Put], highest: &Map<(Name, Name), SequenceNumber>) {
        for record in self.records.iter().flatten() {
            let Some((place, acked)) = record.place.zip(record.ended) else { continue };
            let position = &self.run.history[place];
            let put = &mut puts[record.put as usize];

            for (reader, span) in &self.readers {
                let is_due = put.span.from >= span.from && acked.saturating_add(LAST_MS) < span.to;
                let last = highest.get(&(*reader, position.shard));
                if is_due && last.is_some_and(|last| *last < position.number) {
                    put.note_read(FOREVER);
                }
            }
        }
    }
}

impl Put {
    fn note_read(&mut self, delay_ms: u64) {
        match self.reads.last_mut() {
            Some((ms, count)) if *ms == delay_ms => *count += 1,
            _ => self.reads.push((delay_ms, 1)),
        }
    }
}
