//! The pre-vote lock: for a short time, a replica supports only one candidate. That is the peer to
//! which it has granted a pre-vote, or the replica itself if it has started an election. Pure.
//!
//! Two candidates that start elections at once may depose each other, and then both wait for a
//! leader that never appears. That is common when replicas open their groups at different times.
//! Invariant: the lock is held briefly and at most once per term, so a candidate that never starts
//! its election delays the others by no more than that. Must not know how an election works.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::NodeId;

/// How long the lock is held, which is the time that the candidate has to request votes.
const HOLD_TIME: Duration = Duration::from_millis(200);

/// A replica's pre-vote lock, with its most recent holder.
#[derive(Default)]
pub(crate) struct PreVoteLock(Option<Holder>);

struct Holder {
    candidate: NodeId,
    /// The replica's own term when the lock was acquired.
    term: u64,
    until: Instant,
}

impl PreVoteLock {
    /// Whether a node other than `candidate` holds the lock.
    pub(crate) fn is_held_by_other(&self, candidate: NodeId, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|holder| holder.candidate != candidate && now < holder.until)
    }

    /// Returns whether the replica may support `candidate`, which it may unless another node holds
    /// the lock. The first candidate that it supports in a term acquires the lock.
    pub(crate) fn try_acquire(&mut self, candidate: NodeId, term: u64, now: Instant) -> bool {
        if self.is_held_by_other(candidate, now) {
            return false;
        }
        if self.0.as_ref().is_none_or(|holder| holder.term != term) {
            self.0 = Some(Holder { candidate, term, until: now + HOLD_TIME });
        }
        true
    }

    /// Records that `peer` has granted a pre-vote to this replica, `me`. If two replicas have
    /// granted each other pre-votes, the one with the greater id takes over its own lock and starts
    /// the election.
    pub(crate) fn break_tie(&mut self, peer: NodeId, me: NodeId) {
        if let Some(holder) = self.0.as_mut().filter(|holder| holder.candidate == peer && peer < me)
        {
            holder.candidate = me;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    #[test]
    fn a_candidate_that_starts_no_election_blocks_the_others_once_per_term() {
        let mut lock = PreVoteLock::default();
        let now = Instant::now();
        assert!(lock.try_acquire(A, 4, now));
        assert!(lock.try_acquire(A, 4, now + HOLD_TIME / 2));
        assert!(!lock.try_acquire(B, 4, now + HOLD_TIME / 2));
        assert!(!lock.try_acquire(B, 5, now + HOLD_TIME / 2), "its election has begun");
        let later = now + HOLD_TIME;
        assert!(lock.try_acquire(A, 4, later));
        assert!(lock.try_acquire(B, 4, later));
        assert!(lock.try_acquire(B, 5, later));
        assert!(!lock.try_acquire(A, 5, later));
    }

    #[test]
    fn of_two_that_grant_each_other_pre_votes_one_starts_an_election() {
        let now = Instant::now();
        let starts_election = |me, granted_to, granted_by| {
            let mut lock = PreVoteLock::default();
            lock.try_acquire(granted_to, 4, now);
            lock.break_tie(granted_by, me);
            lock.try_acquire(me, 4, now)
        };
        assert_eq!((starts_election(A, C, C), starts_election(C, A, A)), (false, true));
        assert!(!starts_election(C, A, B), "the holder of its lock may start an election, too");
    }
}
