//! The fixed workloads whose cost is counted, and their producer.
//!
//! Invariant: every run sends the same records to the same nodes, with the headers of an SDK. The
//! invocation id is left out: it makes the node hash the body, and valgrind lacks the processor's
//! SHA-256 instructions, so that would swamp the count. A secured node hashes the body anyway. Must
//! not know what is counted.

use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{self, Credentials};

use crate::clients::raw_http;
use crate::clusters::processes::{Cluster, ZONES};
use crate::clusters::{admin, secured};

const STREAM: &str = "cost";
const CALL_LIMIT: Duration = Duration::from_secs(120);

/// A series of waves. In a wave, every connection makes one call.
#[derive(Clone, Copy)]
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) waves: usize,
    /// They go to the three nodes in turn.
    pub(super) connections: usize,
    pub(super) shards: usize,
    pub(super) is_secured: bool,
    /// Records per call. With none, a call is a GetRecords at the tip of a shard.
    records: usize,
    /// The data of each.
    bytes: usize,
    /// The records take turns among this many partition keys.
    keys: usize,
    /// Whether every node has recently served a reader of every shard. The readers' own work is not
    /// counted.
    has_readers: bool,
}

const SEQUENTIAL: Workload = Workload {
    name: "put-record",
    waves: 192,
    connections: 1,
    shards: 32,
    is_secured: false,
    records: 1,
    bytes: 1_024,
    keys: 64,
    has_readers: false,
};
const CONCURRENT: Workload = Workload {
    name: "concurrent-4",
    waves: 6,
    connections: 256,
    shards: 4,
    keys: 256,
    ..SEQUENTIAL
};

/// Neighbors with the same shards and security share a cluster. There, each writes to all shards
/// that the one before it wrote to, which replaces its last commit notices. A node remembers its
/// readers, so the workloads with readers come last.
pub(super) const WORKLOADS: [Workload; 10] = [
    Workload { name: "put-records-one-key", waves: 16, records: 500, keys: 1, ..SEQUENTIAL },
    SEQUENTIAL,
    Workload { name: "put-records", waves: 8, records: 500, keys: 4_000, ..SEQUENTIAL },
    Workload { name: "put-record-read", has_readers: true, ..SEQUENTIAL },
    Workload { name: "empty-poll", has_readers: true, records: 0, ..SEQUENTIAL },
    Workload {
        name: "small-records",
        waves: 24,
        shards: 4,
        records: 500,
        bytes: 100,
        keys: 4_000,
        ..SEQUENTIAL
    },
    CONCURRENT,
    Workload { name: "concurrent-4-secured", is_secured: true, ..CONCURRENT },
    Workload { name: "concurrent-128", shards: 128, ..CONCURRENT },
    Workload { name: "concurrent-128-secured", shards: 128, is_secured: true, ..CONCURRENT },
];

impl Workload {
    /// Creates the stream, and waits until every shard has its preferred leader.
    pub(super) async fn create_stream(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let mut node = Connection::open(cluster, ZONES[0]).await?;
        node.call("CreateStream", json!({"StreamName": STREAM, "ShardCount": self.shards})).await?;
        admin::wait("the stream to be active", CALL_LIMIT, async || {
            let answer = node.call("DescribeStreamSummary", json!({"StreamName": STREAM})).await?;
            Ok((answer["StreamDescriptionSummary"]["StreamStatus"] == "ACTIVE").then_some(()))
        })
        .await
    }

    /// Sends a third as many waves, so that streams between nodes are open and buffers have their
    /// sizes.
    pub(super) async fn warm_up(self, cluster: &Cluster) -> anyhow::Result<Producer<'_>> {
        let mut iterators = Vec::new();
        if self.has_readers {
            for zone in ZONES {
                let mut node = Connection::open(cluster, zone).await?;
                for shard in 0..self.shards {
                    let shard = format!("shardId-{shard:012}");
                    let ask = json!({"StreamName": STREAM, "ShardId": shard, "ShardIteratorType": "LATEST"});
                    // The deadlines of a read are not slowed, so it can time out under callgrind.
                    // It is not counted.
                    let page = admin::wait("a read of the shard", CALL_LIMIT, async || {
                        let iterator = node.call("GetShardIterator", ask.clone()).await?;
                        node.call("GetRecords", iterator).await.map(Some)
                    })
                    .await?;
                    iterators.push(page["NextShardIterator"].clone());
                }
            }
        }

        let mut producer =
            Producer { workload: self, cluster, connections: Vec::new(), iterators, sent: 0 };
        for zone in ZONES.iter().cycle().take(self.connections) {
            // valgrind translates code on its first use. Within a full wave, that could outlast the
            // nodes' keep-alive.
            if [3, 32].contains(&producer.connections.len()) {
                producer.wave().await?;
            }
            producer.connections.push(Connection::open(cluster, zone).await?);
        }

        for _ in 0..self.waves.div_ceil(3) {
            producer.wave().await?;
        }
        Ok(producer)
    }
}

/// Sends the calls of one workload.
pub(super) struct Producer<'a> {
    workload: Workload,
    cluster: &'a Cluster,
    connections: Vec<Connection>,
    /// One at the tip of each shard, if the workload has readers.
    iterators: Vec<Value>,
    sent: usize,
}

impl Producer<'_> {
    /// Sends the next wave, and checks that all its records were stored.
    pub(super) async fn wave(&mut self) -> anyhow::Result<()> {
        let Workload { records, bytes, keys, connections, .. } = self.workload;
        let data = STANDARD.encode((0..bytes).map(|at| (at * 7) as u8).collect::<Vec<_>>());
        let record = |at| json!({"PartitionKey": format!("key-{}", at % keys), "Data": data});

        // Paused nodes find the whole wave in their sockets, however slowly it was sent.
        let paused = if connections > 1 { &ZONES[..] } else { &[] };
        paused.iter().try_for_each(|zone| self.cluster.pause(zone))?;
        for connection in &mut self.connections {
            let (operation, mut body) = match records {
                0 => (
                    "GetRecords",
                    json!({"ShardIterator": self.iterators[self.sent % self.iterators.len()]}),
                ),
                1 => ("PutRecord", record(self.sent)),
                _ => {
                    let all: Vec<Value> = (self.sent..self.sent + records).map(record).collect();
                    ("PutRecords", json!({"Records": all}))
                }
            };
            body["StreamName"] = STREAM.into();
            self.sent += records.max(1);
            connection.send(operation, &body.to_string()).await?;
        }
        paused.iter().try_for_each(|zone| self.cluster.resume(zone))?;

        for connection in &mut self.connections {
            let answer = connection.receive().await?;
            let stored = answer.matches("\"SequenceNumber\"").count();
            ensure!(
                stored == records,
                "a response has {stored} of {records} records: {answer:.300}"
            );
        }
        Ok(())
    }
}

/// An HTTP connection that signs its requests, with the root key if there is one.
struct Connection {
    stream: BufStream<TcpStream>,
    host: String,
    key: Credentials,
}

impl Connection {
    async fn open(cluster: &Cluster, zone: &str) -> anyhow::Result<Connection> {
        let host = cluster.kinesis(zone)?;
        let stream = TcpStream::connect(&host).await?;
        stream.set_nodelay(true)?;
        let any = Credentials { access_key_id: "test".into(), secret_access_key: "test".into() };
        let key = secured::root_key(cluster)?.unwrap_or(any);
        Ok(Connection { stream: BufStream::new(stream), host, key })
    }

    async fn call(&mut self, operation: &str, body: Value) -> anyhow::Result<Value> {
        self.send(operation, &body.to_string()).await?;
        let answer = self.receive().await.with_context(|| operation.to_owned())?;
        Ok(if answer.is_empty() { Value::Null } else { serde_json::from_str(&answer)? })
    }

    async fn send(&mut self, operation: &str, body: &str) -> anyhow::Result<()> {
        let request = hyper::Request::post(format!("http://{}/", self.host))
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("Kinesis_20131202.{operation}"));
        let mut head = request.body(())?.into_parts().0;
        let hash = sigv4::payload_hash(body.as_bytes());
        let now = Timestamp(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
        sigv4::sign(&mut head, &hash, &self.key, ("us-east-1", "kinesis"), now)?;
        let header = |name: &'static str| head.headers[name].to_str().map(|value| (name, value));
        let headers = [header("x-amz-date")?, header("authorization")?];
        let request = raw_http::kinesis_request(&self.host, operation, &headers, body);
        let write = async {
            self.stream.write_all(request.as_bytes()).await?;
            self.stream.flush().await
        };
        Ok(timeout(CALL_LIMIT, write).await.context("the node did not read a request")??)
    }

    async fn receive(&mut self) -> anyhow::Result<String> {
        timeout(CALL_LIMIT, self.read()).await.context("the node did not respond")?
    }

    async fn read(&mut self) -> anyhow::Result<String> {
        let mut status = String::new();
        self.stream.read_line(&mut status).await?;
        let mut line = String::new();
        let mut length = 0;
        while line != "\r\n" {
            line.clear();
            ensure!(self.stream.read_line(&mut line).await? > 0, "the node closed the connection");
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse()?;
            }
        }
        let mut answer = String::new();
        (&mut self.stream).take(length).read_to_string(&mut answer).await?;
        ensure!(status.starts_with("HTTP/1.1 200"), "{}: {answer:.300}", status.trim());
        Ok(answer)
    }
}
