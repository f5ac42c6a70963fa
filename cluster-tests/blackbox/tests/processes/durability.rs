//! Durability on a real cluster: how a lower level is marked, what one node with another setting
//! does, and receipts.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;
use tristream_client::domain::SequenceNumber;

const LIMIT: Duration = Duration::from_secs(60);
const MARK: &str = "DURABILITY IS TURNED DOWN to leader-memory";

#[tokio::test(flavor = "multi_thread")]
async fn a_lower_level_is_marked_and_ends_when_one_node_disagrees() -> anyhow::Result<()> {
    let up_arguments = vec!["--durability=leader-memory".to_owned()];
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    turned_down(&cluster).await.with_context(|| cluster.last_words())?;
    disagreeing(&mut cluster).await.with_context(|| cluster.last_words())
}

async fn turned_down(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, "az-a", "stream create orders --shards 1 --wait").await?;
    wait_level(cluster, "leader-memory").await?;
    ensure!(run(cluster, "az-b", "status").await?.contains(MARK));
    for file in ["az-c/node.log", "../up.err"] {
        let text = std::fs::read_to_string(cluster.data_dir().join(file))?;
        ensure!(text.contains(MARK), "{file}: {text}");
    }
    let (number, receipt) = put_until(cluster, "leader-memory", |disks| disks == 0).await?;
    ensure!(receipt["index"] == number.position().index && receipt["term"] != 0, "{receipt}");
    for zone in ZONES {
        let shown = run(cluster, zone, &format!("stream record orders {number}")).await?;
        let entry = format!("term {}, index {},", receipt["term"], receipt["index"]);
        ensure!(shown.contains(&entry) && shown.contains(r#""k\u{1b}""#), "{shown}");
    }
    let other = SequenceNumber { record_second: number.record_second - 1, ..number };
    let refused = run(cluster, "az-a", &format!("stream record orders {other}")).await;
    ensure!(format!("{refused:?}").contains("has no record"), "{refused:?}");
    Ok(())
}

async fn disagreeing(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (old, before) = put_until(cluster, "leader-memory", |_| true).await?;
    let leader = before["leader"].as_str().context("a leader")?;
    cluster.terminate(leader).await?;
    let path = cluster.data_dir().join(leader).join("node.toml");
    let settings = std::fs::read_to_string(&path)?;
    std::fs::write(&path, settings.replace("leader-memory", "leader-fsync"))?;
    cluster.restart(leader)?;
    cluster.wait_ready(leader).await?;
    wait_level(cluster, "quorum-fsync").await?;
    let other = ZONES.into_iter().find(|zone| *zone != leader).context("three zones")?;
    let status = run(cluster, other, "status").await?;
    ensure!(status.contains(&format!("but {leader} is set to leader-fsync")), "{status}");
    put_until(cluster, "quorum-fsync", |disks| disks >= 2).await?;
    // The restart took what the leader knew of the ack, and left the rest.
    let after = receipt(cluster, other, old).await?;
    ensure!(after["ack"].is_null() && after["ack_unknown"].is_string(), "{after}");
    ensure!(["term", "index", "leader"].iter().all(|field| after[field] == before[field]));
    Ok(())
}

/// Waits until every node shows `level` in its metrics and in its view of the cluster.
async fn wait_level(cluster: &Cluster, level: &str) -> anyhow::Result<()> {
    let metric = format!("tristream_durability{{level=\"{level}\"}}");
    for address in cluster.addresses() {
        admin::wait(level, LIMIT, async || {
            let view = raw_http::get(&address, "/admin/v1/cluster", LIMIT).await?.json()?;
            let is_in_force = admin::metric(&address, &metric).await? > 0.0;
            Ok((is_in_force && view["durability"] == level).then_some(()))
        })
        .await?;
    }
    Ok(())
}

/// Puts records until every node says of one that it was acked at `level`, with a fitting number of
/// disks. That is the first, unless the leader changes meanwhile.
async fn put_until(
    cluster: &Cluster,
    level: &str,
    fits: fn(usize) -> bool,
) -> anyhow::Result<(SequenceNumber, Value)> {
    let put = json!({ "StreamName": "orders", "PartitionKey": "k\u{1b}", "Data": "aGk=" });
    admin::wait(&format!("an ack at {level}"), LIMIT, async || {
        let answer = raw_http::kinesis(&cluster.kinesis("az-a")?, "PutRecord", &put, LIMIT).await?;
        let number = answer.json()?["SequenceNumber"].as_str().context("not stored")?.parse()?;
        let mut told = Value::Null;
        for zone in ZONES {
            told = receipt(cluster, zone, number).await?;
            let acked_at = told["ack"]["durability"].as_str().unwrap_or(level);
            assert!([level, "quorum-fsync"].contains(&acked_at), "not in force: {told}");
            let zones = told["ack"]["zones"].as_array().into_iter().flatten();
            let disks = zones.filter(|zone| zone["on_disk_at_ack"] == true).count();
            ensure!(told["ack"]["durability"] == level && fits(disks), "{zone}: {told}");
        }
        Ok(Some((number, told)))
    })
    .await
}

async fn receipt(cluster: &Cluster, zone: &str, number: SequenceNumber) -> anyhow::Result<Value> {
    let json = run(cluster, zone, &format!("stream record orders {number} --json")).await?;
    Ok(serde_json::from_str(&json)?)
}

/// Runs a command line against the node of one zone.
async fn run(cluster: &Cluster, zone: &str, line: &str) -> anyhow::Result<String> {
    let mut command = Command::new(cluster.binary());
    command.args(line.split(' ')).env("TRISTREAM_ENDPOINTS", cluster.peer(zone)?);
    command::stdout(&mut command, LIMIT).await
}

#[tokio::test]
async fn a_recording_at_a_lower_level_follows_the_logs() -> anyhow::Result<()> {
    let up_arguments = vec!["--durability=leader-memory".to_owned()];
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    for line in ["stream create logs --shards 1 --wait", "put logs one"] {
        ensure!(cluster.tristream(line).output().await?.status.success(), "{line}");
    }
    let file = cluster.data_dir().join("run.jsonl");
    let _tail = cluster.tristream("tail logs --history").arg(&file).kill_on_drop(true).spawn()?;
    let is_on_three_disks = |line: &str| {
        let log: Value = serde_json::from_str(line).unwrap_or_default();
        let ends = ZONES.map(|node| &log["matched"][node]);
        log["note"] == "log" && log["committed"] == log["last"] && ends == [&log["last"]; 3]
    };
    let noted = async {
        while !std::fs::read_to_string(&file).is_ok_and(|it| it.lines().any(is_on_three_disks)) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(LIMIT, noted).await.context("no whole log was noted")
}
