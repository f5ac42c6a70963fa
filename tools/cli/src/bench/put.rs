//! `tristream bench put`: how many records a cluster stores, how fast, and what each costs.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tristream_client::Client;
use tristream_proto::domain::{PartitionKey, Record, StreamName};

use super::cost::{Cost, Used, addresses};
use super::ground::Ground;
use super::latency::Latency;
use crate::endpoints::{Endpoints, explain};
use crate::http::{Connection, Limits, kinesis};
use crate::screen;
use crate::text_table::{Align, Table, WIDTH};

/// Load before the measurement, which opens connections and fills caches.
pub(super) const WARM_UP: Duration = Duration::from_secs(2);

const HELP: &str = "\
The benchmark creates a stream, puts records for --seconds, and deletes the stream. A record counts
once it is acknowledged, that is, durable on two of three nodes. Each call carries --batch records
and uses the native client or, with --http, PutRecord or PutRecords on each node in turn. CPU US is
the CPU time of the nodes and of this command, in microseconds per record. The exit code is
0 only if every record was acknowledged.

Examples:
  tristream bench put --calls 256
  tristream bench put --http --batch 500 --calls 8";

/// Arguments of `tristream bench put`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(super) endpoints: Endpoints,
    /// Put through the Kinesis API, as an AWS SDK does.
    #[arg(long)]
    http: bool,
    /// Number of concurrent calls. Over HTTP, each has its own connection.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    calls: u32,
    /// Records per call.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=500))]
    batch: u32,
    /// Use the same key for all records of a call, so that they go to one shard. Each call uses a
    /// different key.
    #[arg(long)]
    one_key: bool,
    /// Bytes of data per record.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    bytes: u32,
    /// Number of shards.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    shards: u32,
    /// Records per second. By default, as many as the cluster accepts.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Seconds to measure, after a two-second warm-up.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

impl Args {
    /// Single records through the native client, at a steady rate.
    pub(super) fn steady(
        endpoints: Endpoints,
        shards: u32,
        rate: u32,
        seconds: u32,
        json: bool,
    ) -> Args {
        let calls = rate.min(128);
        let rate = Some(rate);
        Args {
            endpoints,
            http: false,
            calls,
            batch: 1,
            one_key: false,
            bytes: 1024,
            shards,
            rate,
            seconds,
            json,
        }
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let bench = async |ground: &Ground<'_>| measure(ground, &args).await;
    let report = Ground::with(&args.endpoints, "put", args.shards, bench).await?;
    report.print(&args)
}

pub(super) async fn measure(ground: &Ground<'_>, args: &Args) -> anyhow::Result<Report> {
    let nodes = addresses(&ground.control).await;
    let nodes = nodes.map_err(|error| explain(error, &args.endpoints))?;
    if args.http {
        crate::reach::any(&nodes).await?;
    }

    let client = args.endpoints.client()?;
    let mut connected = Vec::new();
    for number in 0..args.calls {
        let transport = if args.http {
            let address = &nodes[number as usize % nodes.len()];
            Transport::Http(Connection::open(address, Limits::KINESIS).await?)
        } else {
            Transport::Native(client.clone())
        };
        let load = Load::new(ground.stream.clone(), args);
        connected.push(Caller { number, transport, load, next: 0 });
    }

    // Connecting under load could outlast the warm-up, and the CPU time would then cover only a
    // part of the records.
    let begin = Instant::now() + WARM_UP;
    let end = begin + Duration::from_secs(args.seconds.into());
    let mut callers = JoinSet::new();
    let tally = Arc::<Mutex<Tally>>::default();
    for caller in connected {
        callers.spawn(caller.run(begin, end, tally.clone()));
    }

    sleep_until(begin).await;
    let before = Used::now(&nodes).await;
    sleep_until(end).await;
    let cost = Used::now(&nodes).await.since(&before);

    while let Some(done) = callers.join_next().await {
        done.context("a caller ended early")?;
    }
    let tally = std::mem::take(&mut *tally.lock());
    Ok(Report { tally, cost })
}

/// What each caller sends.
struct Load {
    stream: StreamName,
    data: Bytes,
    /// The same data as JSON has it.
    base64: String,
    batch: u32,
    one_key: bool,
    callers: u32,
    /// Time from one call of a caller to its next.
    every: Option<Duration>,
}

impl Load {
    fn new(stream: StreamName, args: &Args) -> Load {
        use base64::Engine;
        let data = Bytes::from(vec![b'x'; args.bytes as usize]);
        let base64 = base64::engine::general_purpose::STANDARD.encode(&data);
        let calls = f64::from(args.calls) * f64::from(args.batch);
        let every = args.rate.map(|rate| Duration::from_secs_f64(calls / f64::from(rate)));
        Load {
            stream,
            data,
            base64,
            batch: args.batch,
            one_key: args.one_key,
            callers: args.calls,
            every,
        }
    }

    /// When a caller begins, so that the calls of all callers are spread evenly.
    fn first_call(&self, caller: u32) -> Duration {
        self.every.unwrap_or_default() * caller / self.callers
    }
}

enum Transport {
    Native(Client),
    Http(Connection),
}

/// Makes one call after the other.
struct Caller {
    number: u32,
    transport: Transport,
    load: Load,
    /// Number of the next record, which makes its key.
    next: u64,
}

impl Caller {
    /// Counts the calls that are answered between `begin` and `end`.
    async fn run(mut self, begin: Instant, end: Instant, tally: Arc<Mutex<Tally>>) {
        let mut due = begin - WARM_UP + self.load.first_call(self.number);
        while due.max(Instant::now()) < end {
            match self.load.every {
                Some(_) => sleep_until(due).await,
                None => due = Instant::now(),
            }
            let failed = match self.call().await {
                Ok(0) => None,
                Ok(failed) => Some((failed, "refused".to_owned())),
                Err(error) => Some((self.load.batch, format!("{error:#}"))),
            };
            let now = Instant::now();
            if (begin..end).contains(&now) {
                tally.lock().answered(self.load.batch, now - due, failed);
            }
            due += self.load.every.unwrap_or_default();
        }
    }

    /// Makes a call, and tells how many of its records were not acked.
    async fn call(&mut self) -> anyhow::Result<u32> {
        let first = self.next;
        self.next += u64::from(self.load.batch);
        let number = self.number;
        let one_key = self.load.one_key;
        let keys =
            (first..self.next).map(|at| format!("{number}-{}", if one_key { first } else { at }));
        match &mut self.transport {
            Transport::Native(client) => put_native(client, &self.load, keys).await,
            Transport::Http(connection) => put_http(connection, &self.load, keys).await,
        }
    }
}

async fn put_native(
    client: &Client,
    load: &Load,
    keys: impl Iterator<Item = String>,
) -> anyhow::Result<u32> {
    let record = |key: String| {
        let partition_key = PartitionKey::new(&key).context("invalid partition key")?;
        let data = load.data.clone();
        anyhow::Ok(Record { partition_key, explicit_hash_key: None, data, origin: None })
    };
    let records = keys.map(record).collect::<Result<Vec<_>, _>>()?;
    let outcomes = client.put_batch(&load.stream, records).await;
    let mut failures = outcomes.into_iter().filter_map(Result::err);
    match failures.next() {
        None => Ok(0),
        Some(first) if load.batch == 1 => Err(first.into()),
        Some(_) => Ok(1 + failures.count() as u32),
    }
}

async fn put_http(
    connection: &mut Connection,
    load: &Load,
    keys: impl Iterator<Item = String>,
) -> anyhow::Result<u32> {
    /// Of an answer to PutRecords. One to PutRecord has no such member.
    #[derive(Deserialize)]
    struct Answer {
        #[serde(rename = "FailedRecordCount", default)]
        failed: u32,
    }
    let (operation, input) = body(load, keys);
    let (status, answer) =
        connection.send(kinesis(operation), input.into(), Limits::KINESIS).await?;
    if !status.is_success() {
        bail!("{status}: {}", String::from_utf8_lossy(&answer));
    }
    Ok(serde_json::from_slice::<Answer>(&answer)?.failed)
}

/// The operation and its input. Neither keys nor names need escapes.
fn body(load: &Load, keys: impl Iterator<Item = String>) -> (&'static str, Vec<u8>) {
    let Load { stream, base64, batch, .. } = load;
    let mut text = String::with_capacity((base64.len() + 64) * *batch as usize + 64);
    let record = |text: &mut String, key: &str| {
        text.extend([r#""PartitionKey":""#, key, r#"","Data":""#, base64, "\""]);
    };
    text.extend([r#"{"StreamName":""#, &stream.to_string(), r#"","#]);
    if *batch == 1 {
        keys.take(1).for_each(|key| record(&mut text, &key));
        text.push('}');
        return ("PutRecord", text.into_bytes());
    }
    text.push_str(r#""Records":["#);
    for (at, key) in keys.enumerate() {
        text.push_str(if at == 0 { "{" } else { ",{" });
        record(&mut text, &key);
        text.push('}');
    }
    text.push_str("]}");
    ("PutRecords", text.into_bytes())
}

#[derive(Clone, Debug, Default)]
struct Tally {
    acked: u64,
    failed: u64,
    failure: Option<String>,
    latency: Latency,
}

impl Tally {
    fn answered(&mut self, records: u32, took: Duration, failed: Option<(u32, String)>) {
        let count = failed.as_ref().map_or(0, |(count, _)| *count);
        self.acked += u64::from(records - count);
        self.failed += u64::from(count);
        match failed {
            None => self.latency.add(took),
            Some((_, why)) => {
                self.failure.get_or_insert(why);
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Report {
    tally: Tally,
    cost: Cost,
}

impl Report {
    pub(super) fn print(&self, args: &Args) -> anyhow::Result<ExitCode> {
        if args.json {
            screen::line(self.as_json(args).to_string())?;
        } else {
            screen::line(self.show(args).join("\n"))?;
        }
        Ok(if self.tally.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn per_second(&self, args: &Args) -> f64 {
        self.tally.acked as f64 / f64::from(args.seconds)
    }

    fn show(&self, args: &Args) -> Vec<String> {
        let Args { calls, batch, bytes, shards, .. } = args;
        let transport = if args.http { "HTTP" } else { "native client" };
        let cost = self.cost.per_million(self.tally.acked);
        let heads = ["RECORDS/S", "MIB/S", "P50 MS", "P99 MS", "MAX MS", "CPU US: NODES", "CLIENT"];
        let mut table = Table::new(&heads.map(|head| (head, Align::Right)), 0);
        let latency = &self.tally.latency;
        let millis = |time: Duration| format!("{:.1}", time.as_secs_f64() * 1e3);
        let per_second = self.per_second(args);
        table.row(vec![
            format!("{per_second:.0}"),
            format!("{:.1}", per_second * f64::from(*bytes) / f64::from(1 << 20)),
            millis(latency.quantile(0.5)),
            millis(latency.quantile(0.99)),
            millis(latency.max()),
            cost.nodes.map_or("-".to_owned(), |seconds| format!("{seconds:.1}")),
            format!("{:.1}", cost.client),
        ]);
        let mut lines = vec![
            format!(
                "{transport}, {shards} shards, {calls} calls at a time, {batch} records of {bytes} bytes in each"
            ),
            String::new(),
        ];
        lines.extend(table.lines(WIDTH));
        if let Some(first) = &self.tally.failure {
            let failed = self.tally.failed;
            lines.extend([String::new(), format!("{failed} records failed; first error: {first}")]);
        }
        lines
    }

    fn as_json(&self, args: &Args) -> Value {
        let number = |time: Duration| (time.as_secs_f64() * 1e6).round() / 1e3;
        let latency = &self.tally.latency;
        json!({
            "http": args.http,
            "shards": args.shards,
            "calls": args.calls,
            "batch": args.batch,
            "one_key": args.one_key,
            "record_bytes": args.bytes,
            "seconds": args.seconds,
            "acked": self.tally.acked,
            "failed": self.tally.failed,
            "first_failure": self.tally.failure,
            "records_per_second": self.per_second(args).round(),
            "p50_ms": number(latency.quantile(0.5)),
            "p99_ms": number(latency.quantile(0.99)),
            "max_ms": number(latency.max()),
            "core_seconds_per_million": self.cost.per_million(self.tally.acked).as_json(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(batch: u32) -> Load {
        let stream = "s".parse().expect("a name");
        let data = Bytes::from_static(b"hi");
        Load {
            stream,
            data,
            base64: "aGk=".to_owned(),
            batch,
            one_key: false,
            callers: 1,
            every: None,
        }
    }

    #[test]
    fn any_number_of_callers_is_spread_evenly() {
        let gap = Duration::from_millis(2);
        for callers in 1..300 {
            let load = Load { callers, every: Some(gap * callers), ..load(1) };
            assert!((0..callers).all(|it| load.first_call(it) == gap * it), "{callers} callers");
        }
    }

    #[test]
    fn one_record_is_a_put_record_and_more_are_put_records() {
        let keys = || ["a", "b"].into_iter().map(str::to_owned);
        let read = |(operation, input): (&'static str, Vec<u8>)| {
            (operation, serde_json::from_slice::<Value>(&input).expect("JSON"))
        };
        let one = json!({"StreamName": "s", "PartitionKey": "a", "Data": "aGk="});
        assert_eq!(read(body(&load(1), keys())), ("PutRecord", one));
        let record = |key: &str| json!({"PartitionKey": key, "Data": "aGk="});
        let two = json!({"StreamName": "s", "Records": [record("a"), record("b")]});
        assert_eq!(read(body(&load(2), keys())), ("PutRecords", two));
    }

    #[test]
    fn a_record_that_was_not_acked_is_not_counted() {
        let mut tally = Tally::default();
        tally.answered(500, Duration::from_millis(3), None);
        tally.answered(500, Duration::from_millis(9), Some((20, "refused".to_owned())));
        assert_eq!((tally.acked, tally.failed), (980, 20));
        assert_eq!((tally.latency.count(), tally.failure.as_deref()), (1, Some("refused")));
    }
}
