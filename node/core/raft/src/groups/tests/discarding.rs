//! A replica that was discarded and returns.

use super::trio::{Trio, Words, collect, in_time};
use super::*;

#[tokio::test(start_paused = true)]
async fn a_replica_that_returns_empty_does_not_elect_a_peer_that_missed_its_entries() {
    in_time(async {
        let mut trio = Trio::open(GroupId(7)).await;
        trio.led_by(NodeId(3)).await;
        trio.collect(0..2).await;
        trio.hold_entries(0, true);
        collect(&trio.groups[1..], 2..4).await;
        trio.stop().await;

        let second = &trio.running[1].groups;
        second.close(trio.id).await;
        second.discard(trio.id).await.expect("discarded");
        assert_eq!(second.log(trio.id).state().last, None);
        trio.groups[1] = second.open(trio.id, Words::default(), &[]).await.expect("opens");
        tokio::time::sleep(Duration::from_secs(15)).await;
        assert_ne!(trio.leader(), Some(NodeId(1)), "it lacks two acknowledged words");

        trio.hold_entries(0, false);
        trio.start(2).await.expect("opens");
        collect(&trio.groups, 4..6).await;
    })
    .await;
}
