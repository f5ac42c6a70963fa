//! Entries that are damaged on one of three nodes, and purged by the two others.

use super::trio::{Trio, collect, in_time, purge};
use super::*;

/// Which nodes have purged the log.
#[derive(Clone, Copy, PartialEq)]
enum PurgedBy {
    TheOthers,
    Itself,
    All,
}

/// Damages the third node's disk while that node is down and the others continue. Then the node
/// must open the group at the first or second attempt, and get all entries.
async fn comes_back(id: GroupId, purged: PurgedBy, corrupted: &str) {
    let mut trio = Trio::open(id).await;
    trio.collect(0..8).await;
    if purged != PurgedBy::TheOthers {
        purge(&trio.groups[2]).await;
    }
    trio.stop().await;
    trio.collect(8..12).await;
    if purged != PurgedBy::Itself {
        trio.others_purge().await;
    }
    trio.collect(12..14).await;

    corrupt(&trio.seats[2].disk, corrupted).await;
    let mut opened = trio.start(2).await;
    if opened.is_err() && !id.is_meta() {
        opened = trio.open_at(2).await.map(|group| trio.groups.push(group));
    }
    opened.unwrap_or_else(|error| panic!("{corrupted} is damaged: {error:#}"));
    trio.collect(14..16).await;
    let groups = &trio.groups;
    assert!(groups[2].purged() >= groups[0].purged().min(groups[1].purged()));
    assert!(!groups[2].inner.log.is_damaged());
    // And once more, from the log that it has since then.
    trio.stop().await;
    trio.start(2).await.expect("opens");
    trio.collect(16..17).await;
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_is_damaged_before_it_is_applied_need_not_be_held_by_anyone() {
    in_time(comes_back(GroupId(7), PurgedBy::TheOthers, "word 003")).await;
}

#[tokio::test(start_paused = true)]
async fn nor_need_it_in_the_metadata_group_which_opens_at_once() {
    in_time(comes_back(GroupId::META, PurgedBy::TheOthers, "word 003")).await;
}

#[tokio::test(start_paused = true)]
async fn a_purged_log_whose_checkpoint_is_damaged_begins_at_a_peers() {
    in_time(comes_back(GroupId(7), PurgedBy::All, "collected:")).await;
}

#[tokio::test(start_paused = true)]
async fn so_does_that_of_the_metadata_group() {
    in_time(comes_back(GroupId::META, PurgedBy::All, "collected:")).await;
}

#[tokio::test(start_paused = true)]
async fn peers_that_are_not_purged_as_far_take_one_if_nothing_is_retained() {
    in_time(comes_back(GroupId(7), PurgedBy::Itself, "collected:")).await;
}

/// The replicas of a shard take their checkpoints at different entries, so no peer may have one
/// between this replica's purge point and the trim point. One peer must be enough, because the
/// other one may have lost its disk.
#[tokio::test(start_paused = true)]
async fn a_lost_checkpoint_is_rebuilt_from_the_log_of_one_peer() {
    // The peer's checkpoint, by the words that it covers, and whether the peer has purged its log
    // up to there.
    let peers = [(None, false), (Some(3), false), (Some(3), true), (Some(69), true)];
    for (checkpoint, is_purged) in peers {
        in_time(async {
            let mut trio = Trio::open(GroupId(7)).await;
            trio.collect(0..checkpoint.unwrap_or(0)).await;
            match (checkpoint, is_purged) {
                (None, _) => {}
                (Some(_), false) => trio.groups[0].checkpoint().await.expect("taken"),
                (Some(_), true) => purge(&trio.groups[0]).await,
            }
            // More than one request fetches.
            trio.collect(checkpoint.unwrap_or(0)..70).await;
            purge(&trio.groups[2]).await;
            let purged = trio.groups[2].purged();
            trio.collect(70..75).await;
            trio.groups[0].amend(|words| words.retained_from = purged.map(|index| index + 2));
            trio.groups[0].checkpoint().await.expect("taken");
            trio.stop().await;
            trio.stop().await;

            corrupt(&trio.seats[2].disk, "collected:").await;
            trio.running.push(trio.seats[2].run().await);
            let opened = trio.open_at(1).await;
            trio.groups.push(opened.unwrap_or_else(|error| panic!("{checkpoint:?}: {error:#}")));
            trio.collect(75..77).await;
            assert_eq!(trio.groups[1].purged(), purged, "it keeps every retained entry");
        })
        .await;
    }
}

/// A new leader finds the end of its followers' logs without sending them entries that they have
/// purged.
#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_read_what_its_followers_have_purged_still_commits() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.third_restarts().await;
        trio.others_purge().await;
        trio.start(2).await.expect("opens");
        trio.collect(16..18).await;
        trio.words_rot_on_the_third().await;
        trio.led_by(NodeId(3)).await;
        trio.collect(18..20).await;
        assert_eq!(trio.leader(), Some(NodeId(3)));
    })
    .await;
}

/// One follower has purged what the leader cannot read; the other one never had it, and needs it.
#[tokio::test(start_paused = true)]
async fn a_leader_steps_down_if_it_cannot_read_what_one_follower_has_purged_and_the_other_lacks() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.collect(0..8).await;
        trio.led_by(NodeId(3)).await;
        trio.hold_entries(0, true);
        collect(&trio.groups[1..], 8..16).await;
        purge(&trio.groups[1]).await;
        // It does not read the entries that the checkpoint covers when it opens.
        trio.groups[2].checkpoint().await.expect("taken");
        trio.stop().await;
        trio.start(2).await.expect("opens");
        trio.led_by(NodeId(3)).await;
        trio.words_rot_on_the_third().await;
        let committed = trio.groups[2].inner.log.state().committed;
        let would = |node: usize| trio.groups[node].inner.may_take_over(committed);
        assert_eq!((would(0), would(1)), (false, true), "who lacks entries is not elected");
        // Entries that it read earlier may be in flight; they are held until it reads again.
        trio.third_meets_damage().await;
        trio.hold_entries(0, false);
        trio.collect(16..18).await;
        assert_eq!(trio.leader(), Some(NodeId(2)));
    })
    .await;
}

/// The followers have all entries that are damaged.
#[tokio::test(start_paused = true)]
async fn a_leader_that_has_sent_what_it_cannot_read_any_more_leads_on() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.third_restarts().await;
        trio.start(2).await.expect("opens");
        trio.led_by(NodeId(3)).await;
        trio.collect(16..18).await;
        trio.others_purge().await;
        trio.words_rot_on_the_third().await;
        trio.third_notices().await;
        // Long enough for a round of repair.
        tokio::time::sleep(3 * crate::groups::background_repair::INTERVAL).await;
        assert!(
            !trio.groups[2].inner.is_resigning.load(std::sync::atomic::Ordering::Relaxed),
            "it leads on"
        );
        trio.collect(18..20).await;
    })
    .await;
}

/// A leader that has begun a transfer takes no more proposals, so it asks first.
#[tokio::test(start_paused = true)]
async fn nothing_is_handed_to_a_node_that_cannot_read_its_log() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.third_restarts().await;
        trio.others_purge().await;
        trio.start(2).await.expect("opens");
        trio.led_by(NodeId(1)).await;
        trio.collect(16..18).await;
        trio.words_rot_on_the_third().await;
        trio.third_notices().await;
        // Only the first and the third node can be elected.
        trio.groups.remove(1);
        let second = trio.running.remove(1);
        trio.seats[1].stop(second).await;
        let refused = trio.running[0].groups.transfer_leadership(trio.id, NodeId(3)).await;
        assert!(refused.is_err());
        trio.collect(18..20).await;
    })
    .await;
}
