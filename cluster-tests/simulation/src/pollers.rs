//! Readers that stay in one zone, and poll the stream's first shards so often that they meet every change of leader.
//!
//! They note only the tips that they are told of, and end at a shard's end or a refusal. Must not know faults.

use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;
use tristream_checker::history::Tip;

use super::board::{Board, Phase};
use super::kinesis::{answered, call, position};
use super::names::AZS;

const SHARDS: usize = 6;
const PAUSE: Duration = Duration::from_millis(20);

pub(super) async fn run(board: Arc<Board>) -> turmoil::Result {
    board.reached(Phase::Storm).await;
    let poller = |at| poll(at / SHARDS, format!("shardId-{:012}", at % SHARDS), &board);
    try_join_all((0..AZS.len() * SHARDS).map(poller)).await?;
    Ok(())
}

async fn poll(zone: usize, shard: String, board: &Board) -> anyhow::Result<()> {
    let oldest = json!({ "StreamName": board.stream.as_str(), "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
    let Ok(Some(mut request)) = answered(call(zone, "GetShardIterator", &oldest, None).await)
    else {
        return Ok(());
    };
    let mut upto = None;
    while board.phase() == Phase::Storm && request["ShardIterator"].is_string() {
        sleep(PAUSE).await;
        let asked = board.with_history(|history| history.events().len());
        let Ok(page) = answered(call(zone, "GetRecords", &request, None).await) else { break };
        let Some(page) = page else { continue };
        if let Some(last) = page["Records"].as_array().and_then(|all| all.last()) {
            upto = Some(position(Some(&shard), last)?.number);
        }
        if page["MillisBehindLatest"] == 0 {
            board.note_tip(Tip {
                reader: "poller",
                shard: shard.clone(),
                asked,
                upto: upto.clone(),
            });
        }
        request["ShardIterator"] = page["NextShardIterator"].clone();
    }
    Ok(())
}
