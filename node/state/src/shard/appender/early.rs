//! Answers the puts of an entry before it is committed, when durability is turned down (docs/guides/durability.md).
//!
//! Invariant: only the answer is early. The entry stays in flight, and keeps its room in the queue, until Raft has its
//! outcome: so a leader is never more than a few entries ahead of its quorum. Must not know the levels.

use futures::future::BoxFuture;
use tristream_proto::domain::SequenceNumber;

use super::in_flight::{Content, Proposed};

/// Resolves to the number that an entry's first record has if the entry is committed, as soon as its puts may be
/// answered. `None`: they must wait for its outcome.
pub(super) type Early = BoxFuture<'static, Option<SequenceNumber>>;

/// Waits for the outcome of an entry, and answers its puts meanwhile if they may be.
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
