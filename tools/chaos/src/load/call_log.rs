//! What the producers went through: how long they waited, and which calls failed.
//!
//! Invariant: of the rounds that have ended, it keeps at most one wait and one failure per client
//! and second. Times are milliseconds of the history. Must not judge.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::Failure;
use super::slow_seconds::SlowSeconds;
use crate::span::{Span, keep_longest};

/// A call of which a client saw an error.
#[derive(Clone, Debug)]
pub struct Complaint {
    /// Which producer.
    pub producer: String,
    /// When the call began.
    pub begun: Instant,
    /// When the client gave up.
    pub ended: Instant,
    /// Why: of the first of its records that failed.
    pub failure: Failure,
}

/// What one client went through.
#[derive(Clone, Debug, Default)]
pub(crate) struct Experience {
    pub(crate) name: String,
    /// The node on which it stays, if it does.
    pub(crate) node: Option<String>,
    /// From the beginning of a put until its keys were written, or from an acknowledgment until the
    /// record was pushed.
    pub(crate) waits: Vec<Span>,
    pub(crate) failures: Vec<Failed>,
}

/// Calls that failed after all their attempts: one, or in a long run those of one second.
#[derive(Clone, Debug)]
pub(crate) struct Failed {
    pub(crate) span: Span,
    pub(crate) calls: u64,
    /// The last error. A long run keeps it only for long waits.
    pub(crate) why: String,
}

/// A wait of this length keeps the errors within it.
const EXPLAINED_MS: u64 = 1_000;

#[derive(Default)]
pub(crate) struct CallLog {
    producers: BTreeMap<String, Producer>,
    /// By client: the rounds that have ended.
    clients: BTreeMap<String, Experience>,
    slow: SlowSeconds,
    /// Those of this round.
    pub(super) complaints: Vec<Complaint>,
    /// How many there have been in all.
    pub(crate) errors: usize,
}

/// The calls of one producer in this round.
#[derive(Default)]
struct Producer {
    /// Each lasts through failed calls until one is served.
    waits: Vec<Span>,
    /// The one that still lasts.
    waiting: Option<Span>,
    /// When each call began that had no error.
    successes: Vec<u64>,
    failures: Vec<Failed>,
    /// How far it was behind its schedule at its last call.
    late_ms: u64,
}

/// The client of a producer such as `native-0/2`.
pub(crate) fn client_of(producer: &str) -> &str {
    producer.split_once('/').map_or(producer, |(client, _)| client)
}

impl CallLog {
    pub(super) fn new<'a>(producers: impl Iterator<Item = &'a String>) -> CallLog {
        let producers = producers.map(|name| (name.clone(), Producer::default())).collect();
        CallLog { producers, ..CallLog::default() }
    }

    /// A call has ended. One that `is_served` ends the wait of its producer.
    pub(super) fn note(
        &mut self,
        name: &str,
        span: Span,
        is_served: bool,
        error: Option<Complaint>,
    ) {
        let Some(producer) = self.producers.get_mut(name) else { return };
        let since = producer.waiting.take().map_or(span.start, |wait| wait.start);
        if is_served {
            producer.waits.push(since..span.end);
        } else {
            producer.waiting = Some(since..span.end);
        }

        let Some(complaint) = error else { return producer.successes.push(span.start) };
        producer.failures.push(Failed { span, calls: 1, why: complaint.failure.why.clone() });
        self.complaints.push(complaint);
        self.errors += 1;
    }

    pub(super) fn note_lateness(&mut self, name: &str, late_ms: u64) {
        if let Some(producer) = self.producers.get_mut(name) {
            producer.late_ms = late_ms;
        }
    }

    /// How far the latest of the producers that are due is behind its schedule.
    pub(crate) fn late_ms(&self, is_due: impl Fn(&str) -> bool) -> u64 {
        let due = self.producers.iter().filter(|(name, _)| is_due(client_of(name)));
        due.map(|(_, producer)| producer.late_ms).max().unwrap_or_default()
    }

    /// The producers with fewer than `count` successful calls since a time, each with its last
    /// error.
    pub(crate) fn unserved(
        &self,
        since_ms: u64,
        count: usize,
        is_due: impl Fn(&str) -> bool,
    ) -> Vec<String> {
        let mut unserved = Vec::new();
        for (name, producer) in self.producers.iter().filter(|(name, _)| is_due(client_of(name))) {
            let recent = producer.successes.iter().rev().take_while(|start| **start >= since_ms);
            if recent.count() < count {
                let failed = producer.failures.last().filter(|it| it.span.start >= since_ms);
                unserved.push(format!("{name} ({})", failed.map_or("no response", |it| &it.why)));
            }
        }
        unserved
    }

    /// Keeps only a summary of the calls so far.
    pub(crate) fn end_round(&mut self) {
        for mut new in self.take_round() {
            keep_longest(&mut new.waits);
            let open = self.open_waits(&new.name);
            let long = new.waits.iter().cloned().chain(open);
            let long = Vec::from_iter(long.filter(|wait| wait.end - wait.start >= EXPLAINED_MS));

            join_by_second(&mut new.failures);
            for failed in &mut new.failures {
                if !long.iter().any(|wait| wait.contains(&failed.span.start)) {
                    failed.why = String::new();
                }
            }
            self.append(new);
        }
        self.complaints = Vec::new();
    }

    /// The experience of each client, and the seconds in which puts were slow.
    pub(crate) fn finish(&mut self) -> (Vec<Experience>, SlowSeconds) {
        for producer in self.producers.values_mut() {
            producer.waits.extend(producer.waiting.take());
        }
        for new in self.take_round() {
            self.append(new);
        }
        (std::mem::take(&mut self.clients).into_values().collect(), self.slow.clone())
    }

    fn open_waits(&self, client: &str) -> impl Iterator<Item = Span> {
        let own = self.producers.iter().filter(move |(name, _)| client_of(name) == client);
        own.filter_map(|(_, producer)| producer.waiting.clone())
    }

    /// The calls of this round, by client.
    fn take_round(&mut self) -> Vec<Experience> {
        let mut clients = BTreeMap::<&str, Experience>::new();
        for (name, producer) in &mut self.producers {
            let name = client_of(name);
            let new = || Experience { name: name.to_owned(), ..Experience::default() };
            let client = clients.entry(name).or_insert_with(new);
            client.waits.extend(std::mem::take(&mut producer.waits));
            client.failures.extend(std::mem::take(&mut producer.failures));
            producer.successes = Vec::new();
        }

        let clients = Vec::from_iter(clients.into_values());
        let puts = clients.iter().flat_map(|client| client.waits.iter().cloned()).collect();
        self.slow.add(puts, self.producers.len());
        clients
    }

    fn append(&mut self, mut new: Experience) {
        let client = self.clients.entry(new.name.clone()).or_default();
        client.name = new.name;
        client.waits.append(&mut new.waits);
        client.failures.append(&mut new.failures);
    }
}

fn join_by_second(failures: &mut Vec<Failed>) {
    failures.sort_by_key(|failed| failed.span.end);
    failures.dedup_by(|next, kept| {
        let is_same_second = next.span.end / 1_000 == kept.span.end / 1_000;
        if is_same_second {
            kept.span = kept.span.start.min(next.span.start)..next.span.end;
            kept.calls += next.calls;
            kept.why = std::mem::take(&mut next.why);
        }
        is_same_second
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_lasts_through_rounds_and_no_failed_call_is_forgotten() {
        let names = ["a".to_owned(), "a/2".to_owned()];
        let mut log = CallLog::new(names.iter());
        for call in 0..1_000 {
            let span = call * 10..call * 10 + 5;
            let now = Instant::now();
            let failure = Failure::unknown("down");
            let error = Complaint { producer: String::new(), begun: now, ended: now, failure };
            log.note("a", span.clone(), true, None);
            log.note("a/2", span, call == 900, (call < 900).then_some(error));
            if call % 250 == 249 {
                log.end_round();
            }
        }

        let (clients, _) = log.finish();
        let [Experience { waits, failures, .. }] = &clients[..] else { panic!("{clients:?}") };
        assert!(waits.contains(&(0..9_005)), "{waits:?}");
        assert!(waits.len() < 20, "{waits:?}");
        assert_eq!(failures.iter().map(|failed| failed.calls).sum::<u64>(), 900);
        assert_eq!(failures[failures.len() - 1].why, "down");
        assert!(failures.len() < 20, "{failures:?}");
    }
}
