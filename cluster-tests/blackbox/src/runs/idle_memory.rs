//! Gives every shard of a stream many entries, and measures the memory that its replicas keep at
//! rest.
//!
//! Invariant: what a node keeps regardless of its shards is not counted. Its caches are small and
//! were used before the measurement, and the puts have no call ids, whose windows share one budget
//! per node. Must not know what a replica holds.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use futures::future::try_join_all;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tristream_client::{Client, StreamDescription};
use tristream_proto::domain::Shard;
use tristream_proto::wire::{self, tristream_client::TristreamClient};

use crate::clusters::admin;
use crate::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use crate::runs::churn;

/// The most that a replica may keep.
pub const REPLICA_BYTES_MAX: u64 = 300 << 10;
const CACHE_BYTES: i64 = 4 << 20;
/// The entries that fill the caches, for each of four shards.
const WARM_UP_ENTRIES: u64 = 2_000;
const RECORD_BYTES: usize = 1_024;
/// The log's cache expires, and the allocator returns free memory, within this time.
const PURGE_TIME: Duration = Duration::from_secs(25);
const REST_LIMIT: Duration = Duration::from_secs(600);

/// Settings of a run.
pub struct Settings {
    /// The binary; by default the one of this build.
    pub binary: Option<PathBuf>,
    /// Shards of the stream.
    pub shards: u32,
    /// Entries for each shard.
    pub entries: u64,
}

/// Bytes per replica, on the node that has the most.
#[derive(Debug, Serialize)]
pub struct Report {
    /// After the stream was created.
    pub new: u64,
    /// Right after the load.
    pub used: u64,
    /// After the nodes have had time to return free memory.
    pub at_rest: u64,
}

/// Runs it, and calls `progress` before each step.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let change = |table: &mut toml::Table| {
        let log = toml::toml! { segment_bytes = CACHE_BYTES tail_bytes = CACHE_BYTES };
        table.insert("log".to_owned(), log.into());
    };
    let up_arguments = vec!["--no-worker".to_owned()];
    let options = Options { binary: settings.binary.clone(), up_arguments, ..Options::default() };
    let cluster = Cluster::start_with(options, change).await?;
    progress("filling the caches");
    load(&cluster, &create(&cluster, "warm-up", 4).await?, WARM_UP_ENTRIES).await?;
    sleep(PURGE_TIME).await;
    let base = resident(&cluster)?;
    let each = || {
        let grown =
            resident(&cluster)?.into_iter().zip(base).map(|(now, base)| now.saturating_sub(base));
        anyhow::Ok(grown.max().unwrap_or(0) / u64::from(settings.shards))
    };
    let stream = create(&cluster, "rest", settings.shards).await?;
    let new = each()?;
    progress(&format!(
        "putting {} entries to each of {} shards",
        settings.entries, settings.shards
    ));
    load(&cluster, &stream, settings.entries).await?;
    let used = each()?;
    progress("waiting for the nodes to return free memory");
    sleep(PURGE_TIME).await;
    Ok(Report { new, used, at_rest: each()? })
}

async fn create(cluster: &Cluster, name: &str, shards: u32) -> anyhow::Result<StreamDescription> {
    let client = Client::connect(cluster.peers(), tristream_client::Options::default())?;
    client.create_stream(&name.parse()?, Some(shards)).await?;
    admin::wait_all_led(&cluster.addresses()[0], name, shards as usize, REST_LIMIT).await?;
    Ok(StreamDescription::clone(&*client.describe_stream(&name.parse()?).await?))
}

/// One put at a time to each shard, so that each is an entry.
async fn load(cluster: &Cluster, stream: &StreamDescription, entries: u64) -> anyhow::Result<()> {
    let connect = |peer| Ok(Channel::from_shared(format!("http://{peer}"))?.connect_lazy());
    let nodes = cluster.peers().into_iter().map(connect).collect::<anyhow::Result<Vec<_>>>()?;
    let fill = async |shard: &Shard| {
        let request = request(stream, shard);
        let mut node = 0;
        for _ in 0..entries {
            let until = Instant::now() + PROCESS_LIMIT;
            while let Some(refusal) = TristreamClient::new(nodes[node].clone())
                .put(request.clone())
                .await?
                .into_inner()
                .refusal
            {
                if Instant::now() > until {
                    bail!("{} refuses puts: {}", shard.id, refusal.message);
                }
                node = (node + 1) % nodes.len();
                sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    };
    try_join_all(stream.map.shards().iter().map(fill)).await.map(drop)
}

fn request(stream: &StreamDescription, shard: &Shard) -> wire::PutRequest {
    let record = tristream_proto::domain::Record {
        partition_key: tristream_proto::domain::PartitionKey::new("key").expect("a legal key"),
        explicit_hash_key: Some(shard.range.first),
        data: vec![7; RECORD_BYTES].into(),
        origin: None,
    };
    wire::PutRequest {
        stream: stream.name.to_string(),
        incarnation: stream.incarnation.0,
        map_version: stream.map.version().0,
        shard_index: shard.id.index(),
        group: shard.group.0,
        records: vec![(&record).into()],
        ..Default::default()
    }
}

fn resident(cluster: &Cluster) -> anyhow::Result<[u64; 3]> {
    let [a, b, c] = ZONES.map(|zone| churn::anonymous_bytes(cluster, zone));
    Ok([a?, b?, c?])
}
