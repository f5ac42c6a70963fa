//! The read barrier of a new leader.

use super::trio::{Trio, collect, in_time, pause, tip};
use super::*;

/// While a new leader's first entry is not committed, the next leader's log may end before it. A
/// reader that began after it would miss records.
#[tokio::test(start_paused = true)]
async fn a_new_leader_tells_of_no_tip_before_it_is_committed() {
    in_time(async {
        let trio = Trio::open(GroupId(7)).await;
        trio.collect(0..2).await;
        let to = if trio.leader() == Some(NodeId(1)) { NodeId(2) } else { NodeId(1) };
        (0..3).for_each(|node| trio.hold_entries(node, true));
        trio.led_by(to).await;
        let leader = trio.groups.iter().find(|group| group.inner.me == to);
        let leader = leader.expect("it runs");
        while leader.status().quorum_ack_age_ms.is_none() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let barrier = leader.read_barrier(Duration::from_millis(500)).await;
        let status = leader.status();
        assert!(status.last_index > status.committed, "no other node has its first entry");
        assert!(barrier.is_err(), "{barrier:?}, and committed is {:?}", status.committed);
        (0..3).for_each(|node| trio.hold_entries(node, false));
        let (leader, barrier) = tip(&trio.groups).await;
        assert!(leader.status().committed >= Some(barrier));
        trio.collect(2..4).await;
    })
    .await;
}

/// The old leader is cut off with an entry on its way. Its read begins after the new leader has
/// acknowledged another one, and then the responses to the old entry arrive, one after the other.
#[tokio::test(start_paused = true)]
async fn a_deposed_leader_confirms_no_read_by_late_responses() {
    in_time(async {
        let trio = Trio::open(GroupId(7)).await;
        trio.led_by(NodeId(1)).await;
        trio.collect(0..2).await;
        let [old, new, third] = &trio.groups[..] else { panic!("three nodes") };
        (1..3).for_each(|node| trio.change_line(node, |line| line.mute_to = vec![NodeId(1)]));
        let known = old.status().last_index;
        let _on_its_way = old.propose(Bytes::from_static(b"word 002"), None).await.expect("taken");
        while new.status().last_index <= known || third.status().last_index <= known {
            pause().await;
        }
        let late = new.status().last_index;
        trio.change_line(0, |line| line.deaf_to = vec![NodeId(2), NodeId(3)]);
        (1..3).for_each(|node| trio.change_line(node, |line| line.deaf_to = vec![NodeId(1)]));
        new.inner.campaign().await.expect("starts an election");
        collect(&trio.groups[1..], 3..4).await;

        let responses_arrive = async {
            trio.change_line(2, |line| line.mute_to.clear());
            while old.status().committed < late {
                pause().await;
            }
            // The old leader sends the new one its commit index, and gets no response.
            pause().await;
            trio.change_line(1, |line| line.mute_to.clear());
            std::future::pending().await
        };
        let barrier = tokio::select! {
            barrier = old.read_barrier(LONG) => barrier,
            () = responses_arrive => unreachable!("it never ends"),
        };
        assert_eq!(old.watch_leader().borrow().leader, Some(NodeId(1)), "it knows no better");
        assert!(matches!(barrier, Err(ProposeError::Unavailable(_))), "{barrier:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn two_replicas_confirm_a_read_only_after_the_leader_has_committed_an_entry_of_its_own() {
    in_time(async {
        let trio = Trio::open(GroupId(7)).await;
        let all = [1, 2, 3].map(NodeId);
        trio.led_by(NodeId(1)).await;
        trio.collect(0..2).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        for node in &trio.running {
            assert_eq!(
                node.groups.pair_barrier(GroupId(7), &all).await,
                trio.groups[0].status().committed
            );
        }
        let stranger = trio.groups[0].inner.sample(NodeId(4)).await.expect("it runs");
        assert_eq!(tristream_proto::wire::AppendAnswer::from(stranger).read_index, None);

        (0..3).for_each(|node| trio.hold_entries(node, true));
        trio.led_by(NodeId(2)).await;
        for _ in 0..20 {
            pause().await;
            for node in &trio.running {
                assert_eq!(node.groups.pair_barrier(GroupId(7), &all).await, None);
            }
        }
    })
    .await;
}
