//! The one candidate that a replica backs for the moment, by its pre-vote or by standing itself. Pure.
//!
//! Two candidates that stand at once may depose each other, and then both wait for a leader that does not come. That is
//! usual when replicas open their groups at different times. Invariant: a pledge holds for a short time, and once in a
//! term, so a candidate that never stands delays the others by no more than that. Must not know how an election works.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::NodeId;

/// Time for the candidate to ask for votes.
const HOLDS: Duration = Duration::from_millis(200);

/// A replica's newest pledge.
#[derive(Default)]
pub(crate) struct Pledge(Option<Given>);

struct Given {
    to: NodeId,
    /// The replica's own term at that time.
    term: u64,
    until: Instant,
}

impl Pledge {
    /// Whether the replica backs somebody other than `candidate`.
    pub(super) fn excludes(&self, candidate: NodeId, now: Instant) -> bool {
        self.0.as_ref().is_some_and(|given| given.to != candidate && now < given.until)
    }

    /// Backs `candidate`, unless the replica backs another. Returns whether it does.
    pub(crate) fn give(&mut self, candidate: NodeId, term: u64, now: Instant) -> bool {
        if self.excludes(candidate, now) {
            return false;
        }
        if self.0.as_ref().is_none_or(|given| given.term != term) {
            self.0 = Some(Given { to: candidate, term, until: now + HOLDS });
        }
        true
    }

    /// `peer` backs this replica, which is `me`. Of two that back each other, the one with the greater id stands.
    pub(super) fn returned_by(&mut self, peer: NodeId, me: NodeId) {
        if let Some(given) = self.0.as_mut().filter(|given| given.to == peer && peer < me) {
            given.to = me;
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
    fn a_candidate_that_never_stands_keeps_the_others_out_once_in_a_term() {
        let (mut pledge, now) = (Pledge::default(), Instant::now());
        assert!(pledge.give(A, 4, now) && pledge.give(A, 4, now + HOLDS / 2));
        assert!(!pledge.give(B, 4, now + HOLDS / 2));
        assert!(!pledge.give(B, 5, now + HOLDS / 2), "its election has begun");
        let later = now + HOLDS;
        assert!(pledge.give(A, 4, later) && pledge.give(B, 4, later));
        assert!(pledge.give(B, 5, later) && !pledge.give(A, 5, later));
    }

    #[test]
    fn of_two_that_back_each_other_one_stands() {
        let now = Instant::now();
        let stands = |me, backed, backer| {
            let mut pledge = Pledge::default();
            pledge.give(backed, 4, now);
            pledge.returned_by(backer, me);
            pledge.give(me, 4, now)
        };
        assert_eq!((stands(A, C, C), stands(C, A, A)), (false, true));
        assert!(!stands(C, A, B), "the one that it backs may stand, too");
    }
}
