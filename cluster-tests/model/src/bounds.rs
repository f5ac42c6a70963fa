//! The bounds of a search, and what becomes of each planted resharding bug.

use std::fmt;

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use tristream_base::planted::Plant;

pub(crate) const FAULTS_MAX: usize = 3;
const RESHARDS_MAX: u8 = 4;
const FIRST_SHARDS_MAX: u8 = 3;
pub(crate) const SHARDS_MAX: usize = (FIRST_SHARDS_MAX + 2 * RESHARDS_MAX) as usize;

/// How much a search covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bounds {
    /// The shards with which the stream begins.
    pub shards: u8,
    /// Splits and merges, in any combination.
    pub reshards: u8,
    /// Failovers, repeated calls and stale responses, in any combination.
    pub faults: u8,
    /// How many of the records a1, a2 and b1 the producer puts.
    pub records: u8,
    /// Whether a consumer reads the stream.
    pub reader: bool,
    /// Whether reshards may overlap, as in an on-demand stream.
    pub concurrent: bool,
    /// Whether a window is copied in one part, instead of one part for each entry.
    pub whole_windows: bool,
    /// How many rows a window holds, if it can overflow.
    pub window_rows: Option<u8>,
}

impl Bounds {
    /// Three records, one reshard at a time, and no reader.
    pub const fn new(shards: u8, reshards: u8, faults: u8) -> Bounds {
        let reader = false;
        let concurrent = false;
        let whole_windows = false;
        let window_rows = None;
        Bounds {
            shards,
            reshards,
            faults,
            records: 3,
            reader,
            concurrent,
            whole_windows,
            window_rows,
        }
    }

    /// Fails if the model has no room for these bounds.
    pub fn check(&self) -> anyhow::Result<()> {
        for (name, value, allowed) in [
            ("shards", self.shards, 1..=FIRST_SHARDS_MAX),
            ("reshards", self.reshards, 1..=RESHARDS_MAX),
            ("faults", self.faults, 0..=FAULTS_MAX as u8),
            ("records", self.records, 1..=3),
            ("window rows", self.window_rows.unwrap_or(1), 1..=3),
        ] {
            let min = allowed.start();
            let max = allowed.end();
            ensure!(allowed.contains(&value), "the model has {min} to {max} {name}, not {value}");
        }
        Ok(())
    }
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |n: u8, noun| format!("{n} {noun}{}", if n == 1 { "" } else { "s" });
        let mut parts = vec![
            count(self.shards, "initial shard"),
            count(self.reshards, if self.concurrent { "concurrent reshard" } else { "reshard" }),
            count(self.faults, "fault"),
            count(self.records, "record"),
        ];
        parts.extend(self.reader.then(|| "a reader".to_owned()));
        parts.extend(self.whole_windows.then(|| "windows copied whole".to_owned()));
        parts.extend(self.window_rows.map(|rows| format!("windows of {}", count(rows, "row"))));
        f.write_str(&parts.join(", "))
    }
}

/// A planted resharding bug.
pub struct Planted {
    /// The bug.
    pub plant: Plant,
    /// Small bounds that reach it.
    pub bounds: Bounds,
    /// The promise that its shortest counterexample breaks, or the protection that backs it up.
    pub breaks: Result<&'static str, &'static str>,
}

const CALM: Bounds = Bounds::new(1, 1, 0);
const READ: Bounds = Bounds { reader: true, ..CALM };
const FAULTY: Bounds = Bounds::new(1, 1, 1);

const fn found(plant: Plant, bounds: Bounds, promise: &'static str) -> Planted {
    Planted { plant, bounds, breaks: Ok(promise) }
}

const fn backed_up(plant: Plant, bounds: Bounds, by: &'static str) -> Planted {
    Planted { plant, bounds, breaks: Err(by) }
}

/// All planted resharding bugs.
pub const PLANTED: [Planted; 18] = [
    found(Plant::PublishBeforeOpen, FAULTY, "heals_when_calm"),
    found(Plant::SplitWithoutSeal, CALM, "one_writer_per_key"),
    found(Plant::NoDedupe, CALM, "nothing_stored_twice"),
    found(Plant::WindowNotHanded, CALM, "nothing_stored_twice"),
    found(Plant::ChildOpensEarly, CALM, "nothing_stored_twice"),
    found(Plant::WindowDroppedAtSeal, CALM, "nothing_stored_twice"),
    found(Plant::InFlightUnchecked, CALM, "nothing_stored_twice"),
    found(Plant::LeaderNotReady, FAULTY, "nothing_stored_twice"),
    found(Plant::ArrivalNotInherited, CALM, "order_per_key"),
    found(Plant::ReaderDoesNotWait, READ, "order_per_key"),
    found(Plant::EndBeforePublish, READ, "heals_when_calm"),
    found(Plant::SameCreationSecond, Bounds::new(1, 2, 0), "heals_when_calm"),
    found(Plant::MergeNotAdjacent, Bounds::new(3, 1, 0), "one_writer_per_key"),
    found(
        Plant::ParentInTwoReshards,
        Bounds { reshards: 2, concurrent: true, ..CALM },
        "one_writer_per_key",
    ),
    backed_up(
        Plant::AppendAfterSeal,
        READ,
        "the leader proposes no put after its seal (proposes-after-seal)",
    ),
    backed_up(
        Plant::ProposesAfterSeal,
        READ,
        "the state machine ignores a put that follows the seal (append-after-seal)",
    ),
    backed_up(
        Plant::TilingUnchecked,
        Bounds::new(3, 1, 0),
        "only adjacent shards are merged (merge-not-adjacent)",
    ),
    backed_up(
        Plant::AnyPartTaken,
        Bounds { records: 2, ..FAULTY },
        "the controller sends only parts that begin within what the child has",
    ),
];
