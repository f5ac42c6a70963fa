//! Measures whether this process is short of CPU time.
//!
//! It is if its runtime's threads rarely rest. It also is if it does a good part of the work of a
//! machine whose cores rarely rest, as when three nodes share one machine. Invariant: what cannot
//! be measured counts as idle. Must not know who asks.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// The least time between two samples. Linux counts CPU time in steps of 10 ms.
const INTERVAL: Duration = Duration::from_millis(100);
/// Threads or cores are busy if they work for this share of the time.
const BUSY_SHARE: f64 = 0.75;
/// On a busy machine, the runtime's threads must work for at least this share. Otherwise the load
/// is somebody else's.
const OWN_SHARE_MIN: f64 = 0.25;

/// The last sample, and its result.
static LAST: Mutex<Option<(Sample, bool)>> = Mutex::new(None);

#[derive(Clone, Copy)]
struct Sample {
    at: Instant,
    /// How long the average thread of the runtime has worked, or waited for a core.
    worked: Duration,
    machine: Ticks,
}

/// The CPU time of all cores since the machine started.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Ticks {
    busy: u64,
    total: u64,
}

pub(super) fn are_busy() -> bool {
    let mut last = LAST.lock();
    let at = Instant::now();
    if let Some((_, is_busy)) = last.filter(|(before, _)| at < before.at + INTERVAL) {
        return is_busy;
    }
    let Ok(runtime) = Handle::try_current().map(|runtime| runtime.metrics()) else { return false };
    let threads = runtime.num_workers();
    let worked: Duration = (0..threads).map(|it| runtime.worker_total_busy_duration(it)).sum();
    let machine = std::fs::read_to_string("/proc/stat").ok().and_then(|text| ticks(&text));
    let now = Sample { at, worked: worked / threads as u32, machine: machine.unwrap_or_default() };
    let is_busy = last.is_some_and(|(before, _)| now.is_busy_since(&before));
    *last = Some((now, is_busy));
    is_busy
}

impl Sample {
    fn is_busy_since(&self, before: &Sample) -> bool {
        let own = self.worked.saturating_sub(before.worked).div_duration_f64(self.at - before.at);
        let busy = self.machine.busy.saturating_sub(before.machine.busy);
        let total = self.machine.total.saturating_sub(before.machine.total).max(1);
        own >= BUSY_SHARE || own >= OWN_SHARE_MIN && busy as f64 / total as f64 >= BUSY_SHARE
    }
}

/// Reads the first line of `/proc/stat`.
fn ticks(stat: &str) -> Option<Ticks> {
    let columns = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace();
    // The later columns, for guests, are included in the first two.
    let columns: Vec<u64> = columns.take(8).map(|it| it.parse().ok()).collect::<Option<_>>()?;
    let total = columns.iter().try_fold(0_u64, |sum, column| sum.checked_add(*column))?;
    let [_, _, _, idle, io_wait, ..] = columns[..] else { return None };
    Some(Ticks { busy: total - idle - io_wait, total })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_node_is_busy_by_its_own_load_but_not_by_that_of_others() {
        let before =
            Sample { at: Instant::now(), worked: Duration::ZERO, machine: Ticks::default() };
        let is_busy = |own_percent, busy, total| {
            let at = before.at + INTERVAL;
            let worked = INTERVAL * own_percent / 100;
            Sample { at, worked, machine: Ticks { busy, total } }.is_busy_since(&before)
        };
        assert!(is_busy(90, 2, 100), "it is limited to a few cores of a large machine");
        assert!(is_busy(90, 0, 0), "the machine is not Linux");
        assert!(is_busy(40, 90, 100), "it shares the machine with other nodes");
        assert!(!is_busy(10, 100, 100), "it waits for its disk while other processes work");
        assert!(!is_busy(50, 50, 100));
        assert!(!is_busy(50, 0, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn waiting_for_a_disk_is_not_busy(columns: [u32; 10]) {
            let text = columns.map(|it| it.to_string()).join(" ");
            let sum = |at: &[usize]| at.iter().map(|at| u64::from(columns[*at])).sum();
            let expected = Ticks { busy: sum(&[0, 1, 2, 5, 6, 7]), total: sum(&[0, 1, 2, 3, 4, 5, 6, 7]) };
            prop_assert_eq!(ticks(&format!("cpu  {text}\ncpu0 1 2 3 4 5\n")), Some(expected));
        }

        #[test]
        fn any_text_gives_a_share_or_nothing(text in "(cpu )?[ 0-9x-]{0,200}") {
            prop_assert!(ticks(&text).is_none_or(|it| it.busy <= it.total));
        }
    }
}
