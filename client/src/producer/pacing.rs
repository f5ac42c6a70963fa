//! Limits the requests in flight while the nodes are short of CPU time, so that the shards of a
//! stream take turns. Records then wait in the client instead of in a node, and more of them are
//! sent in each request.
//!
//! Pure. Invariant: a request counts toward the limit for at most [`COUNTS_FOR`], so a shard that
//! does not respond blocks no other.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::ShardId;

/// This many requests may always be in flight.
const REQUESTS_MIN: usize = 24;
/// The limit grows with the number of shards, so that this many rounds of requests are enough to
/// serve them all.
const ROUNDS_MAX: usize = 5;
const COUNTS_FOR: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct Pacing {
    /// The limit applies until this time.
    until: Option<Instant>,
    /// The requests that count toward the limit, oldest first, and when each stops counting.
    counted: VecDeque<(ShardId, Instant)>,
}

impl Pacing {
    pub(super) fn sent(&mut self, shard: ShardId, now: Instant) {
        self.counted.push_back((shard, now + COUNTS_FOR));
    }

    pub(super) fn ended(&mut self, shard: ShardId, is_busy: bool, now: Instant) {
        self.counted.retain(|(other, end)| *other != shard && *end > now);
        if is_busy {
            self.until = Some(now + COUNTS_FOR);
        }
    }

    /// The time until which the next request must wait, unless another request ends first, or
    /// `None` if it may be sent now. `shards` is the number of shards in the stream.
    pub(super) fn wait(&self, shards: usize, now: Instant) -> Option<Instant> {
        let limit = REQUESTS_MIN.max(shards.div_ceil(ROUNDS_MAX));
        let (_, end) = self.counted.get(self.counted.len().checked_sub(limit)?)?;
        Some(self.until?.min(*end)).filter(|end| *end > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How long it takes to send to every shard, if none responds, while others keep reporting
    /// `is_busy`.
    fn time_for(shards: u32, is_busy: bool) -> Duration {
        let mut pacing = Pacing::default();
        let start = Instant::now();
        let mut now = start;
        for shard in 0..shards {
            pacing.ended(ShardId::from(shards), is_busy, now);
            now = pacing.wait(shards as usize, now).unwrap_or(now);
            pacing.sent(ShardId::from(shard), now);
        }
        now - start
    }

    #[test]
    fn only_busy_nodes_delay_requests_and_only_for_a_few_rounds() {
        for shards in (1..600).step_by(7) {
            assert_eq!(time_for(shards, false), Duration::ZERO);
            let time = time_for(shards, true);
            assert_eq!(time.is_zero(), shards as usize <= REQUESTS_MIN, "{shards} shards");
            assert!(time < COUNTS_FOR * ROUNDS_MAX as u32, "{shards} shards");
        }
    }
}
