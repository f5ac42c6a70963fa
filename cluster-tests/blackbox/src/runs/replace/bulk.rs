//! Stores gigabytes in a stream of their own, and measures the replacement of a node that holds
//! them.
//!
//! Invariant: the records are too many for a history, so a checksum over their sequence numbers and
//! data stands for them; the new node must return the same. Must not judge the figures.

use std::num::Wrapping;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::{FutureExt, TryStreamExt, stream};
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tristream_client::Client;
use tristream_client::domain::{PartitionKey, Record};

use super::{Replaced, patient, rejoin, wait_moved};
use crate::clients::sdk;
use crate::clusters::processes::{Cluster, ZONES};
use crate::runs::churn;

const STREAM: &str = "bulk";
const SHARDS: i32 = 16;
const RECORD_BYTES: usize = 250_000;
const PUTS_AT_ONCE: usize = 32;
/// The puts that are timed: their size, and the pause between two.
const PROBE_BYTES: usize = 1_024;
const PROBE_PAUSE: Duration = Duration::from_millis(5);
/// For how long the cluster is observed before the loss.
const BEFORE: Duration = Duration::from_secs(10);

/// What a replacement cost.
#[derive(Clone, Debug, Serialize)]
pub struct Figures {
    /// The bytes of data that were preloaded.
    pub bytes: u64,
    /// These bytes, divided by the time from the admission until all nodes were whole.
    pub megabytes_per_second: f64,
    /// Before the loss.
    pub before: Period,
    /// From the admission until all nodes were whole.
    pub during: Period,
}

/// What was observed during a part of the run.
#[derive(Clone, Debug, Serialize)]
pub struct Period {
    /// How many puts of 1 KiB were timed, one at a time.
    pub puts: usize,
    /// The 99th percentile of their latency.
    pub put_p99_ms: f64,
    /// The highest anonymous resident memory of each zone's node.
    pub memory_mib: [u64; 3],
}

/// The stream, and what was stored in it.
pub(super) struct Bulk {
    client: Client,
    bytes: u64,
    stored: Mutex<Digest>,
}

/// The number of records, and a sum that does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Digest(u64, Wrapping<u64>);

impl Digest {
    fn add(&mut self, sequence_number: &str, data: &[u8]) {
        self.0 += 1;
        self.1 +=
            u64::from(crc32c::crc32c_append(crc32c::crc32c(data), sequence_number.as_bytes()));
    }
}

impl Bulk {
    pub(super) async fn store(cluster: &Cluster, bytes: u64) -> anyhow::Result<Bulk> {
        sdk::create_stream(&sdk::client(&cluster.addresses()[0], 3), STREAM, SHARDS).await?;
        let records = bytes.div_ceil(RECORD_BYTES as u64);
        let bytes = records * RECORD_BYTES as u64;
        let bulk = Bulk { client: patient(cluster)?, bytes, stored: Mutex::default() };
        let data: Bytes = (0..RECORD_BYTES).map(|_| rand::random::<u8>()).collect();
        let puts = stream::iter((0..records).map(Ok));
        puts.try_for_each_concurrent(PUTS_AT_ONCE, |key| bulk.put(key, data.clone())).await?;
        Ok(bulk)
    }

    async fn put(&self, key: u64, data: Bytes) -> anyhow::Result<()> {
        let partition_key = PartitionKey::new(&key.to_string()).context("no key")?;
        let record =
            Record { partition_key, explicit_hash_key: None, origin: None, data: data.clone() };
        let number = self.client.put(&STREAM.parse()?, record).await?;
        self.stored.lock().add(&number.to_string(), &data);
        Ok(())
    }

    /// Replaces the node in `zone`, and reads the stream back from its successor.
    pub(super) async fn measure(
        self,
        cluster: &mut Cluster,
        zone: &'static str,
        progress: &dyn Fn(&str),
    ) -> anyhow::Result<(Replaced, Figures)> {
        let (before, ()) = self.observe(cluster, sleep(BEFORE).map(Ok)).await?;
        let (node, join_ms) = rejoin(cluster, zone).await?;
        let (during, move_ms) = self.observe(cluster, wait_moved(cluster, zone)).await?;
        progress(&format!("{zone} is whole after {move_ms} ms; reading its {STREAM} records"));
        self.compare(&cluster.kinesis(zone)?).await?;
        let bytes = self.bytes;
        let megabytes_per_second = self.bytes as f64 / 1e3 / move_ms as f64;
        let figures = Figures { bytes, megabytes_per_second, before, during };
        Ok((Replaced { zone, node, join_ms, move_ms }, figures))
    }

    /// Times puts and samples the nodes' memory until `work` is done.
    async fn observe<T>(
        &self,
        cluster: &Cluster,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<(Period, T)> {
        let is_done = watch::Sender::new(false);
        let work = async { work.await.inspect(|_| _ = is_done.send_replace(true)) };
        let probe = async {
            let mut times = Vec::new();
            let mut memory_mib = [0; 3];
            // A put is never abandoned, because it might be stored without being counted.
            while times.is_empty() || !*is_done.borrow() {
                let began = Instant::now();
                self.put(times.len() as u64, vec![b'x'; PROBE_BYTES].into()).await?;
                times.push(began.elapsed());
                for (zone, peak) in ZONES.into_iter().zip(&mut memory_mib) {
                    *peak = (churn::anonymous_bytes(cluster, zone)? >> 20).max(*peak);
                }
                sleep(PROBE_PAUSE).await;
            }
            times.sort_unstable();
            let put_p99_ms = times[(times.len() * 99).div_ceil(100) - 1].as_secs_f64() * 1e3;
            Ok(Period { puts: times.len(), put_p99_ms, memory_mib })
        };
        tokio::try_join!(probe, work)
    }

    async fn compare(&self, address: &str) -> anyhow::Result<()> {
        let client = sdk::client(address, 3);
        let read = Mutex::new(Digest::default());
        let read_shard = async |shard: String| {
            let mut iterator = sdk::oldest(&client, STREAM, &shard).await?;
            loop {
                let page = client.get_records().shard_iterator(iterator).limit(16).send().await?;
                for record in page.records() {
                    read.lock().add(record.sequence_number(), record.data().as_ref());
                }
                if page.records().is_empty() && page.millis_behind_latest() == Some(0) {
                    return anyhow::Ok(());
                }
                iterator = page.next_shard_iterator().context("an open shard ends")?.to_owned();
            }
        };
        let shards = sdk::shards(&client, STREAM).await?;
        try_join_all(shards.into_iter().map(&read_shard)).await?;
        let read = *read.lock();
        let stored = *self.stored.lock();
        ensure!(read == stored, "the new node returns {read:?} of {STREAM}, not {stored:?}");
        Ok(())
    }
}
