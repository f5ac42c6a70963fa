//! Bits flip on the disks, under a running leader or while nodes are down: a node fetches damaged
//! entries from the replicas that still have them.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use tristream_client::Options;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::{kinesis, read_all, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

pub(super) const STREAM: &str = "orders";
const RECORDS: usize = 24;
/// All together are too few for a checkpoint, so a node that starts reads them again.
const RECORD_BYTES: usize = 36 << 10;
/// A stream whose records lie between them, so that they spread over several segments and leave the
/// memory.
const FILLER: &str = "filler";
const FILLER_BYTES: usize = 104 << 10;
const LIMIT: Duration = Duration::from_secs(30);

pub(super) async fn cluster() -> anyhow::Result<Cluster> {
    cluster_with_lease(1_000).await
}

async fn cluster_with_lease(lease_ms: u64) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start_with(Storage::Real, |config| {
        config.raft.election_timeout_ms_max = lease_ms;
        config.log.segment_bytes = 1 << 20;
        // Payloads are read from the files, not from memory.
        config.log.tail_bytes = 1 << 20;
    })
    .await?;
    cluster.create_stream(STREAM, 1).await?;
    cluster.create_stream(FILLER, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for number in 0..RECORDS {
        let filler = Bytes::from(vec![b'-'; FILLER_BYTES]);
        for (stream, data) in [(FILLER, filler), (STREAM, Bytes::from(data(number)))] {
            wait_until("a put is acked", async || {
                put(&client, stream, "k", data.clone()).await.is_ok()
            })
            .await?;
        }
        // Gives the last record a block of its own on each disk: a node takes damage there for a
        // torn write.
        if number >= RECORDS - 2 {
            is_on_every_disk(&cluster, number).await?;
        }
    }
    Ok(cluster)
}

async fn is_on_every_disk(cluster: &Cluster, number: usize) -> anyhow::Result<()> {
    wait_until("all three have the record", async || {
        (0..3).all(|seat| copies(cluster, seat, number).is_ok_and(|copies| !copies.is_empty()))
    })
    .await
}

fn data(number: usize) -> String {
    let mut data = format!("<record {number}>");
    data.extend(std::iter::repeat_n('x', RECORD_BYTES));
    data
}

/// Where the record's data begin on this seat's disk. The log may have several copies.
fn copies(cluster: &Cluster, seat: usize, number: usize) -> anyhow::Result<Vec<(PathBuf, usize)>> {
    let mark = format!("<record {number}>");
    let mut copies = Vec::new();
    for file in std::fs::read_dir(cluster.data_dir(seat).join("log"))? {
        let path = file?.path();
        if path.extension().is_none_or(|extension| extension != "seg") {
            continue;
        }
        let bytes = std::fs::read(&path)?;
        let found = memchr::memmem::find_iter(&bytes, &mark);
        copies.extend(found.map(|at| (path.clone(), at + mark.len())));
    }
    Ok(copies)
}

/// Flips a bit of the record on this seat's disk, wherever the log has a copy of it.
pub(super) fn rot(cluster: &Cluster, seat: usize, number: usize) -> anyhow::Result<()> {
    let copies = copies(cluster, seat, number)?;
    ensure!(!copies.is_empty(), "record {number} is not on the disk of seat {seat}");
    for (path, start) in copies {
        let at = start as u64 + 100;
        let mut byte = [0];
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        file.read_exact_at(&mut byte, at)?;
        file.write_all_at(&[byte[0] ^ 0x10], at)?;
    }
    Ok(())
}

async fn repaired(cluster: &Cluster, seat: usize) -> Option<f64> {
    admin::metric(cluster.kinesis(seat), "tristream_log_repaired_entries_total").await.ok()
}

/// All records are there, in order and as they were put.
async fn check(cluster: &Cluster, seat: usize) -> anyhow::Result<()> {
    let read = read_whole(cluster.kinesis(seat), STREAM).await?;
    ensure!(read.records.len() == RECORDS, "{} records", read.records.len());
    for (number, record) in read.records.iter().enumerate() {
        ensure!(record.data == data(number), "record {number} differs");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_rots_under_a_leader_is_repaired_before_it_is_shown() -> anyhow::Result<()> {
    let cluster = cluster().await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    for number in [2, 3, 7] {
        rot(&cluster, leader, number)?;
    }
    check(&cluster, leader).await?;
    wait_until("the three are repaired", async || repaired(&cluster, leader).await >= Some(3.0))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_with_damage_is_repaired_by_the_others() -> anyhow::Result<()> {
    let mut cluster = cluster().await?;
    let seat = cluster.leader(&[0, 1, 2], STREAM).await?;
    cluster.crash(seat).await?;
    // Damage in segments with a footer, and in the last one, which has none. (A node takes damage
    // at the very end of the log for a torn write: it cuts the entry off and gets it from the
    // leader again.)
    for number in [0, 9, RECORDS - 2] {
        rot(&cluster, seat, number)?;
    }
    cluster.run(seat).await?;
    cluster.wait_ready(&[seat]).await?;
    wait_until("all three are repaired", async || repaired(&cluster, seat).await >= Some(3.0))
        .await?;
    check(&cluster, seat).await?;
    // It may lead again, with either of the others as its only follower.
    cluster.crash((seat + 1) % 3).await?;
    check(&cluster, seat).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_are_all_damaged_in_different_places_repair_each_other() -> anyhow::Result<()> {
    let mut cluster = cluster().await?;
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    for seat in 0..3 {
        for number in (seat..RECORDS - 1).step_by(3) {
            rot(&cluster, seat, number)?;
        }
    }
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    for seat in 0..3 {
        wait_until("its seven are repaired", async || repaired(&cluster, seat).await >= Some(7.0))
            .await
            .with_context(|| format!("seat {seat}"))?;
        let read = tokio::time::timeout(LIMIT, read_all(cluster.kinesis(seat), STREAM)).await??;
        ensure!(read.records.len() == RECORDS, "{} records", read.records.len());
    }
    check(&cluster, 0).await
}

/// No replica has the damaged entries any longer, since their stream was deleted meanwhile. The
/// node learns this while it waits for a repair, and the groups of other streams do not wait with
/// it.
#[tokio::test(flavor = "multi_thread")]
async fn what_rotted_of_a_stream_that_was_deleted_holds_nothing_up() -> anyhow::Result<()> {
    let mut cluster = cluster().await?;
    let seat = 2;
    cluster.crash(seat).await?;
    rot(&cluster, seat, 3)?;
    let others = cluster.client(&[0, 1], Options::default())?;
    let old = STREAM.parse()?;
    let new = "later".parse()?;
    others.delete_stream(&old).await?;
    wait_until("the stream is gone", async || others.describe_stream(&old).await.is_err()).await?;
    others.create_stream(&new, Some(2)).await?;
    cluster.run(seat).await?;
    // Half of the time for which a group waits for a repair.
    tokio::time::timeout(LIMIT / 2, cluster.wait_ready(&[seat])).await??;
    let read = read_whole(cluster.kinesis(seat), "later").await?;
    ensure!(read.records.is_empty());
    Ok(())
}

fn put_body(data: &str) -> serde_json::Value {
    let data = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, data);
    serde_json::json!({ "StreamName": STREAM, "PartitionKey": "k", "Data": data })
}

/// Puts records to a leader that is cut off. Before it notices, it writes them to its log, each in
/// a block of its own, and acknowledges none.
async fn put_alone(cluster: &Cluster, leader: usize) -> anyhow::Result<()> {
    let alone = (RECORDS..RECORDS + 2).map(|number| {
        let address = cluster.kinesis(leader);
        let body = put_body(&data(number));
        async move {
            // In a block of its own, which proves that the one before it was synced.
            wait_until("the record before is written", async || {
                copies(cluster, leader, number - 1).is_ok_and(|it| !it.is_empty())
            })
            .await?;
            kinesis(address, "PutRecord", &body, LIMIT).await
        }
    });
    for answer in futures::future::try_join_all(alone).await? {
        ensure!(answer.status >= 500, "a leader alone answered {answer:?}");
    }
    Ok(())
}

/// Entries that only a cut-off leader wrote were never committed. If they are damaged, no replica
/// has them, and none needs them.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_never_committed_and_rots_does_not_keep_its_node_away() -> anyhow::Result<()> {
    // The leader takes puts only within its lease.
    let mut cluster = cluster_with_lease(4_000).await?;
    let old = cluster.leader(&[0, 1, 2], STREAM).await?;
    let rest: Vec<usize> = (0..3).filter(|seat| *seat != old).collect();
    cluster.wires().isolate(old);
    put_alone(&cluster, old).await?;
    cluster.crash(old).await?;
    // The other two nodes go on and have another entry at the place of the first of them.
    let client = cluster.client(&rest, Options::default())?;
    wait_until("the others go on", async || {
        put(&client, STREAM, "k", Bytes::from_static(b"<later>")).await.is_ok()
    })
    .await?;
    rot(&cluster, old, RECORDS)?;
    cluster.run(old).await?;
    cluster.wires().rejoin(old);
    cluster.wait_ready(&[old]).await?;
    let mut read = read_whole(cluster.kinesis(old), STREAM).await?;
    let last = read.records.pop().context("nothing is there")?;
    ensure!(last.data == "<later>" && read.records.len() == RECORDS, "{} records", RECORDS);
    Ok(())
}
