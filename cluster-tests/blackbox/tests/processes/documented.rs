//! The binary has the routes, metrics, JSON keys and worker settings that the user docs show.
//!
//! The test `manual` checks the commands, flags, variables and node settings.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tristream_blackbox::clients::{queues, raw_http};
use tristream_blackbox::clusters::binary::workspace_root;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::{admin, ports, secured};
use tristream_blackbox::command::{self, first_lines};

const LIMIT: Duration = Duration::from_secs(120);

/// The directories of the user docs, below `docs`.
const USER_DOCS: [&str; 3] = ["guides", "operating", "reference"];
/// This page also names what a release has removed.
const UPGRADE_PAGE: &str = "upgrade.md";
/// The start of a package's file name, a table in PostgreSQL, a crate and a log target.
const NOT_METRICS: [&str; 4] =
    ["tristream_", "tristream_batches", "tristream_client", "tristream_raft"];
/// How the routes begin.
const ROUTE_PREFIXES: [&str; 4] = ["/admin/v1/", "/healthz", "/readyz", "/metrics"];

const RECORDS: &str = "tail s --from trim-horizon --no-follow --unpack --json";
/// Creates the group `g`, and never ends by itself.
const MEMBER: &str = "tail s --group g --from trim-horizon --json";
const VERDICT: &str = "verify trial.jsonl --json";
/// A page, a command or route, and the path of a key in its output that the page shows. The tests
/// in `chaos` read the keys of a run's result.
const JSON_KEYS: [(&str, &str, &str); 10] = [
    ("guides/lambda.md", RECORDS, "sequence_number"),
    ("guides/put-and-tail.md", RECORDS, "aggregated"),
    ("guides/put-and-tail.md", RECORDS, "subsequence_number"),
    ("reference/commands.md", RECORDS, "data_base64"),
    ("guides/consumer-groups.md", MEMBER, "batch"),
    ("guides/your-program.md", VERDICT, "verdict"),
    ("guides/your-program.md", VERDICT, "application.mistakes"),
    ("reference/scenarios.md", "chaos --scenario list --json", "script"),
    ("operating/monitoring.md", "/admin/v1/cluster", "dormant_groups"),
    ("reference/faults.md", "/admin/v1/faults", "process.lineage"),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_binary_has_the_names_that_the_user_docs_show() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = format!("--archive={}", directory.path().join("archive").display());
    let up_arguments = vec!["--enable-faults".to_owned(), "--stream=s:1".to_owned(), archive];
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    use_every_feature(&cluster).await?;

    let docs = user_docs()?;
    check_routes(&cluster, &docs).await?;
    check_metrics(&cluster, directory.path(), &docs).await?;
    check_json_keys(&cluster, directory.path()).await?;
    check_worker_settings(&cluster, directory.path()).await
}

/// Some metrics exist only with enhanced monitoring, a record, a group, a delivery, a queue or a
/// fault.
async fn use_every_feature(cluster: &Cluster) -> anyhow::Result<()> {
    let monitoring = json!({"StreamName": "s", "ShardLevelMetrics": ["ALL"]});
    let target = "Kinesis_20131202.EnableEnhancedMonitoring";
    secured::call(cluster, "az-a", "kinesis", target, &monitoring).await?;

    // The data is not UTF-8.
    let record = json!({"StreamName": "s", "PartitionKey": "k", "Data": "/w=="});
    secured::call(cluster, "az-a", "kinesis", "Kinesis_20131202.PutRecord", &record).await?;
    first_lines(cluster, &MEMBER.replace("--group g", "--group lagging"), 1).await?;

    let bucket =
        json!({"BucketARN": "arn:aws:s3:::lake", "RoleARN": "arn:aws:iam::000000000000:role/r"});
    let delivery = json!({"DeliveryStreamName": "d", "ExtendedS3DestinationConfiguration": bucket});
    admin::wait("a worker for the delivery", LIMIT, async || {
        let target = "Firehose_20150804.CreateDeliveryStream";
        secured::call(cluster, "az-a", "firehose", target, &delivery).await.map(Some)
    })
    .await?;

    queues::create(cluster).await?;
    command::stdout(&mut cluster.tristream("fault delay --az az-b --by 1ms --for 10m"), LIMIT)
        .await?;
    Ok(())
}

fn page(name: &str) -> anyhow::Result<String> {
    fs::read_to_string(workspace_root().join("docs").join(name)).with_context(|| name.to_owned())
}

/// All user docs in one text.
fn user_docs() -> anyhow::Result<String> {
    let mut text = fs::read_to_string(workspace_root().join("README.md"))?;
    let mut open = Vec::from(USER_DOCS.map(|name| workspace_root().join("docs").join(name)));
    while let Some(path) = open.pop() {
        let is_page = path.extension().is_some_and(|extension| extension == "md");
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        } else if is_page && !path.ends_with(UPGRADE_PAGE) {
            text += &fs::read_to_string(&path)?;
        }
    }
    Ok(text)
}

/// The words that begin with `prefix`, and go on with lowercase letters, digits and `marks`.
fn words<'a>(text: &'a str, prefix: &str, marks: &str) -> BTreeSet<&'a str> {
    let belongs = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || marks.contains(it);
    let word = |(at, _)| text[at..].split(|it| !belongs(it)).next();
    text.match_indices(prefix).filter_map(word).collect()
}

async fn check_routes(cluster: &Cluster, docs: &str) -> anyhow::Result<()> {
    let address = cluster.kinesis("az-a")?;
    admin::wait_whole(&address, LIMIT).await?;
    for prefix in ROUTE_PREFIXES {
        let routes = words(docs, prefix, "/?");
        ensure!(!routes.is_empty(), "no page shows {prefix}");

        for route in routes {
            // An ID may have followed.
            let route = route.trim_end_matches('/');
            admin::wait(route, LIMIT, async || {
                let status = raw_http::get(&address, route, LIMIT).await?.status;
                ensure!(status == 200, "it returns {status}");
                Ok(Some(()))
            })
            .await?;
        }
    }
    Ok(())
}

async fn check_metrics(cluster: &Cluster, directory: &Path, docs: &str) -> anyhow::Result<()> {
    let agent_address = format!("127.0.0.1:{}", ports::free(1, None)?);
    let mut agent = cluster.tristream("agent s log --state state --metrics");
    agent.arg(&agent_address).current_dir(directory).stderr(Stdio::null()).kill_on_drop(true);
    let _agent = agent.spawn()?;

    let mut shown = words(docs, "tristream_", "_*");
    shown.retain(|name| !NOT_METRICS.contains(name));
    ensure!(!shown.is_empty(), "no page shows a metric");

    // Some metrics are measured periodically.
    admin::wait("the documented metrics", LIMIT, async || {
        let mut exported = String::new();
        for address in cluster.addresses().iter().chain([&agent_address]) {
            exported += str::from_utf8(&raw_http::get(address, "/metrics", LIMIT).await?.body)?;
        }
        let missing = Vec::from_iter(shown.iter().filter(|name| !has_metric(&exported, name)));
        ensure!(missing.is_empty(), "documented, and not exported: {missing:?}");
        Ok(Some(()))
    })
    .await
}

/// Whether a page of metrics declares this name, which may end with `*`.
fn has_metric(exported: &str, name: &str) -> bool {
    let declaration = if let Some(prefix) = name.strip_suffix('*') {
        format!("# TYPE {prefix}")
    } else if let Some(counter) = name.strip_suffix("_total") {
        format!("# TYPE {counter} counter")
    } else {
        format!("# TYPE {name} ")
    };
    exported.contains(&declaration)
}

async fn check_json_keys(cluster: &Cluster, directory: &Path) -> anyhow::Result<()> {
    let guide = page("reference/lines.md")?;
    let recording = Vec::from_iter(guide.lines().filter(|line| line.starts_with(r#"{"at_ms""#)));
    fs::write(directory.join("trial.jsonl"), recording.join("\n") + "\n")?;

    for (name, source, path) in JSON_KEYS {
        ensure!(page(name)?.contains(path), "{name} does not show {path}");

        let output = first_value(cluster, directory, source).await.context(source)?;
        let pointer = format!("/{}", path.replace('.', "/"));
        ensure!(output.pointer(&pointer).is_some(), "{source} has no {path}: {output}");
    }
    Ok(())
}

/// The first JSON value that a route returns or a command prints. Of an array, the first element.
async fn first_value(cluster: &Cluster, directory: &Path, source: &str) -> anyhow::Result<Value> {
    let output = if source.starts_with('/') {
        raw_http::get(&cluster.kinesis("az-a")?, source, LIMIT).await?.body.to_vec()
    } else if source == MEMBER {
        first_lines(cluster, source, 1).await?.concat().into_bytes()
    } else {
        command::output(cluster.tristream(source).current_dir(directory), LIMIT).await?.stdout
    };

    let mut values = serde_json::Deserializer::from_slice(&output).into_iter::<Value>();
    let value = values.next().context("no output")??;
    Ok(value.get(0).unwrap_or(&value).clone())
}

/// A worker lists the keys of a section when it meets an unknown one.
async fn check_worker_settings(cluster: &Cluster, directory: &Path) -> anyhow::Result<()> {
    let page = page("operating/workers.md")?;
    let table = page.split_once("| Section | Key | Meaning |\n").context("no table of keys")?.1;
    let rows = table.lines().skip(1).take_while(|line| line.starts_with('|'));

    let file = directory.join("worker.toml");
    let mut refusal = String::new();
    for row in rows {
        let mut cells = row.split('|').skip(1).map(str::trim);
        let section = cells.next().context("no section")?;
        let keys = cells.next().context("no keys")?;

        if !section.is_empty() {
            let header = section.split('`').nth(1).unwrap_or_default();
            fs::write(&file, format!("{header}\nunknown = 1\n"))?;
            let mut worker = cluster.tristream("worker --config");
            refusal = String::from_utf8(command::output(worker.arg(&file), LIMIT).await?.stderr)?;
        }

        for key in keys.split(", ") {
            ensure!(refusal.contains(key), "a worker does not know {key}: {refusal}");
        }
    }
    Ok(())
}
