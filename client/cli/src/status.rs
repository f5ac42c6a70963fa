//! `tristream status`: shows nodes, groups, leaders and lag.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::join_all;
use serde_json::json;
use tokio::time::timeout;
use tristream_client::Client;
use tristream_proto::domain::{Durability, GroupId};
use tristream_proto::status::Cluster;
use tristream_proto::{load, wire};

use super::endpoints::{Endpoints, explain};
use super::fault::{self, Node};
use super::group::{job, show::summary_json};
use super::http::Port;
use super::screen::{self, CLEAR, Colours};
use super::table::{Align, Table, WIDTH};
use super::{moves, when};

/// Time between two updates of `--watch`.
const WATCH_STEP: Duration = Duration::from_secs(1);
/// How long a node may take to report its faults.
const FAULTS_MAX: Duration = Duration::from_millis(500);

/// What `--help` adds to the flags.
const HELP: &str = "\
The first table shows the nodes. The second shows the Raft group of each shard: its leader, and the
lag of its replicas in log entries. Below them appear drains, the progress of a node that replaces a
lost one, nearly full disks, hot keys, injected faults, deliveries and mappings.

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
            Ok(status) => {
                let (faults, jobs) = tokio::join!(faults(&client, &status), jobs(&client, &status));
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
            Err(error) => return Err(explain(error, &args.endpoints)),
        };
        screen::line(if clear { format!("{CLEAR}{text}") } else { text })?;
        if !args.watch {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(WATCH_STEP).await;
    }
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

/// The active faults (`tristream fault`) by zone. Each node is asked directly, because one that is cut off cannot
/// report through another.
type Faults = BTreeMap<String, Vec<String>>;

async fn faults(client: &Client, status: &wire::ClusterStatusResponse) -> Faults {
    let nodes = status
        .nodes
        .iter()
        .map(|node| Node { az: node.az.clone(), kinesis: Port::of(client, node.kinesis.clone()) });
    let asked = nodes.map(|node| async move {
        let words = timeout(FAULTS_MAX, fault::active(&node)).await.unwrap_or_default();
        (node.az, words)
    });
    join_all(asked).await.into_iter().filter(|(_, words)| !words.is_empty()).collect()
}

fn show(status: &wire::ClusterStatusResponse, faults: &Faults, colours: Colours) -> Vec<String> {
    let zones: BTreeMap<u64, &str> =
        status.nodes.iter().map(|node| (node.id, node.az.as_str())).collect();
    let mut lines = vec![summary(status, colours)];
    lines
        .extend(Durability::from_wire(&status.durability).warning().map(|line| colours.bad(&line)));
    lines.push(String::new());
    lines.extend(bold_head(&nodes(status), colours));
    if let Some(moving) = &status.moves {
        lines.extend(moves::progress(moving).iter().map(|line| colours.bad(line)));
        lines.extend(moves::limit(status));
    }
    lines.extend(status.nodes.iter().filter(|node| node.drained_seconds > 0).map(|node| {
        format!("{} is drained for another {}", node.az, when::lasting(node.drained_seconds))
    }));
    lines.extend(older_programs(status).map(|line| colours.bad(&line)));
    lines.extend(status.nodes.iter().filter_map(nearly_full).map(|line| colours.bad(&line)));
    lines.extend(status.nodes.iter().flat_map(warnings).map(|line| colours.bad(&line)));
    lines.push(String::new());
    lines.extend(bold_head(&groups(status, &zones), colours));
    let hot = status.groups.iter().filter_map(hot_key);
    lines.extend(hot.map(|line| colours.bad(&line)));
    for (zone, words) in faults {
        lines.extend(words.iter().map(|words| colours.bad(&format!("fault at {zone}: {words}"))));
    }
    lines
}

fn bold_head(table: &Table, colours: Colours) -> Vec<String> {
    let mut lines = table.lines(WIDTH);
    lines[0] = colours.bold(&lines[0]);
    lines
}

fn summary(status: &wire::ClusterStatusResponse, colours: Colours) -> String {
    let alive = status.nodes.iter().filter(|node| node.alive).count();
    let all = status.running_groups().count();
    let leaderless = status.running_groups().filter(|group| group.leader == 0).count();
    let nodes = format!("{alive} of {} nodes alive", status.nodes.len());
    let groups = match leaderless {
        0 => format!("all {all} groups have a leader"),
        n => format!("{n} of {all} groups without a leader"),
    };
    let trouble = match 2 * alive <= status.nodes.len() {
        true => Some(": no majority, so nothing can be stored".to_owned()),
        false => unmoved(status),
    };
    let good = alive == status.nodes.len() && leaderless == 0 && trouble.is_none();
    let health = format!("{nodes}, {groups}{}", trouble.unwrap_or_default());
    format!("cluster {}: {}", status.cluster, if good { health } else { colours.bad(&health) })
}

/// The end of the summary while a replaced node is still a voter. Such groups need both nodes other than its successor,
/// which has the highest id.
fn unmoved(status: &wire::ClusterStatusResponse) -> Option<String> {
    let is_replaced = |id: &u64| status.nodes.iter().all(|node| node.id != *id);
    let groups = status.running_groups().chain(&status.dormant_groups);
    let all = groups.clone().count();
    let count = groups.filter(|group| group.members.iter().any(is_replaced)).count();
    let successor = status.nodes.iter().max_by_key(|node| node.id).filter(|_| count > 0)?;
    Some(match status.nodes.iter().find(|node| !node.alive && node.id != successor.id) {
        Some(down) => {
            format!("\n  no majority in {count} of {all} groups until {} is back", down.az)
        }
        None => format!(
            "\n  {count} of {all} groups have only two copies until {} has them",
            successor.az
        ),
    })
}

fn nodes(status: &wire::ClusterStatusResponse) -> Table {
    let heads = [
        ("AZ", Align::Left),
        ("NODE", Align::Right),
        ("ALIVE", Align::Left),
        ("LEADS", Align::Right),
        ("KINESIS", Align::Left),
        ("PEER", Align::Left),
        ("VERSION", Align::Left),
    ];
    let mut table = Table::new(&heads, 4);
    for node in &status.nodes {
        let leads = status.running_groups().filter(|group| group.leader == node.id).count();
        table.row(vec![
            node.az.clone(),
            node.id.to_string(),
            if node.alive { "yes" } else { "no" }.to_owned(),
            leads.to_string(),
            node.kinesis.clone(),
            node.peer.clone(),
            node.version.clone(),
        ]);
    }
    table
}

fn groups(status: &wire::ClusterStatusResponse, zones: &BTreeMap<u64, &str>) -> Table {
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
    let zone = |node: u64| zones.get(&node).map_or_else(|| node.to_string(), |az| (*az).to_owned());
    for group in status.running_groups() {
        let (none, id) = (|| "-".to_owned(), group.group.to_string());
        let (stream, shard, id) = match GroupId(group.group) {
            GroupId::META => ("(metadata)".to_owned(), none(), id),
            GroupId::TABLES => ("(tables)".to_owned(), none(), none()),
            _ => (group.stream.clone(), group.shard_index.to_string(), id),
        };
        table.row(vec![
            stream,
            shard,
            id,
            if group.leader == 0 { "none".to_owned() } else { zone(group.leader) },
            group.term.to_string(),
            group.committed.to_string(),
            lag(group, zones),
        ]);
    }
    table
}

/// A line about nodes whose program is older than that of others.
fn older_programs(status: &wire::ClusterStatusResponse) -> Option<String> {
    let alive = || status.nodes.iter().filter(|node| node.alive);
    let newest = alive().map(|node| node.cluster_version_max).max()?;
    let older = alive().filter(|node| node.cluster_version_max < newest);
    let older: Vec<String> = older.map(|node| format!("{} ({})", node.az, node.version)).collect();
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
    node.warnings.iter().map(|text| format!("{}: {text}", node.az))
}

/// A line about a node whose disk is nearly full, so that puts are refused.
fn nearly_full(node: &wire::NodeStatus) -> Option<String> {
    let storage = node.storage.as_ref().filter(|storage| storage.low)?;
    Some(format!(
        "disk of {} nearly full: {} of {} free, {} reserved\n  \
         puts and new streams are refused until space is freed",
        node.az,
        size(storage.free_bytes),
        size(storage.total_bytes),
        size(storage.reserve_bytes),
    ))
}

pub(super) fn size(bytes: u64) -> String {
    match bytes {
        1..0x10_0000 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        0..0x4000_0000 => format!("{} MiB", bytes >> 20),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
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

/// The replicas on current nodes that lag, by zone; `-` if there is none.
fn lag(group: &wire::GroupStatus, zones: &BTreeMap<u64, &str>) -> String {
    let behind = group.replicas.iter().filter(|replica| replica.lag > 0);
    let text: Vec<String> =
        behind.filter_map(|it| Some(format!("{} {}", zones.get(&it.node)?, it.lag))).collect();
    if text.is_empty() { "-".to_owned() } else { text.join(", ") }
}

/// The JSON of `/admin/v1/cluster`, with the active faults of each node.
fn as_json(status: &wire::ClusterStatusResponse, faults: &Faults) -> serde_json::Value {
    let mut json = json!(Cluster::from(status.clone()));
    for (at, node) in status.nodes.iter().enumerate() {
        if let Some(words) = faults.get(&node.az) {
            json["nodes"][at]["faults"] = json!(words);
        }
    }
    json
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(stream: &str) -> wire::ClusterStatusResponse {
        let node = |id: u64, az: &str, alive| wire::NodeStatus {
            id,
            az: az.to_owned(),
            kinesis: format!("127.0.0.1:{}", 4566 + id),
            peer: format!("127.0.0.1:{}", 5566 + id),
            alive,
            version: "0.1.0".to_owned(),
            storage: alive.then_some(wire::StorageStatus {
                free_bytes: 90 << 30,
                total_bytes: 100 << 30,
                reserve_bytes: 5 << 30,
                low: false,
            }),
            cluster_version_max: if alive { 2 } else { 0 },
            warnings: vec![],
            ..Default::default()
        };
        let replica = |node, lag| wire::ReplicaStatus { node, matched: 1000 - lag, lag };
        let group = |group, stream: &str, leader| wire::GroupStatus {
            group,
            stream: stream.to_owned(),
            shard_index: 3,
            leader,
            term: 4,
            members: vec![1, 2, 3],
            committed: 1000,
            replicas: vec![replica(1, 0), replica(2, 0), replica(3, group * 17)],
            ..Default::default()
        };
        wire::ClusterStatusResponse {
            cluster: "c0ffee".to_owned(),
            nodes: vec![node(1, "az-a", true), node(2, "az-b", true), node(3, "az-c", false)],
            groups: vec![group(0, "", 1), group(7, stream, 2), group(8, stream, 0)],
            dormant_groups: vec![],
            cluster_version: 1,
            ..Default::default()
        }
    }

    #[test]
    fn the_tables_have_a_row_and_count_as_a_group() {
        let tables = wire::GroupStatus { group: GroupId::TABLES.0, ..Default::default() };
        let status = wire::ClusterStatusResponse { tables: Some(tables), ..status("orders") };
        let shown = show(&status, &Faults::new(), Colours::off());
        assert!(shown[0].contains("2 of 4 groups without a leader"), "{shown:?}");
        assert!(shown.iter().any(|line| line.starts_with("(tables)")), "{shown:?}");
        assert_eq!(as_json(&status, &Faults::new())["tables"]["group"], "tables");
    }

    #[test]
    fn nodes_of_an_older_program_are_named() {
        let mut status = status("orders");
        assert_eq!(older_programs(&status), None, "a dead node says nothing of its program");
        status.nodes[0].cluster_version_max = 1;
        let line = older_programs(&status);
        assert_eq!(
            line.as_deref(),
            Some(
                "older binary: az-a (0.1.0)\n  \
                 the cluster stays at version 1 until every node supports version 2"
            )
        );
        let shown = show(&status, &Faults::new(), Colours::off());
        assert!(shown.contains(&line.expect("a line")), "{shown:?}");
        assert_eq!(as_json(&status, &Faults::new())["nodes"][0]["cluster_version_max"], 1);
    }

    #[test]
    fn the_picture_of_a_cluster() {
        assert_eq!(
            show(&status("orders"), &Faults::new(), Colours::off()).join("\n"),
            "\
cluster c0ffee: 2 of 3 nodes alive, 1 of 3 groups without a leader

AZ    NODE  ALIVE  LEADS  KINESIS         PEER            VERSION
az-a     1  yes        1  127.0.0.1:4567  127.0.0.1:5567  0.1.0
az-b     2  yes        1  127.0.0.1:4568  127.0.0.1:5568  0.1.0
az-c     3  no         0  127.0.0.1:4569  127.0.0.1:5569  0.1.0

STREAM      SHARD  GROUP  LEADER  TERM  COMMITTED  LAG
(metadata)      -      0  az-a       4       1000  -
orders          3      7  az-b       4       1000  az-c 119
orders          3      8  none       4       1000  az-c 136"
        );
    }

    #[test]
    fn a_lost_majority_is_said_in_the_first_line() {
        let mut status = status("orders");
        status.nodes[1].alive = false;
        status.groups.iter_mut().for_each(|group| group.leader = 0);
        assert_eq!(
            summary(&status, Colours::off()),
            "cluster c0ffee: 1 of 3 nodes alive, 3 of 3 groups without a leader: \
             no majority, so nothing can be stored"
        );
    }

    /// Node 4 has replaced node 3, and votes only in the metadata group so far.
    fn moving() -> wire::ClusterStatusResponse {
        let mut status = status("orders");
        (status.nodes[2].id, status.nodes[2].alive) = (4, true);
        status.nodes[2].cluster_version_max = 2;
        status.groups[0].members = vec![1, 2, 4];
        status.groups[1].replicas.push(wire::ReplicaStatus { node: 4, matched: 100, lag: 900 });
        status.groups[2].leader = 1;
        status.move_bytes_per_second = 20 << 20;
        status.moves = Some(wire::MoveStatus {
            node: 4,
            az: "az-c".to_owned(),
            groups_left: 2,
            groups: 3,
            bytes_left: 3 << 30,
            bytes_per_second: 20 << 20,
            seconds_left: Some(154),
            waits: vec!["a reason".to_owned()],
        });
        status
    }

    #[test]
    fn moves_and_drains_are_shown_and_a_replaced_node_is_not() {
        let mut status = moving();
        status.nodes[0].drained_seconds = 90;
        let shown = show(&status, &Faults::new(), Colours::off());
        assert_eq!(
            shown[6..10],
            [
                "az-c (node 4) has 1 of 3 groups; 3.0 GiB left at 20 MiB/s, about 3 min",
                "  held up: a reason",
                "moves are limited to 20 MiB/s; change that with `tristream moves --rate`",
                "az-a is drained for another 90 s",
            ]
        );
        assert!(shown[13].ends_with("1000  az-c 900") && shown[14].ends_with("  -"), "{shown:#?}");
    }

    #[test]
    fn a_successor_counts_only_where_it_votes() {
        let mut status = moving();
        let line = summary(&status, Colours::on());
        assert!(
            line.contains("\x1b[31m") && line.contains("2 of 3 groups have only two"),
            "{line}"
        );
        status.nodes[1].alive = false;
        let line = summary(&status, Colours::off());
        assert!(line.ends_with("no majority in 2 of 3 groups until az-b is back"), "{line}");
    }

    #[test]
    fn a_disk_that_is_nearly_full_has_a_line() {
        let mut status = status("orders");
        let lines = show(&status, &Faults::new(), Colours::off()).len();
        let storage = status.nodes[1].storage.as_mut().expect("it is alive");
        (storage.free_bytes, storage.low) = (812 << 20, true);
        let shown = show(&status, &Faults::new(), Colours::off());
        assert_eq!(shown.len(), lines + 1);
        assert_eq!(
            shown[6],
            "disk of az-b nearly full: 812 MiB of 100.0 GiB free, 5.0 GiB reserved\n  \
             puts and new streams are refused until space is freed"
        );
        let json = as_json(&status, &Faults::new());
        assert_eq!(json["nodes"][1]["storage"]["low"], true);
        assert!(json["nodes"][2]["storage"].is_null(), "it did not answer");
    }

    #[test]
    fn each_warning_of_a_node_has_a_line() {
        let mut status = status("orders");
        status.nodes[1].warnings = vec!["the clock was set".to_owned(), "az-c is gone".to_owned()];
        let shown = show(&status, &Faults::new(), Colours::off());
        assert_eq!(shown[6..8], ["az-b: the clock was set", "az-b: az-c is gone"]);
        let json = as_json(&status, &Faults::new());
        assert_eq!(json["nodes"][1]["warnings"][0], "the clock was set");
    }

    #[test]
    fn a_hot_key_has_a_line_and_its_load_is_in_the_json() {
        let mut status = status("orders");
        let lines = show(&status, &Faults::new(), Colours::off()).len();
        let key = bytes::Bytes::copy_from_slice(&77u128.to_be_bytes());
        let load = wire::ShardLoad {
            peak_bytes: 2 << 20,
            peak_records: 900,
            sampled_hash_keys: vec![key; 100],
            observed_ms: 60_000,
        };
        status.groups[1].load = Some(wire::ShardLoad { peak_bytes: 9, ..load.clone() });
        status.groups[1].load.as_mut().expect("just set").peak_records = 9;
        status.groups[2].load = Some(load);
        let shown = show(&status, &Faults::new(), Colours::off());
        assert_eq!(shown.len(), lines + 1, "a cold shard with one key has no line");
        assert_eq!(
            shown[lines],
            "hot key: orders shard 3: 100 % of up to 2.0 MiB/s, 900 records/s\n  \
             have hash key 77: splitting will not help"
        );
        let json = as_json(&status, &Faults::new());
        assert_eq!(json["groups"][2]["load"]["hot_key"]["hash_key"], "77");
        assert_eq!(json["groups"][1]["load"]["peak_bytes"], 9);
        assert!(json["groups"][1]["load"]["hot_key"].is_null());
        assert!(json["groups"][0].get("load").is_none());
    }

    #[test]
    fn a_fault_has_a_line_under_its_zone() {
        let status = status("orders");
        let faults = Faults::from([("az-b".to_owned(), vec!["no message to az-a".to_owned()])]);
        let shown = show(&status, &faults, Colours::off());
        assert_eq!(shown.last().expect("lines"), "fault at az-b: no message to az-a");
        let json = as_json(&status, &faults);
        assert_eq!(json["nodes"][1]["faults"][0], "no message to az-a");
        assert!(json["nodes"][0].get("faults").is_none());
    }

    #[test]
    fn long_names_do_not_widen_it() {
        let long = "x".repeat(128);
        for line in show(&status(&long), &Faults::new(), Colours::off()) {
            assert!(line.chars().count() <= WIDTH, "{line}");
        }
        let all = show(&status(&long), &Faults::new(), Colours::off()).join("\n");
        assert!(all.contains("…"));
    }

    #[test]
    fn the_json_has_the_fields_of_the_admin_port() {
        let json = as_json(&status("orders"), &Faults::new());
        assert_eq!(json["groups"][0]["group"], "meta");
        assert_eq!(json["groups"][1]["shard"], "shardId-000000000003");
        assert_eq!(json["groups"][2]["leader"], serde_json::Value::Null);
        assert_eq!(json["nodes"][2]["alive"], false);
    }
}
