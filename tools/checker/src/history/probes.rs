//! What readers were told of the end of a shard, and where they began. Recordings lack it.
//!
//! Invariant: a moment is kept as the number of events before it in this history. Must not judge.

use std::time::Duration;

use super::{History, RecordId, SequenceNumber};

/// A node may report a lag of 0 to a subscriber for this long after it has last confirmed the end
/// of the shard.
const PUSHED_TIP_AGE_MAX: Duration = Duration::from_secs(5);

/// A reader that read from the oldest record was told that nothing follows. Not part of recordings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tip {
    /// The reader.
    pub reader: &'static str,
    /// The shard.
    pub shard: String,
    /// The [`History::moment`] at which it asked.
    pub asked: usize,
    /// The last record that it has; none when it has none.
    pub upto: Option<SequenceNumber>,
}

/// A reader asked for a place in a shard and read on from it. Not part of recordings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begun {
    /// The reader.
    pub reader: &'static str,
    /// The shard.
    pub shard: String,
    /// Where it asked to begin.
    pub asked: Asked,
    /// The first record that it got; none when it was told that nothing follows.
    pub first: Option<SequenceNumber>,
}

/// Where a reader asked to begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Asked {
    /// At a record that it had read before: by its number, after the number before it, or at the
    /// time of it or of those behind the one before it.
    Record {
        /// Which; none if it is of an earlier round.
        id: Option<RecordId>,
        /// Where it is.
        number: SequenceNumber,
    },
    /// Behind the newest record.
    Latest {
        /// The [`History::moment`] at which the reader got its place. Every later record comes
        /// behind it.
        told: usize,
    },
}

#[derive(Debug, Default)]
pub(crate) struct Probes {
    /// Each with what `History::latest_at` was then.
    pub(crate) tips: Vec<(Tip, u64)>,
    /// See [`History::note_first_after_latest`].
    pub(crate) firsts_after_latest: Vec<Tip>,
    pub(crate) begun: Vec<(Begun, u64)>,
}

impl History {
    /// A reader was told that no record follows.
    pub fn note_tip(&mut self, tip: Tip) {
        let asked = self.events_before(tip.asked);
        self.probes.tips.push((Tip { asked, ..tip }, self.latest_now()));
    }

    /// A subscription has delivered an event with a lag of 0, at most `transit` after the node made
    /// it. The event covers the acknowledgments before `tip.asked`, when the subscription was
    /// requested, and all later ones but the most recent.
    pub fn note_pushed_tip(&mut self, tip: Tip, transit: Duration) {
        let covered = self.age().saturating_sub(PUSHED_TIP_AGE_MAX + transit).as_millis() as u64;
        let asked = self.events_until(covered).max(self.events_before(tip.asked));
        self.probes.tips.push((Tip { asked, ..tip }, self.latest_now()));
    }

    /// These answers, each with what `History::latest_at` was then.
    pub fn tips(&self) -> &[(Tip, u64)] {
        &self.probes.tips
    }

    /// A reader asked to begin at `LATEST`, and the first record that it got is the one in `upto`.
    pub fn note_first_after_latest(&mut self, first: Tip) {
        let asked = self.events_before(first.asked);
        self.probes.firsts_after_latest.push(Tip { asked, ..first });
    }

    /// A reader began at a place that it asked for.
    pub fn note_begun(&mut self, mut begun: Begun) {
        if let Asked::Latest { told } = &mut begun.asked {
            *told = self.events_before(*told);
        }
        self.probes.begun.push((begun, self.latest_now()));
    }

    /// Where readers began that had asked for a place, each with what `History::latest_at` was
    /// when they had it.
    pub fn begun(&self) -> &[(Begun, u64)] {
        &self.probes.begun
    }
}
