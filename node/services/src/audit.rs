//! The audit log: control calls and refusals, as JSON lines with CloudTrail's fields
//! (docs/operating/audit.md).
//!
//! Invariants: recording never waits, and takes bounded memory. Every change gets a line of its
//! own, whereas other events that repeat are summed, so a flood of refusals cannot displace changes
//! from the queue. Must not know what a call does: its callers keep data and secrets out of the
//! events.

mod event;
pub mod file;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tristream_proto::wire;

pub(crate) use event::RESOURCES;
pub use event::{Class, Event, Identity, Refusal};

/// Repeats are summed over this time.
pub(crate) const SUM_EVERY: Duration = Duration::from_secs(60);
/// The most kinds of repeating events per `SUM_EVERY`. Further kinds are dropped. For
/// unauthenticated callers, the limit is half of this.
const KINDS_MAX: usize = 4_096;
/// The capacity of the queue of unwritten lines. Half of it is reserved for changes.
const QUEUE_LINES: usize = 4 * KINDS_MAX;
/// The most kinds of refusals that `tristream secure` shows for a node.
const RECENT_MAX: usize = 100;

/// A line of the log, without its newline.
pub struct Line {
    /// The event as JSON.
    pub text: String,
    /// Whether the caller was refused for lack of a valid key. Anyone can cause such lines, so they
    /// have their own files.
    pub is_unauthenticated: bool,
}

/// The audit log of a node. The default records nothing but the recent refusals.
#[derive(Clone, Default)]
pub struct Audit(Arc<Inner>);

#[derive(Default)]
struct Inner {
    lines: Option<mpsc::Sender<Line>>,
    /// Receives the copies of new lines while the writer, which otherwise passes them on, waits for
    /// a file that hangs.
    bypass: Mutex<Option<mpsc::Sender<String>>>,
    has_data_calls: bool,
    dropped: Counter,
    /// By kind: the most recent repeat of an event that has been written, and the number of
    /// repeats.
    repeats: Mutex<BTreeMap<String, Option<(Event, u64)>>>,
    recent: Mutex<Vec<(wire::RefusedCalls, Instant)>>,
}

impl Audit {
    /// A log and its lines. It counts the events that it has no room for in `dropped`.
    pub fn new(has_data_calls: bool, dropped: Counter) -> (Audit, mpsc::Receiver<Line>) {
        let (lines, receiver) = mpsc::channel(QUEUE_LINES);
        let inner = Inner { lines: Some(lines), has_data_calls, dropped, ..Inner::default() };
        (Audit(Arc::new(inner)), receiver)
    }

    /// Whether a call of this class is recorded although it was not refused.
    pub fn wants(&self, class: Class) -> bool {
        self.0.lines.is_some() && (class != Class::Data || self.0.has_data_calls)
    }

    /// Records an event.
    pub fn record(&self, mut event: Event) {
        event.cut();
        if let Some(refused) = event.summary() {
            self.remember(refused);
        }
        if self.0.lines.is_none() {
            return;
        }
        if event.class == Class::Change && event.refusal.is_none() {
            return self.write(&event, 1, 0);
        }
        let kind = event.kind();
        let mut repeats = self.0.repeats.lock();
        if let Some(repeat) = repeats.get_mut(&kind) {
            let count = repeat.as_ref().map_or(0, |(_, count)| *count);
            *repeat = Some((event, count + 1));
        } else if repeats.len() < KINDS_MAX >> usize::from(event.is_unauthenticated()) {
            repeats.insert(kind, None);
            drop(repeats);
            self.write(&event, 1, QUEUE_LINES / 2);
        } else {
            self.0.dropped.inc();
        }
    }

    /// Writes a line for each kind of event that has repeated, and resets the counts.
    pub fn flush(&self) {
        let repeats = std::mem::take(&mut *self.0.repeats.lock());
        for (event, count) in repeats.into_values().flatten() {
            self.write(&event, count, QUEUE_LINES / 2);
        }
    }

    /// The most recent kinds of refusals since the node started.
    pub fn refusals(&self) -> Vec<wire::RefusedCalls> {
        let aged = |(calls, at): &(wire::RefusedCalls, Instant)| wire::RefusedCalls {
            age_ms: at.elapsed().as_millis() as u64,
            ..calls.clone()
        };
        self.0.recent.lock().iter().map(aged).collect()
    }

    fn remember(&self, mut refused: wire::RefusedCalls) {
        let mut recent = self.0.recent.lock();
        let is_same = |(known, _): &(wire::RefusedCalls, Instant)| {
            (&known.action, &known.resource, &known.caller, &known.source_ip, &known.error_code)
                == (
                    &refused.action,
                    &refused.resource,
                    &refused.caller,
                    &refused.source_ip,
                    &refused.error_code,
                )
        };
        if let Some(at) = recent.iter().rposition(is_same) {
            refused.count += recent.remove(at).0.count;
        } else if recent.len() == RECENT_MAX {
            recent.remove(0);
        }
        recent.push((refused, Instant::now()));
    }

    /// Queues a line that stands for `count` events, if that leaves room for `reserve` others.
    fn write(&self, event: &Event, count: u64, reserve: usize) {
        let line = Line { text: event.line(count), is_unauthenticated: event.is_unauthenticated() };
        // Held until the line is queued, so that either this function or the writer copies it, but
        // never both.
        let bypass = self.0.bypass.lock();
        self.copy(bypass.as_ref(), [line.text.as_str()]);
        let lines = self.0.lines.as_ref().filter(|lines| lines.capacity() > reserve);
        if lines.is_none_or(|lines| lines.try_send(line).is_err()) {
            self.0.dropped.inc_by(count);
        }
    }

    /// Passes lines on to the stream, if there is one.
    fn copy(
        &self,
        copies: Option<&mpsc::Sender<String>>,
        texts: impl IntoIterator<Item = impl Into<String>>,
    ) {
        let Some(copies) = copies else { return };
        let lost = texts.into_iter().filter_map(|text| copies.try_send(text.into()).err());
        self.0.dropped.inc_by(lost.count() as u64);
    }
}
