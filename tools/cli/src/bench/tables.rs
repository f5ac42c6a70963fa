//! `tristream bench tables`: the rate and latency of conditional writes to the lease tables.

use std::cell::RefCell;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use futures::future::try_join_all;
use http::Request;
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::cost::{Used, addresses};
use super::latency::Latency;
use crate::endpoints::{Endpoints, explain};
use crate::http::{Connection, Limits, Port};
use crate::screen;
use crate::stop_signals::StopSignals;

/// With this much text, an item is as large as a lease of the Kinesis Client Library.
const PADDING_BYTES: usize = 300;

const HELP: &str = "\
The benchmark creates a table, renews one lease of 350 bytes per connection with conditional
UpdateItem calls, and deletes the table. The connections are spread over all nodes.

Example:
  tristream bench tables --calls 128";

/// Arguments of `tristream bench tables`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Number of concurrent calls.
    #[arg(long, default_value_t = 128, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    calls: u16,
    /// Seconds to measure.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let nodes = addresses(&args.endpoints.client()?).await;
    let nodes = nodes.map_err(|error| explain(error, &args.endpoints))?;
    crate::reach::any(&nodes).await?;
    let first = nodes.first().ok_or_else(|| anyhow!("the cluster names no node"))?;
    let table = format!("bench-{:08x}", rand::random::<u32>());
    let mut signals = StopSignals::listen()?;
    let definition = json!({
        "TableName": table,
        "KeySchema": [{ "AttributeName": "id", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "id", "AttributeType": "S" }],
        "BillingMode": "PAY_PER_REQUEST",
    });
    call(&mut Connection::open(first, Limits::KINESIS).await?, "CreateTable", definition).await?;

    let latency = RefCell::default();
    let before = Used::now(&nodes).await;
    let began = Instant::now();
    let until = began + Duration::from_secs(args.seconds.into());
    let leases = (0..args.calls).zip(nodes.iter().cycle());
    let done = tokio::select! {
        done = try_join_all(leases.map(|(id, node)| renew(node, &table, id, until, &latency))) => done,
        () = signals.next() => Err(anyhow!("interrupted")),
    };
    let seconds = began.elapsed().as_secs_f64();
    let cost = Used::now(&nodes).await.since(&before);
    let delete = async {
        let mut connection = Connection::open(first, Limits::KINESIS).await?;
        call(&mut connection, "DeleteTable", json!({ "TableName": table })).await
    };
    if let Err(error) = delete.await {
        screen::say(format!("cannot delete the table {table}: {error:#} (delete it manually)"));
    }
    done?;

    let latency: Latency = latency.into_inner();
    let rate = (latency.count() as f64 / seconds).round();
    let [median, p99] = [0.5, 0.99].map(|share| latency.quantile(share).as_micros() as f64 / 1e3);
    screen::line(if args.json {
        json!({
            "calls": args.calls,
            "writes": latency.count(),
            "writes_per_second": rate,
            "p50_ms": median,
            "p99_ms": p99,
            "core_seconds_per_million": cost.per_million(latency.count()).as_json(),
        })
        .to_string()
    } else {
        format!("{rate} conditional writes/s, median {median:.1} ms, p99 {p99:.1} ms")
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Creates a lease and renews it until the time is over. A failed condition ends the benchmark.
async fn renew(
    node: &Port,
    table: &str,
    id: u16,
    until: Instant,
    latency: &RefCell<Latency>,
) -> anyhow::Result<()> {
    let mut connection = Connection::open(node, Limits::KINESIS).await?;
    let id = json!({ "S": id.to_string() });
    let padding = "x".repeat(PADDING_BYTES);
    let item = json!({ "id": id, "renewals": { "N": "0" }, "padding": { "S": padding } });
    call(&mut connection, "PutItem", json!({ "TableName": table, "Item": item })).await?;
    for count in (0_u64..).take_while(|_| Instant::now() < until) {
        let [old, new] = [count, count + 1].map(|count| json!({ "N": count.to_string() }));
        let renewal = json!({
            "TableName": table,
            "Key": { "id": id },
            "ConditionExpression": "renewals = :old",
            "UpdateExpression": "SET renewals = :new",
            "ExpressionAttributeValues": { ":old": old, ":new": new },
        });
        let sent = Instant::now();
        call(&mut connection, "UpdateItem", renewal).await?;
        latency.borrow_mut().add(sent.elapsed());
    }
    Ok(())
}

async fn call(connection: &mut Connection, operation: &str, input: Value) -> anyhow::Result<()> {
    let head = Request::post("/")
        .header(CONTENT_TYPE, "application/x-amz-json-1.0")
        .header("x-amz-target", format!("DynamoDB_20120810.{operation}"));
    let (status, body) = connection.send(head, input.to_string().into(), Limits::KINESIS).await?;
    ensure!(status.is_success(), "{operation} failed: {}", String::from_utf8_lossy(&body));
    Ok(())
}
