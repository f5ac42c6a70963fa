//! `tristream bench read`: how fast a consumer reads what a stream holds, and what each record
//! costs.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use tristream_client::Start;
use tristream_proto::domain::{PartitionKey, Record};

use super::cost::{Cost, Used, addresses};
use super::ground::Ground;
use crate::endpoints::Endpoints;
use crate::screen;

/// Records in one call that fills the stream, and calls at a time.
const BATCH: u32 = 500;
const CALLS: usize = 4;
/// After so long without a record, the missing ones count as lost.
const SILENCE_MAX: Duration = Duration::from_secs(60);

const HELP: &str = "\
The benchmark creates a stream, stores --records records, reads them from the beginning with the
native client, and deletes the stream. Only reading is measured, and the nodes may still have the
records in memory. The exit code is 0 only if every record was read.

Example:
  tristream bench read --records 1000000";

/// Arguments of `tristream bench read`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Number of records.
    #[arg(long, default_value_t = 200_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000_000))]
    records: u32,
    /// Bytes of data per record.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    bytes: u32,
    /// Number of shards.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    shards: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Args { records, bytes, shards, .. } = args;
    let bench = async |ground: &Ground<'_>| {
        screen::say(format!("storing {records} records"));
        fill(ground, records, bytes).await?;
        read(ground, records as usize).await
    };
    let (took, cost) = Ground::with(&args.endpoints, "read", shards, bench).await?;
    let per_second = f64::from(records) / took.as_secs_f64();
    let cost = cost.per_million(records.into());
    if args.json {
        let report = json!({
            "shards": shards,
            "records": records,
            "record_bytes": bytes,
            "records_per_second": per_second.round(),
            "core_seconds_per_million": cost.as_json(),
        });
        screen::line(report.to_string())?;
    } else {
        let mebibytes = per_second * f64::from(bytes) / f64::from(1 << 20);
        let nodes = cost.nodes.map_or("-".to_owned(), |seconds| format!("{seconds:.1}"));
        screen::line(format!(
            "{per_second:.0} records/s, {mebibytes:.1} MiB/s from {shards} shards"
        ))?;
        screen::line(format!(
            "core-seconds per million records: nodes {nodes}, client {:.1}",
            cost.client
        ))?;
    }
    Ok(ExitCode::SUCCESS)
}

async fn fill(ground: &Ground<'_>, records: u32, bytes: u32) -> anyhow::Result<()> {
    let data = Bytes::from(vec![b'x'; bytes as usize]);
    let record = |number: u32| {
        let partition_key =
            PartitionKey::new(&number.to_string()).context("invalid partition key")?;
        anyhow::Ok(Record {
            partition_key,
            explicit_hash_key: None,
            data: data.clone(),
            origin: None,
        })
    };
    let put = |first: u32| {
        let batch: anyhow::Result<Vec<Record>> =
            (first..records.min(first + BATCH)).map(record).collect();
        async move {
            let outcomes = ground.control.put_batch(&ground.stream, batch?).await;
            outcomes
                .into_iter()
                .try_for_each(|outcome| outcome.map(drop))
                .context("cannot fill the stream")
        }
    };
    let firsts = futures::stream::iter((0..records).step_by(BATCH as usize));
    firsts.map(put).buffer_unordered(CALLS).try_collect().await
}

async fn read(ground: &Ground<'_>, records: usize) -> anyhow::Result<(Duration, Cost)> {
    let nodes = addresses(&ground.control).await?;
    let before = Used::now(&nodes).await;
    let began = Instant::now();
    let mut consumer =
        ground.endpoints.client()?.consumer(&ground.stream, Start::TrimHorizon).await?;
    let mut read = 0;
    let mut newest = began;
    while read < records {
        let event = timeout_at(newest + SILENCE_MAX, consumer.next()).await.ok().flatten();
        let event =
            event.with_context(|| format!("only {read} of {records} records were received"))??;
        if !event.records.is_empty() {
            read += event.records.len();
            newest = Instant::now();
        }
    }
    Ok((began.elapsed(), Used::now(&nodes).await.since(&before)))
}
