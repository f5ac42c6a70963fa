//! The clients of the phase with lasting faults. Each stays on one node, as an SDK does, and uses
//! every service once.
//!
//! They have their own stream, table and queue, so they add nothing to the history. Must not know
//! faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tristream_proto::domain::limits;
use tristream_raw_http::event_stream::{Answer, subscribe};
use tristream_raw_http::{dynamodb_over, exchange, kinesis_over};
use turmoil::net::TcpStream;

use super::board::{Board, Phase};
use super::kinesis::STALE;
use super::names::{kinesis_address, name};
use super::receivers::active_queue;

const NAME: &str = "probes";
const STREAM_ARN: &str = "arn:aws:kinesis:us-east-1:000000000000:stream/probes";
/// The queue counts toward the stream's limit of consumers.
const CONSUMERS_MAX: usize = limits::CONSUMERS_MAX - 1;
/// A record takes several packets, so that a link must carry more than pulses.
const RECORD_BYTES: usize = 9_000;
const PAUSE: Duration = Duration::from_millis(200);
/// How long a health check or a connection may take, and how long a call.
const CHECK_PATIENCE: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(7);

const METADATA: &str = "a change of tags";
const SHARDS: &str = "a put, a read and a subscription on each shard";
const TABLE: &str = "a write and a read of a table";
const QUEUE: &str = "a record from a queue";

/// What the clients tell the run. It is empty before and after the phase.
#[derive(Default)]
pub(super) struct Probes(Mutex<BTreeMap<usize, Seen>>);

struct Seen {
    healthy_at: Option<u64>,
    /// What the client has yet to achieve, each with its last error.
    missing: BTreeMap<&'static str, String>,
}

impl Probes {
    /// Starts a client for each of these nodes.
    pub(super) fn begin(&self, nodes: impl Iterator<Item = usize>) {
        let missing = [METADATA, SHARDS, TABLE, QUEUE].map(|what| (what, "no response".to_owned()));
        let seen = |node| (node, Seen { healthy_at: None, missing: missing.clone().into() });
        *self.0.lock() = nodes.map(seen).collect();
    }

    /// Stops all clients.
    pub(super) fn end(&self) {
        self.0.lock().clear();
    }

    /// When the node's last health check was sent, in ms, if the node passed it.
    pub(super) fn healthy_at(&self, node: usize) -> Option<u64> {
        self.with(node, |seen| seen.healthy_at).flatten()
    }

    pub(super) fn is_served(&self, node: usize) -> bool {
        self.with(node, |seen| seen.missing.is_empty()) == Some(true)
    }

    /// What the node's client has yet to achieve, in words.
    pub(super) fn missing(&self, node: usize) -> String {
        self.with(node, |seen| format!("{:?}", seen.missing)).unwrap_or_default()
    }

    fn with<T>(&self, node: usize, work: impl FnOnce(&mut Seen) -> T) -> Option<T> {
        self.0.lock().get_mut(&node).map(work)
    }
}

/// Creates the stream early, so that its shards have leaders before the last faults come. Then runs
/// the clients.
pub(super) async fn run(probes: Arc<Probes>, board: Arc<Board>) -> turmoil::Result {
    board.reached(Phase::Storm).await;
    let _ = Client { node: 0, probes: &probes }.create_stream().await;
    while probes.0.lock().is_empty() && board.phase() == Phase::Storm {
        sleep(Duration::from_millis(20)).await;
    }
    let nodes: Vec<usize> = probes.0.lock().keys().copied().collect();
    tokio::select! {
        biased;
        () = board.reached(Phase::Calm) => {}
        _ = join_all(nodes.into_iter().map(|node| Client { node, probes: &probes }.run())) => {}
    }
    Ok(())
}

struct Client<'a> {
    node: usize,
    probes: &'a Probes,
}

impl Client<'_> {
    async fn run(self) {
        let services = async {
            tokio::join!(
                self.insist(METADATA, async || self.change_tags().await),
                self.insist(SHARDS, async || self.use_shards().await),
                self.insist(TABLE, async || self.use_table().await),
                self.insist(QUEUE, async || self.use_queue().await),
            )
        };
        tokio::select! {
            biased;
            _ = services => {}
            () = self.watch_health() => {}
        }
    }

    async fn insist(&self, what: &'static str, attempt: impl AsyncFn() -> anyhow::Result<()>) {
        while let Err(error) = attempt().await {
            let error = format!("{error:#}");
            tracing::info!(node = name(self.node), what, error, "a probe failed");
            self.probes.with(self.node, |seen| seen.missing.insert(what, error));
            sleep(PAUSE).await;
        }
        self.probes.with(self.node, |seen| seen.missing.remove(what));
    }

    async fn watch_health(&self) {
        let check = async || {
            let (connection, address) = self.connect().await?;
            exchange(connection, &address, "GET", "/readyz?node", &[], b"").await
        };
        loop {
            let sent = turmoil::sim_elapsed().unwrap_or_default().as_millis() as u64;
            let response = timeout(CHECK_PATIENCE, check()).await;
            let is_healthy = matches!(response, Ok(Ok(raw)) if raw.starts_with(b"HTTP/1.1 200"));
            self.probes.with(self.node, |seen| seen.healthy_at = is_healthy.then_some(sent));
            sleep(PAUSE).await;
        }
    }

    async fn connect(&self) -> anyhow::Result<(TcpStream, String)> {
        let address = kinesis_address(self.node);
        Ok((timeout(CHECK_PATIENCE, TcpStream::connect(address.as_str())).await??, address))
    }

    /// The body of a successful response that is not stale.
    async fn call(&self, operation: &str, body: Value) -> anyhow::Result<Value> {
        let (connection, address) = self.connect().await?;
        let invocation = format!("{}-{operation}-{:?}", self.node, turmoil::sim_elapsed());
        let call = async {
            if body["TableName"].is_string() {
                dynamodb_over(connection, &address, operation, &body, &invocation).await
            } else {
                kinesis_over(connection, &address, operation, &body, None).await
            }
        };
        let response = timeout(PATIENCE, call).await.context(operation.to_owned())??;
        let text = String::from_utf8_lossy(&response.body);
        ensure!(response.status == 200, "{operation} returned {}: {text}", response.status);
        ensure!(response.header(STALE).is_none(), "{operation} returned a stale response");
        Ok(response.json().unwrap_or_default())
    }

    async fn create_stream(&self) -> anyhow::Result<Value> {
        let mode = json!({ "StreamMode": "ON_DEMAND" });
        self.call("CreateStream", json!({ "StreamName": NAME, "StreamModeDetails": mode })).await
    }

    /// Here and below, a creation fails once any client has succeeded with it, so only the later
    /// calls count.
    async fn change_tags(&self) -> anyhow::Result<()> {
        let _ = self.create_stream().await;
        let tags = json!({ "StreamName": NAME, "Tags": { name(self.node): "served" } });
        self.call("AddTagsToStream", tags).await.map(drop)
    }

    async fn use_shards(&self) -> anyhow::Result<()> {
        let consumer = format!("consumer-{}", self.node % CONSUMERS_MAX);
        let consumer = json!({ "StreamARN": STREAM_ARN, "ConsumerName": consumer });
        let registered = self.call("RegisterStreamConsumer", consumer.clone()).await;
        let described = self.call("DescribeStreamConsumer", consumer).await;
        let consumer = described.map_err(|error| match registered {
            Ok(_) => error,
            Err(cause) => cause.context(error),
        })?;
        let open = json!({ "StreamName": NAME, "ShardFilter": { "Type": "AT_LATEST" } });
        let listed = self.call("ListShards", open).await?;
        let shards =
            listed["Shards"].as_array().filter(|it| !it.is_empty()).context("no shards")?;
        let consumer = &consumer["ConsumerDescription"]["ConsumerARN"];
        try_join_all(shards.iter().map(|shard| self.use_shard(shard, consumer))).await.map(drop)
    }

    async fn use_shard(&self, shard: &Value, consumer: &Value) -> anyhow::Result<()> {
        let id = &shard["ShardId"];
        let latest = json!({ "StreamName": NAME, "ShardId": id, "ShardIteratorType": "LATEST" });
        let iterator = self.call("GetShardIterator", latest).await?;
        let number = &self.put(&shard["HashKeyRange"]["StartingHashKey"]).await?["SequenceNumber"];
        let has_it = |page: &Value| {
            page["Records"]
                .as_array()
                .into_iter()
                .flatten()
                .any(|it| it["SequenceNumber"] == *number)
        };
        let mut page = self.call("GetRecords", iterator).await?;
        while !has_it(&page) {
            ensure!(page["Records"][0].is_object(), "{id} lacks the record that was put");
            page = self
                .call("GetRecords", json!({ "ShardIterator": page["NextShardIterator"] }))
                .await?;
        }

        let from = json!({ "Type": "AT_SEQUENCE_NUMBER", "SequenceNumber": number });
        let input = json!({ "ConsumerARN": consumer, "ShardId": id, "StartingPosition": from });
        let (connection, address) = self.connect().await?;
        let pushed = async {
            let mut events = match subscribe(connection, &address, &input).await? {
                Answer::Begun(events) => events,
                Answer::Refused(status, why) => bail!("SubscribeToShard returned {status}: {why}"),
            };
            while !has_it(&events.next().await?.context("the subscription ended")?.payload) {}
            Ok(())
        };
        timeout(PATIENCE, pushed).await.context("SubscribeToShard")?
    }

    async fn put(&self, hash: &Value) -> anyhow::Result<Value> {
        let data = "eHh4".repeat(RECORD_BYTES / 3);
        let record = json!({ "StreamName": NAME, "PartitionKey": "k", "ExplicitHashKey": hash, "Data": data });
        self.call("PutRecord", record).await
    }

    async fn use_table(&self) -> anyhow::Result<()> {
        let table = json!({
            "TableName": NAME,
            "BillingMode": "PAY_PER_REQUEST",
            "AttributeDefinitions": [{ "AttributeName": "node", "AttributeType": "S" }],
            "KeySchema": [{ "AttributeName": "node", "KeyType": "HASH" }],
        });
        let _ = self.call("CreateTable", table).await;
        let item = json!({ "node": { "S": name(self.node) } });
        self.call("PutItem", json!({ "TableName": NAME, "Item": item })).await?;
        let read = json!({ "TableName": NAME, "Key": item, "ConsistentRead": true });
        ensure!(self.call("GetItem", read).await?["Item"] == item, "the item is missing");
        Ok(())
    }

    async fn use_queue(&self) -> anyhow::Result<()> {
        let stream =
            json!({ "StreamARN": STREAM_ARN, "StartingPosition": { "Type": "TRIM_HORIZON" } });
        let queue = json!({ "QueueName": NAME, "StreamConfigurationList": [stream] });
        let _ = self.call("CreateQueue", queue).await;
        let listed = self.call("ListQueues", json!({})).await?;
        let queue = active_queue(&listed, NAME).context("the queue is not active")?;
        self.put(&json!("0")).await?;
        let one = json!({ "QueueARN": queue, "Limit": 1, "WaitTimeSeconds": 2 });
        let received = self.call("ReceiveQueueRecords", one).await?;
        let handle = received["QueueRecords"][0]["ReceiptHandle"].as_str().context("no record")?;
        let entries = json!({ "QueueARN": queue, "Entries": [{ "ReceiptHandle": handle }] });
        self.call("AcknowledgeQueueRecords", entries).await.map(drop)
    }
}
