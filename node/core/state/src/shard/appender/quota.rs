//! Decides how many records of a put the shard's write quota admits.
//!
//! Invariant: the admitted records are a prefix of the put, so the records of each partition key
//! stay in order when the caller resends the rest. Records that were stored before cost nothing.
//! Must not know the size of the quota.

use tokio::time::Instant;
use tristream_base::quotas::Writes;

use super::Reply;
use super::in_flight::Known;
use crate::shard::queue::Put;

/// A put, cut down to what may be stored.
pub(super) enum Admitted {
    /// The admitted part has new records.
    New(Put<Reply>, Known),
    /// All admitted records were stored before.
    Known(Put<Reply>, Known),
    /// No record was admitted.
    None(Put<Reply>),
}

/// Charges a put's new records to the quota while it has room. Without `takes_part`, it admits all
/// or none.
pub(super) fn admit(
    quota: Option<&mut Writes>,
    mut put: Put<Reply>,
    mut known: Known,
    now: Instant,
) -> Admitted {
    let Some(quota) = quota else { return Admitted::New(put, known) };
    let is_known = |at: usize| known.as_ref().is_some_and(|known| known[at].is_some());
    let count = put.records.len();

    if !put.reply.takes_part {
        let fresh = (0..count).filter(|at| !is_known(*at));
        let bytes = fresh.clone().map(|at| put.records[at].bytes()).sum();
        return if quota.admit(fresh.count(), bytes, now) {
            Admitted::New(put, known)
        } else {
            Admitted::None(put)
        };
    }

    // The response must cover a prefix of the put. So all records up to the last one that was
    // stored before are admitted, even if they exceed the quota.
    let certain = (0..count).rev().find(|at| is_known(*at)).map_or(0, |last| last + 1);
    let mut news = 0;
    let mut end = 0;
    for (at, record) in put.records.iter().enumerate() {
        if !is_known(at) {
            if at < certain {
                quota.count(1, record.bytes(), now);
            } else if !quota.admit(1, record.bytes(), now) {
                break;
            }
            news += 1;
        }
        end = at + 1;
    }

    put.records.truncate(end);
    if let Some(known) = &mut known {
        known.truncate(end);
    }
    match (end, news) {
        (0, _) => Admitted::None(put),
        (_, 0) => Admitted::Known(put, known),
        _ => Admitted::New(put, known),
    }
}
