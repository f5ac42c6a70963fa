//! Decides whether a record may have expired, by the true time of the run.
//!
//! A record is as old as the time since it was stored, which is not before the first attempt to put
//! it. It may disappear once that is more than the retention, at any time at which that was in
//! force. What nodes' clocks show, and what stamps and numbers say, does not matter.
//!
//! Pure. Invariant: an event is judged by the time up to its own only. Must not know what a node
//! says about expiry.

use std::time::Duration;

use super::{Fact, History, RecordId};

/// For how long records are kept, and what time it is.
#[derive(Debug)]
pub(super) struct Kept {
    /// What stands for 24 hours of retention.
    day: Duration,
    /// In order; the last one is in force.
    periods: Vec<Period>,
    /// The time is not before the first and not after the second, in ms.
    now: (u64, u64),
    /// By record: when it was first sent, at the earliest.
    sent: Vec<Option<u64>>,
    /// The events at which the latest possible time has changed, each with that time.
    latest: Vec<(usize, u64)>,
}

/// The shortest retention that may have been in force between two times, all in ms.
#[derive(Debug)]
struct Period {
    from: u64,
    upto: u64,
    kept: u64,
}

impl Kept {
    pub(super) fn new(day: Duration) -> Kept {
        let period = Period { from: 0, upto: u64::MAX, kept: day.as_millis() as u64 };
        Kept { day, periods: vec![period], now: (0, 0), sent: Vec::new(), latest: Vec::new() }
    }

    /// The event with this index happens.
    pub(super) fn note(&mut self, fact: Fact, index: usize) {
        let (earliest, latest) = self.now;
        if let Fact::Sent(id) = fact {
            self.sent.resize(self.sent.len().max(id.index() + 1), None);
            self.sent[id.index()].get_or_insert(earliest);
        }
        if self.latest.last().is_none_or(|(_, known)| *known != latest) {
            self.latest.push((index, latest));
        }
    }
}

impl History {
    /// Of a stream whose records are kept for so long only. [`History::time_is`] is to be told from
    /// the beginning.
    pub fn expiring(retention: Duration) -> History {
        History { kept: Some(Kept::new(retention)), ..History::new() }
    }

    /// From now on records may be kept for so many hours only, where 24 are the retention at first.
    pub fn keeps(&mut self, hours: u32) {
        let Some(Kept { day, periods, now: (earliest, latest), .. }) = &mut self.kept else {
            return;
        };
        if let Some(last) = periods.last_mut() {
            last.upto = *latest;
        }
        let kept = (*day * hours / 24).as_millis() as u64;
        periods.push(Period { from: *earliest, upto: u64::MAX, kept });
    }

    /// Whether records may have expired.
    pub fn expires(&self) -> bool {
        self.kept.is_some()
    }

    /// From now on the true time is between these, in ms since any moment.
    pub fn time_is(&mut self, earliest: u64, latest: u64) {
        if let Some(kept) = &mut self.kept {
            kept.now = (earliest, latest);
        }
    }

    /// The latest that the time can be, in ms.
    pub(crate) fn latest_now(&self) -> u64 {
        self.kept.as_ref().map_or(0, |kept| kept.now.1)
    }

    /// The same, as of an event.
    pub(crate) fn latest_at(&self, event: usize) -> u64 {
        let changes = self.kept.as_ref().map_or(&[][..], |kept| &kept.latest);
        let earlier = &changes[..changes.partition_point(|(index, _)| *index <= event)];
        earlier.last().map_or(0, |(_, latest)| *latest)
    }

    /// Whether the record may be gone at this time.
    pub(crate) fn may_have_expired(&self, id: RecordId, latest: u64) -> bool {
        let Some(kept) = &self.kept else { return false };
        // A record that no client sent cannot have expired.
        let sent = kept.sent.get(id.index()).copied().flatten();
        let has_expired = |sent: u64| {
            let mut periods = kept.periods.iter().filter(|period| period.from <= latest);
            periods.any(|period| sent + period.kept < latest.min(period.upto))
        };
        sent.is_some_and(has_expired)
    }
}
