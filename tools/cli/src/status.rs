//! `tristream status`: shows nodes, groups, leaders and lag.

mod nodes;

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::time::{Instant, timeout};
use tristream_client::Client;
use tristream_proto::domain::{Durability, GroupId, NodeId};
use tristream_proto::status::Cluster;
use tristream_proto::{load, wire};

use super::endpoints::{Endpoints, explain_status};
use super::fault::{self, Node};
use super::group::{job, show::summary_json};
use super::screen::{self, CLEAR, Colours};
use super::text_table::{Align, Table, WIDTH};
use super::waiting::has_grown;
use super::{moves, when};
use nodes::summary;

/// Time between two updates of `--watch`.
const WATCH_STEP: Duration = Duration::from_secs(1);
/// How long a node may take to report its faults.
const FAULTS_MAX: Duration = Duration::from_millis(500);

/// What `--help` adds to the flags.
const HELP: &str = "\
The first table shows the nodes. The second shows the Raft group of each shard: its leader, and the
lag of its replicas in log entries. Below them appear the archive, drains, moves of replicas,
nearly full disks, hot keys, injected faults, deliveries and mappings.

Examples:
  tristream status
  tristream status --watch";

#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Print JSON: one object, or one per line with --watch.
    #[arg(long)]
    json: bool,
    /// Update every second, until Ctrl-C.
    #[arg(long)]
    watch: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let client = args.endpoints.quick_client()?;
    let clear = args.watch && !args.json && std::io::stdout().is_terminal();
    loop {
        let text = match client.cluster_status().await {
            Ok(mut status) => {
                let arrival = Instant::now();
                let (faults, jobs, cut_off) = tokio::join!(
                    faults(&client, &status),
                    jobs(&client, &status),
                    cut_off_nodes(&client, &status)
                );
                nodes::warn_of_cut_off(&mut status, &cut_off);
                for change in &mut status.health_changes {
                    change.age_ms += arrival.elapsed().as_millis() as u64;
                }

                if args.json {
                    let mut json = as_json(&status, &faults);
                    json["jobs"] =
                        json!(jobs.map(|all| Vec::from_iter(all.iter().map(summary_json))));
                    json.to_string()
                } else {
                    let colours = Colours::of_stdout();
                    let mut lines = show(&status, &faults, colours);
                    lines
                        .extend(jobs.iter().flatten().flat_map(|group| job::lines(group, colours)));
                    lines.join("\n")
                }
            }
            // With --watch the command waits until the cluster is back.
            Err(error) if args.watch && !error.is_denied() => {
                screen::say(format!("tristream: {error}"));
                tokio::time::sleep(WATCH_STEP).await;
                continue;
            }
            Err(error) => return Err(explain_status(error, &args.endpoints)),
        };

        screen::line(if clear { format!("{CLEAR}{text}") } else { text })?;
        if !args.watch {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(WATCH_STEP).await;
    }
}

/// The nodes that disagree with the majority. Without a majority there are none.
async fn cut_off_nodes(client: &Client, status: &wire::ClusterStatusResponse) -> Vec<NodeId> {
    if status.stale { Vec::new() } else { client.cut_off_nodes(status).await }
}

/// The deliveries and mappings, unless the cluster cannot tell in time.
async fn jobs(
    client: &Client,
    status: &wire::ClusterStatusResponse,
) -> Option<Vec<wire::GroupLag>> {
    match &status.tables {
        Some(tables) if tables.leader == 0 => None,
        Some(_) => client.job_lags().await.ok(),
        None => Some(Vec::new()),
    }
}

/// The active faults (`tristream fault`) by the name of their node. Each node is asked directly,
/// because one that is cut off cannot report through another.
type Faults = BTreeMap<String, Vec<String>>;

async fn faults(client: &Client, status: &wire::ClusterStatusResponse) -> Faults {
    let nodes = status.nodes.iter().map(|node| Node::of(client, status, node));
    let asked = nodes.map(|node| async move {
        let words = timeout(FAULTS_MAX, fault::active(&node)).await.unwrap_or_default();
        (node.name, words)
    });
    join_all(asked).await.into_iter().filter(|(_, words)| !words.is_empty()).collect()
}

fn show(status: &wire::ClusterStatusResponse, faults: &Faults, colours: Colours) -> Vec<String> {
    let names: BTreeMap<u64, &str> =
        status.nodes.iter().map(|node| (node.id, node.name())).collect();
    let mut lines = vec![summary(status, colours)];
    if status.stale {
        let name = names.get(&status.collected_by).unwrap_or(&"one node");
        let line = format!("no majority has confirmed this view of {name}, so it may be stale");
        lines.push(colours.bad(&line));
    }
    lines.extend(status.outages.iter().map(|line| colours.bad(line)));
    lines
        .extend(Durability::from_wire(&status.durability).warning().map(|line| colours.bad(&line)));
    if let ms @ 1.. = status.zone_delay_ms {
        lines.push(format!("the zones are {ms} ms apart in each direction (--zone-delay-ms)"));
    }

    lines.push(String::new());
    lines.extend(bold_head(&nodes::table(status), colours));
    lines.extend(archive(status));

    if let Some(moving) = &status.moves {
        // These moves leave every group its three copies.
        let is_routine = |it: &wire::MoveRoute| matches!(&*it.reason, "balance" | "removal");
        let is_routine = has_grown(status) && moving.routes.iter().all(is_routine);
        let paint = |line: String| if is_routine { line } else { colours.bad(&line) };
        lines.extend(moves::progress(status, moving).into_iter().map(paint));
        lines.extend(moves::limit(status));
    }

    lines.extend(status.nodes.iter().filter(|node| node.drained_seconds > 0).map(|node| {
        format!("{} is drained for another {}", node.name(), when::lasting(node.drained_seconds))
    }));
    lines.extend(older_programs(status).map(|line| colours.bad(&line)));
    let full = status.nodes.iter().filter_map(|node| nearly_full(node, has_grown(status)));
    lines.extend(full.map(|line| colours.bad(&line)));
    lines.extend(status.nodes.iter().flat_map(warnings).map(|line| colours.bad(&line)));
    lines.extend(health_changes(status));

    lines.push(String::new());
    lines.extend(bold_head(&groups(status, &names), colours));
    let hot = status.groups.iter().filter_map(hot_key);
    lines.extend(hot.map(|line| colours.bad(&line)));

    for (name, words) in faults {
        lines.extend(words.iter().map(|words| colours.bad(&format!("fault at {name}: {words}"))));
    }
    lines
}

/// The newest changes. `--json` has all that the nodes keep.
fn health_changes(status: &wire::ClusterStatusResponse) -> impl Iterator<Item = String> {
    const SHOWN_MAX: usize = 8;
    let newest = status.health_changes.iter().rev().take(SHOWN_MAX).rev();
    newest.map(|it| {
        format!("{} ago, {} {}", when::lasting(it.age_ms.div_ceil(1_000)), it.node, it.text)
    })
}

fn bold_head(table: &Table, colours: Colours) -> Vec<String> {
    let mut lines = table.lines(WIDTH);
    lines[0] = colours.bold(&lines[0]);
    lines
}

fn groups(status: &wire::ClusterStatusResponse, names: &BTreeMap<u64, &str>) -> Table {
    let heads = [
        ("STREAM", Align::Left),
        ("SHARD", Align::Right),
        ("GROUP", Align::Right),
        ("LEADER", Align::Left),
        ("TERM", Align::Right),
        ("COMMITTED", Align::Right),
        ("LAG", Align::Left),
    ];
    let mut table = Table::new(&heads, 0);
    let name = |node: u64| names.get(&node).map_or_else(|| node.to_string(), |it| (*it).to_owned());
    for group in status.running_groups() {
        let none = || "-".to_owned();
        let id = group.group.to_string();
        let (stream, shard, id) = match GroupId(group.group) {
            GroupId::META => ("(metadata)".to_owned(), none(), id),
            GroupId::TABLES => ("(tables)".to_owned(), none(), none()),
            _ => (group.stream.clone(), group.shard_index.to_string(), id),
        };
        table.row(vec![
            stream,
            shard,
            id,
            if group.leader == 0 { "none".to_owned() } else { name(group.leader) },
            group.term.to_string(),
            group.committed.to_string(),
            lag(group, names),
        ]);
    }
    table
}

/// Lines about the archive, if there is one.
fn archive(status: &wire::ClusterStatusResponse) -> Option<String> {
    let archive @ wire::ArchiveStatus { url, prefix, .. } = status.archive.as_ref()?;
    if prefix.is_empty() {
        return Some(format!("archive {url}: waiting until every node can use it"));
    }
    let age = |seconds: Option<u64>| {
        seconds.map_or_else(|| "none".to_owned(), |it| format!("{} old", when::lasting(it)))
    };
    Some(format!(
        "archive {url}/{prefix}\n  {} archived, {} on the nodes, which keep records for {}\n  \
         oldest unarchived record: {}; newest restore point: {}",
        size(archive.archived_bytes),
        size(status.nodes.iter().map(|node| node.log_bytes).sum()),
        when::lasting(archive.local_seconds),
        age(archive.unarchived_age_seconds),
        age(archive.restore_point_age_seconds),
    ))
}

/// A line about nodes whose program is older than that of others.
fn older_programs(status: &wire::ClusterStatusResponse) -> Option<String> {
    let alive = || status.nodes.iter().filter(|node| node.alive);
    let newest = alive().map(|node| node.cluster_version_max).max()?;
    let older = alive().filter(|node| node.cluster_version_max < newest);
    let older: Vec<String> =
        older.map(|node| format!("{} ({})", node.name(), node.version)).collect();
    (!older.is_empty()).then(|| {
        format!(
            "older binary: {}\n  the cluster stays at version {} until every node supports \
             version {newest}",
            older.join(", "),
            status.cluster_version,
        )
    })
}

/// What a node warns of, a line each.
fn warnings(node: &wire::NodeStatus) -> impl Iterator<Item = String> {
    node.warnings.iter().map(|text| format!("{}: {text}", node.name()))
}

/// A line about a node whose disk is nearly full.
fn nearly_full(node: &wire::NodeStatus, has_grown: bool) -> Option<String> {
    let storage = node.storage.as_ref().filter(|storage| storage.low)?;
    let effect = if has_grown {
        "its shards need both other zones for puts until they move or space is freed"
    } else {
        "puts need room in both other zones until space is freed"
    };
    Some(format!(
        "disk of {} nearly full: {} of {} free, {} reserved\n  {effect}",
        node.name(),
        size(storage.free_bytes),
        size(storage.total_bytes),
        size(storage.reserve_bytes),
    ))
}

pub(super) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

/// A line about a shard that one key overloads.
fn hot_key(group: &wire::GroupStatus) -> Option<String> {
    let load @ &wire::ShardLoad { peak_bytes, peak_records, .. } = group.load.as_ref()?;
    let load::HotKey { key, share, .. } = load::hot_key(load)?;
    Some(format!(
        "hot key: {} shard {}: {:.0} % of up to {:.1} MiB/s, {peak_records} records/s\n  \
         have hash key {key}: splitting will not help",
        group.stream,
        group.shard_index,
        share * 100.0,
        peak_bytes as f64 / f64::from(1 << 20),
    ))
}

/// The replicas on current nodes that lag, by name; `-` if there is none.
fn lag(group: &wire::GroupStatus, names: &BTreeMap<u64, &str>) -> String {
    // Only a leader knows the replicas, and one that is elected during the collection is not asked.
    if group.leader != 0 && group.replicas.is_empty() {
        return "?".to_owned();
    }

    let describe = |replica: &wire::ReplicaStatus| {
        let name = names.get(&replica.node)?;
        // A new leader knows nothing of a replica until that has responded.
        let is_known = replica.matched > 0;
        Some(if is_known { format!("{name} {}", replica.lag) } else { format!("{name} ?") })
    };

    let behind = group.replicas.iter().filter(|replica| replica.lag > 0);
    let text: Vec<String> = behind.filter_map(describe).collect();
    if text.is_empty() { "-".to_owned() } else { text.join(", ") }
}

/// The JSON of `/admin/v1/cluster`, with the active faults of each node.
fn as_json(status: &wire::ClusterStatusResponse, faults: &Faults) -> serde_json::Value {
    let mut json = json!(Cluster::from(status.clone()));
    for (at, node) in status.nodes.iter().enumerate() {
        if let Some(words) = faults.get(node.name()) {
            json["nodes"][at]["faults"] = json!(words);
        }
    }
    json
}

#[cfg(test)]
mod tests;
