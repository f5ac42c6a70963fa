//! Requests that have the same call ID, and each say that they are the first attempt.

use super::*;
use crate::shard::testing::first_sent;

/// The positions of a put that needs no entry.
async fn answered(bench: &Bench, put: Vec<Record>) -> Vec<(u64, u32)> {
    let positions = places(bench.send_within(put, LONG)).await;
    assert!(bench.group.script.lock().proposed.is_empty());
    positions
}

#[tokio::test]
async fn each_first_attempt_is_stored_once() {
    let bench = bench(leading(1, true));
    for (mark, index) in [(1, 3), (2, 4), (3, 5)] {
        let put = bench.send(first_sent(7, mark, &[0, 1])).await;
        bench.proposed().await.land(index);
        assert_eq!(places(put).await, [(index, 0), (index, 1)]);
    }

    for (mark, index) in [(1, 3), (2, 4), (3, 5)] {
        assert_eq!(answered(&bench, first_sent(7, mark, &[1])).await, [(index, 1)]);
    }
    assert_eq!(answered(&bench, sent(7, &[0])).await, [(3, 0)], "a client's retry");
    assert_eq!(bench.held(), 0);
}

#[tokio::test]
async fn a_first_attempt_is_stored_after_another_one_that_is_in_flight() {
    let bench = bench(leading(1, true));
    let first = bench.send(first_sent(7, 1, &[0])).await;
    let proposed = bench.proposed().await;
    let second = bench.send(first_sent(7, 2, &[0])).await;
    bench.settle().await;

    proposed.land(3);
    bench.proposed().await.land(4);
    assert_eq!(places(first).await, [(3, 0)]);
    assert_eq!(places(second).await, [(4, 0)]);
}

#[tokio::test]
async fn only_one_first_attempt_is_the_original_of_a_retry() {
    let bench = bench(leading(1, true));
    let retry = bench.send(sent(7, &[0])).await;
    bench.proposed().await.land(3);
    assert_eq!(places(retry).await, [(3, 0)]);

    let original = bench.send(first_sent(7, 1, &[0])).await;
    let claim = bench.proposed().await;
    assert!(matches!(claim.outline(), Outline::Claim(_)));
    let copy = bench.send(first_sent(7, 2, &[0])).await;
    bench.proposed().await.land(4);
    claim.land(5);

    // The log has put the claim of the second request first.
    bench.proposed().await.land(6);
    assert_eq!(places(copy).await, [(3, 0)]);
    assert_eq!(places(original).await, [(6, 0)]);
    assert_eq!(bench.held(), 0);
}

#[tokio::test]
async fn what_a_retry_has_added_belongs_to_the_first_attempt_of_its_call() {
    let bench = bench(leading(1, true));
    let original = bench.send(first_sent(7, 1, &[0])).await;
    bench.proposed().await.land(3);
    places(original).await;
    let retry = bench.send(sent(7, &[0, 1])).await;
    bench.proposed().await.land(4);
    places(retry).await;

    let copy = bench.send(first_sent(7, 2, &[0, 1])).await;
    bench.proposed().await.land(5);
    assert_eq!(places(copy).await, [(5, 0), (5, 1)]);
    assert_eq!(answered(&bench, first_sent(7, 1, &[0, 1])).await, [(3, 0), (4, 0)]);
}

/// Raft refuses proposals like this while its leader transfers the leadership.
#[tokio::test]
async fn a_refused_claim_is_not_proposed_again() {
    let bench = bench(leading(1, true));
    let retry = bench.send(sent(7, &[0])).await;
    bench.proposed().await.land(3);
    places(retry).await;

    let leader = Some(NodeId(2));
    let original = bench.send(first_sent(7, 1, &[0])).await;
    bench.proposed().await.fail(ProposeError::NotLeader { leader });
    bench.settle().await;

    assert!(bench.group.script.lock().proposed.is_empty());
    assert_eq!(original.await.unwrap(), Err(AppendError::NotLeader { leader }));
    assert_eq!(bench.held(), 0);
}
