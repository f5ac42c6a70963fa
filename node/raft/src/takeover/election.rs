//! One attempt to become a group's leader, and what the other replicas answer to it.
//!
//! A pre-vote asks whether they miss the leader, too (Ongaro, Consensus: Bridging Theory and Practice, 2014, section
//! 9.6). Only then does the replica stand, in the way of a leader transfer, which passes openraft's lease (4.2.3).
//! Invariant: a node that alone misses a leader deposes nobody. Must not know other groups.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::{Instant, timeout, timeout_at};
use tristream_proto::domain::{GroupId, NodeId};

use crate::groups::Groups;
use crate::leader_status::Standing;
use crate::network::Connection;
use crate::peer::Peer;
use crate::types::Types;

/// Stands for election if a majority would vote for this node, and waits a while for the outcome. Once a peer has
/// refused, or a majority has agreed, the others have `pause` to answer: the next attempt is due then.
pub(super) async fn stand(groups: &Groups, id: GroupId, pause: Duration) {
    let Some(group) = groups.peer(id) else { return };
    let Standing::Unled { term, .. } = group.standing() else { return };
    // Asks even if this replica cannot stand: a leader answers the question with a heartbeat.
    tracing::debug!(group = %id, term, "requesting pre-votes");
    if !would_win(groups, id, &*group, pause).await {
        return tracing::debug!(group = %id, term, "pre-vote failed");
    }
    let is_vacant = matches!(group.standing(), Standing::Unled { term: now, .. } if now == term);
    let me = groups.me();
    if !is_vacant || groups.is_stalled() || !group.pledge().lock().give(me, term, Instant::now()) {
        return;
    }
    tracing::debug!(group = %id, term, "starting an election");
    let mut leadership = group.leadership();
    let elected = async {
        group.campaign().await?;
        let decided = leadership.wait_for(|now| {
            now.term > term && now.leader.is_some_and(|leader| leader != me || now.ready_here)
        });
        decided.await.map(drop).map_err(|error| error.to_string())
    };
    if let Ok(Err(error)) = timeout(groups.config().lease(), elected).await {
        tracing::debug!(group = %id, %error, "could not start an election");
    }
}

async fn would_win(groups: &Groups, id: GroupId, group: &dyn Peer, pause: Duration) -> bool {
    let (voters, request) = (group.voters(), group.pre_vote_request());
    let lease = groups.config().lease();
    // A replica that is empty or dormant may not know the current voters, and they may not know that it needs them.
    let (known, leader) = (voters.ids(), groups.neighbours().claimant(id));
    let asks_all = !known.contains(&groups.me()) || group.is_retired() || group.is_learner();
    let answering = groups.neighbours().iter().filter(|(node, peer)| {
        peer.signs().answers && (asks_all || known.contains(node) || leader == Some(*node))
    });
    let ask = |(to, _): (NodeId, _)| {
        let (connection, request) = (Connection::new(groups.transport().clone(), id, to), &request);
        async move {
            let answer = connection.ask_pre_vote(request, lease).await;
            (to, answer.is_ok_and(|answer| answer.vote_granted))
        }
    };
    let mut answers: FuturesUnordered<_> = answering.map(ask).collect();
    let (me, mut until, mut backers) = (groups.me(), Instant::now() + lease, Vec::new());
    let has_quorum =
        |backers: &[NodeId]| voters.is_quorum(|node| node == me || backers.contains(&node));
    // A replica without entries knows no voters and never has a quorum. It asks all the same, because that wakes dormant
    // ones. The answer of a candidate that this replica backs may free it of its pledge.
    while !has_quorum(&backers) || group.pledge().lock().excludes(me, Instant::now()) {
        let Ok(Some((peer, backs))) = timeout_at(until, answers.next()).await else { return false };
        if backs {
            backers.push(peer);
            group.pledge().lock().returned_by(peer, me);
        }
        if !backs && known.contains(&peer) || has_quorum(&backers) {
            until = until.min(Instant::now() + pause);
        }
    }
    known.contains(&me)
}

/// Answers whether a peer would get this replica's vote. Changes no vote and no log.
pub(crate) async fn answer_pre_vote(
    groups: &Groups,
    id: GroupId,
    group: Arc<dyn Peer>,
    request: VoteRequest<Types>,
) -> Result<VoteResponse<Types>, String> {
    let (candidate, theirs) = (NodeId(request.vote.leader_id().node_id), request.last_log_id);
    let mut answer = group.pre_vote(request).await?;
    // If this node leads, the peer learns of it; or this node learns that it was replaced.
    group.heartbeat();
    if misses_leader(groups, &*group) {
        let (is_complete, term) = (theirs >= answer.last_log_id, answer.vote.leader_id().term);
        answer.vote_granted =
            is_complete && group.pledge().lock().give(candidate, term, Instant::now());
        // A leader of release 0.8.0 or older that only confirms a read names no entry. In a retired group the one that
        // names none is empty, and this replica may fall dormant again before its turn comes.
        if !is_complete && (theirs.is_some() || group.is_retired()) {
            groups.news().urge(id);
        }
    }
    Ok(answer)
}

/// Whether this replica would vote for another leader.
pub(crate) fn misses_leader(groups: &Groups, group: &dyn Peer) -> bool {
    groups.news().is_attentive()
        && match group.standing() {
            Standing::Leads { .. } => group.led_by().is_none(),
            Standing::Yields | Standing::Idle | Standing::Unled { .. } => true,
            Standing::Follows { .. } | Standing::Stopped => false,
        }
}
