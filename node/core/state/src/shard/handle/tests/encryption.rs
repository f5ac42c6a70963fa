//! What a shard says about its keys, through trims and restarts.

use super::*;

#[tokio::test]
async fn a_key_is_needed_until_a_later_one_is_fenced_and_its_records_are_trimmed() {
    let bench = bench(SimulatedDisk::new()).await;
    let handle = bench.open(0, &shard()).await;
    let store = async |key| put(&handle, records(&[key])).await[0].position().index;
    let needed = |handle: &Handle| [1, 2, 3].map(|epoch| handle.summary().needs_key(epoch));
    let clear = store("clear").await;
    *bench.keys.newest.lock() = (1, true);
    handle.fence(1, 1, LONG).await.expect("fenced");
    let first = store("first").await;
    *bench.keys.newest.lock() = (3, true);
    assert_eq!(needed(&handle), [true; 3], "another leader may still use any of them");
    handle.fence(3, 1, LONG).await.expect("fenced");
    let third = store("third").await;
    assert_eq!([clear, first, third].map(|at| handle.follows_fence(1, at)), [false, true, true]);
    assert!(!handle.follows_fence(4, third));
    handle.checkpoint().await.expect("a checkpoint");

    let bench = bench.restarted().await;
    let handle = bench.open(0, &shard()).await;
    assert_eq!(keys(&handle).await.0, ["clear", "first", "third"]);
    assert_eq!(needed(&handle), [true, false, true]);
    assert!(handle.summary().is_fenced(3));
    assert!(!handle.follows_fence(1, clear));
    handle.trim(first - 1, LONG).await.expect("trimmed");
    assert_eq!(needed(&handle), [true, false, true]);
    handle.trim(first, LONG).await.expect("trimmed");
    assert_eq!(needed(&handle), [false, false, true]);
}
