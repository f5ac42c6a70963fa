//! The additional time of a large put, which takes seconds to cross a slow link.
//!
//! ```text
//!  node --forwards--> leader: waited for while the leader responds to pulses
//!  leader --replicates--> followers: waited for while the leader's links deliver data
//! ```
//!
//! Invariant: a put without a leader or a quorum moves no bytes, and so keeps its deadline. Must
//! not know what is put.

use std::borrow::Cow;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{
    BATCH_BYTES_TARGET, LINK_BYTES_PER_SECOND_MIN, PUT_RECORDS_BYTES_MAX,
};
use tristream_proto::domain::{NodeId, Record, SequenceNumber};
use tristream_proto::wire;
use tristream_state::shard::{self, AppendError};

use super::{AttemptError, Error, PutAnswer, Puts};

/// How often a leader checks that its links deliver, and how much they must have delivered.
const STEP: Duration = Duration::from_millis(500);
const STEP_BYTES_MIN: u64 = 64 << 10;

/// The most additional time for one hop of a call with this many bytes. The deadline itself covers
/// one batch. A link may carry the rest twice: for another replica, or as a relay.
fn transfer_time(bytes: usize) -> Duration {
    let further_bytes = bytes.min(PUT_RECORDS_BYTES_MAX).saturating_sub(BATCH_BYTES_TARGET);
    Duration::from_millis(2 * 1_000 * further_bytes as u64 / LINK_BYTES_PER_SECOND_MIN)
}

impl Puts {
    /// The handle for a call with these records. Its shares use the same links, so each gets the
    /// time of the whole call.
    pub(super) fn for_call(&self, records: &[Record]) -> Cow<'_, Puts> {
        let transfer = transfer_time(records.iter().map(Record::bytes).sum());
        if transfer.is_zero() {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Puts { transfer, ..self.clone() })
    }

    /// Appends a share of a large call to this node's replica. Up to `transfer`, the time in which
    /// this node's links deliver data does not count against the time that is `left`.
    #[boxed]
    pub async fn append_large(
        &self,
        replica: &shard::Handle,
        records: Vec<Record>,
        left: Duration,
        transfer: Duration,
    ) -> Result<Vec<SequenceNumber>, AppendError> {
        let transfer = transfer.min(transfer_time(PUT_RECORDS_BYTES_MAX));
        let liveness = self.router.groups().liveness();

        tokio::select! {
            biased;
            stored = replica.append_some(records, left + transfer) => stored,
            () = expiry(left, transfer, || liveness.delivered_bytes()) => {
                Err(AppendError::Unknown("timed out waiting for the other replicas".to_owned()))
            }
        }
    }

    /// Forwards a share of a large call. After the time that is `left`, it waits only while the
    /// leader responds, because that node gives up by itself when no bytes move.
    #[boxed]
    pub(super) async fn forward_large(
        &self,
        node: NodeId,
        request: wire::PutRequest,
        left: Duration,
    ) -> Result<PutAnswer, AttemptError> {
        let forward = self.router.forward();
        let transfer_ms = u32::try_from(self.transfer.as_millis()).unwrap_or(u32::MAX);
        let request = wire::PutRequest { transfer_ms, ..request };
        let both_hops = left + 2 * self.transfer;

        let silence = async {
            tokio::join!(sleep(left), self.router.groups().liveness().stalled(node, false));
        };
        let why = tokio::select! {
            biased;
            () = sleep(both_hops) => format!(
                "{} responds, but the records have not reached it and another replica within {} s: \
                 the links between the zones are too slow or too busy",
                forward.zone(node),
                both_hops.as_secs()
            ),
            answer = forward.put_within(node, request, left, both_hops + STEP) => return answer,
            () = silence => self.router.timed_out(node),
        };
        Err(AttemptError::Final(Error::Unknown(why)))
    }
}

/// Resolves after the time that is `left`, without counting up to `transfer` in which the count of
/// `delivered` bytes rises.
async fn expiry(left: Duration, transfer: Duration, delivered: impl Fn() -> u64) {
    let mut deadline = Instant::now() + left;
    let latest = deadline + transfer;

    while Instant::now() < deadline {
        let before = delivered();
        sleep_until(deadline.min(Instant::now() + STEP)).await;

        let is_moving = delivered().saturating_sub(before) >= STEP_BYTES_MIN;
        if is_moving {
            deadline = latest.min(deadline + STEP);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_largest_put_crosses_the_slowest_link_twice_and_a_batch_gets_no_more_time() {
        let crossing = SECOND * PUT_RECORDS_BYTES_MAX as u32 / LINK_BYTES_PER_SECOND_MIN as u32;
        assert!(2 * SECOND + transfer_time(PUT_RECORDS_BYTES_MAX) > 2 * crossing);
        assert_eq!(transfer_time(BATCH_BYTES_TARGET), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_in_which_bytes_move_is_added() {
        for (moving_seconds, expected_seconds) in [(0, 5), (3, 8), (9, 14), (60, 20)] {
            let began = Instant::now();
            let delivered = || {
                let moving = began.elapsed().min(SECOND * moving_seconds);
                moving.as_millis() as u64 * LINK_BYTES_PER_SECOND_MIN / 1_000
            };

            expiry(5 * SECOND, 15 * SECOND, delivered).await;
            assert_eq!(began.elapsed(), SECOND * expected_seconds, "{moving_seconds}");
        }
    }
}
