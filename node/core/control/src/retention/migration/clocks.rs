//! Whether this node's clock is good enough to tell the age of records by their timestamps. Pure.
//!
//! A clock that is ahead would make records seem older than they are, so a majority of the nodes
//! must agree with it. A clock behind the shard's newest timestamp is wrong, or the one that
//! produced the timestamp was.

use std::time::Duration;

use tristream_proto::domain::Timestamp;
use tristream_state::shard::Retained;

use crate::retention::peer_clocks::ClockSample;

/// Clocks may differ by this fraction of the retention, ...
const APART_PART: u32 = 8;
/// ... but by no more than this, ...
const APART_MAX: Duration = Duration::from_secs(60);
/// ... and always by this much, because the responses take time to arrive.
const APART_MIN: Duration = Duration::from_secs(2);

/// How much clocks may differ when records are kept this long.
fn bound(kept: Duration) -> Duration {
    (kept / APART_PART).clamp(APART_MIN, APART_MAX)
}

/// Whether a shard's timestamps give the age of its records at `now`: the clocks of more than half
/// of the `nodes`, counting this one, agree with it, and it is not behind the shard's newest
/// timestamp.
pub(super) fn agree(
    others: &[ClockSample],
    nodes: usize,
    retained: &Retained,
    kept: Duration,
    now: Timestamp,
) -> bool {
    let bound = bound(kept).as_millis() as u64;
    let agreeing = 1 + others.iter().filter(|sample| sample.apart_ms_max <= bound).count();
    let newest = retained.newest.map_or(0, |(_, arrival)| arrival.0);
    agreeing > nodes / 2 && newest <= now.0.saturating_add(bound)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_proto::domain::NodeId;

    const DAY: Duration = Duration::from_secs(24 * 3600);
    const NOW: Timestamp = Timestamp(1_790_000_000_000);

    fn agrees(apart: &[u64], newest: u64, kept: Duration) -> bool {
        let sample = |&apart_ms_max: &u64| ClockSample { node: NodeId(2), apart_ms_max };
        let others: Vec<_> = apart.iter().map(sample).collect();
        let newest = Some((3, Timestamp(newest)));
        agree(&others, 3, &Retained { newest, ..Retained::default() }, kept, NOW)
    }

    #[test]
    fn a_majority_must_agree_with_the_leader() {
        assert!(agrees(&[0, 0], NOW.0, DAY));
        assert!(agrees(&[60_000, 3_600_000], NOW.0, DAY), "one is wrong, or does not matter");
        assert!(agrees(&[5], NOW.0, DAY), "one is away");
        assert!(!agrees(&[60_001, 60_001], NOW.0, DAY), "this one may be the wrong one");
        assert!(!agrees(&[], NOW.0, DAY), "nobody to ask");
    }

    #[test]
    fn a_leader_behind_its_newest_stamp_waits() {
        assert!(agrees(&[0, 0], NOW.0 + 60_000, DAY));
        assert!(!agrees(&[0, 0], NOW.0 + 60_001, DAY));
    }

    #[test]
    fn short_retentions_need_better_clocks_but_no_impossible_ones() {
        let kept = Duration::from_secs(80);
        assert!(agrees(&[10_000, 99_999], NOW.0, kept));
        assert!(!agrees(&[10_001, 99_999], NOW.0, kept));
        assert!(agrees(&[2_000, 99_999], NOW.0, Duration::from_secs(1)));
        assert!(!agrees(&[2_001, 99_999], NOW.0, Duration::from_secs(1)));
    }
}
