//! What the readers of a watched stream have seen. Pure.
//!
//! Invariant: it keeps a digest of a record only until all zones have read it, and that of its
//! content for a limited time.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::fmt;
use std::hash::{BuildHasher, RandomState};

use serde::Serialize;
use tristream_checker::history::Stored;
use tristream_cli::screen::harmless;

use crate::span::Span;
use crate::span::seconds;

/// A record is compared with at least so many earlier ones.
const CONTENTS_MIN: usize = 1_000_000;
const EXAMPLES_MAX: usize = 3;
/// The precision of a gap.
const TICK_MS: u64 = 100;
const UNKNOWN: &str = "Without the producer's history, this run cannot know whether a record is missing, whether the \
    records of a key are in the order of their puts, whether equal records were put twice on purpose, or whether the \
    producer was idle during a gap.";

#[derive(Default)]
pub(super) struct Tally {
    hasher: RandomState,
    shards: BTreeMap<String, Shard>,
    /// The digests of recent contents, and of those before them.
    contents: [HashSet<u64>; 2],
    /// The times of arrivals, rounded down to ticks.
    arrivals: BTreeSet<u64>,
    findings: Findings,
}

#[derive(Default)]
struct Shard {
    /// How many records the reader of each zone has got.
    read: [usize; 3],
    /// The records that some readers have got and others have not.
    digests: VecDeque<u64>,
    last_arrival_ms: Option<u64>,
}

/// The verdict on a watched stream. Times are from the start of the run.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Findings {
    stream: String,
    records: usize,
    /// Those that all three zones returned.
    compared: usize,
    /// The first disagreement between the readers of each shard.
    pub(crate) disagreements: BTreeMap<String, String>,
    equal_records: usize,
    equal_examples: Vec<String>,
    longest_gap_in_a_shard: Option<Gap>,
    consumers: BTreeMap<String, Lag>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Gap {
    ms: u64,
    at_ms: u64,
    shard: String,
}

#[derive(Clone, Debug, Default, Serialize)]
struct Lag {
    highest_lag_ms: Option<u64>,
    last_lag_ms: Option<u64>,
}

impl Shard {
    fn read_by_all(&self) -> usize {
        self.read.into_iter().min().unwrap_or_default()
    }
}

impl Tally {
    /// How many records of a shard any reader has got.
    pub(super) fn length(&self, shard: &str) -> usize {
        self.shards.get(shard).map_or(0, |it| it.read_by_all() + it.digests.len())
    }

    pub(super) fn note_record(
        &mut self,
        (zone, node): (usize, &str),
        record: &Stored,
        arrival_ms: u64,
    ) {
        let Stored { position, key, data } = record;
        let content = self.hasher.hash_one(data);
        let digest = self.hasher.hash_one((position, key, content));
        let shard = self.shards.entry(position.shard.to_string()).or_default();
        let findings = &mut self.findings;

        let read_by_all = shard.read_by_all();
        let earlier = shard.digests.get(shard.read[zone] - read_by_all).copied();
        shard.read[zone] += 1;
        shard.digests.drain(..shard.read_by_all() - read_by_all);

        if let Some(earlier) = earlier {
            if earlier != digest {
                let what = || {
                    format!(
                        "{node} returned {} where another zone has another record",
                        position.number
                    )
                };
                findings.disagreements.entry(position.shard.to_string()).or_insert_with(what);
            }
            return;
        }

        shard.digests.push_back(digest);
        findings.records += 1;
        self.arrivals.insert(arrival_ms - arrival_ms % TICK_MS);

        let gap = |at_ms| Gap {
            ms: arrival_ms.saturating_sub(at_ms),
            at_ms,
            shard: position.shard.to_string(),
        };
        let gap = shard.last_arrival_ms.replace(arrival_ms).map(gap);
        findings.longest_gap_in_a_shard = findings.longest_gap_in_a_shard.take().max(gap);

        let [recent, older] = &mut self.contents;
        if !recent.insert(content) || older.contains(&content) {
            findings.equal_records += 1;
            if findings.equal_examples.len() < EXAMPLES_MAX {
                findings.equal_examples.push(format!("{position}, key {key:?}"));
            }
        }
        if recent.len() >= CONTENTS_MIN {
            *older = std::mem::take(recent);
        }
    }

    /// A reader was told that nothing follows, and the shard had this [`length`](Self::length)
    /// before it asked.
    pub(super) fn note_tip(&mut self, (zone, node): (usize, &str), shard: &str, length: usize) {
        if self.shards.get(shard).is_some_and(|it| it.read[zone] < length) {
            let what =
                format!("{node} reached the end without records that another zone had returned");
            self.findings.disagreements.entry(shard.to_owned()).or_insert(what);
        }
    }

    pub(super) fn note_lag(&mut self, group: String, lag_ms: Option<u64>) {
        let lag = self.findings.consumers.entry(group).or_default();
        *lag = Lag { highest_lag_ms: lag.highest_lag_ms.max(lag_ms), last_lag_ms: lag_ms };
    }

    /// The longest time within `window` in which no shard got a record; `None` if none ever did.
    pub(super) fn longest_gap(&self, window: Span) -> Option<u64> {
        let mut from = window.start;
        let ends = self.arrivals.range(window.clone()).chain([&window.end]);
        self.arrivals.first().and(ends.map(|to| to - std::mem::replace(&mut from, *to)).max())
    }

    pub(super) fn has_arrival_after(&self, ms: u64) -> bool {
        self.arrivals.last() > Some(&ms)
    }

    /// The run began at `begun_ms` on the clock of the arrivals.
    pub(super) fn findings(self, stream: &str, begun_ms: u64) -> Findings {
        let gap = self.findings.longest_gap_in_a_shard.clone();
        Findings {
            stream: stream.to_owned(),
            compared: self.shards.values().map(Shard::read_by_all).sum(),
            longest_gap_in_a_shard: gap
                .map(|it| Gap { at_ms: it.at_ms.saturating_sub(begun_ms), ..it }),
            ..self.findings
        }
    }
}

impl Findings {
    pub(crate) fn conclusion(&self) -> String {
        let Findings { stream, compared, equal_records, .. } = self;
        if !self.disagreements.is_empty() {
            return format!("The zones returned different records of {stream}.");
        }
        if *compared == 0 {
            return format!("No record of {stream} could be checked.");
        }
        format!(
            "{compared} records of {stream} had one order, and {equal_records} repeated a content."
        )
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Findings { stream, records, compared, equal_records, .. } = self;
        writeln!(
            f,
            "{records} records arrived in {stream}, and all three zones returned {compared} of them"
        )?;

        for (shard, what) in &self.disagreements {
            writeln!(f, "order: BROKEN in {shard}: {what}")?;
        }
        if self.disagreements.is_empty() && *compared > 0 {
            writeln!(f, "order: the same in all zones")?;
        }

        writeln!(f, "records with the content of an earlier one: {equal_records}")?;
        self.equal_examples.iter().try_for_each(|example| writeln!(f, "    {example}"))?;
        if let Some(Gap { ms, at_ms, shard }) = &self.longest_gap_in_a_shard {
            writeln!(
                f,
                "longest gap between two records of a shard: {} after {}, in {shard}",
                seconds(*ms),
                seconds(*at_ms)
            )?;
        }

        for (name, Lag { highest_lag_ms, last_lag_ms }) in &self.consumers {
            let [highest, last] =
                [highest_lag_ms, last_lag_ms].map(|ms| ms.map_or("unknown".into(), seconds));
            writeln!(f, "lag of {}: {highest} at most, and {last} at the end", harmless(name))?;
        }
        if self.consumers.is_empty() {
            writeln!(
                f,
                "lag: unknown, because no consumer of {stream} keeps its checkpoints in this cluster"
            )?;
        }
        writeln!(f, "{UNKNOWN}")
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::load::position;

    fn record(number: usize, data: u8) -> Stored {
        Stored {
            position: position("s", &number.to_string()).unwrap(),
            key: "k".into(),
            data: vec![data].into(),
        }
    }

    #[test]
    fn readers_disagree_exactly_if_they_got_different_records_at_any_pace() {
        let mut rng = SmallRng::seed_from_u64(1);
        for round in 0..1_000 {
            let records =
                Vec::from_iter((0..9).map(|number| record(number, rng.random_range(0..20))));
            let mut zones = [0; 3].map(|_| VecDeque::from(records.clone()));
            let odd = &mut zones[rng.random_range(0..3)];
            let at = rng.random_range(1..9);
            match round % 4 {
                0 => {}
                1 => odd.swap(at - 1, at),
                2 => odd[at].data = "other".into(),
                _ => drop(odd.remove(at)),
            }
            let mut tally = Tally::default();
            while zones.iter().any(|left| !left.is_empty()) {
                let zone = rng.random_range(0..3);
                zones[zone].pop_front().inspect(|next| tally.note_record((zone, "n"), next, 0));
            }
            (0..3).for_each(|zone| tally.note_tip((zone, "n"), "s", tally.length("s")));
            assert!(tally.shards["s"].digests.len() <= 1);
            let findings = tally.findings("s", 0);
            assert_eq!(findings.disagreements.is_empty(), round % 4 == 0, "{findings}");
            let equal = 9 - BTreeSet::from_iter(records.iter().map(|it| &it.data)).len();
            assert!(
                round % 4 > 0 || (findings.compared, findings.equal_records) == (9, equal),
                "{findings}"
            );
        }
    }

    #[test]
    fn a_producer_that_stops_leaves_a_gap_until_the_end() {
        let mut tally = Tally::default();
        assert_eq!(tally.longest_gap(0..9), None);
        for (number, ms) in [1_000, 1_200, 3_000].into_iter().enumerate() {
            tally.note_record((0, "n"), &record(number, 0), ms);
        }
        assert_eq!(
            [900..3_500, 2_000..9_000].map(|it| tally.longest_gap(it)),
            [Some(1_800), Some(6_000)]
        );
        assert!(tally.has_arrival_after(2_500));
        assert!(!tally.has_arrival_after(3_500));
        let words = tally.findings("s", 1_000).to_string();
        assert!(words.contains("1.8 s after 0.2 s"), "{words}");
    }
}
