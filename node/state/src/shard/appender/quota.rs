//! What the shard's quota lets in of a put.
//!
//! Invariant: records are let in from the first one on, without a gap. So the order of a key holds when the caller
//! sends again what was refused. Records that were stored before cost nothing. Must not know how much the quota is.

use tokio::time::Instant;
use tristream_base::quotas::Writes;

use super::Reply;
use super::in_flight::Known;
use crate::shard::queue::Put;

/// A put, cut down to what may be stored.
pub(super) enum Admitted {
    /// With records to store.
    New(Put<Reply>, Known),
    /// All that is left was stored before.
    Known(Put<Reply>, Known),
    /// Nothing.
    None(Put<Reply>),
}

/// Counts the new records of a put, as far as the quota has room. A caller that takes no part gets all or nothing.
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
        return match quota.admit(fresh.count(), bytes, now) {
            true => Admitted::New(put, known),
            false => Admitted::None(put),
        };
    }
    // What lies before a record that was stored before is not refused: the answer has no gaps.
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
