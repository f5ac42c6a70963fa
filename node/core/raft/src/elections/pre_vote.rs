//! One attempt to become a group's leader, and how the other replicas respond to its pre-vote
//! request.
//!
//! The pre-vote asks whether the other replicas have lost the leader too (Ongaro, Consensus:
//! Bridging Theory and Practice, 2014, section 9.6). Only then does the replica start an election.
//! It does so as if it were the target of a leadership transfer, so that the voters ignore
//! openraft's leader lease (section 4.2.3). Invariant: a node that is the only one to have lost
//! contact with the leader cannot depose it. Must not know other groups.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{Instant, timeout, timeout_at};
use tristream_proto::domain::{GroupId, NodeId};

use crate::group::leader_status::ReplicaState;
use crate::group::replica::Replica;
use crate::groups::Groups;
use crate::replication::ballots::{Ballot, Decision};
use crate::replication::network::Connection;
use crate::types::Types;

/// Runs a pre-vote, starts an election if that succeeds, and waits up to one lease for the outcome.
/// `pause` is the time until the next attempt is due.
pub(super) async fn try_election(groups: &Groups, id: GroupId, pause: Duration) {
    let Some(group) = groups.replica(id) else { return };
    let ReplicaState::Leaderless { term, .. } = group.replica_state() else { return };

    // Even a replica that cannot become a candidate requests pre-votes, because a leader reacts
    // with a heartbeat.
    tracing::debug!(group = %id, term, "requesting pre-votes");
    if !wins_pre_vote(groups, id, &*group, pause).await {
        return tracing::debug!(group = %id, term, "pre-vote failed");
    }

    // The pre-vote is outdated if a leader has appeared or a new term has begun in the meantime.
    let is_still_leaderless =
        matches!(group.replica_state(), ReplicaState::Leaderless { term: now, .. } if now == term);
    // A candidate must save its vote, which it cannot do while its disk is stalled.
    let can_save_vote = || !groups.is_stalled();
    // The replica must not compete with a candidate to which it has just granted a pre-vote.
    let me = groups.me();
    let acquire_lock = || group.pre_vote_lock().lock().try_acquire(me, term, Instant::now());
    if !(is_still_leaderless && can_save_vote() && acquire_lock()) {
        return;
    }

    tracing::debug!(group = %id, term, "starting an election");
    let mut leadership = group.leadership();
    let elected = async {
        group.campaign().await?;
        // The election is over once a later term has a leader. If that is this node, it must also
        // be ready to serve.
        let decided = leadership.wait_for(|now| {
            now.term > term && now.leader.is_some_and(|leader| leader != me || now.ready_here)
        });
        decided.await.map(drop).map_err(|error| error.to_string())
    };
    if let Ok(Err(error)) = timeout(groups.config().lease(), elected).await {
        tracing::debug!(group = %id, %error, "could not start an election");
    }
}

/// Requests pre-votes. Returns whether this replica may campaign, a quorum has granted its request,
/// and no other candidate holds its pre-vote lock.
async fn wins_pre_vote(groups: &Groups, id: GroupId, group: &dyn Replica, pause: Duration) -> bool {
    let voters = group.voters();
    let request = group.pre_vote_request();
    let me = groups.me();
    let lease = groups.config().lease();
    let voter_ids = voters.ids();
    let leader = groups.liveness().claimed_leader(id);
    let is_voter = voter_ids.contains(&me);

    // A replica that is empty or was dormant may not know the current voters, and they may not know
    // that it needs them, so it asks every node. An empty replica can never win, but its request
    // wakes the dormant ones.
    let asks_all = !is_voter || group.is_retired() || group.is_learner();
    // Any other replica asks the voters, and the peer that claims to lead the group.
    let is_asked = |node: NodeId| asks_all || voter_ids.contains(&node) || leader == Some(node);
    // A peer that does not respond to pulses is skipped.
    let recipients =
        groups.liveness().iter().filter(|(node, peer)| peer.health().responds && is_asked(*node));

    let ask = |(to, _): (NodeId, _)| {
        let connection = Connection::new(groups.transport().clone(), id, to);
        let request = &request;
        async move {
            let response = connection.ask_pre_vote(request, lease).await;
            (to, response.is_ok_and(|response| response.vote_granted))
        }
    };
    let mut responses: FuturesUnordered<_> = recipients.map(ask).collect();

    let mut deadline = Instant::now() + lease;
    let mut granted_by = Vec::new();
    // The replica counts its own pre-vote toward the quorum.
    let has_quorum =
        |granted_by: &[NodeId]| voters.is_quorum(|node| node == me || granted_by.contains(&node));
    // While another candidate holds the lock, a quorum is not enough. That candidate's response may
    // release the lock.
    let is_locked_out = || group.pre_vote_lock().lock().is_held_by_other(me, Instant::now());

    while !has_quorum(&granted_by) || is_locked_out() {
        let Ok(Some((peer, is_granted))) = timeout_at(deadline, responses.next()).await else {
            return false;
        };

        if is_granted {
            granted_by.push(peer);
            group.pre_vote_lock().lock().break_tie(peer, me);
        }

        // A request that fails counts as a rejection.
        let is_rejected_by_voter = !is_granted && voter_ids.contains(&peer);
        // After a rejection or a quorum, the remaining peers may respond only until the next
        // attempt is due.
        if is_rejected_by_voter || has_quorum(&granted_by) {
            deadline = deadline.min(Instant::now() + pause);
        }
    }

    is_voter || group.is_outgoing_voter()
}

/// Responds to a pre-vote request: whether the candidate would get this replica's vote. Changes no
/// vote and no log.
pub(crate) async fn handle_pre_vote(
    groups: &Groups,
    id: GroupId,
    group: Arc<dyn Replica>,
    request: VoteRequest<Types>,
) -> Result<VoteResponse<Types>, String> {
    let candidate = NodeId(request.vote.leader_id().node_id);
    let candidate_last = request.last_log_id;
    let ballot = Ballot::of(&request, true);
    let mut response = group.pre_vote(request).await?;
    let mut refusal = Decision::HasLeader;

    // If this replica is the leader, the heartbeat tells the candidate so, or reveals that this
    // replica was deposed.
    group.heartbeat();

    // openraft's decision applies unless the leader is lost. Its lease never expires in a group
    // without timers.
    if has_lost_leader(groups, &*group) {
        // The candidate's log must be at least as up to date as this replica's (the election
        // restriction).
        let is_up_to_date = candidate_last >= response.last_log_id;
        // This replica must not be supporting another candidate.
        let term = response.vote.leader_id().term;
        let acquire_lock =
            || group.pre_vote_lock().lock().try_acquire(candidate, term, Instant::now());
        response.vote_granted = is_up_to_date && acquire_lock();
        refusal = if is_up_to_date { Decision::SupportsOther } else { Decision::LogBehind };

        // An empty replica can wait for this one's turn, unless the group is retired: then this one
        // may become dormant again before that.
        let needs_leader = || candidate_last.is_some() || group.is_retired();
        // This replica has the more up-to-date log, so it starts an election without waiting for
        // its turn.
        if !is_up_to_date && needs_leader() {
            groups.events().expedite(id);
        }
    }

    let decision = if response.vote_granted { Decision::Granted } else { refusal };
    groups.transport().ballots.record(id, ballot.decided(decision, response.last_log_id));
    Ok(response)
}

/// Whether this replica has no valid leader, so that it would vote for a new one.
pub(crate) fn has_lost_leader(groups: &Groups, group: &dyn Replica) -> bool {
    // Just after this process was paused, the leader's pulses may still be waiting in its sockets.
    if !groups.liveness().can_detect_failures() {
        return false;
    }

    match group.replica_state() {
        // A leader supports a successor only once its own lease has expired.
        ReplicaState::Leader { .. } => group.led_by().is_none(),
        // The replica wants to be replaced as leader, or has no recent evidence of a leader.
        ReplicaState::SteppingDown | ReplicaState::Idle | ReplicaState::Leaderless { .. } => true,
        // A follower has recent evidence of its leader, and a stopped replica cannot vote.
        ReplicaState::Follower { .. } | ReplicaState::Stopped => false,
    }
}
