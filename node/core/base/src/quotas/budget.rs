//! Budgets: how much may be taken now, at a rate per second.
//!
//! ```text
//!  taken  ----------------------|
//!         now                   paid          paid - now < 1 s: the next one may take
//! ```
//!
//! Everything that is taken costs time, by the rate, and the costs lie one behind the other.
//! Invariant: a budget is asked only whether anything may be taken, not how much. So the large are
//! not held back by many that are small, and what one takes beyond the second's worth the next ones
//! wait for.

use std::time::Duration;

use tokio::time::Instant;

use super::Figures;

/// How much may be taken at once after a pause: a second's worth.
const BURST: Duration = Duration::from_secs(1);
/// No single amount costs more.
const COST_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// A rate, and what was taken.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    per_second: u64,
    /// The time by which all that was taken is paid for.
    paid: Instant,
}

impl Budget {
    /// A budget of which nothing was taken for `idle`, and everything before.
    pub(super) fn after(idle: Duration, per_second: u64, now: Instant) -> Budget {
        Budget { per_second, paid: now + BURST - idle.min(BURST) }
    }

    pub(super) fn full(per_second: u64, now: Instant) -> Budget {
        Budget::after(BURST, per_second, now)
    }

    /// Whether something may be taken.
    pub(super) fn is_open(&self, now: Instant) -> bool {
        self.paid < now + BURST
    }

    /// Whether nothing is owed.
    pub(super) fn is_full(&self, now: Instant) -> bool {
        self.paid <= now
    }

    /// After which time something may be taken.
    fn opens_after(&self, now: Instant) -> Duration {
        self.paid.saturating_duration_since(now + BURST)
    }

    pub(super) fn take(&mut self, amount: u64, now: Instant) {
        self.paid = self.paid.max(now) + self.cost(amount);
    }

    /// Like `take`, but more than a second's worth also uses up what was left of the burst, so that
    /// its whole cost passes before the next one.
    fn take_whole(&mut self, amount: u64, now: Instant) {
        if self.cost(amount) > BURST {
            self.paid = self.paid.max(now + BURST);
        }
        self.take(amount, now);
    }

    fn cost(&self, amount: u64) -> Duration {
        let nanos = u128::from(amount) * 1_000_000_000 / u128::from(self.per_second.max(1));
        u64::try_from(nanos).map_or(COST_MAX, Duration::from_nanos).min(COST_MAX)
    }
}

/// What a shard takes in.
#[derive(Clone, Copy, Debug)]
pub struct Writes {
    bytes: Budget,
    records: Budget,
}

impl Writes {
    /// The budget of a shard that took in nothing for `idle`, and all that it may before.
    pub fn after(idle: Duration, figures: &Figures, now: Instant) -> Writes {
        Writes {
            bytes: Budget::after(idle, figures.write_bytes_per_second, now),
            records: Budget::after(idle, figures.write_records_per_second, now),
        }
    }

    /// Counts records with so many bytes (data and keys), unless the shard has taken its share.
    pub fn admit(&mut self, records: usize, bytes: usize, now: Instant) -> bool {
        let is_open = self.bytes.is_open(now) && self.records.is_open(now);
        if is_open {
            self.count(records, bytes, now);
        }
        is_open
    }

    /// Counts records that are taken in any case.
    pub fn count(&mut self, records: usize, bytes: usize, now: Instant) {
        self.bytes.take(bytes as u64, now);
        self.records.take(records as u64, now);
    }
}

/// What readers get from a shard.
#[derive(Clone, Copy, Debug)]
pub struct Reads {
    bytes: Budget,
    calls: Budget,
}

impl Reads {
    /// The budget of a shard that nobody has read yet.
    pub fn new(figures: &Figures, now: Instant) -> Reads {
        Reads {
            bytes: Budget::full(figures.read_bytes_per_second, now),
            calls: Budget::full(figures.read_calls_per_second, now),
        }
    }

    /// Counts an answer with so many bytes (data and keys), unless readers have had their share.
    /// Then it returns after which time they may read again.
    pub fn admit(&mut self, bytes: u64, now: Instant) -> Result<(), Duration> {
        if !self.bytes.is_open(now) || !self.calls.is_open(now) {
            return Err(self.bytes.opens_after(now).max(self.calls.opens_after(now)));
        }
        self.bytes.take_whole(bytes, now);
        self.calls.take(1, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: usize = 1 << 20;

    fn writes(now: Instant) -> Writes {
        Writes::after(BURST, &Figures::default(), now)
    }

    #[test]
    fn a_second_s_worth_is_taken_at_once_and_then_the_rate() {
        let now = Instant::now();
        let mut shard = writes(now);
        let mut admitted = |after: u64| {
            let at = now + Duration::from_millis(after);
            (0..3_000).filter(|_| shard.admit(1, 10, at)).count()
        };
        assert_eq!(
            [admitted(0), admitted(0), admitted(250), admitted(10_000)],
            [1000, 0, 250, 1000]
        );
    }

    #[test]
    fn bytes_count_with_their_keys_whatever_the_number_of_records() {
        let now = Instant::now();
        let mut shard = writes(now);
        assert_eq!((0..9).filter(|_| shard.admit(1, MIB / 4, now)).count(), 4);
    }

    #[test]
    fn a_record_larger_than_the_second_s_worth_is_taken_and_waited_for() {
        let now = Instant::now();
        let mut shard = writes(now);
        assert!(shard.admit(1, 10 * MIB, now));
        let at = |millis| now + Duration::from_millis(millis);
        assert!(!shard.admit(1, 1, at(8_999)));
        assert!(shard.admit(1, 1, at(9_001)));
    }

    #[test]
    fn a_budget_that_follows_another_one_grants_only_the_time_between() {
        let now = Instant::now();
        for (idle, granted) in [(0, 0), (55, 55), (900, 900), (5_000, 1_000)] {
            let mut shard = Writes::after(Duration::from_millis(idle), &Figures::default(), now);
            assert_eq!((0..3_000).filter(|_| shard.admit(1, 10, now)).count(), granted);
        }
    }

    #[test]
    fn five_reads_a_second_and_none_for_five_seconds_after_ten_mebibytes() {
        let now = Instant::now();
        let at = |millis| now + Duration::from_millis(millis);
        let mut shard = Reads::new(&Figures::default(), now);
        assert_eq!((0..9).filter(|_| shard.admit(100, now).is_ok()).count(), 5);
        assert_eq!(shard.admit(0, now), Err(Duration::ZERO), "from the next moment on");
        assert_eq!((0..9).filter(|_| shard.admit(100, at(200)).is_ok()).count(), 1);

        let mut shard = Reads::new(&Figures::default(), now);
        assert_eq!(shard.admit(10 << 20, now), Ok(()));
        assert_eq!(shard.admit(0, at(1)), Err(Duration::from_millis(4_999)));
        assert!(shard.admit(0, at(5_000)).is_err());
        assert_eq!(shard.admit(10 << 20, at(5_001)), Ok(()), "2 MiB/s for a reader that lags");
        assert!(shard.admit(0, at(10_000)).is_err());
    }

    /// Callers take turns at random, each with records of its own size, and together ask for three
    /// times the limit. Returns the seconds' worth of bytes that were admitted, and of each
    /// caller's records the share.
    fn overload(sizes: &[usize], seconds: u64, seed: u64) -> (f64, Vec<f64>) {
        let begin = Instant::now();
        let mut shard = writes(begin);
        let mut asked = vec![0u32; sizes.len()];
        let mut admitted = vec![0u32; sizes.len()];
        let mean = sizes.iter().sum::<usize>() / sizes.len();
        let pause = Duration::from_nanos(mean as u64 * 1_000_000_000 / MIB as u64 / 3);
        let mut now = begin;
        let mut random = seed | 1;
        while now < begin + Duration::from_secs(seconds) {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let caller = (random >> 20) as usize % sizes.len();
            asked[caller] += 1;
            admitted[caller] += u32::from(shard.admit(1, sizes[caller], now));
            now += pause;
        }
        let bytes: usize =
            admitted.iter().zip(sizes).map(|(count, size)| *count as usize * size).sum();
        let share = |(admitted, asked): (&u32, &u32)| f64::from(*admitted) / f64::from(*asked);
        (bytes as f64 / MIB as f64, admitted.iter().zip(&asked).map(share).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn over_a_longer_time_the_limit_is_admitted(
            sizes in proptest::collection::vec(1_100usize..20_000, 1..6),
            seconds in 60u64..300,
            seed: u64,
        ) {
            let (admitted, _) = overload(&sizes, seconds, seed);
            let part = admitted / seconds as f64;
            prop_assert!((0.98..=1.02).contains(&part), "{part} of the limit");
        }

        #[test]
        fn no_caller_is_preferred_for_the_size_of_its_records(
            sizes in proptest::collection::vec(1_100usize..20_000, 2..5),
            seed: u64,
        ) {
            let (_, shares) = overload(&sizes, 600, seed);
            let even = |share: &f64| (share * 3.0 - 1.0).abs() < 0.15;
            prop_assert!(shares.iter().all(even), "{shares:?} for {sizes:?}");
        }

        #[test]
        fn a_load_just_below_the_limit_is_admitted(
            batches in proptest::collection::vec(1usize..=500, 1..200),
        ) {
            let mut now = Instant::now();
            let mut shard = writes(now);
            for batch in batches {
                prop_assert!((0..batch).all(|_| shard.admit(1, 1_000, now)));
                now += Duration::from_micros(batch as u64 * 1_010);
            }
        }
    }
}
