//! Many slow readers of large pages beside a full write load, and the peak memory of each node.
//!
//! Owns the readers and the writers. Must not know how a node bounds its memory.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::sleep;
use tristream_client::domain::{PartitionKey, Record, ShardId, StreamName};
use tristream_client::{Client, Start};

use crate::clients::{raw_http, sdk};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use crate::runs::churn;

/// Its only shard has two pages of 10 MB.
const READ: &str = "pages";
const WRITTEN: &str = "load";
const RECORD_BYTES: usize = 50_000;
const PAGE_RECORDS: usize = 200;
/// A slow reader takes this much, and then pauses.
const SIP_BYTES: usize = 16 << 10;
const SIP_PAUSE: Duration = Duration::from_millis(500);

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The binary; by default the one of this build.
    pub binary: Option<PathBuf>,
    /// Slow callers of GetRecords, spread over the nodes. A fifth as many native subscribers read
    /// nothing.
    pub readers: usize,
    /// Callers that put batches of 1 MB without a pause.
    pub writers: usize,
    /// How long the load lasts.
    pub seconds: u64,
    /// The memory that a node may use.
    pub limit_mib: u32,
    /// Whether the nodes are told the limit. Otherwise their cgroups must impose it.
    pub tells_limit: bool,
}

/// The report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The memory that a node may use.
    pub limit_mib: u32,
    /// The peak resident memory of each node; none for a node that died.
    pub peak_mib: [Option<u64>; 3],
    /// Pages that slow readers began to get.
    pub pages: u64,
    /// Calls that were throttled or told to retry.
    pub refused: u64,
    /// Records that a reader without pauses got meanwhile.
    pub read_quickly: u64,
    /// Records that were acknowledged.
    pub acked: u64,
}

impl Report {
    /// Whether all nodes stayed within the limit, and served everybody.
    pub fn is_clean(&self) -> bool {
        let is_within = |peak: &Option<u64>| peak.is_some_and(|mib| mib < self.limit_mib.into());
        self.peak_mib.iter().all(is_within) && self.pages.min(self.read_quickly).min(self.acked) > 0
    }
}

#[derive(Default)]
struct Counts {
    pages: AtomicU64,
    refused: AtomicU64,
    read_quickly: AtomicU64,
    acked: AtomicU64,
}

/// Runs it all. An error means that it could not be tried.
pub async fn run(settings: &Settings) -> anyhow::Result<Report> {
    ensure!(cfg!(target_os = "linux"), "the peak memory of a process is read from /proc");
    let options = Options { binary: settings.binary.clone(), ..Options::default() };
    let limit = settings.tells_limit.then_some(i64::from(settings.limit_mib) << 20);
    let mut cluster = Cluster::start_with(options, |node| {
        node.extend(limit.map(|bytes| ("memory_limit_bytes".to_owned(), bytes.into())));
    })
    .await?;

    if !settings.tells_limit {
        // `up` would divide the limit that it finds by three.
        cluster.stop().await?;
        ZONES.into_iter().try_for_each(|zone| cluster.restart(zone))?;
        try_join_all(ZONES.map(|zone| cluster.wait_ready(zone))).await?;
    }

    let addresses = cluster.addresses();
    let counts = Counts::default();
    let native = || Client::connect(cluster.peers(), tristream_client::Options::default());
    let client = native()?;
    let stalled = native()?;
    let iterator = fill(&client, &addresses[0]).await?;

    let mut subscriptions = vec![];
    for _ in 0..settings.readers / 5 {
        let mut subscription =
            stalled.subscribe(&READ.parse()?, ShardId::from(0), Start::TrimHorizon).await?;
        subscription.next().await?;
        subscriptions.push(subscription);
    }

    let readers = addresses.iter().cycle().take(settings.readers);
    let load = async {
        tokio::try_join!(
            try_join_all(readers.map(|address| read_slowly(address, &iterator, &counts))),
            try_join_all((0..settings.writers).map(|_| write(&client, &counts))),
            read_quickly(&addresses[0], &iterator, &counts),
        )
    };
    let ended = tokio::time::timeout(Duration::from_secs(settings.seconds), load).await;

    let peak_mib = ZONES.map(|zone| peak_mib(&cluster, zone));
    if let (Ok(Err(error)), false) = (ended, peak_mib.contains(&None)) {
        return Err(error);
    }

    let Counts { pages, refused, read_quickly, acked } = counts;
    let [pages, refused, read_quickly, acked] =
        [pages, refused, read_quickly, acked].map(AtomicU64::into_inner);
    Ok(Report { limit_mib: settings.limit_mib, peak_mib, pages, refused, read_quickly, acked })
}

fn batch(count: usize, bytes: usize) -> Vec<Record> {
    let data = Bytes::from(vec![b'x'; bytes]);
    let record = |key: usize| {
        let partition_key = PartitionKey::new(&key.to_string())?;
        Some(Record { partition_key, explicit_hash_key: None, origin: None, data: data.clone() })
    };
    (0..count).filter_map(record).collect()
}

/// Creates the streams, and returns the body of a GetRecords that asks for the first page.
async fn fill(client: &Client, address: &str) -> anyhow::Result<serde_json::Value> {
    let aws = sdk::client(address, 3);
    for (stream, shards) in [(READ, 1), (WRITTEN, 16)] {
        sdk::create_stream(&aws, stream, shards).await?;
        admin::wait_all_led(address, stream, shards as usize, PROCESS_LIMIT).await?;
    }
    for _ in 0..2 {
        let puts = client.put_batch(&READ.parse()?, batch(PAGE_RECORDS, RECORD_BYTES)).await;
        puts.into_iter().try_for_each(|put| put.map(drop))?;
    }
    Ok(json!({ "ShardIterator": sdk::oldest(&aws, READ, "shardId-000000000000").await? }))
}

async fn write(client: &Client, counts: &Counts) -> anyhow::Result<()> {
    let stream: StreamName = WRITTEN.parse()?;
    let records = batch(500, 2_000);
    loop {
        let puts = client.put_batch(&stream, records.clone()).await;
        counts.acked.fetch_add(puts.iter().flatten().count() as u64, Relaxed);
    }
}

async fn read_quickly(
    address: &str,
    call: &serde_json::Value,
    counts: &Counts,
) -> anyhow::Result<()> {
    loop {
        sleep(2 * SIP_PAUSE).await;
        let page = raw_http::kinesis(address, "GetRecords", call, PROCESS_LIMIT).await?.json()?;
        counts
            .read_quickly
            .fetch_add(page["Records"].as_array().map_or(0, Vec::len) as u64, Relaxed);
    }
}

async fn read_slowly(
    address: &str,
    call: &serde_json::Value,
    counts: &Counts,
) -> anyhow::Result<()> {
    let request = raw_http::kinesis_request(
        address,
        "GetRecords",
        &[("connection", "close")],
        &call.to_string(),
    );
    let mut sip = vec![0; SIP_BYTES];
    loop {
        let socket = TcpSocket::new_v4()?;
        // Otherwise the kernel reads ahead for the reader.
        socket.set_recv_buffer_size(4 * SIP_BYTES as u32)?;
        let mut connection = socket.connect(address.parse()?).await?;
        connection.write_all(request.as_bytes()).await?;
        let mut status = [0; 12];
        connection.read_exact(&mut status).await.context("no response")?;
        match &status[9..] {
            b"200" => counts.pages.fetch_add(1, Relaxed),
            b"400" | b"503" => counts.refused.fetch_add(1, Relaxed),
            _ => bail!("GetRecords returned {}", String::from_utf8_lossy(&status)),
        };
        while connection.read(&mut sip).await? > 0 {
            sleep(SIP_PAUSE).await;
        }
    }
}

fn peak_mib(cluster: &Cluster, zone: &str) -> Option<u64> {
    let pid = cluster.pid(zone).ok()?.as_raw_nonzero();
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(churn::field(&status, "VmHWM").ok()? >> 10)
}
