//! Starts that a node must refuse: each ends with one sentence that says why, and changes no file.
//! Also requests that a failing disk prevents, whose errors must name that disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde_json::json;
use tristream_client::Options;
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};

use crate::rot;

const STREAM: &str = "orders";

/// Every file below `dir`, with its bytes.
fn snapshot(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(snapshot(&path)?)
        } else {
            all.insert(path.clone(), std::fs::read(&path)?);
        }
    }
    Ok(all)
}

/// Starts the node, which must refuse at once or soon after, and gives its words. Nothing below its
/// directory may have changed.
async fn refused(cluster: &mut Cluster, seat: usize) -> anyhow::Result<String> {
    let dir = cluster.data_dir(seat);
    let before = snapshot(&dir)?;
    let reason = match cluster.run(seat).await {
        Err(error) => format!("{error:#}"),
        Ok(()) => {
            let reason = cluster.failure(seat).await?;
            cluster.stop(seat).await?;
            reason
        }
    };
    ensure!(!reason.contains('\n'), "one line: {reason}");
    ensure!(snapshot(&dir)? == before, "files were touched: {reason}");
    Ok(reason)
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_folders_and_ports_are_refused_untouched() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream(STREAM, 1).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    put(&client, STREAM, "k", Bytes::from_static(b"k/0")).await?;
    let seat = 2;
    cluster.stop(seat).await?;
    let dir = cluster.data_dir(seat);
    let aside = cluster.directory().join("aside");

    // A port in use.
    let listener = std::net::TcpListener::bind(cluster.kinesis(seat))?;
    let reason = refused(&mut cluster, seat).await?;
    ensure!(reason.contains("cannot listen on"), "{reason}");
    drop(listener);

    // The directory of another node.
    std::fs::rename(&dir, &aside)?;
    copy(&cluster.data_dir(1), &dir)?;
    let reason = refused(&mut cluster, seat).await?;
    ensure!(reason.contains("belongs to the node in az-b, not in az-c"), "{reason}");
    std::fs::remove_dir_all(&dir)?;
    std::fs::rename(&aside, &dir)?;

    // A newer format of the directory, and of the log.
    let identity = dir.join("identity.toml");
    let text = std::fs::read_to_string(&identity)?;
    std::fs::write(&identity, text.replace("format = 1", "format = 3"))?;
    let reason = refused(&mut cluster, seat).await?;
    ensure!(reason.contains("has format 3"), "{reason}");
    std::fs::write(&identity, &text)?;
    let segment = dir.join("log").join("0000000001.seg");
    let bytes = std::fs::read(&segment)?;
    let mut newer = bytes.clone();
    newer[8] = 99;
    let checksum = crc32c(&newer[..60]).to_le_bytes();
    newer[60..64].copy_from_slice(&checksum);
    std::fs::write(&segment, newer)?;
    let reason = refused(&mut cluster, seat).await?;
    ensure!(reason.contains("has format 99") && reason.contains("start the version"), "{reason}");
    std::fs::write(&segment, bytes)?;

    // The log is gone, the identity is not.
    std::fs::rename(dir.join("log"), &aside)?;
    let reason = refused(&mut cluster, seat).await?;
    ensure!(reason.contains("must not vote without it"), "{reason}");
    std::fs::rename(&aside, dir.join("log"))?;

    // A file where the directory should be. (File permissions would not stop a test that runs as
    // root.)
    std::fs::rename(&dir, &aside)?;
    std::fs::write(&dir, "no folder")?;
    let error = cluster.run(seat).await.err().context("a file is no folder")?;
    ensure!(error.to_string().contains("cannot create data directory"), "{error:#}");
    ensure!(std::fs::read_to_string(&dir)? == "no folder");
    std::fs::remove_file(&dir)?;
    std::fs::rename(&aside, &dir)?;

    // With its own files back the node serves.
    cluster.run(seat).await?;
    cluster.wait_ready(&[seat]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_folder_in_place_of_a_lost_one_never_votes() -> anyhow::Result<()> {
    for lost in 0..3 {
        let mut cluster = Cluster::start(Storage::Real).await?;
        cluster.create_stream(STREAM, 1).await?;
        cluster.stop(lost).await?;
        std::fs::remove_dir_all(cluster.data_dir(lost))?;
        cluster.run(lost).await?;
        let reason = cluster.failure(lost).await?;
        ensure!(reason.contains("this data directory is empty, but"), "{reason}");
        cluster.stop(lost).await?;
        // A second start finds what the first one left behind.
        cluster.run(lost).await?;
        let reason = cluster.failure(lost).await?;
        ensure!(reason.contains("this data directory is empty, but"), "{reason}");
        ensure!(!cluster.data_dir(lost).join("log").exists(), "it has a log");
        cluster.stop(lost).await?;
        // The other two nodes take puts.
        let rest: Vec<usize> = (0..3).filter(|seat| *seat != lost).collect();
        let client = cluster.client(&rest, Options::default())?;
        put(&client, STREAM, "k", Bytes::from_static(b"k/0")).await?;
    }
    Ok(())
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &target)?
        } else {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// CRC-32C, which ends a segment's header.
fn crc32c(bytes: &[u8]) -> u32 {
    let step = |crc: u32| (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| step(crc)))
}

/// Waits until a page of a node contains `words`.
async fn shows(address: &str, path: &str, words: &str) -> anyhow::Result<()> {
    admin::wait(words, PATIENCE, async || {
        let page = String::from_utf8(raw_http::get(address, path, PATIENCE).await?.body)?;
        ensure!(page.contains(words), "{page}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_disks_are_named() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 1).await?;
    let client = cluster.client(&[2], Options::default())?;
    let healthy = cluster.kinesis(2);
    (0..2).for_each(|seat| cluster.disk(seat).hold_syncs());
    let both = "az-a has a stalled disk and az-b has a stalled disk (check those nodes)";
    admin::wait("a put to name the disks", PATIENCE, async || {
        let record = json!({ "StreamName": STREAM, "PartitionKey": "k", "Data": "" });
        let error = raw_http::kinesis(healthy, "PutRecord", &record, PATIENCE).await?.json()?;
        ensure!(error.to_string().contains(both), "{error}");
        Ok(Some(()))
    })
    .await?;
    shows(healthy, "/admin/v1/cluster", &format!("shards of orders: {both}")).await?;
    shows(healthy, "/admin/v1/cluster", "az-a has a stalled disk, which").await?;
    shows(cluster.kinesis(0), "/readyz", "az-a has a stalled disk").await?;

    (0..2).for_each(|seat| cluster.disk(seat).release_syncs());
    wait_until("the warnings end", async || {
        client.cluster_status().await.is_ok_and(|it| !format!("{it:?}").contains("stalled"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_without_an_intact_copy_is_named() -> anyhow::Result<()> {
    let cluster = rot::cluster().await?;
    (0..3).try_for_each(|seat| rot::rot(&cluster, seat, 0))?;
    let address = cluster.kinesis(0);
    let from = json!({ "StreamName": rot::STREAM, "ShardId": "shardId-000000000000", "ShardIteratorType": "TRIM_HORIZON" });
    let iterator = raw_http::kinesis(address, "GetShardIterator", &from, PATIENCE).await?.json()?;
    let error = raw_http::kinesis(address, "GetRecords", &iterator, PATIENCE).await?.json()?;
    ensure!(error.to_string().contains("damaged"), "{:.200}", error.to_string());
    shows(address, "/admin/v1/cluster", "damaged log entries await an intact copy").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_names_the_node_whose_clock_is_wrong() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Real).await?;
    for (minutes, words) in [(10, "10 minutes ahead of"), (-71 * 60, "3 days behind")] {
        cluster.clock(1).set_ahead(minutes * 60_000);
        for asked in [0, 1] {
            let client = cluster.client(&[asked], Options::default())?;
            wait_until(words, async || {
                let nodes = client.cluster_status().await.unwrap_or_default().nodes;
                let named = nodes.iter().filter(|it| it.warnings.concat().contains(words));
                named.map(|it| it.az.as_str()).eq(["az-b"])
            })
            .await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_failed_read_names_its_file() -> anyhow::Result<()> {
    use tristream_base::disk::{Disk, RealDisk};
    // A directory can be opened, but not read.
    let dir = tempfile::tempdir()?;
    let file = RealDisk.open_to_read(dir.path())?;
    for read in [file.read_at(0, 1).await, file.read_ranges(vec![0..1, 1..2]).await.remove(0)] {
        let error = read.err().context("it was read")?;
        ensure!(error.kind() == std::io::ErrorKind::IsADirectory, "{error}");
        ensure!(error.to_string().contains(&*dir.path().to_string_lossy()), "{error}");
    }
    Ok(())
}
