//! Groups that are closed and opened again while their node runs.

use std::pin::pin;

use tristream_log::{Entry, EntryKind};

use super::trio::{Trio, in_time, tip};
use super::*;

/// Consensus takes all that it finds in the log as durable, and would tell the leader so.
#[tokio::test(start_paused = true)]
async fn a_group_opens_only_when_its_log_is_durable() {
    let disk = SimulatedDisk::new();
    let tasks = Tasks::new();
    let id = GroupId(7);
    let groups = groups_on(&disk, &tasks).await;
    let group = groups.open(id, Counter::default(), &[NodeId(1)]).await.expect("opens");
    group.watch_leader().wait_for(|now| now.ready_here).await.expect("leads");
    groups.close_stopped(id).await;

    disk.hold_syncs();
    let last = groups.log(id).state().last.expect("the leader's first entry");
    let next = EntryId { index: last.index + 1, ..last };
    let kind = EntryKind::Command;
    let payload = Bytes::from_static(b"one");
    let entry = Entry { id: next, kind, stamp_ms: 0, payload };
    groups.log(id).append(vec![entry], Box::new(|_| {})).await.expect("taken");
    let mut opens = pin!(groups.open(id, Counter::default(), &[]));
    // Time passes only when nothing else can happen.
    let early = tokio::time::timeout(LONG, &mut opens).await;
    assert!(early.is_err(), "its last entry is not on disk yet");
    disk.release_syncs();
    let group = opens.await.expect("opens");
    assert_eq!(group.inner.log.durable(), Some(next.index));
}

/// The leader's session leads to the old group, which no longer responds.
#[tokio::test(start_paused = true)]
async fn a_replica_that_is_opened_again_gets_the_next_entry() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.collect(0..4).await;
        let (leader, _) = tip(&trio.groups).await;
        let leader = leader.inner.me;
        let follower = (0..3).find(|&node| trio.groups[node].inner.me != leader).expect("two");
        trio.running[follower].groups.close_stopped(trio.id).await;
        trio.groups[follower] = trio.open_at(follower).await.expect("opens");
        trio.collect(4..5).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_stopped_leaves_little_to_apply_again() {
    in_time(async {
        let mut trio = Trio::open(GroupId(6)).await;
        let at = loop {
            let (leader, _) = tip(&trio.groups).await;
            let proposed = leader.propose(vec![b'x'; 300 << 10].into(), None).await;
            if let Ok((at, ())) = proposed.expect("taken").await {
                break Some(at.index);
            }
        };
        trio.groups[2].applied().wait_for(|applied| *applied >= at).await.expect("open");
        assert_eq!(trio.groups[2].checkpointed(), None);
        trio.stop().await;
        trio.start(2).await.expect("opens");
        assert!(trio.groups[2].checkpointed() >= at);
    })
    .await;
}
