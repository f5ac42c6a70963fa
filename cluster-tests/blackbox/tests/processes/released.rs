//! The binary still has the flags, variables, settings, routes, JSON keys and metrics of the last
//! release.
//!
//! `released.txt` has one line for each. At a release, run this test with
//! `TRISTREAM_RECORD_RELEASE=1`, which adds the new lines.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Instant, sleep};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::binary::workspace_root;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::clusters::{admin, ports, secured};
use tristream_blackbox::command::{self, first_lines};

const RELEASED: &str = "cluster-tests/blackbox/tests/processes/released.txt";
const LIMIT: Duration = Duration::from_secs(180);

/// Commands that change the stream, in this order, and commands that only show it.
const CHANGES: [&str; 6] = [
    "stream create s --shards 3 --wait",
    "put s data --key k --json",
    "stream tags s team=a --json",
    "stream consumers s --register c --json",
    "stream split s 0",
    "fault delay --az az-b --by 1ms --for 10m --json",
];
const VIEWS: [&str; 14] = [
    "status --json",
    "stream list --json",
    "stream describe s --json",
    "stream shards s --json",
    "tail s --from trim-horizon --no-follow --json",
    "fault list --json",
    "stream settings s --json",
    "stream account --json",
    "tail s --from trim-horizon --no-follow --unpack --json",
    "group list --json",
    "group show g --json",
    "moves --json",
    "queue list --json",
    "queue show q --json",
];
/// Commands for a cluster with an archive and the queue `q`, in this order. The only record becomes
/// a dead letter.
const ARCHIVED: [&str; 6] = [
    "queue receive q --count 1 --wait 20 --visibility 0 --json",
    "queue receive q --dead --count 1 --wait 20 --json",
    "queue restore q --all --json",
    "backup --json",
    "restore archive --verify --json",
    "restore archive --data-dir restored --json",
];
/// Creates the group `g`, and never ends by itself.
const MEMBER: &str = "tail s --group g --from trim-horizon --json";
/// Commands for a secured cluster, in this order.
const SECURED: [&str; 12] = [
    "stream create s --shards 1 --wait",
    "put s data --key k",
    "user create u --json",
    "policy create p --producer s --attach u --json",
    "key create u --json",
    "user list --json",
    "policy list --json",
    "key list u --json",
    "policy check u kinesis:PutRecord s --json",
    "secure --json",
    "backup copy --json",
    "restore copy --secret-file secrets --data-dir restored --json",
];
/// The tables of the settings file of each command, and how their lines in `released.txt` begin.
const SETTINGS: [(&str, &str, &[&str]); 2] = [
    (
        "node",
        "setting",
        &["", "[raft]", "[log]", "[placement]", "[quotas]", "[archive]", "[[nodes]]"],
    ),
    (
        "worker",
        "worker setting",
        &["", "[buckets.x]", "[functions.x]", "[urls.x]", "[databases.x]", "[tables.x]"],
    ),
];
const ROUTES: [&str; 14] = [
    "/healthz",
    "/readyz",
    "/readyz?node",
    "/readyz?whole",
    "/metrics",
    "/admin/v1/cluster",
    "/admin/v1/faults",
    "/admin/v1/queues",
    "/console/",
    "/console/api/token",
    "/console/api/map?stream=s",
    "/console/api/records?stream=s",
    "/console/api/consumers",
    "/console/api/queues",
];

type Lines = BTreeSet<String>;

async fn run(binary: &Path, peers: &[String], words: &str) -> anyhow::Result<String> {
    let mut tristream = Command::new(binary);
    tristream.args(words.split_whitespace());
    if !peers.is_empty() {
        tristream.env("TRISTREAM_ENDPOINTS", peers.join(","));
    }
    command::stdout(&mut tristream, LIMIT).await
}

/// The flags and variables in the help of every command.
async fn flags(binary: &Path, lines: &mut Lines) -> anyhow::Result<()> {
    let mut commands = vec![String::new()];
    while let Some(name) = commands.pop() {
        let help = run(binary, &[], &format!("{name} -h")).await?;
        let section = |title: &str| {
            let rest = help.lines().skip_while(move |line| *line != title).skip(1);
            rest.take_while(|line| !line.is_empty()).collect::<Vec<_>>()
        };
        let entries = section("Commands:").into_iter().filter(|line| !line.starts_with("   "));
        let subcommands = entries.filter_map(|line| line.split_whitespace().next());
        commands.extend(subcommands.filter(|it| *it != "help").map(|it| format!("{name} {it}")));
        for line in section("Options:") {
            let is_entry = line.starts_with("  -") || line.starts_with("      --");
            let words = line.split([' ', ',', '[', '=']).filter(|word| !word.is_empty());
            let flags = words.clone().take_while(|word| is_entry && word.starts_with('-'));
            let variables = words.filter(|word| word.starts_with("TRISTREAM"));
            lines.extend(flags.chain(variables).map(|word| format!("tristream{name} {word}")));
        }
    }
    Ok(())
}

/// The keys of `node.toml` and `worker.toml`, as the binary lists them when it meets an unknown
/// one.
async fn settings(cluster: &Cluster, lines: &mut Lines) -> anyhow::Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let valid = std::fs::read_to_string(cluster.data_dir().join("az-a/node.toml"))?;
    for (name, kind, tables) in SETTINGS {
        for table in tables {
            // A node reads this table only after it has accepted all others.
            let others = if *table == "[archive]" { valid.as_str() } else { "" };
            std::fs::write(&file, format!("{others}{table}\nunknown = 1\n"))?;
            let mut start = cluster.tristream(name);
            let refusal = command::output(start.arg("--config").arg(file.path()), LIMIT).await?;
            let refusal = String::from_utf8(refusal.stderr)?;
            let keys = refusal.split_once("expected").context(refusal.clone())?.1;
            lines.extend(
                keys.split('`').skip(1).step_by(2).map(|key| format!("{kind} {table}{key}")),
            );
        }
    }
    Ok(())
}

/// The paths of all keys in one JSON value per line, or in one that spans the lines.
fn keys(source: &str, text: &[u8], lines: &mut Lines) {
    fn visit(path: &str, value: &Value, lines: &mut Lines) {
        match value {
            Value::Array(items) => {
                items.iter().for_each(|it| visit(&format!("{path}[]"), it, lines))
            }
            Value::Object(members) => {
                for (key, member) in members {
                    lines.insert(format!("{path}.{key}"));
                    visit(&format!("{path}.{key}"), member, lines);
                }
            }
            _ => {}
        }
    }
    for value in serde_json::Deserializer::from_slice(text).into_iter().map_while(Result::ok) {
        visit(&format!("json {source}: "), &value, lines);
    }
}

/// The name and type of each metric, and the names of its labels.
fn metrics(text: &str, lines: &mut Lines) {
    for line in text.lines() {
        if let Some(family) = line.strip_prefix("# TYPE ") {
            lines.insert(format!("metric {family}"));
        } else if let Some((name, labels)) = line.split_once('{')
            && !line.starts_with('#')
        {
            let labels = labels.split(',').filter_map(|label| label.split_once('='));
            lines.extend(labels.map(|(label, _)| format!("label {name} {label}")));
        }
    }
}

async fn views(cluster: &Cluster, lines: &mut Lines) -> anyhow::Result<()> {
    // Keeps the delivery's on-demand stream awake, so that it reports its load. It fails until the
    // delivery is active.
    let put = json!({ "DeliveryStreamName": "d", "Record": { "Data": "eA==" } });
    let _ = secured::call(cluster, "az-a", "firehose", "Firehose_20150804.PutRecord", &put).await;
    for view in VIEWS {
        keys(view, run(cluster.binary(), &cluster.peers(), view).await?.as_bytes(), lines);
    }
    for address in cluster.addresses() {
        raw_http::kinesis(&address, "ListStreams", &json!({}), LIMIT).await?;
        for route in ROUTES {
            let response = raw_http::get(&address, route, LIMIT).await?;
            lines.extend((response.status == 200).then(|| format!("route {route}")));
            keys(route, &response.body, lines);
            if route == "/metrics" {
                metrics(std::str::from_utf8(&response.body)?, lines);
            }
        }
    }
    Ok(())
}

/// Runs commands whose relative paths begin in `dir`.
async fn commands(
    cluster: &Cluster,
    dir: &Path,
    commands: &[&str],
    lines: &mut Lines,
) -> anyhow::Result<()> {
    for line in commands {
        let output = command::stdout(cluster.tristream(line).current_dir(dir), LIMIT).await?;
        keys(line, output.as_bytes(), lines);
    }
    Ok(())
}

async fn secured_commands(lines: &mut Lines) -> anyhow::Result<()> {
    let cluster = Cluster::start(secured::options(true)).await?;
    commands(&cluster, &cluster.data_dir(), &SECURED, lines).await
}

/// Creates the queue `q` with one record, which it hands out only once.
async fn create_queue(cluster: &Cluster) -> anyhow::Result<()> {
    for line in ["stream create work --mode on-demand --wait", "put work data --key k"] {
        command::stdout(&mut cluster.tristream(line), LIMIT).await?;
    }
    let input = json!({
        "QueueName": "q",
        "StreamConfigurationList": [{
            "StreamARN": "arn:aws:kinesis:us-east-1:000000000000:stream/work",
            "StartingPosition": { "Type": "TRIM_HORIZON" },
        }],
        "QueueAttributes": {
            "DeadLetterConfiguration": { "TargetType": "BUILT_IN", "MaxReceiveCount": 1 },
        },
    });
    secured::call(cluster, "az-a", "kinesis", "Kinesis_20131202.CreateQueue", &input).await?;
    admin::wait("the queue to count its record", LIMIT, async || {
        let shown = command::stdout(&mut cluster.tristream("queue show q --json"), LIMIT).await?;
        let queue: Value = serde_json::from_str(&shown)?;
        Ok((queue["status"] == "ACTIVE" && queue["waiting"] == 1).then_some(()))
    })
    .await
}

async fn agent_metrics(cluster: &Cluster, dir: &Path, lines: &mut Lines) -> anyhow::Result<()> {
    let address = format!("127.0.0.1:{}", ports::free(1, None)?);
    let mut agent = cluster.tristream(&format!("agent s log --state state --metrics {address}"));
    let _agent = agent.current_dir(dir).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let page = admin::wait("the agent's metrics", LIMIT, async || {
        raw_http::get(&address, "/metrics", LIMIT).await.map(Some)
    });
    metrics(std::str::from_utf8(&page.await?.body)?, lines);
    Ok(())
}

/// Creates a job, which has metrics and JSON keys of its own. Its bucket is a directory of the
/// cluster.
async fn create_delivery(cluster: &Cluster) -> anyhow::Result<()> {
    let s3 =
        json!({ "BucketARN": "arn:aws:s3:::lake", "RoleARN": "arn:aws:iam::000000000000:role/r" });
    let input = json!({ "DeliveryStreamName": "d", "ExtendedS3DestinationConfiguration": s3 });
    let target = "Firehose_20150804.CreateDeliveryStream";
    secured::call(cluster, "az-a", "firehose", target, &input).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_binary_has_everything_that_was_released() -> anyhow::Result<()> {
    let mut lines = Lines::new();
    secured_commands(&mut lines).await?;
    // A metric needs TLS, which `up` would skip if its default ports were in use.
    let tls = format!("--tls-port={}", ports::free(3, None)?);
    let dir = tempfile::tempdir()?;
    let archive = format!("--archive={}", dir.path().join("archive").display());
    let up_arguments = vec!["--enable-faults".to_owned(), tls, archive];
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;

    flags(cluster.binary(), &mut lines).await?;
    settings(&cluster, &mut lines).await?;
    for change in CHANGES {
        keys(change, run(cluster.binary(), &cluster.peers(), change).await?.as_bytes(), &mut lines);
    }
    keys(MEMBER, first_lines(&cluster, MEMBER, 1).await?[0].as_bytes(), &mut lines);
    create_delivery(&cluster).await?;
    create_queue(&cluster).await?;
    commands(&cluster, dir.path(), &ARCHIVED, &mut lines).await?;
    agent_metrics(&cluster, dir.path(), &mut lines).await?;

    let path = workspace_root().join(RELEASED);
    let released = std::fs::read_to_string(&path)?;
    let until = Instant::now() + LIMIT;
    // Some keys and labels appear only after a while, such as those of a dormant shard.
    loop {
        views(&cluster, &mut lines).await?;
        let missing: Vec<&str> = released.lines().filter(|line| !lines.contains(*line)).collect();
        if missing.is_empty() && lines.iter().any(|line| line.contains("dormant_groups[]")) {
            break;
        }
        ensure!(Instant::now() < until, "released, and now changed or removed: {missing:#?}");
        sleep(Duration::from_secs(1)).await;
    }

    if std::env::var_os("TRISTREAM_RECORD_RELEASE").is_some() {
        return Ok(std::fs::write(
            path,
            lines.iter().map(|it| format!("{it}\n")).collect::<String>(),
        )?);
    }
    ensure!(!released.is_empty());
    Ok(())
}
