//! Measures pauses: times in which a put waited and its shard acknowledged nothing. Pure.

use tristream_checker::history::{Fact, History, Map, Name};

use crate::run::applications::AT;
use crate::span::{OPEN, Span, keep_longest};

/// In milliseconds.
#[derive(Default)]
pub(crate) struct Pauses(Vec<Span>);

impl Pauses {
    /// Adds those that have ended in this window. The history has the last ack of each shard before
    /// it, but perhaps no earlier one.
    pub(crate) fn add(&mut self, history: &History, window: &Span) {
        let mut pauses = Vec::new();
        // By shard: the times of its acks, from the last one before the window on.
        let mut acks = Map::<Name, Vec<u64>>::default();
        // A producer waits from its first call after an acknowledgment, through all calls that
        // fail.
        let mut waiting = Map::default();
        let mut since = vec![0; history.records().len()];
        // By producer and shard: the time of the last ack. Those of one call are alike.
        let mut handled = Map::default();

        for (at, fact) in history.timed().take_while(|(at, _)| *at < window.end) {
            let Some(id) = fact.put() else { continue };
            let sender = history[id].sender;
            if let Fact::Sent(_) = fact {
                since[id.index()] = *waiting.entry(sender).or_insert(at);
            }

            let Fact::Acked(_, place) = fact else { continue };
            let shard = history[place].shard;
            waiting.remove(&sender);
            if handled.insert((sender, shard), at) == Some(at) {
                continue;
            }

            let acks = acks.entry(shard).or_default();
            if at < window.start {
                acks.clear();
            }
            acks.push(at);

            // This producer may have waited for its own node, since before the shard existed.
            if at >= window.start && !sender.starts_with(AT) {
                let known_since = if acks[0] < window.start { acks[0] } else { 0 };
                pauses.extend(between(acks, since[id.index()].max(known_since)));
            }
        }

        if window.end == OPEN {
            pauses.extend(endless(history));
        } else {
            keep_longest(&mut pauses);
        }
        self.0.append(&mut pauses);
        self.0.sort_unstable_by_key(|pause| (pause.start, pause.end));
        self.0.dedup();
    }

    /// The longest pause that overlaps a fault, without the parts before the fault and after the
    /// `next` one begins.
    pub(crate) fn longest(&self, begin: u64, end: u64, next: u64) -> u64 {
        let begun = &self.0[..self.0.partition_point(|pause| pause.start <= end)];
        let parts = begun.iter().map(|it| next.min(it.end).saturating_sub(begin.max(it.start)));
        parts.max().unwrap_or_default()
    }
}

/// The times between the acks of a shard, from `since` on.
fn between(acks: &[u64], mut since: u64) -> impl Iterator<Item = Span> {
    let later = &acks[acks.partition_point(|ack| *ack <= since)..];
    later.iter().map(move |ack| std::mem::replace(&mut since, *ack)..*ack)
}

/// The pause of a cluster that never acknowledged anything again.
fn endless(history: &History) -> Option<Span> {
    let is_failure = |fact: Fact| match fact {
        Fact::Unknown(id, _) | Fact::Refused(id, _) => !history[id].sender.starts_with(AT),
        _ => false,
    };
    let (failed, _) = history.timed().rfind(|(_, fact)| is_failure(*fact))?;
    let last_ack = history.timed().rfind(|(_, fact)| matches!(fact, Fact::Acked(..)));
    let acked = last_ack.map_or(0, |(at, _)| at);
    Some(acked..failed.max(acked))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tristream_checker::history::Event;

    use super::*;
    use crate::load::position;

    #[test]
    fn a_pause_spans_failed_calls_but_not_idle_time() {
        let mut history = History::new();
        let calls =
            [(0, 10, true), (5_000, 5_400, false), (5_450, 5_900, true), (7_000, 9_000, false)];
        for (sent, ended, is_acked) in calls {
            let id = history.intend(None, sent.to_string());
            let acked = Event::Acked(id, position("s", "1").unwrap());
            let outcome = if is_acked { acked } else { Event::Unknown(id) };
            for (at, event) in [(sent, Event::Sent(id)), (ended, outcome)] {
                history.push_from(Default::default(), Duration::from_millis(at), event);
            }
        }
        let faults = [(0, 4_000), (4_900, 5_100), (5_500, 5_600), (7_000, 7_100)];
        for windows in [vec![0, OPEN], vec![0, 5_420, 6_000, OPEN]] {
            let mut pauses = Pauses::default();
            windows.windows(2).for_each(|pair| pauses.add(&history, &(pair[0]..pair[1])));
            let longest = faults.map(|(begin, end)| pauses.longest(begin, end, 8_500));
            assert_eq!(longest, [10, 900, 400, 1_500]);
        }
    }
}
