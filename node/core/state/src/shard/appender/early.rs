//! Answers the puts of an entry before it is committed, when a lower durability level is configured
//! (docs/guides/durability.md).
//!
//! Invariant: only the answer is early. The entry stays in flight, and counts toward the queue's
//! limits, until Raft reports its outcome. So a leader is never more than a few entries ahead of
//! its quorum. Must not know the durability level.

use futures::future::BoxFuture;
use tristream_proto::domain::SequenceNumber;

use super::in_flight::{Content, Proposed};

/// Resolves as soon as an entry's puts may be acknowledged, to the sequence number that its first
/// record will have if it commits. It resolves to `None` if the puts must wait for the commit after
/// all.
pub(super) type Early = BoxFuture<'static, Option<SequenceNumber>>;

/// Waits for the outcome of an entry, and acknowledges its puts earlier if the durability level
/// allows.
pub(super) async fn outcome<T>(
    mut proposed: Proposed,
    mut outcome: BoxFuture<'_, T>,
) -> (Proposed, T) {
    if let Content::Puts(entry) = &mut proposed.content
        && let Some(early) = entry.early.take()
    {
        tokio::select! {
            biased;
            outcome = &mut outcome => return (proposed, outcome),
            Some(first) = early => entry.answer(&Ok(first)),
        }
    }
    (proposed, outcome.await)
}
