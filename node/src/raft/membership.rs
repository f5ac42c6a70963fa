//! Moves a group's replica from a replaced node to its successor, one committed step at a time.
//!
//! ```text
//!  {1,2,3}  -->  {1,2,3} + learner 4  --4 has caught up-->  {1,2,3} and {1,2,4}  -->  {1,2,4}
//! ```
//!
//! Invariants: the next step follows from the membership alone, so any leader can continue after any crash; a successor
//! votes only once it has everything that was committed a moment before. Must not know who asks for the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftDataMetrics;
use openraft::{EntryPayload, Membership, Precondition};
use tokio::time::timeout;
use tristream_proto::domain::NodeId;

use super::dormancy::By;
use super::group::{Group, Inner};
use super::quorum::Voters;
use super::types::Types;
use super::{Machine, ProposeError};

/// A learner has caught up if it reaches within this time the entry that was committed when the time began. Under load
/// no replica ever has the newest entry.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// How long the commit of a membership may take.
const COMMIT_TIME: Duration = Duration::from_secs(2);

/// Where a move stands after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The successor was added as a learner.
    Added,
    /// The successor has not caught up yet.
    Copying,
    /// The joint membership is committed.
    Joint,
    /// The successor votes, and its predecessors have left the group.
    Done,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStep {
    /// Where the move stands.
    pub stage: Stage,
    /// About how many bytes of the leader's log the successor lacks.
    pub bytes_left: u64,
}

/// The membership that follows `now` on the way to one in which `to` votes in place of the nodes that `gives_way`
/// accepts, and the stage that it reaches. `None`: there is nothing left to do.
fn next(
    now: &Membership<u64, ()>,
    to: u64,
    gives_way: impl Fn(u64) -> bool,
) -> Option<(Membership<u64, ()>, Stage)> {
    let sets = now.get_joint_config();
    let voters = sets.last()?;
    let learners = now.learner_ids().filter(|node| !gives_way(*node));
    let with =
        |sets, added: Option<u64>| Membership::new_with_defaults(sets, learners.chain(added));
    let has_predecessor = now.nodes().any(|(node, ())| gives_way(*node));
    if voters.contains(&to) {
        return has_predecessor.then(|| (with(vec![voters.clone()], None), Stage::Done));
    }
    if !voters.iter().any(|node| gives_way(*node)) {
        return None;
    }
    // Also ends a joint membership of a move whose destination was lost in turn.
    if sets.len() > 1 || now.get_node(&to).is_none() {
        return Some((with(vec![voters.clone()], Some(to)), Stage::Added));
    }
    let wanted: BTreeSet<u64> =
        voters.iter().map(|&node| if gives_way(node) { to } else { node }).collect();
    Some((with(vec![voters.clone(), wanted], None), Stage::Joint))
}

impl<M: Machine> Group<M> {
    /// Takes the next step in moving the replica of a replaced node to its successor `to`. Wakes a dormant group.
    ///
    /// # Errors
    /// This node does not lead, or the step did not finish. Trying again is safe, at any node.
    pub async fn step_move(&self, to: NodeId) -> Result<MoveStep, ProposeError> {
        let inner = &*self.inner;
        let leadership = *inner.leadership.borrow();
        if !leadership.ready_here {
            self.want_leader();
            return Err(ProposeError::NotLeader { leader: leadership.leader });
        }
        inner.rouse(By::Group);
        let members = inner.transport.roster.now();
        let gives_way = |node: u64| node != to.0 && members.in_place_of(NodeId(node)) == to;
        if !members.ids().contains(&to) || gives_way(inner.me.0) {
            let why = format!("the leader has not learned of node {to} yet");
            return Err(ProposeError::Unavailable(why));
        }
        let (now, committed) = {
            let metrics = inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.membership_config.clone(), metrics.local_committed)
        };
        if committed < *now.log_id() {
            return Err(ProposeError::Unavailable("a membership is not committed yet".to_owned()));
        }
        let Some((membership, stage)) = next(now.membership(), to.0, gives_way) else {
            return Ok(MoveStep { stage: Stage::Done, bytes_left: 0 });
        };
        let matched =
            |metrics: &RaftDataMetrics<Types>| *metrics.replication.as_ref()?.get(&to.0)?;
        let at = |stage| {
            let next =
                matched(&inner.raft.data_metrics().borrow_watched()).map_or(0, |id| id.index() + 1);
            MoveStep { stage, bytes_left: inner.log.bytes_from(next) }
        };
        // Also before the last step: a successor without the joint membership would not know that it votes, and in a
        // dormant group nobody would tell it.
        if stage != Stage::Added && !planted!(PromotedEarly) {
            let caught_up = inner.wait_until(|metrics| matched(metrics) >= committed);
            match timeout(CATCH_UP_TIME, caught_up).await {
                Ok(Ok(())) => {}
                // Not `Copying`, after which the driver would ask again at once.
                Ok(Err(_)) => return Err(ProposeError::Unavailable("the group closed".to_owned())),
                Err(_) => return Ok(at(Stage::Copying)),
            }
        }
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *now.log_id() };
        let appended = inner.raft.append_membership(membership, EntryPayload::Blank, [unchanged]);
        match timeout(COMMIT_TIME, appended).await {
            Ok(Ok(_)) => Ok(at(stage)),
            Ok(Err(error)) => Err(ProposeError::Unavailable(error.to_string())),
            Err(_) => Err(ProposeError::Unavailable("no quorum responded in time".to_owned())),
        }
    }

    /// Whether this replica is still receiving the group's log, and has no vote as far as it knows.
    pub fn is_learner(&self) -> bool {
        self.inner.is_learner()
    }
}

impl<M: Machine> Inner<M> {
    pub(super) fn voters(&self) -> Voters {
        Voters::of(self.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    /// A replica that has been promoted may not know it yet. It grants votes all the same.
    pub(super) fn is_learner(&self) -> bool {
        self.is_incoming && !is_voter(&self.raft, self.me)
    }
}

pub(super) fn is_voter(raft: &super::group::Raft, node: NodeId) -> bool {
    raft.server_metrics().borrow_watched().membership_config.voter_ids().any(|id| id == node.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step from this membership until `to` has replaced `lost`, as voter sets and learners.
    fn steps(sets: &[&[u64]], learners: &[u64], lost: &[u64], to: u64) -> Vec<String> {
        let sets = sets.iter().map(|set| set.iter().copied().collect()).collect();
        let mut now = Membership::new_with_defaults(sets, learners.iter().copied());
        let mut steps = vec![];
        while let Some((after, stage)) = next(&now, to, |node| lost.contains(&node)) {
            let learners: Vec<u64> = after.learner_ids().collect();
            steps.push(format!("{stage:?} {:?} {learners:?}", after.get_joint_config()));
            assert!(steps.len() < 5, "{steps:?}");
            now = after;
        }
        steps
    }

    #[test]
    fn a_move_takes_three_steps_and_resumes_after_any_of_them() {
        let all =
            ["Added [{1, 2, 3}] [4]", "Joint [{1, 2, 3}, {1, 2, 4}] []", "Done [{1, 2, 4}] []"];
        assert_eq!(steps(&[&[1, 2, 3]], &[], &[3], 4), all);
        assert_eq!(steps(&[&[1, 2, 3]], &[4], &[3], 4), all[1..]);
        assert_eq!(steps(&[&[1, 2, 3], &[1, 2, 4]], &[], &[3], 4), all[2..]);
        assert_eq!(steps(&[&[1, 2, 4]], &[], &[3], 4), all[3..]);
    }

    #[test]
    fn a_destination_that_is_lost_at_any_step_is_replaced_in_turn() {
        let after_learner = steps(&[&[1, 2, 3]], &[4], &[3, 4], 5);
        assert_eq!(after_learner[0], "Added [{1, 2, 3}] [5]");
        let after_joint = steps(&[&[1, 2, 3], &[1, 2, 4]], &[], &[3, 4], 5);
        assert_eq!(after_joint[0], "Added [{1, 2, 4}] [5]");
        for steps in [after_learner, after_joint] {
            assert_eq!(steps.last().unwrap(), "Done [{1, 2, 5}] []");
        }
    }
}
