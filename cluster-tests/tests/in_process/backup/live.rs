//! Backups of a cluster that changes: under load, during splits, and while records expire.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tristream_base::disk::RealDisk;
use tristream_client::Start;
use tristream_client::domain::{GroupId, SequenceNumber, ShardId};
use tristream_cluster_tests::clusters::in_process::load::{Fate, put};
use tristream_cluster_tests::clusters::in_process::reading::{check_prefix, kinesis};
use tristream_cluster_tests::clusters::in_process::wait_until;
use tristream_log::ages::Ages;

use super::*;

fn numbers(attempts: &[Attempt]) -> impl Iterator<Item = SequenceNumber> {
    attempts.iter().filter_map(|attempt| match attempt.fate {
        Fate::Acked(number) => Some(number),
        _ => None,
    })
}

/// Follows the stream from its closed shards into their children, and checks that each key's
/// numbers rise.
async fn consume(cluster: &Cluster, mut count: usize) -> anyhow::Result<()> {
    let mut consumer = patient(cluster)?.consumer(&stream(), Start::TrimHorizon).await?;
    let mut newest = BTreeMap::new();
    while count > 0 {
        let event = tokio::time::timeout(PATIENCE, consumer.next()).await?;
        for record in event.context("the consumer has ended")??.records {
            let key = record.partition_key.as_str().to_owned();
            let number = record.sequence_number;
            ensure!(newest.insert(key, number) < Some(number), "{record:?} comes too late");
            count -= 1;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_under_load_and_during_splits_restores_every_record_acked_before_it_began()
-> anyhow::Result<()> {
    let old = Cluster::start(Storage::Simulated).await?;
    old.create_stream(STREAM, 3).await?;
    let client = patient(&old)?;
    let dir = tempfile::tempdir()?;
    let load = Load::start(&client, STREAM, "busy", 8);
    let mut attempts = Vec::new();
    let mut backups = Vec::new();
    for (seat, point) in
        ["reshard.window_copied", "reshard.sealed", "reshard.opened"].into_iter().enumerate()
    {
        attempts.extend(fill(&old, point, 24).await?);
        old.stops().arm(point);
        client.split_shard(&stream(), ShardId::from(seat as u32), None).await?;
        old.stops().held().await?;
        let acked = load.acked() as usize;
        let latest = dir.path().join("latest");
        succeeds(backup(&old, seat, &latest)).await?;
        copy(&latest, &dir.path().join(point))?;
        backups.push((point, attempts.len(), acked));
        old.stops().release();
        old.wait_active(STREAM).await?;
    }
    attempts.extend(fill(&old, "lost", 24).await?);
    attempts.extend(load.finish().await?);
    let old_shards = old.wait_active(STREAM).await?.map.shards().to_vec();
    let old_newest = numbers(&attempts).max();
    drop(old);

    for (seat, (point, finished, acked)) in backups.into_iter().enumerate() {
        let (new, report) = start_from(&dir.path().join(point), seat).await?;
        ensure!(shards_with(&report, "incomplete").is_empty(), "{report}");
        ensure!(shards_with(&report, "continues_in").len() == 3 + seat, "{report}");
        let mut read = read_everywhere(&new).await?;
        check_prefix(&attempts, &read).context(point)?;
        let restored = read.records.len();
        let is_busy = |key: &str| key.starts_with("busy");
        read.records.retain(|record| !is_busy(&record.key));
        judge(&attempts[..finished], &read).context(point)?;
        ensure!(restored - read.records.len() >= acked, "{point}: records under load are missing");

        let later = fill(&new, "busy", 24).await?;
        for number in numbers(&later) {
            ensure!(
                Some(number) > old_newest,
                "{number} is not above all numbers of the old cluster"
            );
            ensure!(old_shards.iter().all(|shard| shard.id != number.shard), "{number:?}");
        }
        consume(&new, restored + later.len()).await.context(point)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_restored_cluster_replaces_its_restored_node_and_is_restored_in_turn()
-> anyhow::Result<()> {
    let mut old = Cluster::start(Storage::Simulated).await?;
    old.create_stream(STREAM, 2).await?;
    let mut attempts = fill(&old, "first", 16).await?;
    let dir = tempfile::tempdir()?;
    let first = dir.path().join("first");
    let second = dir.path().join("second");
    old.crash(2).await?;
    succeeds(backup(&old, 0, &first)).await?;
    drop(old);

    let (mut new, _) = start_from(&first, 1).await?;
    is_refused(backup(&new, 0, &first), "choose a new directory").await?;
    attempts.extend(fill(&new, "second", 16).await?);
    read_everywhere(&new).await?;
    new.wipe(1).await?;
    new.run(1).await?;
    ensure!(new.wait_whole(1).await? == 7);
    succeeds(backup(&new, 1, &second)).await?;
    drop(new);
    continues(&start_from(&second, 0).await?.0, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn expired_records_leave_the_backup_and_the_others_keep_their_ages() -> anyhow::Result<()> {
    let kept = Duration::from_secs(3);
    let short = |config: &mut tristream_server::config::Config| {
        config.retention_override_seconds = Some(kept.as_secs());
    };
    let old = Cluster::start_with(Storage::Simulated, short).await?;
    old.create_stream(STREAM, 1).await?;
    let client = patient(&old)?;
    let dir = tempfile::tempdir()?;
    let retain = async |operation, hours: u32| {
        let request = json!({ "StreamName": STREAM, "RetentionPeriodHours": hours });
        let response = kinesis(old.kinesis(0), operation, &request, PATIENCE).await?;
        ensure!(response.status == 200, "{response:?}");
        old.wait_active(STREAM).await
    };
    let bytes = async || succeeds(backup(&old, 0, dir.path())).await.unwrap()["bytes"].as_u64();
    retain("IncreaseStreamRetentionPeriod", 8_760).await?;
    for _ in 0..3 {
        put(&client, STREAM, "expires", Bytes::from(vec![b'x'; 1_000_000])).await?;
    }
    ensure!(bytes().await > Some(3_000_000));
    retain("DecreaseStreamRetentionPeriod", 24).await?;
    wait_until("the backup has shrunk", async || bytes().await < Some(100_000)).await?;
    ensure!(files_in(dir.path())?.values().map(|(len, _)| len).sum::<usize>() < 100_000);
    retain("IncreaseStreamRetentionPeriod", 8_760).await?;
    let attempts = fill(&old, "stays", 16).await?;
    bytes().await;
    drop(old);

    let (new, _) = start_from(dir.path(), 2).await?;
    let ages = Ages::open(Arc::new(RealDisk), &new.data_dir(2)).await.tell(GroupId(1));
    ensure!(ages.first().is_some_and(|oldest| oldest.age >= kept), "{ages:?}");
    continues(&new, &attempts).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_not_continued_from_a_cluster_that_was_reset_to_older_copies()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream(STREAM, 1).await?;
    let dir = cluster.directory().join("backup");
    let older = cluster.directory().join("older");
    for seat in 0..3 {
        cluster.stop(seat).await?;
    }
    copy(cluster.directory(), &older)?;
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    let count = fill(&cluster, "lost", 16).await?.len();
    succeeds(backup(&cluster, 0, &dir)).await?;
    for seat in 0..3 {
        cluster.crash(seat).await?;
    }
    for (seat, zone) in ZONES.iter().enumerate() {
        cluster.config_mut(seat).data_dir = older.join(zone);
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    // The log is first shorter than the backup, and then longer.
    is_refused(backup(&cluster, 0, &dir), "reset to older data").await?;
    for _ in 0..count + 8 {
        put(&patient(&cluster)?, STREAM, "other", Bytes::new()).await?;
    }
    is_refused(backup(&cluster, 0, &dir), "reset to older data").await?;
    succeeds(verify(&dir)).await.map(drop)
}
