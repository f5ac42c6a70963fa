//! When a retired group ends its consensus, and when it does not.

use super::trio::{Trio, Words, in_time, pause, purge};
use super::*;

/// Longer than a replica stays awake.
const A_WHILE: Duration = Duration::from_secs(5);

async fn led_by_the_first() -> Trio {
    let trio = Trio::open(GroupId(6)).await;
    trio.led_by(NodeId(1)).await;
    trio.collect(0..2).await;
    trio
}

fn has_ended(group: &Group<Words>) -> bool {
    group.inner.has_ended.load(atomic::Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn consensus_ends_once_nobody_keeps_it_and_a_request_wakes_it() {
    in_time(async {
        let trio = led_by_the_first().await;
        let keeper = trio.groups[0].keep_awake();
        for group in &trio.groups {
            purge(group).await;
            group.retire();
        }
        tokio::time::sleep(A_WHILE).await;
        assert!(!has_ended(&trio.groups[0]));

        drop(keeper);
        while !trio.groups.iter().all(has_ended) {
            // After an election there is another entry to purge. Fails for a replica that becomes
            // dormant just now.
            let _ = futures::future::join_all(trio.groups.iter().map(|it| it.purge_trimmed(LONG)))
                .await;
            pause().await;
        }
        assert!(trio.groups.iter().all(|it| it.stopped().is_none() && it.status().is_dormant()));
        trio.groups[1].want_leader();
        assert!(trio.groups[1].is_woken());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_stays_awake_for_a_replica_that_lags() {
    in_time(async {
        let mut trio = led_by_the_first().await;
        trio.stop().await;
        trio.collect(2..3).await;
        for group in &trio.groups {
            purge(group).await;
            group.retire();
        }
        tokio::time::sleep(A_WHILE).await;
        assert!(!trio.groups[0].inner.is_dormant());
    })
    .await;
}
