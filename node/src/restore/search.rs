//! Finds the last restore point before a time by bisection, because the names of points do not hold
//! the time of day.
//!
//! Invariant: the point that it finds began no later than that time, and the next intact one began
//! after it.

use std::collections::BTreeMap;

use tristream_archive::{Error, Result};
use tristream_proto::wire::RestorePoint;

/// The result of a search among the points of one cluster.
pub(super) struct Found {
    pub(super) point: Option<RestorePoint>,
    /// When the next intact point began.
    pub(super) next_ms: Option<u64>,
    /// What is wrong with the points between these two.
    pub(super) damaged: Vec<String>,
}

/// Searches `count` points, which `read` returns by their position, oldest first. If the times that
/// it meets are out of order, a clock was changed, and it reads backward from the newest point
/// instead.
pub(super) async fn last_before<F: Future<Output = Result<RestorePoint>>>(
    time_ms: u64,
    count: usize,
    read: impl Fn(usize) -> F,
) -> Result<Found> {
    let mut times = BTreeMap::new();
    let mut damaged = BTreeMap::new();
    let mut left = Vec::from_iter(0..count);
    let mut found = None;
    let mut is_ordered = true;

    while let Some(&newest) = left.last() {
        let at = if is_ordered && !times.is_empty() { left[left.len() / 2] } else { newest };
        left.retain(|it| *it != at);
        let point = match read(at).await {
            // Its cluster has deleted it since the listing.
            Err(Error::Missing(_)) => continue,
            Err(error @ Error::Damaged(..)) => {
                damaged.insert(at, error.to_string());
                continue;
            }
            point => point?,
        };

        times.insert(at, point.begun_ms);
        if is_ordered && !times.values().is_sorted() {
            left = (0..count).collect();
            is_ordered = false;
        } else if point.begun_ms <= time_ms {
            left.retain(|it| *it > at);
            found = Some((at, point));
        } else {
            left.retain(|it| *it < at);
        }
    }

    let after = found.as_ref().map_or(0, |(at, _)| at + 1);
    let (next, next_ms) = times.split_off(&after).pop_first().unzip();
    let damaged = damaged.range(after..next.unwrap_or(count)).map(|(_, why)| why.clone()).collect();
    Ok(Found { point: found.map(|(_, point)| point), next_ms, damaged })
}
