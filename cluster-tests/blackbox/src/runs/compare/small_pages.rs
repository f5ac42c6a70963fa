//! Times GetRecords with a small limit, of records that were put singly and are in no cache.

use std::time::Duration;

use anyhow::ensure;
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_raw_http as raw_http;

use super::timing::{Timing, field};
use super::{Figures, SETUP_LIMIT};
use crate::clusters::processes::{Cluster, ZONES};
use crate::command;

const CALL_LIMIT: Duration = Duration::from_secs(10);
const PAGE_RECORDS: usize = 10;
const OLD_RECORD_BYTES: usize = 1_000;

pub(super) async fn measure(cluster: &mut Cluster, records: u32) -> anyhow::Result<Figures> {
    let mut create = cluster.tristream("stream create s --shards 1 --wait");
    command::stdout(&mut create, SETUP_LIMIT).await?;

    let data = "A".repeat(OLD_RECORD_BYTES.div_ceil(3) * 4);
    for _ in 0..records {
        let put = json!({"StreamName": "s", "PartitionKey": "k", "Data": data});
        call(cluster, "PutRecord", put).await?;
    }

    // A restart empties the caches of the logs.
    cluster.stop().await?;
    cluster.up().await?;
    let oldest = json!({
        "StreamName": "s", "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON"
    });
    let mut iterator = call(cluster, "GetShardIterator", oldest).await?["ShardIterator"].take();

    let read_before = bytes_read(cluster)?;
    let begun = Instant::now();
    let mut left = records as usize;
    while left > 0 {
        ensure!(begun.elapsed() < SETUP_LIMIT, "{left} records were not read");
        let request = json!({"ShardIterator": iterator, "Limit": PAGE_RECORDS});
        let mut page = call(cluster, "GetRecords", request).await?;
        left = left.saturating_sub(page["Records"].as_array().map_or(0, Vec::len));
        iterator = page["NextShardIterator"].take();
    }

    let figures = Timing { took: begun.elapsed(), memory_mib: 0.0 }.figures(records);
    let read = (bytes_read(cluster)? - read_before) as f64;
    let read_per_returned = read / (f64::from(records) * OLD_RECORD_BYTES as f64);
    Ok(Figures { read_per_returned, ..figures })
}

/// What the nodes have read from files so far.
fn bytes_read(cluster: &Cluster) -> anyhow::Result<u64> {
    let of_node =
        |zone| field(&format!("/proc/{}/io", cluster.pid(zone)?.as_raw_nonzero()), "rchar:");
    ZONES.into_iter().map(of_node).sum()
}

async fn call(cluster: &Cluster, operation: &str, body: Value) -> anyhow::Result<Value> {
    let response =
        raw_http::kinesis(&cluster.kinesis(ZONES[0])?, operation, &body, CALL_LIMIT).await?;
    ensure!(response.status == 200, "{operation} failed: {response:?}");
    response.json()
}
