//! A group without timers: what it costs, and how it recovers from the faults that heartbeats would
//! otherwise repair.

use super::trio::{Trio, Words, collect, in_time, pause};
use super::*;
use crate::Inbound;
use crate::group::prevote_lock::PreVoteLock;
use crate::types::Command;

/// Longer than the lease.
const A_WHILE: Duration = Duration::from_millis(2_000);

async fn led_by_the_first() -> Trio {
    let trio = Trio::open(GroupId(6)).await;
    trio.led_by(NodeId(1)).await;
    trio.collect(0..2).await;
    trio
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        pause().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_at_rest_sends_nothing_and_keeps_its_leader() {
    in_time(async {
        let trio = led_by_the_first().await;
        let mut before = None;
        while before.replace(trio.appends()) != before {
            tokio::time::sleep(A_WHILE).await;
        }
        until(|| trio.groups.iter().all(|group| group.led_by() == Some(NodeId(1)))).await;
        trio.collect(2..3).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_is_replaced_only_when_both_followers_have_lost_it() {
    in_time(async {
        let trio = led_by_the_first().await;
        let term = trio.groups[0].status().term;
        trio.change_line(1, |line| line.deaf_to = vec![NodeId(1)]);
        until(|| trio.groups[1].led_by().is_none()).await;
        tokio::time::sleep(A_WHILE / 2).await;
        assert!(trio.groups.iter().all(|group| group.status().term == term));

        trio.change_line(2, |line| line.deaf_to = vec![NodeId(1)]);
        collect(&trio.groups[1..], 2..3).await;
    })
    .await;
}

/// A leader that cannot read its log repeats the transfer, and may be unable to send what its
/// successor lacks.
#[tokio::test(start_paused = true)]
async fn a_leader_that_repeats_a_failing_transfer_does_not_prevent_an_election() {
    in_time(async {
        let trio = led_by_the_first().await;
        (1..3).for_each(|node| trio.hold_entries(node, true));
        let old = &trio.groups[0];
        let term = old.status().term;
        let _unsent = old.propose(Bytes::from_static(b"unsent"), None).await.expect("taken");
        while trio.groups[1].status().term == term {
            old.inner.transfer_leadership(2).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        (1..3).for_each(|node| trio.hold_entries(node, false));
        trio.collect(2..3).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_closes_on_a_node_that_lives_gets_another_leader() {
    in_time(async {
        let trio = led_by_the_first().await;
        trio.running[0].groups.close(trio.id).await;
        collect(&trio.groups[1..], 2..3).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_fails_is_followed_by_an_election() {
    in_time(async {
        let mut trio = led_by_the_first().await;
        trio.stop().await;
        trio.groups[0].inner.transfer_leadership(3).await.expect("begins");
        collect(&trio.groups[1..], 2..3).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_comes_back_with_the_longest_log_is_elected_again() {
    in_time(async {
        let mut trio = led_by_the_first().await;
        trio.stop().await;
        trio.running[1].groups.close_stopped(trio.id).await;
        let known = trio.groups[0].status().last_index;
        let _alone = trio.groups[0].inner.raft.write(Command("word 002".into())).await;
        until(|| trio.groups[0].inner.log.state().last.map(|id| id.index) > known).await;
        trio.running[0].groups.close_stopped(trio.id).await;
        for node in 0..2 {
            trio.groups[node] = trio.open_at(node).await.expect("opens");
        }
        collect(&trio.groups, 3..4).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_learns_of_a_commit_whose_message_was_lost() {
    in_time(async {
        let trio = led_by_the_first().await;
        trio.change_line(2, |line| line.spoils_commits = true);
        // The third node makes the majority, so its response is there before the commit.
        trio.hold_entries(1, true);
        collect(&trio.groups[..1], 2..3).await;
        let backlog = trio.running[0].groups.transport().backlog(NodeId(3)).expect("a peer");
        until(|| !backlog.failing().is_empty()).await;
        assert!(trio.groups[2].status().committed < trio.groups[0].status().committed);
        trio.change_line(2, |line| line.spoils_commits = false);
        until(|| trio.groups[2].status().committed == trio.groups[0].status().committed).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_grants_a_pre_vote_to_one_candidate_at_a_time() {
    let mut trio = led_by_the_first().await;
    trio.stop().await;
    trio.running[0].groups.close_stopped(trio.id).await;
    let inbound = Inbound::new(trio.running[1].groups.clone(), "c".to_owned());
    let grants = async |node| {
        let question = wire::GroupVote {
            group: 6,
            vote: Some(wire::RaftVote { term: 9, node, committed: false }),
            last: Some(wire::LogId { term: 8, node, index: 100 }),
            cluster: "c".to_owned(),
            node,
            to: 2,
            ..Default::default()
        };
        inbound.pre_vote(question).await.expect("a response").granted
    };
    in_time(until(|| trio.groups[1].led_by().is_none())).await;
    in_time(async {
        while !grants(3).await {
            pause().await;
        }
        assert!(!grants(1).await);
        assert!(grants(3).await);
        while !grants(1).await {
            pause().await;
        }
    })
    .await;
}

/// Locks a replica's pre-vote for `candidate`, for longer than any test takes.
fn pre_vote_lock(group: &Group<Words>, candidate: NodeId) {
    let mut pre_vote_lock = PreVoteLock::default();
    pre_vote_lock.try_acquire(
        candidate,
        0,
        tokio::time::Instant::now() + Duration::from_secs(3_600),
    );
    *group.inner.pre_vote_lock.lock() = pre_vote_lock;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_granted_a_pre_vote_starts_an_election_only_if_it_gets_one_back() {
    in_time(async {
        let trio = led_by_the_first().await;
        let term = trio.groups[0].status().term;
        pre_vote_lock(&trio.groups[1], NodeId(1));
        pre_vote_lock(&trio.groups[2], NodeId(2));
        trio.running[0].groups.close(trio.id).await;
        tokio::time::sleep(A_WHILE).await;
        assert!(trio.groups[1..].iter().all(|group| group.status().term == term));

        pre_vote_lock(&trio.groups[1], NodeId(3));
        until(|| trio.groups[1].led_by() == Some(NodeId(3))).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_does_not_vote_in_the_place_of_another() {
    let trio = Trio::open(GroupId(6)).await;
    let inbound = Inbound::new(trio.running[0].groups.clone(), "c".to_owned());
    let vote = Some(wire::RaftVote { term: 9, node: 3, committed: false });
    let ask = |to| wire::GroupVote {
        group: 6,
        vote,
        cluster: "c".to_owned(),
        node: 3,
        to,
        ..Default::default()
    };
    let refused = inbound.vote(ask(2)).await.expect_err("it is node 1");
    assert!(refused.message().contains("not node 2"), "{refused}");
    assert!(inbound.vote(ask(1)).await.is_ok());
}
