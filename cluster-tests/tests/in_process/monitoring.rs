//! The dashboard and the alert rules in `docs/monitoring` name only metrics, labels and values that
//! real nodes have.

mod alerts;
mod names;
mod prometheus;
mod queues;

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tristream_cluster_tests::clients::{self, leases, raw_http};
use tristream_cluster_tests::clusters::processes::{Cluster, Options};
use tristream_cluster_tests::clusters::{admin, ports};
use tristream_cluster_tests::command;

const LIMIT: Duration = Duration::from_secs(60);
const ALERTS: &str = include_str!("../../../docs/monitoring/alerts.yml");
const AGENT_ALERTS: &str = include_str!("../../../docs/monitoring/agent-alerts.yml");
const DASHBOARD: &str = include_str!("../../../docs/monitoring/dashboard.json");
/// The labels that Prometheus adds.
const OF_PROMETHEUS: [&str; 2] = ["job", "instance"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_dashboard_and_the_alerts_ask_for_what_nodes_tell() -> anyhow::Result<()> {
    let queries = queries()?;
    ensure!(queries.len() > 40, "only {} queries were found", queries.len());
    let archive = tempfile::tempdir()?;
    let cluster = start_with_tls(&[&format!("--archive={}", archive.path().display())]).await?;
    command::stdout(&mut cluster.tristream("stream create orders --wait"), LIMIT).await?;
    let address = &cluster.addresses()[0];
    leases::create(address).await?;
    leases::put_lease(address, "shardId-000000000000", "TRIM_HORIZON", "worker").await?;
    create_delivery(address).await?;
    clients::queues::create(&cluster).await?;
    // Some metrics are renewed once a second.
    let told = admin::wait("all metrics", LIMIT, async || {
        let mut told = String::new();
        for address in cluster.addresses() {
            raw_http::kinesis(&address, "ListStreams", &json!({}), LIMIT).await?;
            told += str::from_utf8(&raw_http::get(&address, "/metrics", LIMIT).await?.body)?;
        }
        queries.iter().try_for_each(|query| check(query, &told).context(query.clone()))?;
        Ok(Some(told))
    });
    let told = told.await?;
    for wrong in [
        "tristream_acks",
        r#"tristream_refusals_total{reason=~"Unknown|Tired"}"#,
        "sum by (job, zone) (tristream_groups)",
        "tristream_groups {{ $labels.zone }}",
    ] {
        ensure!(check(wrong, &told).is_err(), "{wrong} passes");
    }
    Ok(())
}

/// Creates the delivery `clicks`, as soon as the worker of `up` has reported.
async fn create_delivery(address: &str) -> anyhow::Result<()> {
    let bucket = json!({
        "BucketARN": "arn:aws:s3:::lake",
        "RoleARN": "arn:aws:iam::000000000000:role/job",
        "BufferingHints": {"IntervalInSeconds": 0},
    });
    firehose(address, "CreateDeliveryStream", json!({"S3DestinationConfiguration": bucket})).await
}

/// Repeats an operation on that delivery until it succeeds.
async fn firehose(address: &str, operation: &str, mut input: Value) -> anyhow::Result<()> {
    input["DeliveryStreamName"] = "clicks".into();
    let target = format!("Firehose_20150804.{operation}");
    let body = input.to_string();
    let headers = [("content-type", "application/x-amz-json-1.1"), ("x-amz-target", &target)];
    admin::wait(operation, LIMIT, async || {
        let response =
            raw_http::send(address, "POST", "/", &headers, body.as_bytes(), LIMIT).await?;
        ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
        Ok(Some(()))
    })
    .await
}

/// Only a node with a TLS port has the metric of its certificate, and the default ports may be in
/// use.
async fn start_with_tls(flags: &[&str]) -> anyhow::Result<Cluster> {
    let first = ports::free(9, None)?;
    let mut up_arguments = vec!["--tls-port".to_owned(), (first + 6).to_string()];
    up_arguments.extend(flags.iter().copied().map(str::to_owned));
    Cluster::start(Options { ports: Some((first, first + 3)), up_arguments, ..Options::default() })
        .await
}

/// Every query, with the texts that show its labels.
fn queries() -> anyhow::Result<Vec<String>> {
    let mut queries: Vec<String> = ALERTS.split("- alert:").skip(1).map(str::to_owned).collect();
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    for target in list(&dashboard["panels"]).iter().flat_map(|panel| list(&panel["targets"])) {
        let query = target["expr"].as_str().context("a target without a query")?;
        queries.push(format!("{query} {}", target["legendFormat"]));
    }
    let variables = list(&dashboard["templating"]["list"]);
    queries.extend(variables.iter().map(|variable| variable["query"].to_string()));
    Ok(queries)
}

fn check(query: &str, told: &str) -> anyhow::Result<()> {
    let grouped = between(query, "by (", ')').flat_map(|labels| labels.split(','));
    let labels = grouped.chain(between(query, "{{", '}'));
    let labels: Vec<_> = labels.map(|label| label.trim().trim_start_matches("$labels.")).collect();
    for (at, _) in query.match_indices("tristream_") {
        let name = word(&query[at..]);
        let samples: String = told.lines().filter(|line| word(line) == name).collect();
        ensure!(!samples.is_empty(), "no node tells {name}");
        let has = |label: &str, value: &str| {
            let follows = |mark| samples.contains(&format!("{mark}{label}={value}"));
            OF_PROMETHEUS.contains(&label) || follows('{') || follows(',')
        };
        for label in &labels {
            ensure!(has(label, ""), "{name} has no label {label}");
        }
        let selector = query[at + name.len()..].strip_prefix('{');
        let selector = selector.and_then(|rest| rest.split('}').next());
        for matcher in selector.into_iter().flat_map(|selector| selector.split(',')) {
            for value in matcher.split('"').nth(1).context("no value")?.split('|') {
                ensure!(has(word(matcher), &format!("{value:?}")), "{name} is never {value}");
            }
        }
    }
    Ok(())
}

/// The name with which `text` begins.
fn word(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default()
}

fn between<'a>(text: &'a str, open: &'a str, close: char) -> impl Iterator<Item = &'a str> {
    text.split(open).skip(1).filter_map(move |rest| rest.split(close).next())
}
