//! Moves a group's replica to another node of its zone, one committed step at a time.
//!
//! ```text
//!  {1,2,3}  -->  {1,2,3} + learner 4  --4 has caught up-->  {1,2,3} and {1,2,4}  -->  {1,2,4}
//! ```
//!
//! Invariants: the next step follows from the membership alone, so any leader can continue after
//! any crash, also toward another destination. A node votes only once it has everything that was
//! committed a moment before. After a move was reported as done, no step of an earlier one follows.
//! Must not know who asks for the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::alias::StoredMembershipOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftDataMetrics;
use openraft::{EntryPayload, Membership, Precondition};
use tokio::time::timeout;
use tristream_base::{invariant, planted};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::step_move_response::Stage as WireStage;

use super::dormancy::WakeReason;
use super::{Group, Inner};
use crate::quorum::Voters;
use crate::types::Types;
use crate::{Machine, ProposeError, vote_floor};

/// A learner has caught up if it reaches, within this time, the commit index as of the start of the
/// wait. Under load, no replica ever has the newest entry.
const CATCH_UP_TIME: Duration = Duration::from_secs(1);
/// How long the commit of a membership may take.
const COMMIT_TIME: Duration = Duration::from_secs(2);

/// The progress of a move after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The destination was added as a learner.
    Added,
    /// The destination has not caught up yet.
    Copying,
    /// The joint membership is committed.
    Joint,
    /// The destination votes, and no other node of its zone does.
    Done,
}

/// The result of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveStep {
    /// The progress of the move.
    pub stage: Stage,
    /// About how many bytes of the leader's log the destination lacks.
    pub bytes_left: u64,
}

/// The membership that follows `now` on the way to one in which `to` votes in place of the nodes
/// for which `is_replaced` is true, and the stage that it reaches. Replaced nodes that are among
/// `learners` remain members. `None`: there is nothing left to do.
fn next(
    now: &Membership<u64, ()>,
    to: u64,
    is_replaced: impl Fn(u64) -> bool,
    learners: &[u64],
) -> Option<(Membership<u64, ()>, Stage)> {
    let sets = now.get_joint_config();
    // A joint membership may be followed by either of its sets, so a move can be reversed.
    let voters = sets.iter().rfind(|set| set.contains(&to)).or(sets.first())?;
    let leaves = |node: u64| is_replaced(node) && !learners.contains(&node);
    let staying = now.nodes().map(|(node, ())| *node).filter(|node| !leaves(*node));
    let with = |sets| Membership::new_with_defaults(sets, staying.chain([to]));
    if voters.contains(&to) {
        let is_open = sets.len() > 1 || now.nodes().any(|(node, ())| leaves(*node));
        return is_open.then(|| (with(vec![voters.clone()]), Stage::Done));
    }
    if !voters.iter().any(|node| is_replaced(*node)) {
        return None;
    }
    if sets.len() > 1 || now.get_node(&to).is_none() {
        return Some((with(vec![voters.clone()]), Stage::Added));
    }
    let wanted: BTreeSet<u64> =
        voters.iter().map(|&node| if is_replaced(node) { to } else { node }).collect();
    Some((with(vec![voters.clone(), wanted]), Stage::Joint))
}

pub(crate) fn unavailable(why: impl ToString) -> ProposeError {
    ProposeError::Unavailable(why.to_string())
}

const STAGES: [(Stage, WireStage); 4] = [
    (Stage::Added, WireStage::Added),
    (Stage::Copying, WireStage::Copying),
    (Stage::Joint, WireStage::Joint),
    (Stage::Done, WireStage::Done),
];

impl From<MoveStep> for wire::StepMoveResponse {
    fn from(MoveStep { stage, bytes_left }: MoveStep) -> Self {
        let stage = STAGES.iter().find(|(ours, _)| *ours == stage).map_or(0, |(_, it)| *it as i32);
        wire::StepMoveResponse { stage, bytes_left, refusal: None }
    }
}

impl From<wire::StepMoveResponse> for MoveStep {
    fn from(response: wire::StepMoveResponse) -> Self {
        let stage = STAGES.iter().find(|(_, theirs)| *theirs == response.stage());
        let stage = stage.map_or(Stage::Copying, |(stage, _)| *stage);
        MoveStep { stage, bytes_left: response.bytes_left }
    }
}

impl<M: Machine> Group<M> {
    /// Whether this replica is still receiving the group's log, and has no vote as far as it knows.
    pub fn is_learner(&self) -> bool {
        self.inner.is_learner()
    }

    /// Whether this replica lacks the group's history although it may vote: a recovery has made it
    /// a voter, or its log has diverged.
    pub fn lacks_history(&self) -> bool {
        self.inner.awaits_log() || self.inner.transport.diverged.contains(self.inner.id)
    }
}

impl Inner {
    pub(crate) async fn step_move(
        &self,
        to: NodeId,
        is_due: impl Future<Output = Result<(), ProposeError>>,
    ) -> Result<Option<MoveStep>, ProposeError> {
        let _turn = self.moving.lock().await;
        let leadership = *self.leadership.borrow();
        if !leadership.ready_here {
            self.wake(WakeReason::Request);
            self.events.want(self.id);
            return Err(ProposeError::NotLeader { leader: leadership.leader });
        }

        self.wake(WakeReason::Group);
        is_due.await?;

        let now = self.committed_membership()?;
        let members = self.transport.roster.now();
        let nodes = now.membership().nodes().map(|(node, ())| NodeId(*node));
        if let Some(node) = nodes.chain([to]).find(|node| members.get(*node).is_none()) {
            return Err(unavailable(format!("the leader has not learned of node {node} yet")));
        }

        let is_replaced = |node: u64| node != to.0 && members.share_zone(NodeId(node), to);
        let learners: Vec<u64> = if self.id.is_meta() {
            members.members.iter().map(|member| member.node.0).collect()
        } else {
            Vec::new()
        };
        let Some((membership, stage)) = next(now.membership(), to.0, is_replaced, &learners) else {
            // A deposed leader may have an outdated membership.
            let read = self.confirm_leadership().await.map_err(unavailable)?;
            return if read.committed_leader_id().term == leadership.term {
                Ok(Some(MoveStep { stage: Stage::Done, bytes_left: 0 }))
            } else {
                Err(ProposeError::NotLeader { leader: None })
            };
        };

        let matched =
            |metrics: &RaftDataMetrics<Types>| *metrics.replication.as_ref()?.get(&to.0)?;
        let at = |stage| {
            let next =
                matched(&self.raft.data_metrics().borrow_watched()).map_or(0, |id| id.index() + 1);
            Some(MoveStep { stage, bytes_left: self.log.bytes_from(next) })
        };

        // This wait also precedes the last step. A node without the joint membership would not know
        // that it votes, and in a dormant group no leader would tell it.
        if stage != Stage::Added && !planted!(PromotedEarly) {
            let committed = self.raft.data_metrics().borrow_watched().local_committed;
            let caught_up = self.wait_until(|metrics| matched(metrics) >= committed);
            match timeout(CATCH_UP_TIME, caught_up).await {
                Ok(Ok(())) => {}
                // Not `Copying`, after which the driver would ask again at once.
                Ok(Err(_)) => return Err(unavailable("the group closed")),
                Err(_) => return Ok(at(Stage::Copying)),
            }
        }

        if !membership.get_joint_config().iter().all(|voters| voters.contains(&self.me.0)) {
            return Ok(None);
        }
        if *self.leadership.borrow() != leadership {
            return Err(ProposeError::NotLeader { leader: None });
        }

        if now.membership().get_node(&to.0).is_none() {
            // A node that returns has discarded what it had acknowledged.
            self.transport.forget_acknowledgments(to, self.id);
        }
        self.change_membership(&now, membership).await.map(|()| at(stage))
    }

    pub(crate) async fn sync_learners(&self) -> Result<(), ProposeError> {
        let Ok(_turn) = self.moving.try_lock() else { return Ok(()) };
        let now = self.committed_membership()?;
        let nodes = self.transport.roster.now().ids();
        let sets = now.membership().get_joint_config().clone();
        let wanted = Membership::new_with_defaults(sets, nodes.iter().map(|node| node.0));
        if wanted == *now.membership() {
            Ok(())
        } else {
            self.change_membership(&now, wanted).await
        }
    }

    fn committed_membership(&self) -> Result<StoredMembershipOf<Types>, ProposeError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.local_committed >= *metrics.membership_config.log_id() {
            Ok((*metrics.membership_config).clone())
        } else {
            Err(unavailable("a membership is not committed yet"))
        }
    }

    async fn change_membership(
        &self,
        now: &StoredMembershipOf<Types>,
        new: Membership<u64, ()>,
    ) -> Result<(), ProposeError> {
        let old = now.membership();
        invariant!(
            new.get_joint_config().iter().any(|set| old.get_joint_config().contains(set)),
            "the quorums of {old:?} and {new:?} need not overlap"
        );
        invariant!(
            new.voter_ids().all(|node| old.get_node(&node).is_some()),
            "a voter of {new:?} was no member of {old:?}"
        );
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *now.log_id() };
        let appended = self.raft.append_membership(new, EntryPayload::Blank, [unchanged]);
        match timeout(COMMIT_TIME, appended).await {
            Ok(result) => result.map(drop).map_err(unavailable),
            Err(_) => Err(unavailable("no quorum responded in time")),
        }
    }

    pub(crate) fn voters(&self) -> Voters {
        Voters::of(self.raft.server_metrics().borrow_watched().membership_config.membership())
    }

    /// A replica that has been promoted may not know it yet, but it still grants votes. A replica
    /// that returns after it was discarded finds itself as a voter in old memberships, so it is a
    /// learner until it reaches its floor. A replica whose log has diverged also counts as a
    /// learner, so that it serves no reads.
    pub(crate) fn is_learner(&self) -> bool {
        let may_lack_vote = self.is_incoming || self.id.is_meta();
        (may_lack_vote && !is_voter(&self.raft, self.me))
            || vote_floor::is_below(&self.log, self.floor)
            || self.transport.diverged.contains(self.id)
    }

    /// Whether this replica of the metadata loses its vote by an entry that is not committed yet.
    /// It may be the only survivor with that entry, so it must still campaign (Ongaro, Consensus:
    /// Bridging Theory and Practice, 2014, section 4.2.2). A replica of a shard leaves its group by
    /// that entry, and so is not sent it.
    pub(crate) fn is_outgoing_voter(&self) -> bool {
        if !self.id.is_meta() || is_voter(&self.raft, self.me) {
            return false;
        }

        let metrics = self.raft.server_metrics();
        let committed = metrics.borrow_watched().committed_membership_config.clone();
        let was_voter = committed.voter_ids().any(|id| id == self.me.0);
        was_voter && !self.transport.diverged.contains(self.id)
    }

    /// Whether a recovery has made this replica a voter before it has the log. No move wakes the
    /// group for it.
    pub(crate) fn awaits_log(&self) -> bool {
        !self.is_incoming && vote_floor::is_below(&self.log, self.floor)
    }
}

pub(crate) fn is_voter(raft: &super::Raft, node: NodeId) -> bool {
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
        while let Some((after, stage)) = next(&now, to, |node| lost.contains(&node), &[]) {
            let learners: Vec<u64> = after.non_write_voter_ids().collect();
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
        assert_eq!(after_joint[0], "Added [{1, 2, 3}] [5]");
        for steps in [after_learner, after_joint] {
            assert_eq!(steps.last().unwrap(), "Done [{1, 2, 5}] []");
        }
    }

    #[test]
    fn a_move_is_taken_back_from_any_step() {
        let back = ["Done [{1, 2, 3}] []"];
        assert_eq!(steps(&[&[1, 2, 3]], &[4], &[4], 3), back);
        assert_eq!(steps(&[&[1, 2, 3], &[1, 2, 4]], &[], &[4], 3), back);
        assert_eq!(steps(&[&[1, 2, 4]], &[], &[4], 3).last().unwrap(), back[0]);
    }

    #[test]
    fn a_node_that_gives_up_its_vote_in_the_metadata_group_stays_a_learner() {
        let sets = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
        let step = |now| next(now, 4, |node| [3, 5].contains(&node), &[1, 2, 3, 4, 5]);
        let joint = Membership::new_with_defaults(sets, [5]);
        let (done, _) = step(&joint).unwrap();
        assert_eq!(done.voter_ids().collect::<Vec<_>>(), [1, 2, 4]);
        assert_eq!(done.non_write_voter_ids().collect::<Vec<_>>(), [3, 5]);
        assert_eq!(step(&done), None);
    }
}
