//! Measures pauses: times in which a put waited and its shard acknowledged nothing. Pure.

use std::collections::{BTreeMap, BTreeSet};

use tristream_checker::history::{Event, History};

use crate::run::applications::AT;

/// The start and the end of each pause, in milliseconds.
pub(crate) struct Pauses(BTreeSet<(u64, u64)>);

impl Pauses {
    pub(crate) fn of(history: &History) -> Pauses {
        let mut pauses = BTreeSet::new();
        let mut acks = BTreeMap::<&str, Vec<u64>>::new();
        // A producer waits from its first call after an acknowledgment, through all calls that
        // fail.
        let mut waiting = BTreeMap::new();
        let mut since = vec![0; history.intents().len()];

        for (at, event) in history.timed() {
            let at = at.as_millis() as u64;
            match event {
                Event::Sent(id) => since[id.0] = *waiting.entry(history.sender(*id)).or_insert(at),
                Event::Acked(id, position) => {
                    waiting.remove(history.sender(*id));
                    let acks = acks.entry(&position.shard).or_default();
                    let mut from = since[id.0];
                    acks.push(at);
                    // This producer may have waited for its own node, since before the shard
                    // existed.
                    if history.sender(*id).starts_with(AT) {
                        continue;
                    }
                    for to in &acks[acks.partition_point(|ack| *ack <= from)..] {
                        pauses.insert((std::mem::replace(&mut from, *to), *to));
                    }
                }
                _ => {}
            }
        }

        // The cluster never acknowledged anything again.
        let last = acks.values().filter_map(|acks| acks.last()).max().copied().unwrap_or_default();
        let failed = history.timed().filter(|it| match it.1 {
            Event::Unknown(id) | Event::Refused(id) => !history.sender(*id).starts_with(AT),
            _ => false,
        });
        pauses.extend(failed.last().map(|(at, _)| (last, last.max(at.as_millis() as u64))));
        Pauses(pauses)
    }

    /// The longest pause that overlaps a fault, without the parts before the fault and after the
    /// `next` one begins.
    pub(crate) fn longest(&self, begin: u64, end: u64, next: u64) -> u64 {
        let begun = self.0.range(..=(end, u64::MAX));
        begun
            .map(|(from, to)| next.min(*to).saturating_sub(begin.max(*from)))
            .max()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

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
        let pauses = faults.map(|(begin, end)| Pauses::of(&history).longest(begin, end, 8_500));
        assert_eq!(pauses, [10, 900, 400, 1_500]);
    }
}
