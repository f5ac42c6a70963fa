//! What the history of each round says of the clients' waits. Pure; times are milliseconds of the
//! run.

use std::collections::BTreeMap;

use tristream_checker::history::{Fact, History, Map, Name};
use tristream_checker::promises::lineage::Lineage;

use crate::run::pauses::Pauses;
use crate::span::{OPEN, Span, keep_longest};

#[derive(Default)]
pub(crate) struct Measures {
    pub(crate) pauses: Pauses,
    /// By reader: from an acknowledgment until it got the record, or until [`OPEN`].
    pub(crate) deliveries: BTreeMap<&'static str, Vec<Span>>,
    /// The longest time without any acknowledgment.
    pub(crate) silence_ms: u64,
    last_ack_ms: Option<u64>,
    /// Under a shaped load, a reader may have a backlog. It does not wait while it gets the earlier
    /// records of a shard.
    pub(crate) allows_backlog: bool,
}

impl Measures {
    /// Adds what has ended in this window. The last one ends at [`OPEN`].
    pub(crate) fn add(&mut self, history: &History, window: &Span, readers: &[&'static str]) {
        self.pauses.add(history, window);

        // By place.
        let mut acked_ms = vec![None; history.positions().len()];
        for (at, fact) in history.timed() {
            let Fact::Acked(_, place) = fact else { continue };
            acked_ms[place.index()] = Some(at);
            if window.contains(&at) {
                let last = self.last_ack_ms.replace(at).unwrap_or(at);
                self.silence_ms = self.silence_ms.max(at - last);
            }
        }

        for reader in readers {
            let mut waits = self.waits(history, window, Name::of(reader), acked_ms.clone());
            if window.end != OPEN {
                keep_longest(&mut waits);
            }
            self.deliveries.entry(reader).or_default().append(&mut waits);
        }
    }

    /// `owed` has the time at which each place was acknowledged.
    fn waits(
        &self,
        history: &History,
        window: &Span,
        reader: Name,
        mut owed: Vec<Option<u64>>,
    ) -> Vec<Span> {
        let lineage = Lineage::of(history);
        // By shard: when the reader last got a record of it, or else of an ancestor.
        let mut served = Map::<Name, u64>::default();
        let last_served = |served: &Map<Name, u64>, shard: Name| match served.get(&shard) {
            _ if !self.allows_backlog => None,
            Some(at) => Some(*at),
            None => lineage.ancestors(shard).iter().filter_map(|it| served.get(it)).copied().max(),
        };

        let mut waits = Vec::new();
        for (at, fact) in history.timed() {
            let Fact::Read(by, seen) = fact else { continue };
            if by != reader {
                continue;
            }

            let shard = history.position(seen).shard;
            let acked = owed[history[seen].place.index()].take();
            let since = acked.map(|acked| acked.max(last_served(&served, shard).unwrap_or(0)));
            served.insert(shard, at);
            if let Some(since) = since
                && since < at
                && window.contains(&at)
                && waits.last() != Some(&(since..at))
            {
                waits.push(since..at);
            }
        }

        if window.end == OPEN {
            for (position, acked) in history.positions().iter().zip(owed) {
                let Some(acked) = acked else { continue };
                let since = acked.max(last_served(&served, position.shard).unwrap_or(0));
                waits.push(since..OPEN);
            }
            waits.dedup();
        }
        waits
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tristream_checker::history::{Event, Source, Stored};

    use super::*;
    use crate::load::position;

    #[test]
    fn a_backlog_is_no_wait_under_a_shaped_load_but_a_stall_is() {
        let mut history = History::new();
        let mut events = Vec::new();
        for (number, read_second) in [(1, 1), (2, 2), (3, 22)] {
            let data = number.to_string();
            let position = position("s", &data).unwrap();
            events.push((0, Event::Acked(history.intend(None, &data), position)));
            let stored = Stored { position, key: String::new(), data: data.into() };
            events.push((read_second, Event::Read("r", stored)));
        }
        events.sort_by_key(|(second, _)| *second);
        for (second, event) in events {
            history.push_from(Source::default(), Duration::from_secs(second), event);
        }

        let waits = |allows_backlog| {
            let mut measures = Measures { allows_backlog, ..Measures::default() };
            measures.add(&history, &(0..OPEN), &["r"]);
            measures.deliveries["r"].clone()
        };
        assert_eq!(waits(false), [0..1_000, 0..2_000, 0..22_000]);
        assert_eq!(waits(true), [0..1_000, 1_000..2_000, 2_000..22_000]);
    }
}
