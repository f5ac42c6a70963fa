//! `tristream bench subscribe`: how long after its ack a record reaches those who subscribe.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tristream_client::{Client, Start};
use tristream_proto::domain::limits::CONSUMERS_MAX;
use tristream_proto::domain::{PartitionKey, Record, ShardId};

use super::ground::Ground;
use super::latency::Latency;
use crate::endpoints::{Endpoints, explain};
use crate::http::{self, Connection, Limits, Port};
use crate::screen;
use crate::text_table::{Align, Table, WIDTH};

/// Load before the measurement.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long the last records may take to arrive.
const ARRIVAL_MAX: Duration = Duration::from_secs(10);

const HELP: &str = "\
The benchmark creates a stream with one shard, puts records at --rate with the native client, and
reads them through one native subscription and one SubscribeToShard call per node. It reports the
time from the acknowledgment of a record to its arrival at each subscriber. The exit code is 0 only
if every subscriber received every record, in shard order.

Example:
  tristream bench subscribe --rate 500";

/// Arguments of `tristream bench subscribe`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Records per second.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Bytes of data per record.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    bytes: u32,
    /// Seconds to measure, after a two-second warm-up.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let bench = async |ground: &Ground<'_>| measure(ground, &args).await;
    let readers = Ground::with(&args.endpoints, "subscribe", 1, bench).await?;
    if args.json {
        let readers = readers.iter().map(Reader::as_json).collect::<Vec<_>>();
        screen::line(json!({ "rate": args.rate, "subscribers": readers }).to_string())?;
    } else {
        screen::line(show(&readers, &args).join("\n"))?;
    }
    let is_good = readers.iter().all(|reader| reader.missing == 0 && reader.is_in_order);
    Ok(if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Moments by the number of a record, which is its partition key.
type Moments = Arc<Mutex<Vec<Option<Instant>>>>;

/// A subscriber.
struct Seat {
    name: String,
    got: Moments,
    /// The records as they came.
    order: Arc<Mutex<Vec<usize>>>,
}

async fn measure(ground: &Ground<'_>, args: &Args) -> anyhow::Result<Vec<Reader>> {
    let count = (args.rate * (args.seconds + WARM_UP.as_secs() as u32)) as usize;
    let status = ground.control.cluster_status().await;
    let status = status.map_err(|error| explain(error, &args.endpoints))?;
    let nodes = &status.nodes;

    let mut reading = JoinSet::new();
    let mut seats = vec![];
    let mut seat = |name: String| {
        let got = Arc::new(Mutex::new(vec![None; count]));
        let order = Arc::default();
        seats.push(Seat { name, got: Arc::clone(&got), order: Arc::clone(&order) });
        move |number: usize| {
            if let Some(moment @ None) = got.lock().get_mut(number) {
                *moment = Some(Instant::now());
                order.lock().push(number);
            }
        }
    };

    let native = args.endpoints.client()?;
    let shard = ShardId::from(0);
    let mut subscription = native.subscribe(&ground.stream, shard, Start::Latest).await?;
    let note = seat("native client".to_owned());
    reading.spawn(async move {
        while let Some(event) = subscription.next().await? {
            for stored in event.records {
                note(stored.partition_key.as_str().parse()?);
            }
        }
        anyhow::Ok(())
    });

    // A stream has no room for a consumer at each node of a large cluster.
    for node in nodes.iter().take(CONSUMERS_MAX) {
        let port = Port::for_calls(&native, &status, node.kinesis.clone());
        crate::reach::any(std::slice::from_ref(&port)).await?;
        let consumer = register(&port, ground, node.name()).await?;
        let answer = subscribe(&port, &consumer).await?;
        let note = seat(format!("SubscribeToShard, {}", node.name()));
        reading.spawn(async move { follow(answer, note).await });
    }

    // Until every subscriber is where it begins.
    sleep(Duration::from_millis(500)).await;
    let acked: Moments = Arc::new(Mutex::new(vec![None; count]));
    put_all(&args.endpoints.client()?, ground, args, &acked).await?;

    let has_all = || seats.iter().all(|seat| seat.order.lock().len() == count);
    let arrived = async {
        while !has_all() {
            tokio::select! {
                Some(ended) = reading.join_next() => ended??,
                () = sleep(Duration::from_millis(20)) => {}
            }
        }
        anyhow::Ok(())
    };
    // What is missing then is told in the report.
    if let Ok(ended) = timeout(ARRIVAL_MAX, arrived).await {
        ended?;
    }

    let first = (args.rate * WARM_UP.as_secs() as u32) as usize;
    let acked = acked.lock();
    // All see the order of the shard, so the first one's is that of the others.
    let order = seats.first().map(|seat| seat.order.lock().clone()).unwrap_or_default();
    Ok(seats.iter().map(|seat| Reader::of(seat, &acked[..], first, &order)).collect())
}

/// Puts each record when it is due, whether those before are acked or not.
async fn put_all(
    client: &Client,
    ground: &Ground<'_>,
    args: &Args,
    acked: &Moments,
) -> anyhow::Result<()> {
    let count = acked.lock().len();
    let data = Bytes::from(vec![b'x'; args.bytes as usize]);
    let begin = Instant::now();
    let mut puts = JoinSet::new();
    for number in 0..count {
        sleep_until(begin + Duration::from_secs(1) * number as u32 / args.rate).await;
        let partition_key = PartitionKey::new(&number.to_string()).context("a key")?;
        let record =
            Record { partition_key, explicit_hash_key: None, data: data.clone(), origin: None };
        let client = client.clone();
        let stream = ground.stream.clone();
        let acked = acked.clone();
        puts.spawn(async move {
            client.put(&stream, record).await?;
            acked.lock()[number] = Some(Instant::now());
            Ok::<_, tristream_client::Error>(())
        });
    }
    while let Some(put) = puts.join_next().await {
        put?.map_err(|error| explain(error, &args.endpoints))?;
    }
    Ok(())
}

/// Registers a consumer, and gives its ARN.
async fn register(port: &Port, ground: &Ground<'_>, name: &str) -> anyhow::Result<String> {
    let mut connection = Connection::open(port, Limits::KINESIS).await?;
    let mut ask = async |operation: &str, input: Value| {
        let head = http::kinesis(operation);
        let body = input.to_string().into();
        let (status, answer) = connection.send(head, body, Limits::KINESIS).await?;
        ensure!(status.is_success(), "{operation}: {}", String::from_utf8_lossy(&answer));
        anyhow::Ok(serde_json::from_slice::<Value>(&answer)?)
    };
    let stream = json!({ "StreamName": ground.stream.to_string() });
    let summary = ask("DescribeStreamSummary", stream).await?;
    let arn = &summary["StreamDescriptionSummary"]["StreamARN"];
    let consumer = json!({ "StreamARN": arn, "ConsumerName": name });
    let registered = ask("RegisterStreamConsumer", consumer).await?;
    let arn = registered["Consumer"]["ConsumerARN"].as_str();
    Ok(arn.context("the response has no ConsumerARN")?.to_owned())
}

/// A subscription that has begun. The connection lasts as long as it.
async fn subscribe(port: &Port, consumer: &str) -> anyhow::Result<(Connection, Incoming)> {
    let mut connection = Connection::open(port, Limits::KINESIS).await?;
    let input = json!({
        "ConsumerARN": consumer,
        "ShardId": ShardId::from(0).to_string(),
        "StartingPosition": { "Type": "LATEST" },
    });
    let head = http::kinesis("SubscribeToShard");
    let answer = connection.begin(head, input.to_string().into(), Limits::KINESIS).await?;
    let status = answer.status();
    let body = answer.into_body();
    if !status.is_success() {
        bail!("SubscribeToShard: {}", String::from_utf8_lossy(&Limits::KINESIS.read(body).await?));
    }
    Ok((connection, body))
}

/// Notes each record of a subscription until it ends.
async fn follow(
    (_connection, mut body): (Connection, Incoming),
    note: impl Fn(usize),
) -> anyhow::Result<()> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Event {
        #[serde(rename = "Records")]
        records: Vec<Got>,
    }
    #[derive(Deserialize)]
    struct Got {
        #[serde(rename = "PartitionKey")]
        key: String,
        #[serde(rename = "Data")]
        data: String,
    }
    let mut unread = BytesMut::new();
    while let Some(frame) = body.frame().await {
        unread.extend_from_slice(frame?.data_ref().map_or(&[], |data| &data[..]));
        while let Some(payload) = next_payload(&mut unread) {
            let event: Event = serde_json::from_slice(&payload)?;
            for record in event.records {
                // Every client decodes it.
                STANDARD.decode(&record.data)?;
                note(record.key.parse()?);
            }
        }
    }
    Ok(())
}

/// Takes the next whole message out of an event stream, and gives its payload.
fn next_payload(unread: &mut BytesMut) -> Option<Bytes> {
    const PRELUDE: usize = 12;
    const CHECKSUM: usize = 4;
    let mut lengths = unread.get(..8)?;
    let length = lengths.get_u32() as usize;
    let headers = lengths.get_u32() as usize;
    if unread.len() < length.max(PRELUDE + CHECKSUM) {
        return None;
    }
    let message = unread.split_to(length.max(PRELUDE + CHECKSUM)).freeze();
    let end = message.len() - CHECKSUM;
    Some(message.slice((PRELUDE + headers).min(end)..end))
}

/// What a subscriber got.
#[derive(Debug)]
struct Reader {
    name: String,
    /// From the ack of a record until the subscriber had it; zero if it had it before.
    latency: Latency,
    missing: usize,
    is_in_order: bool,
}

impl Reader {
    /// Counts the latency of the records from number `first` on.
    fn of(seat: &Seat, acked: &[Option<Instant>], first: usize, order: &[usize]) -> Reader {
        let got = seat.got.lock();
        let mut latency = Latency::default();
        for (acked, got) in acked.iter().zip(got.iter()).skip(first) {
            if let (Some(acked), Some(got)) = (acked, got) {
                latency.add(got.saturating_duration_since(*acked));
            }
        }
        let missing = got.iter().filter(|got| got.is_none()).count();
        let is_in_order = *seat.order.lock() == order;
        Reader { name: seat.name.clone(), latency, missing, is_in_order }
    }

    fn as_json(&self) -> Value {
        let number = |time: Duration| (time.as_secs_f64() * 1e6).round() / 1e3;
        json!({
            "subscriber": self.name,
            "p50_ms": number(self.latency.quantile(0.5)),
            "p99_ms": number(self.latency.quantile(0.99)),
            "max_ms": number(self.latency.max()),
            "missing": self.missing,
            "in_order": self.is_in_order,
        })
    }
}

fn show(readers: &[Reader], args: &Args) -> Vec<String> {
    let heads = ["P50 MS", "P99 MS", "MAX MS", "MISSING"].map(|head| (head, Align::Right));
    let mut table = Table::new(&[&[("SUBSCRIBER", Align::Left)], &heads[..]].concat(), 0);
    let millis = |time: Duration| format!("{:.2}", time.as_secs_f64() * 1e3);
    for reader in readers {
        table.row(vec![
            reader.name.clone(),
            millis(reader.latency.quantile(0.5)),
            millis(reader.latency.quantile(0.99)),
            millis(reader.latency.max()),
            reader.missing.to_string(),
        ]);
    }
    let Args { rate, bytes, .. } = args;
    let mut lines = vec![
        format!("{rate} records of {bytes} bytes per second; time from acknowledgment to delivery"),
        String::new(),
    ];
    lines.extend(table.lines(WIDTH));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_taken_out_whole() {
        let message = |payload: &[u8]| {
            let mut text = (12 + 3 + payload.len() as u32 + 4).to_be_bytes().to_vec();
            text.extend([0, 0, 0, 3, 0, 0, 0, 0, b'h', b'h', b'h']);
            text.extend(payload);
            text.extend([0; 4]);
            text
        };
        let both = [message(b"one"), message(b"")].concat();
        let mut unread = BytesMut::from(&both[..10]);
        assert_eq!(next_payload(&mut unread), None);
        unread.extend_from_slice(&both[10..]);
        assert_eq!(next_payload(&mut unread).as_deref(), Some(&b"one"[..]));
        assert_eq!(next_payload(&mut unread).as_deref(), Some(&b""[..]));
        assert_eq!(next_payload(&mut unread), None);
    }
}
