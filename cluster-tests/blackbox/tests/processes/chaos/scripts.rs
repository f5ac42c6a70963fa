//! Scripts that a lesson needs: saved runs, merges, followers, and promises that must break.

use std::time::Duration;

use anyhow::{bail, ensure};
use rustix::process::Signal;
use serde_json::{Value, json};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::Cluster;

use super::command::{LIMIT, Running, run, tristream};
use super::verdicts::{has_all, mild, start_with_endpoint};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_script_can_expect_a_loss_and_verify_counts_it_as_the_page_does() -> anyhow::Result<()> {
    let cut = json!({"at_ms": 0, "fault": "partition", "node": "leader", "direction": "to", "for_ms": 3_000});
    let script = json!({"expect": {"breaks": ["acked_records_survive"]}, "events": [cut]});
    // With more shards, the calls at the old leader could all be waiting for another one.
    let line = "chaos --scenario script.json --rate 500 --shards 1 --history run.jsonl";

    let cluster = start_with_endpoint("", script.clone()).await?;
    has_all(&run(&cluster, line, 1).await?[0], &["is broken: NOT MET (it holds)"])?;
    has_all(&run(&cluster, "report run.jsonl", 1).await?[0], &["no promise is broken"])?;
    drop(cluster);

    let cluster = start_with_endpoint("--durability leader-memory", script).await?;
    has_all(&run(&cluster, line, 0).await?[0], &["is broken: met", "PASSED"])?;
    has_all(&run(&cluster, "report run.jsonl", 1).await?[0], &["1 promise is broken"])?;
    let [verified, _] = run(&cluster, "verify run.jsonl", 1).await?;
    ensure!(verified.matches("BROKEN").count() == 1, "{verified}");

    let [compared, _] = run(&cluster, "report --compare run.jsonl run.jsonl", 1).await?;
    let lost = compared.lines().find_map(|line| line.strip_prefix("Lost"));
    let lost = lost.and_then(|cells| cells.split_whitespace().next()?.parse::<u64>().ok());
    ensure!(lost > Some(0), "{compared}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_saved_run_has_the_same_faults_again() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(0)).await?;
    let mut kinds = Vec::new();
    for flags in ["--minutes 0.1 --save saved.json", "--scenario saved.json"] {
        let [out, _] = run(&cluster, &format!("chaos --json {flags}"), 0).await?;
        let mut faults = serde_json::from_str::<Value>(&out)?["faults"].take();
        faults["split"].take();
        faults["merge"].take();
        kinds.push(faults);
    }
    ensure!(kinds[0] == kinds[1], "{kinds:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_watched_stream_is_resharded_only_with_permission() -> anyhow::Result<()> {
    let script = json!([
        {"at_ms": 0, "fault": "split"},
        {"at_ms": 1, "fault": "wait"},
        {"at_ms": 2, "fault": "merge"},
        {"at_ms": 3, "fault": "delay", "node": "follower", "delay_ms": 1, "for_ms": 500}
    ]);
    let cluster = start_with_endpoint("", script).await?;
    let line = "chaos --faults-only --watch chaos --scenario script.json";
    has_all(&run(&cluster, line, 2).await?[1], &["nothing was changed", "--allow-reshard"])?;

    // Nobody writes to the stream, which fails the watch.
    let [_, err] = run(&cluster, &format!("{line} --allow-reshard"), 1).await?;
    has_all(&err, &["was split", "was merged", "delayed by 1 ms"])?;
    has_all(&run(&cluster, "stream shards chaos --json", 0).await?[0], &["shardId-000000000003"])
}

#[tokio::test(flavor = "multi_thread")]
async fn splits_at_the_same_time_each_take_a_shard_of_their_own() -> anyhow::Result<()> {
    let split = json!({"at_ms": 0, "fault": "split"});
    let cluster = start_with_endpoint("", json!([split, split, split, split])).await?;
    let line = "chaos --faults-only --watch chaos --scenario script.json --allow-reshard";
    let mut chaos = Running::start(tristream(&cluster, line))?;
    chaos.until("the faults are over").await?;

    let [shards, _] = run(&cluster, "stream describe chaos", 0).await?;
    ensure!(shards.matches(" closed").count() == 4, "{shards}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_fault_has_the_same_time_in_the_recording_and_the_result() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(500)).await?;
    let line = "chaos --scenario script.json --history run.jsonl --json";
    let result: Value = serde_json::from_str(&run(&cluster, line, 0).await?[0])?;

    // The page counts from the first line of the recording.
    let recording = std::fs::read_to_string(cluster.data_dir().join("run.jsonl"))?;
    let lines: Vec<Value> = recording.lines().flat_map(serde_json::from_str).collect();
    let first_ms = lines.iter().filter_map(|line| line["at_ms"].as_u64()).min();
    let fault = lines.iter().find(|line| line["note"] == "fault_begins");
    let fault_ms = fault.and_then(|line| Some(line["at_ms"].as_u64()? - first_ms?));

    let event = &result["events"][0];
    ensure!(fault_ms.is_some() && event["at_ms"].as_u64() == fault_ms, "{fault_ms:?}: {event}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_recording_of_a_clean_run_proves_nothing_without_its_end() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(500)).await?;
    run(&cluster, "chaos --scenario script.json --history run.jsonl", 0).await?;

    let recording = std::fs::read_to_string(cluster.data_dir().join("run.jsonl"))?;
    let kept = recording.lines().take_while(|line| !line.contains(r#""note":"run""#));
    std::fs::write(cluster.data_dir().join("cut.jsonl"), Vec::from_iter(kept).join("\n"))?;

    has_all(&run(&cluster, "report cut.jsonl", 1).await?[0], &["cut off"])?;
    has_all(&run(&cluster, "verify cut.jsonl", 3).await?[0], &["cut off"])
}

const WATCH_PAIR: &str = "chaos --faults-only --watch pair --scenario script.json --allow-reshard";

/// Makes `pair`, with two shards, the only stream. The target `leader` leads its second shard: of
/// two nodes with one shard each, that target is the one with the later name.
async fn create_pair(cluster: &Cluster) -> anyhow::Result<()> {
    delete(cluster, "chaos").await?;

    // The preferred leaders take turns from one new stream to the next.
    for _ in 0..6 {
        run(cluster, "stream create pair --shards 2 --wait", 0).await?;
        let is_arranged = admin::wait("both shards to have a leader", LIMIT, async || {
            let [listed, _] = run(cluster, "stream shards pair --json", 0).await?;
            let shards = serde_json::from_str::<Value>(&listed)?["shards"].take();
            let leaders = shards[0]["leader"].as_str().zip(shards[1]["leader"].as_str());
            Ok(leaders.map(|(first, second)| first < second))
        });
        if is_arranged.await? {
            return Ok(());
        }
        delete(cluster, "pair").await?;
    }
    bail!("the second shard never had the leader with the later name")
}

async fn delete(cluster: &Cluster, stream: &str) -> anyhow::Result<()> {
    run(cluster, &format!("stream delete {stream}"), 0).await?;
    admin::wait("the stream to be deleted", LIMIT, async || {
        Ok((!run(cluster, "stream list", 0).await?[0].contains(stream)).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_split_of_a_watched_stream_takes_a_shard_of_the_leader() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", json!([{"at_ms": 0, "fault": "split"}])).await?;
    create_pair(&cluster).await?;

    let mut chaos = Running::start(tristream(&cluster, WATCH_PAIR))?;
    has_all(&chaos.until("was split").await?, &["shardId-000000000001 was split"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_merge_takes_another_neighbor_if_its_own_is_split_meanwhile() -> anyhow::Result<()> {
    // The delay keeps the split unfinished until the merge has begun.
    let script = json!([
        {"at_ms": 0, "fault": "delay", "node": "all", "delay_ms": 50, "for_ms": 20_000},
        {"at_ms": 1_500, "fault": "merge"}
    ]);
    let cluster = start_with_endpoint("", script).await?;
    create_pair(&cluster).await?;

    let mut chaos = Running::start(tristream(&cluster, WATCH_PAIR))?;
    chaos.until("delayed").await?;

    // The merge is due as soon as the command continues, and the split has begun by then.
    chaos.signal(Signal::STOP)?;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    run(&cluster, "stream split pair 0", 0).await?;
    chaos.signal(Signal::CONT)?;

    chaos.until("was merged").await.map(drop)
}
