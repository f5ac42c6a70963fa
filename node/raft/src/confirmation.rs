//! Confirms for a read barrier that this node still leads, by asking the followers whom they follow.
//!
//! Invariant: no later leader had been elected when the question was asked. For a later leader needs the vote of a
//! majority, and so of one of the nodes that still named this one. Must not know what is read.
//!
//! From 0.10.2 on, openraft does this reliably by itself (`Group::confirmed_index`), and this module may go.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::raft::VoteRequest;
use tristream_boxed::boxed;

use super::group::Inner;
use super::network::Connection;
use super::types::{LeaderId, RaftVote};

/// How long a follower may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the followers that make up a majority have to themselves before the others are asked, too.
const OTHERS_AFTER: Duration = Duration::from_millis(20);

impl Inner {
    /// Whether a majority has `leader`, which is this node, as its newest leader. This node itself had it when the
    /// caller learnt of it.
    ///
    /// Asks as few followers as make up a majority, first those that answered last: so a read costs one small request
    /// in a group of three, and none to a node that is down. The question is a pre-vote, which every version answers
    /// with its own vote, at once and without a change.
    #[boxed]
    pub(super) async fn is_followed(&self, leader: LeaderId) -> bool {
        let (voters, silent_ms) = (self.voters(), self.status().silent_ms);
        let silence = |node| {
            let heard = silent_ms.iter().find(|(other, _)| *other == node);
            heard.and_then(|(_, silent)| *silent).unwrap_or(u64::MAX)
        };
        let mut others: Vec<_> = voters.ids().into_iter().filter(|node| *node != self.me).collect();
        others.sort_by_key(|node| silence(*node));
        let is_quorum =
            |nodes: &[_]| voters.is_quorum(|node| node == self.me || nodes.contains(&node));
        let needed = (0..others.len()).take_while(|count| !is_quorum(&others[..*count])).count();

        let question = VoteRequest::new(RaftVote::new(leader.term, leader.node_id), None);
        let asked = others.into_iter().enumerate().map(|(turn, node)| {
            let connection = Connection::new(self.transport.clone(), self.id, node);
            let question = &question;
            async move {
                if turn >= needed {
                    tokio::time::sleep(OTHERS_AFTER).await;
                }
                let answer = connection.ask_pre_vote(question, ANSWER_TIMEOUT).await;
                answer.is_ok_and(|answer| *answer.vote.leader_id() == leader).then_some(node)
            }
        });
        let (mut answers, mut followers) = (asked.collect::<FuturesUnordered<_>>(), Vec::new());
        while !is_quorum(&followers) {
            let Some(follower) = answers.next().await else { return false };
            followers.extend(follower);
        }
        true
    }
}
