//! Clocks that are wrong from the beginning and set right under load: no record is gone before its
//! day is over, readers that resume by time go on, and no number that one node gave out is refused
//! by another.
//!
//! With three shards each node leads one, so a clock that is wrong alone also stamps records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::{StreamExt, TryStreamExt};
use serde_json::{Value, json};
use tristream_client::Options;
use tristream_client::domain::ShardId;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Fate, Load};
use tristream_cluster_tests::clusters::in_process::reading::{Answer, judge, kinesis, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};

const STREAM: &str = "orders";
const SHARDS: u32 = 3;
const DAY_MS: i64 = 24 * 3600 * 1000;
/// Clusters side by side.
const AT_ONCE: usize = 4;
/// Load goes on for so long after the clocks were set right. Retention passes over all shards every
/// second.
const AFTERWARDS: Duration = Duration::from_millis(3_500);

/// The clocks of these nodes are so many milliseconds ahead.
#[derive(Clone, Copy, Debug)]
struct Wrong {
    seats: &'static [usize],
    ahead_ms: i64,
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_are_set_right_under_load_stop_no_reader_and_refuse_no_number()
-> anyhow::Result<()> {
    let ahead = [-2 * DAY_MS, 2 * DAY_MS, -50 * 365 * DAY_MS];
    let seats: [&[usize]; 4] = [&[0, 1, 2], &[0], &[1], &[2]];
    let all = ahead.into_iter().flat_map(|ahead_ms| seats.map(|seats| Wrong { seats, ahead_ms }));
    let run = async |wrong| set_right(wrong).await.with_context(|| format!("{wrong:?}"));
    futures::stream::iter(all).map(run).buffer_unordered(AT_ONCE).try_collect().await
}

async fn set_right(wrong: Wrong) -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(Storage::Simulated, |config| {
        // Fewer elections on a busy machine: this file does not test them.
        config.raft.election_timeout_ms_min = 2_000;
        config.raft.election_timeout_ms_max = 3_000;
    })?;
    let clocks_ahead = |cluster: &Cluster, ms: i64| {
        wrong.seats.iter().for_each(|seat| cluster.clock(*seat).set_ahead(ms));
    };
    clocks_ahead(&cluster, wrong.ahead_ms);
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    cluster.create_stream(STREAM, SHARDS).await?;

    let addresses = [0, 1, 2].map(|seat| cluster.kinesis(seat).to_owned());
    let native = Load::start(&cluster.client(&[0, 1, 2], Options::default())?, STREAM, "native", 1);
    let stop = AtomicBool::new(false);
    let puts = async {
        native.wait_acked(50).await?;
        clocks_ahead(&cluster, 0);
        tokio::time::sleep(AFTERWARDS).await;
        native.wait_acked(50).await?;
        stop.store(true, Ordering::Relaxed);
        native.finish().await
    };
    let in_order = futures::future::try_join_all(
        ["a", "b", "c", "d"].map(|key| in_order(&addresses, key, &stop)),
    );
    let mut reader = Reader::default();
    let (native, in_order, ()) = tokio::try_join!(
        puts,
        in_order,
        reader.read_while(&addresses, || !stop.load(Ordering::Relaxed))
    )?;

    let attempts: Vec<Attempt> = in_order.into_iter().flatten().chain(native).collect();
    let acked = attempts.iter().filter(|attempt| matches!(attempt.fate, Fate::Acked(_)));
    let acked: BTreeSet<String> = acked.map(Attempt::data).collect();
    let lacks = |reader: &Reader| acked.difference(&reader.seen).next().cloned();
    let until = tokio::time::Instant::now() + PATIENCE;
    while let Some(missed) = lacks(&reader) {
        ensure!(tokio::time::Instant::now() < until, "the reader missed {missed}");
        reader.round(&addresses).await?;
    }
    for address in &addresses {
        judge(&attempts, &read_whole(address, STREAM).await?).context(address.clone())?;
    }
    Ok(())
}

/// Puts records of one key, each through the next node and behind the number of the one before.
async fn in_order(
    addresses: &[String; 3],
    key: &str,
    stop: &AtomicBool,
) -> anyhow::Result<Vec<Attempt>> {
    let mut attempts = Vec::<Attempt>::new();
    let mut last = None;
    while !stop.load(Ordering::Relaxed) {
        let number = attempts.len() as u64;
        let mut body = json!({ "StreamName": STREAM, "PartitionKey": key,
            "Data": STANDARD.encode(format!("{key}/{number}")) });
        if let Some(last) = &last {
            body["SequenceNumberForOrdering"] = json!(last);
        }
        let address = &addresses[attempts.len() % 3];
        let answer = served(kinesis(address, "PutRecord", &body, PATIENCE).await)?;
        let fate = match answer {
            None => Fate::Unknown("no answer of success".to_owned()),
            Some(answer) => {
                let text = answer["SequenceNumber"].as_str().context("no number")?.to_owned();
                Fate::Acked(last.insert(text).parse()?)
            }
        };
        attempts.push(Attempt { key: key.to_owned(), number, fate });
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    Ok(attempts)
}

/// The body; none if the node cannot serve now. Clients do not repeat any other refusal, so it is
/// an error.
fn served(answer: anyhow::Result<Answer>) -> anyhow::Result<Option<Value>> {
    match answer {
        Ok(answer) if answer.status == 200 => Ok(Some(answer.body)),
        Ok(answer) if answer.status < 500 => bail!("refused for good: {answer:?}"),
        _ => Ok(None),
    }
}

/// A consumer that remembers of each shard only the stamp of the last record that it got.
#[derive(Default)]
struct Reader {
    stamps: BTreeMap<ShardId, Value>,
    seen: BTreeSet<String>,
    rounds: usize,
}

impl Reader {
    async fn read_while(
        &mut self,
        addresses: &[String; 3],
        goes_on: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        while goes_on() {
            self.round(addresses).await?;
        }
        Ok(())
    }

    /// Resumes every shard, through the next node each time.
    async fn round(&mut self, addresses: &[String; 3]) -> anyhow::Result<()> {
        self.rounds += 1;
        for shard in (0..SHARDS).map(ShardId::from) {
            self.resume(&addresses[self.rounds % 3], shard).await?;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        Ok(())
    }

    async fn resume(&mut self, address: &str, shard: ShardId) -> anyhow::Result<()> {
        let mut ask = json!({ "StreamName": STREAM, "ShardId": shard.to_string() });
        match self.stamps.get(&shard) {
            None => ask["ShardIteratorType"] = json!("TRIM_HORIZON"),
            Some(stamp) => {
                ask["ShardIteratorType"] = json!("AT_TIMESTAMP");
                ask["Timestamp"] = stamp.clone();
            }
        }
        let begun = served(kinesis(address, "GetShardIterator", &ask, PATIENCE).await)?;
        let mut iterator = begun.map(|begun| begun["ShardIterator"].clone());
        while let Some(from) = iterator.take() {
            let body = json!({ "ShardIterator": from });
            let answer = kinesis(address, "GetRecords", &body, PATIENCE).await;
            if matches!(&answer, Ok(answer) if answer.body["__type"] == "ExpiredIteratorException")
            {
                // The clock was set forward. Every consumer must expect this, and resumes.
                return Ok(());
            }
            let Some(page) = served(answer)? else { return Ok(()) };
            for record in page["Records"].as_array().context("no records")? {
                let data = STANDARD.decode(record["Data"].as_str().context("no data")?)?;
                self.seen.insert(String::from_utf8(data)?);
                self.stamps.insert(shard, record["ApproximateArrivalTimestamp"].clone());
            }
            if page["MillisBehindLatest"] != json!(0) {
                iterator = Some(page["NextShardIterator"].clone());
            }
        }
        Ok(())
    }
}
