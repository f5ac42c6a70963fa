//! What happens when the group of a shard stops.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;
use tristream_proto::domain::{PartitionKey, Record, RecordPosition};
use tristream_state::shard::Handle;

use super::testing::{LONG, SHARD, bench, stop};

async fn put(shard: &Handle, text: &str) {
    let record = Record {
        partition_key: PartitionKey::new(text).expect("a legal key"),
        explicit_hash_key: None,
        origin: None,
        data: Bytes::new(),
    };
    shard.append(vec![record], LONG).await.expect("stored");
}

async fn keys(shard: &Handle) -> Vec<String> {
    let page = shard.read(RecordPosition::default(), 100, usize::MAX).await.expect("readable");
    page.records.iter().map(|record| record.partition_key.as_str().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_group_that_has_stopped_is_opened_again() {
    let bench = bench().await;
    for round in 0..3 {
        let shard = bench.leader().await;
        put(&shard, &round.to_string()).await;
        stop(&shard).await;
        timeout(LONG, shard.closed()).await.expect("it is not opened again");
    }
    let shard = timeout(LONG, bench.leader()).await.expect("it does not lead again");
    put(&shard, "3").await;
    assert_eq!(keys(&shard).await, ["0", "1", "2", "3"]);
    assert_eq!(bench.groups.warnings().texts(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_cannot_be_opened_again_serves_old_records_and_leaves_the_node_alone() {
    let bench = bench().await;
    let shard = bench.leader().await;
    put(&shard, "0").await;
    shard.propose_raw(Bytes::from_static(b"\xffno command")).await;
    timeout(LONG, shard.closed()).await.expect("nobody tries to open it again");
    let failure = timeout(Duration::from_secs(1_200), bench.tasks.failure()).await;
    assert!(failure.is_err(), "one shard took the node with it: {failure:?}");
    assert!(bench.groups.status(SHARD).is_none(), "it runs, although it cannot apply its log");
    let warnings = bench.groups.warnings().texts().concat();
    assert!(warnings.contains(&format!("the replica of group {SHARD} has stopped")), "{warnings}");
    let shard = bench.shards.get(SHARD).expect("it can still be read");
    assert_eq!(keys(&shard).await, ["0"]);
}
