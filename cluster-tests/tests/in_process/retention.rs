//! Expired records disappear for readers on every node and from every disk, also for a replica that
//! was away meanwhile.
//!
//! Records expire after a few seconds here, so the hourly work of retention happens all the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_client::Options;
use tristream_client::domain::ShardId;
use tristream_cluster_tests::clusters::in_process::load::{Load, put};
use tristream_cluster_tests::clusters::in_process::reading::{
    Contents, Stored, check_prefix, kinesis, read_all, read_whole,
};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
const LIMIT: Duration = Duration::from_secs(20);
const KEPT_SECONDS: u64 = 6;

async fn cluster() -> anyhow::Result<Cluster> {
    Cluster::start_with(Storage::Real, |config| {
        config.retention_override_seconds = Some(KEPT_SECONDS);
        // Fewer elections on a busy machine: this file does not test them.
        config.raft.election_timeout_ms_min = 2_000;
        config.raft.election_timeout_ms_max = 3_000;
        config.log.segment_bytes = 1 << 20;
        // Payloads are read from the files, not from memory.
        config.log.tail_bytes = 1 << 20;
    })
    .await
}

/// Bytes of the segments of a node's log, without the files kept ready for new segments.
fn log_bytes(cluster: &Cluster, seat: usize) -> u64 {
    let files = std::fs::read_dir(cluster.data_dir(seat).join("log"));
    let size = |entry: std::io::Result<std::fs::DirEntry>| {
        let entry = entry.ok()?;
        let is_segment = entry.path().extension().is_some_and(|extension| extension == "seg");
        is_segment.then(|| Some(entry.metadata().ok()?.len()))?
    };
    files.map_or(0, |files| files.filter_map(size).sum())
}

async fn fill(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for number in 0..24 {
        let mut data = format!("{name}/{number} ").into_bytes();
        data.resize(256 << 10, b'x');
        let key = format!("{name}{number}");
        let data = Bytes::from(data);
        wait_until("a put is acked", async || {
            put(&client, STREAM, &key, data.clone()).await.is_ok()
        })
        .await?;
    }
    Ok(())
}

async fn iterator(cluster: &Cluster, seat: usize, ask: Value) -> anyhow::Result<Value> {
    let answer = kinesis(cluster.kinesis(seat), "GetShardIterator", &ask, LIMIT).await?;
    ensure!(answer.status == 200, "{answer:?}");
    Ok(answer.body["ShardIterator"].clone())
}

async fn is_empty(cluster: &Cluster, seat: usize) -> bool {
    read_all(cluster.kinesis(seat), STREAM).await.is_ok_and(|read| read.records.is_empty())
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_records_are_gone_for_readers_and_from_the_disks() -> anyhow::Result<()> {
    let mut cluster = cluster().await?;
    let stream = cluster.create_stream(STREAM, 2).await?;
    let shard = ShardId::from(0).to_string();
    fill(&cluster, "old").await?;
    let begin =
        json!({ "StreamName": STREAM, "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
    let old = iterator(&cluster, 0, begin.clone()).await?;

    for seat in 0..3 {
        wait_until("all records have expired", async || is_empty(&cluster, seat).await).await?;
        // Of 6 MiB of records only metadata and a few small entries stay.
        wait_until("the log has shrunk", async || log_bytes(&cluster, seat) < 3 << 20).await?;
    }

    // An iterator older than the trim still works and finds new records.
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for (seat, iterator) in [(0, old.clone()), (1, iterator(&cluster, 1, begin).await?), (2, old)] {
        let body = json!({ "ShardIterator": iterator });
        let mut shown = vec![];
        wait_until("something new is shown", async || {
            for number in 0..4 {
                let new = Bytes::from_static(b"new/0");
                let _ = put(&client, STREAM, &format!("k{number}"), new).await;
            }
            let page = kinesis(cluster.kinesis(seat), "GetRecords", &body, LIMIT).await;
            let records = page.ok().and_then(|page| page.body["Records"].as_array().cloned());
            shown = records.unwrap_or_default();
            !shown.is_empty()
        })
        .await?;
        let is_new = |record: &Value| record["Data"].as_str().is_some_and(|data| data.len() < 100);
        ensure!(shown.iter().all(is_new), "node {seat} shows something old");
    }

    // `ListShards` shows the same starting sequence number as before.
    let ask = json!({ "StreamName": STREAM });
    let listed = kinesis(cluster.kinesis(0), "ListShards", &ask, LIMIT).await?;
    let starting = &listed.body["Shards"][0]["SequenceNumberRange"]["StartingSequenceNumber"];
    let expected = stream.map.shards()[0].starting_sequence_number().to_string();
    ensure!(*starting == json!(expected), "{starting}, not {expected}");

    // Expired records do not come back after a restart.
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    for seat in 0..3 {
        let read = read_whole(cluster.kinesis(seat), STREAM).await?;
        let old = read.records.iter().find(|record| record.data.starts_with("old/"));
        ensure!(old.is_none(), "node {seat} shows an expired record after a restart");
        wait_until("all have expired", async || is_empty(&cluster, seat).await).await?;
    }
    Ok(())
}

/// Whether both show records, and the same ones at the end of each shard: two nodes may trim at
/// different moments.
fn same_tail(one: &Contents, other: &Contents) -> anyhow::Result<bool> {
    let of = |contents: &Contents, shard: &str| -> Vec<Stored> {
        contents.records.iter().filter(|r| r.shard == shard).cloned().collect()
    };
    let mut shown = 0;
    for shard in [0, 1].map(|id| ShardId::from(id).to_string()) {
        let one = of(one, &shard);
        let other = of(other, &shard);
        let both = one.len().min(other.len());
        ensure!(one[one.len() - both..] == other[other.len() - both..], "{shard} differs");
        shown += both;
    }
    Ok(shown > 0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_for_longer_catches_up_by_a_checkpoint() -> anyhow::Result<()> {
    let mut cluster = cluster().await?;
    cluster.create_stream(STREAM, 2).await?;
    let away = (cluster.leader(&[0, 1, 2], STREAM).await? + 1) % 3;
    let rest: Vec<usize> = (0..3).filter(|seat| *seat != away).collect();

    fill(&cluster, "before").await?;
    cluster.crash(away).await?;
    fill(&cluster, "meanwhile").await?;
    for &seat in &rest {
        wait_until("what it missed is purged", async || log_bytes(&cluster, seat) < 3 << 20)
            .await?;
        wait_until("none of it is shown", async || is_empty(&cluster, seat).await).await?;
    }

    let client = cluster.client(&rest, Options::default())?;
    let load = Load::start(&client, STREAM, "w", 4);
    load.wait_acked(50).await?;
    cluster.run(away).await?;
    cluster.wait_ready(&[away]).await?;

    // It takes over what the others still have, and nothing else.
    wait_until("it shows no more than the others", async || {
        let read = read_all(cluster.kinesis(away), STREAM).await;
        let is_old = |data: &str| data.starts_with("before/") || data.starts_with("meanwhile/");
        read.is_ok_and(|read| !read.stale && !read.records.iter().any(|r| is_old(&r.data)))
    })
    .await?;
    load.wait_acked(50).await?;
    let attempts = load.finish().await?;
    check_prefix(&attempts, &read_whole(cluster.kinesis(away), STREAM).await?)
        .context("as the one that was away reads")?;

    for &seat in &rest {
        let mut agree = Ok(false);
        wait_until("both show some records", async || {
            for number in 0..8 {
                let last = Bytes::from_static(b"last/0");
                let _ = put(&client, STREAM, &format!("last{number}"), last).await;
            }
            let one = read_whole(cluster.kinesis(away), STREAM).await;
            let other = read_whole(cluster.kinesis(seat), STREAM).await;
            agree = one.and_then(|one| same_tail(&one, &other?));
            !matches!(agree, Ok(false))
        })
        .await?;
        agree.with_context(|| format!("node {seat}"))?;
    }

    // It can lead and knows which calls were stored: the others die one by one.
    wait_until("its log has shrunk", async || log_bytes(&cluster, away) < 6 << 20).await?;
    cluster.crash(rest[0]).await?;
    let client = cluster.client(&[away, rest[1]], Options::default())?;
    wait_until("the two go on", async || {
        put(&client, STREAM, "after", Bytes::from_static(b"after/0")).await.is_ok()
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn puts_and_reshards_go_on_while_records_expire() -> anyhow::Result<()> {
    let cluster = cluster().await?;
    cluster.create_stream(STREAM, 2).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let load = Load::start(&client, STREAM, "w", 4);
    let name = STREAM.parse()?;

    for count in [4, 2, 3] {
        let body = json!({ "StreamName": STREAM, "TargetShardCount": count,
            "ScalingType": "UNIFORM_SCALING" });
        wait_until("the change is taken", async || {
            kinesis(cluster.kinesis(0), "UpdateShardCount", &body, LIMIT)
                .await
                .is_ok_and(|answer| answer.status == 200)
        })
        .await?;
        load.wait_acked(60).await?;
        tokio::time::sleep(Duration::from_secs(2)).await;
        wait_until("the change is done", async || {
            client.describe_stream(&name).await.is_ok_and(|stream| {
                stream.map.open().count() == count
                    && stream.status == tristream_client::StreamStatus::Active
            })
        })
        .await?;
    }

    // A closed shard is removed once all of its records have expired, not before.
    wait_until("only open shards are left", async || {
        client.describe_stream(&name).await.is_ok_and(|stream| stream.map.shards().len() == 3)
    })
    .await?;
    load.wait_acked(40).await?;
    let attempts = load.finish().await?;
    for seat in 0..3 {
        check_prefix(&attempts, &read_whole(cluster.kinesis(seat), STREAM).await?)
            .with_context(|| format!("as node {seat} reads"))?;
    }
    Ok(())
}

/// How many records a node shows, once it shows the same ones from the trim horizon and from before
/// the first.
async fn shown(cluster: &Cluster, seat: usize, shards: &[Value]) -> anyhow::Result<usize> {
    let mut all = 0;
    for shard in shards {
        let mut ask = json!({ "StreamName": STREAM, "ShardId": shard["ShardId"] });
        let mut pages = vec![];
        for (kind, time) in [("TRIM_HORIZON", Value::Null), ("AT_TIMESTAMP", json!(1))] {
            ask["ShardIteratorType"] = json!(kind);
            ask["Timestamp"] = time;
            let body = json!({ "ShardIterator": iterator(cluster, seat, ask.clone()).await? });
            let page = kinesis(cluster.kinesis(seat), "GetRecords", &body, LIMIT).await?;
            pages.push(page.body["Records"].as_array().context("no records")?.clone());
        }
        ensure!(pages[0] == pages[1], "{shard}: the two begin at different records");
        all += pages[0].len();
    }
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retention_that_changes_holds_for_what_is_stored() -> anyhow::Result<()> {
    let cluster = cluster().await?;
    let name = STREAM.parse()?;
    cluster.create_stream(STREAM, 2).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let change = async |operation: &str, hours: u32| {
        let body = json!({ "StreamName": STREAM, "RetentionPeriodHours": hours });
        let answer = kinesis(cluster.kinesis(1), operation, &body, LIMIT).await?;
        ensure!(answer.status == 200, "{answer:?}");
        anyhow::Ok(())
    };
    let put_both = async |stream: &str| {
        for number in 0..8 {
            let data = Bytes::from(format!("{number}"));
            wait_until("a put is acked", async || {
                put(&client, stream, &format!("k{number}"), data.clone()).await.is_ok()
            })
            .await?;
        }
        anyhow::Ok(())
    };

    put_both(STREAM).await?;
    change("IncreaseStreamRetentionPeriod", 8_760).await?;
    // A merge closes both shards, which have all the records.
    let body =
        json!({ "StreamName": STREAM, "TargetShardCount": 1, "ScalingType": "UNIFORM_SCALING" });
    let answer = kinesis(cluster.kinesis(0), "UpdateShardCount", &body, LIMIT).await?;
    ensure!(answer.status == 200, "{answer:?}");
    wait_until("the shards are merged", async || {
        client.describe_stream(&name).await.is_ok_and(|stream| stream.map.open().count() == 1)
    })
    .await?;

    // Records of another stream are stored later and expire before.
    cluster.create_stream("short", 1).await?;
    put_both("short").await?;
    for seat in 0..3 {
        wait_until("the others have expired", async || {
            read_all(cluster.kinesis(seat), "short").await.is_ok_and(|read| read.records.is_empty())
        })
        .await?;
    }

    let body = json!({ "StreamName": STREAM });
    let listed = kinesis(cluster.kinesis(0), "ListShards", &body, LIMIT).await?;
    let shards = listed.body["Shards"].as_array().context("no shards")?;
    ensure!(shards.len() == 3, "a closed shard is gone: {shards:?}");
    for seat in 0..3 {
        let shown = shown(&cluster, seat, shards).await?;
        ensure!(shown == 8, "node {seat} shows {shown} records");
    }

    change("DecreaseStreamRetentionPeriod", 24).await?;
    for seat in 0..3 {
        wait_until("all have expired", async || is_empty(&cluster, seat).await).await?;
    }
    wait_until("the closed shards are gone", async || {
        client.describe_stream(&name).await.is_ok_and(|stream| stream.map.shards().len() == 1)
    })
    .await
}

const DAY_MS: i64 = 24 * 3600 * 1000;
const KEYS: usize = 12;

/// Puts records while the clocks of these nodes are wrong, and sets them right. Returns when each
/// was first sent, by its data.
async fn put_by_wrong_clocks(
    cluster: &Cluster,
    name: &str,
    seats: &[usize],
    ahead_ms: i64,
) -> anyhow::Result<BTreeMap<String, Instant>> {
    seats.iter().for_each(|&seat| cluster.clock(seat).set_ahead(ahead_ms));
    // Each node leads one of three shards.
    cluster.create_stream(name, 3).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let mut sent = BTreeMap::new();
    for number in 0..KEYS {
        let data = format!("{number}/0");
        sent.insert(data.clone(), Instant::now());
        wait_until("a put is acked", async || {
            put(&client, name, &format!("k{number}"), Bytes::from(data.clone())).await.is_ok()
        })
        .await?;
    }
    seats.iter().for_each(|&seat| cluster.clock(seat).set_ahead(0));
    Ok(sent)
}

/// Reads until all records are gone, none of them before its time.
async fn stay_for_their_time(
    cluster: &Cluster,
    name: &str,
    sent: &BTreeMap<String, Instant>,
) -> anyhow::Result<()> {
    let mut left = BTreeSet::new();
    wait_until("the records have expired", async || {
        let Ok(read) = read_whole(cluster.kinesis(0), name).await else { return false };
        left = read.records.into_iter().map(|record| record.data).collect();
        let young = |(data, sent): (&String, &Instant)| {
            !left.contains(data) && sent.elapsed().as_secs() < KEPT_SECONDS
        };
        left.is_empty() || sent.iter().any(young)
    })
    .await?;
    let age = sent.values().map(Instant::elapsed).min().unwrap_or_default();
    ensure!(
        left.is_empty() && age.as_secs() >= KEPT_SECONDS,
        "{name}: some are gone after {age:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_are_set_right_let_no_record_expire_early() -> anyhow::Result<()> {
    let cluster = cluster().await?;
    let seats: [&[usize]; 4] = [&[0], &[1], &[2], &[0, 1, 2]];
    for (case, ahead_ms) in [-2 * DAY_MS, 2 * DAY_MS, -50 * 365 * DAY_MS].into_iter().enumerate() {
        let mut put = vec![];
        for (which, seats) in seats.into_iter().enumerate() {
            let name = format!("clocks{case}{which}");
            let sent = put_by_wrong_clocks(&cluster, &name, seats, ahead_ms).await?;
            put.push((name, sent));
        }
        let all = put.iter().map(|(name, sent)| stay_for_their_time(&cluster, name, sent));
        futures::future::try_join_all(all).await.with_context(|| format!("{ahead_ms} ms ahead"))?;
    }
    Ok(())
}

/// A cluster whose records are stamped 25 hours ago, restarted without these files.
async fn restarted_without(files: &[&str]) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    let set_clocks = |cluster: &Cluster, ahead_ms| {
        (0..3).for_each(|seat| cluster.clock(seat).set_ahead(ahead_ms));
    };
    set_clocks(&cluster, -25 * 3600 * 1000);
    cluster.create_stream(STREAM, 2).await?;
    fill(&cluster, "old").await?;
    for seat in 0..3 {
        cluster.stop(seat).await?;
        files.iter().try_for_each(|it| std::fs::remove_file(cluster.data_dir(seat).join(it)))?;
    }
    // A day goes by.
    set_clocks(&cluster, 0);
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_ages_are_not_taken_from_stamps() -> anyhow::Result<()> {
    let cluster = restarted_without(&["ages"]).await?;
    // Retention makes a pass every second.
    tokio::time::sleep(Duration::from_secs(5)).await;
    let are_kept =
        async || read_all(cluster.kinesis(0), STREAM).await.is_ok_and(|it| !it.records.is_empty());
    wait_until("the records are read", are_kept).await
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_upgrade_records_are_as_old_as_their_stamps() -> anyhow::Result<()> {
    // An older program kept neither file.
    let cluster = restarted_without(&["ages", "watermark"]).await?;
    for seat in 0..3 {
        wait_until("all records have expired", async || is_empty(&cluster, seat).await).await?;
    }
    Ok(())
}
