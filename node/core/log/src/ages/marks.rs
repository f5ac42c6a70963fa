//! Lower bounds on the ages of one group's entries. Pure.
//!
//! A *mark* says that an entry existed at a given running time of this node. Invariant: both index
//! and time rise from mark to mark, so no mark is redundant. Dropping a mark is always safe, so
//! older marks are kept further apart to bound their number. Marks of all ages remain, so that a
//! shortened retention takes effect at once.

use std::time::Duration;

use tristream_proto::domain::limits::RETENTION_HOURS_DEFAULT;

/// The most marks that a group keeps. A year of retention needs about 300.
pub(super) const MARKS_MAX: usize = 512;
/// How many marks are taken per retention period, or per day if that is shorter. `Marks::thin` also
/// divides a mark's age by this to get the allowed gap between marks.
const MARKS_PER_RETENTION: u32 = 32;
/// The shortest retention that a user may choose. Marks are always frequent enough for it.
const SHORTEST: Duration = Duration::from_secs(RETENTION_HOURS_DEFAULT as u64 * 3600);

/// The time between two new marks.
pub(super) fn step(kept: Duration) -> Duration {
    kept.min(SHORTEST) / MARKS_PER_RETENTION
}

/// The node's total running time across restarts. It is in nanoseconds, because rounding could
/// overestimate an age. A negative value is a time before the node's first start, which results
/// when another node reports an older entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Lived(pub(super) i64);

impl Lived {
    /// Subtracts `time`.
    pub(super) fn before(self, time: Duration) -> Lived {
        Lived(self.0.saturating_sub(nanos(time)))
    }

    /// Adds `time`.
    pub(super) fn after(self, time: Duration) -> Lived {
        Lived(self.0.saturating_add(nanos(time)))
    }

    /// Time from `earlier` to `self`; zero when `earlier` is later.
    pub(super) fn since(self, earlier: Lived) -> Duration {
        Duration::from_nanos(u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or_default())
    }
}

fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// States that the entry `index` existed at the running time `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) index: u64,
    pub(super) at: Lived,
}

impl Mark {
    /// Whether this mark makes `other` redundant.
    fn covers(&self, other: &Mark) -> bool {
        self.index >= other.index && self.at <= other.at
    }
}

/// The marks of one group, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks(Vec<Mark>);

impl Marks {
    /// This node sees the entry `index` at `now`. Takes a mark if the entry is new, and a 32nd of
    /// the retention, or of a day, has passed since the newest mark.
    pub(super) fn see(&mut self, index: u64, now: Lived, kept: Duration) {
        let is_due =
            self.0.last().is_none_or(|last| last.index < index && now >= last.at.after(step(kept)));
        if is_due {
            self.forget(now, kept);
            self.add(Mark { index, at: now });
        }
    }

    /// Adds a mark that another node has reported, unless an existing mark gives nearly the same
    /// age.
    pub(super) fn believe(&mut self, mark: Mark, now: Lived, kept: Duration) {
        let slack = step(kept).max(now.since(mark.at) / MARKS_PER_RETENTION);
        let nearly = Mark { at: mark.at.after(slack), ..mark };
        if !self.0.iter().any(|known| known.covers(&nearly)) {
            self.add(mark);
        }
    }

    /// Adds a mark unless it is redundant, and thins out the others.
    pub(super) fn add(&mut self, mark: Mark) {
        if self.0.iter().any(|known| known.covers(&mark)) {
            return;
        }
        self.0.retain(|known| !mark.covers(known));
        let place = self.0.partition_point(|known| known.index < mark.index);
        self.0.insert(place, mark);
        self.thin();
        if self.0.len() > MARKS_MAX {
            // Drop every second mark, but keep the newest.
            let mut stays = self.0.len().is_multiple_of(2);
            self.0.retain(|_| {
                stays = !stays;
                stays
            });
        }
    }

    /// Drops a mark if the gap between its neighbors is at most a 32nd of their age.
    fn thin(&mut self) {
        let Some(newest) = self.0.last().map(|mark| mark.at) else { return };
        let all = std::mem::take(&mut self.0);
        for (place, mark) in all.iter().enumerate() {
            let neighbours = self.0.last().zip(all.get(place + 1));
            let says_little = neighbours.is_some_and(|(before, after)| {
                let age = newest.since(after.at);
                after.at.since(before.at) <= age / MARKS_PER_RETENTION
            });
            if !says_little {
                self.0.push(*mark);
            }
        }
    }

    /// Returns the newest entry that is known to be at least `kept` old.
    pub(super) fn held(&mut self, now: Lived, kept: Duration) -> Option<u64> {
        let has_old_mark = self.forget(now, kept);
        if !has_old_mark {
            return None;
        }
        self.0.first().map(|mark| mark.index)
    }

    /// Keeps only the newest of the marks that are older than `kept`. Returns whether there is such
    /// a mark.
    fn forget(&mut self, now: Lived, kept: Duration) -> bool {
        let older = self.0.partition_point(|mark| mark.at <= now.before(kept));
        self.0.drain(..older.saturating_sub(1));
        older > 0
    }

    /// All marks, the oldest first.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Mark> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A mark is due every second.
    const KEPT: Duration = Duration::from_secs(32);

    fn ms(time: i64) -> Lived {
        Lived(time * 1_000_000)
    }

    fn marks(of: &[(u64, i64)]) -> Marks {
        let mut marks = Marks::default();
        of.iter().for_each(|&(index, at)| marks.add(Mark { index, at: ms(at) }));
        marks
    }

    fn told(marks: &Marks) -> Vec<(u64, i64)> {
        marks.iter().map(|mark| (mark.index, mark.at.0 / 1_000_000)).collect()
    }

    #[test]
    fn an_entry_is_held_once_the_retention_has_passed_since_it_was_seen() {
        let mut marks = marks(&[(3, 1_000), (9, 5_000)]);
        assert_eq!(marks.held(ms(32_999), KEPT), None);
        assert_eq!(marks.held(ms(33_000), KEPT), Some(3));
        assert_eq!(marks.held(ms(36_999), KEPT), Some(3));
        assert_eq!(marks.held(ms(37_000), KEPT), Some(9));
        assert_eq!(told(&marks), [(9, 5_000)], "the older one is forgotten");
        assert_eq!(marks.held(ms(1 << 40), KEPT), Some(9));
    }

    #[test]
    fn new_entries_are_marked_32_times_in_a_retention() {
        let mut marks = Marks::default();
        for (index, now) in [(3, 0), (4, 1), (5, 999), (6, 1_000), (6, 9_000), (7, 9_001)] {
            marks.see(index, ms(now), KEPT);
        }
        assert_eq!(told(&marks), [(3, 0), (6, 1_000), (7, 9_001)]);
    }

    #[test]
    fn what_others_know_counts_if_it_says_clearly_more() {
        let mut marks = marks(&[(3, 10_000), (9, 20_000)]);
        for (index, at) in [(9, 19_000), (3, 30_000), (2, 9_500)] {
            marks.believe(Mark { index, at: ms(at) }, ms(30_000), KEPT);
        }
        assert_eq!(told(&marks), [(3, 10_000), (9, 20_000)]);
        marks.believe(Mark { index: 8, at: ms(-70_000) }, ms(30_000), KEPT);
        assert_eq!(told(&marks), [(8, -70_000), (9, 20_000)], "it was away when entry 8 came");
        marks.believe(Mark { index: 12, at: ms(20_000) }, ms(30_000), KEPT);
        assert_eq!(told(&marks), [(8, -70_000), (12, 20_000)]);
    }

    #[test]
    fn marks_are_bounded_and_the_newest_stays() {
        let mut marks = Marks::default();
        for index in 0..1_000 {
            marks.add(Mark { index, at: ms(index as i64) });
            assert!(marks.0.len() <= MARKS_MAX);
            assert_eq!(marks.0.last().map(|mark| mark.index), Some(index));
        }
        assert!(marks.0.len() > 32);
    }

    #[test]
    fn after_a_year_any_shorter_retention_counts_at_once() {
        const HOUR_MS: i64 = 3_600_000;
        let year = Duration::from_secs(8_760 * 3600);
        let mut marks = Marks::default();
        // There is one entry per hour, whose index is that hour.
        let now = 9_000;
        for hour in 0..=now {
            marks.see(hour as u64, ms(hour * HOUR_MS), year);
            assert!(marks.0.len() < 450, "{}", marks.0.len());
        }
        for hours in [8_760, 8_759, 1_000, 168, 48, 24] {
            let held = marks.held(ms(now * HOUR_MS), Duration::from_secs(hours * 3600));
            let held = held.expect("older entries") as i64;
            let expired = now - hours as i64;
            let late = (hours as i64 / 32).max(1);
            assert!((expired - late..=expired).contains(&held), "{hours} hours: {held}, {expired}");
        }
    }

    proptest::proptest! {
        /// No sequence of operations makes `held` return an entry that is younger than the
        /// retention.
        #[test]
        fn no_entry_is_older_than_it_is(steps in proptest::collection::vec(
            (0..5_u8, 0..4_000_i64, 0..60_000_i64), 1..200,
        )) {
            let mut marks = Marks::default();
            let mut now = 0;
            let mut born = vec![0];
            for (what, pause, age) in steps {
                now += pause;
                let newest = born.len() as u64 - 1;
                match what {
                    0 => born.push(now),
                    1 => marks.see(newest, ms(now), KEPT),
                    2 => {
                        // Another node reports the entry that was the newest at that time.
                        let at = (now - age).max(0);
                        let index = born.partition_point(|born| *born <= at) as u64 - 1;
                        marks.believe(Mark { index, at: ms(at) }, ms(now), KEPT);
                    }
                    _ => if let Some(held) = marks.held(ms(now), KEPT) {
                        proptest::prop_assert!(now - born[held as usize] >= 32_000);
                    }
                }
                let all = told(&marks);
                proptest::prop_assert!(all.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1));
            }
        }
    }
}
