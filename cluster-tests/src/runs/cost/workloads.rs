//! The fixed workloads whose cost is counted, and their producer.
//!
//! Invariant: every run sends the same records to the same node, one call at a time on one connection, with the headers
//! of an SDK. The invocation id is left out: it makes the node hash the body, and valgrind lacks the processor's SHA-256
//! instructions, so that would swamp the count. Must not know what is counted.

use std::time::Duration;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

use crate::clients::raw_http;
use crate::clusters::admin;

const STREAM: &str = "cost";
const SHARDS: usize = 32;
const RECORD_BYTES: usize = 1_024;
const CALL_LIMIT: Duration = Duration::from_secs(120);

/// A series of equal calls.
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) calls: u32,
    /// Records per call.
    records: usize,
    /// The records take turns among this many partition keys.
    keys: usize,
    /// Whether every node has recently served a reader of every shard. The readers' own work is not counted.
    has_readers: bool,
}

/// Each writes to all shards that the one before it wrote to, which replaces its last commit notices. A node remembers
/// its readers, so the workload with readers comes last.
pub(super) const WORKLOADS: [Workload; 4] = [
    Workload { name: "put-records-one-key", calls: 16, records: 500, keys: 1, has_readers: false },
    Workload { name: "put-record", calls: 192, records: 1, keys: 64, has_readers: false },
    Workload { name: "put-records", calls: 8, records: 500, keys: 4_000, has_readers: false },
    Workload { name: "put-record-read", calls: 192, records: 1, keys: 64, has_readers: true },
];

/// Creates the stream, and waits until every shard has its preferred leader.
pub(super) async fn create_stream(nodes: &[String]) -> anyhow::Result<()> {
    call(&nodes[0], "CreateStream", json!({"StreamName": STREAM, "ShardCount": SHARDS})).await?;
    admin::wait("the stream to be active", CALL_LIMIT, async || {
        let answer =
            call(&nodes[0], "DescribeStreamSummary", json!({"StreamName": STREAM})).await?;
        Ok((answer["StreamDescriptionSummary"]["StreamStatus"] == "ACTIVE").then_some(()))
    })
    .await
}

async fn call(node: &str, operation: &str, body: Value) -> anyhow::Result<Value> {
    let answer = raw_http::kinesis(node, operation, &body, CALL_LIMIT).await?;
    ensure!(answer.status == 200, "{operation}: {}", String::from_utf8_lossy(&answer.body));
    if answer.body.is_empty() { Ok(Value::Null) } else { answer.json() }
}

impl Workload {
    /// Makes a third as many calls, so that streams between nodes are open and buffers have their sizes.
    pub(super) async fn warm_up(&self, nodes: &[String]) -> anyhow::Result<Producer<'_>> {
        for node in nodes.iter().filter(|_| self.has_readers) {
            for shard in 0..SHARDS {
                let shard = format!("shardId-{shard:012}");
                let ask =
                    json!({"StreamName": STREAM, "ShardId": shard, "ShardIteratorType": "LATEST"});
                call(node, "GetRecords", call(node, "GetShardIterator", ask).await?).await?;
            }
        }
        let connection = TcpStream::connect(&nodes[0]).await?;
        connection.set_nodelay(true)?;
        let (connection, host) = (BufStream::new(connection), nodes[0].clone());
        let mut producer = Producer { workload: self, connection, host, sent: 0 };
        for _ in 0..self.calls.div_ceil(3) {
            producer.put().await?;
        }
        Ok(producer)
    }
}

/// Sends the calls of one workload.
pub(super) struct Producer<'a> {
    workload: &'a Workload,
    connection: BufStream<TcpStream>,
    host: String,
    sent: usize,
}

impl Producer<'_> {
    /// Makes the next call, and checks that all its records were stored.
    pub(super) async fn put(&mut self) -> anyhow::Result<()> {
        let Workload { records, keys, .. } = *self.workload;
        let data = STANDARD.encode((0..RECORD_BYTES).map(|at| (at * 7) as u8).collect::<Vec<_>>());
        let record = |at| json!({"PartitionKey": format!("key-{}", at % keys), "Data": data});
        let (operation, mut body) = match records {
            1 => ("PutRecord", record(self.sent)),
            _ => {
                let all: Vec<Value> = (self.sent..self.sent + records).map(record).collect();
                ("PutRecords", json!({"Records": all}))
            }
        };
        body["StreamName"] = STREAM.into();
        self.sent += records;
        let answer = tokio::time::timeout(CALL_LIMIT, self.exchange(operation, body.to_string()));
        let answer = answer.await.with_context(|| format!("{operation} timed out"))??;
        let stored = answer.matches("\"SequenceNumber\"").count();
        ensure!(stored == records, "{operation} stored {stored} of {records}: {answer:.300}");
        Ok(())
    }

    async fn exchange(&mut self, operation: &str, body: String) -> anyhow::Result<String> {
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/kinesis/aws4_request, \
             SignedHeaders=content-type;host;x-amz-date;x-amz-target, Signature={:064}",
            0
        );
        let headers = [("x-amz-date", "20260101T000000Z"), ("authorization", &authorization)];
        let request = raw_http::kinesis_request(&self.host, operation, &headers, &body);
        self.connection.write_all(request.as_bytes()).await?;
        self.connection.flush().await?;
        let (mut line, mut length) = (String::new(), 0);
        while line != "\r\n" {
            line.clear();
            ensure!(
                self.connection.read_line(&mut line).await? > 0,
                "the node closed the connection"
            );
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
        }
        let mut answer = String::new();
        (&mut self.connection).take(length).read_to_string(&mut answer).await?;
        Ok(answer)
    }
}
