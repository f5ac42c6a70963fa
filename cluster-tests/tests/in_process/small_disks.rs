//! Real processes on small file systems that fill up. Without the privilege to mount one, the tests
//! say that they skip.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::reading::{kinesis, read_whole};
use tristream_cluster_tests::clusters::in_process::wait_until;
use tristream_cluster_tests::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};

/// A tmpfs of 32 MiB in the place of a directory, with the same content. Half of it is the reserve.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// `None` if this user may not mount a file system.
    fn mount(dir: PathBuf) -> anyhow::Result<Option<SmallDisk>> {
        let script = r#"cp -a "$0" "$0.copy" && mount -t tmpfs -o size=32m tmpfs "$0" &&
            cp -a "$0.copy/." "$0" && rm -r "$0.copy""#;
        let disk = SmallDisk(dir);
        let output =
            Command::new("sh").args(["-c", script]).arg(&disk.0).env("LC_ALL", "C").output()?;

        let said = String::from_utf8_lossy(&output.stderr);
        let refusals = ["permission denied", "must be superuser", "only root"];
        if said.starts_with("mount:") && refusals.iter().any(|words| said.contains(words)) {
            return Ok(None);
        }
        ensure!(output.status.success(), "cannot make a small disk: {said}");
        Ok(Some(disk))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}

/// A cluster with small disks in `zones`, and one record in each of the streams `kept` and `large`.
async fn start(zones: &[&str]) -> anyhow::Result<Option<(Cluster, Vec<SmallDisk>)>> {
    let mut cluster = Cluster::start(Options::default()).await?;
    for stream in ["kept", "large"] {
        let address = cluster.kinesis("az-a")?;
        let body = json!({ "StreamName": stream, "ShardCount": 1 });
        ensure!(kinesis(&address, "CreateStream", &body, PROCESS_LIMIT).await?.status == 200);
    }
    cluster.stop().await?;
    let disks = zones.iter().map(|zone| SmallDisk::mount(cluster.data_dir().join(zone)));
    let Some(disks) = disks.collect::<anyhow::Result<_>>()? else {
        tristream_cluster_tests::command::skip("this user cannot mount a tmpfs")?;
        return Ok(None);
    };
    cluster.up().await?;
    for stream in ["kept", "large"] {
        store(&cluster, stream, 3).await?;
    }
    Ok(Some((cluster, disks)))
}

/// Whether a record of so many bytes was stored.
async fn put(cluster: &Cluster, stream: &str, bytes: usize) -> anyhow::Result<bool> {
    // The reserve of so small a disk must last until the node measures it again.
    tokio::time::sleep(Duration::from_millis(30)).await;
    let body =
        json!({ "StreamName": stream, "PartitionKey": "k", "Data": "eHh4".repeat(bytes / 3) });
    Ok(kinesis(&cluster.kinesis("az-a")?, "PutRecord", &body, PROCESS_LIMIT).await?.status == 200)
}

async fn store(cluster: &Cluster, stream: &str, bytes: usize) -> anyhow::Result<()> {
    wait_until("a put is stored", async || put(cluster, stream, bytes).await.unwrap_or(false)).await
}

async fn metric(cluster: &Cluster, zone: &str, name: &str) -> anyhow::Result<f64> {
    admin::metric(&cluster.kinesis(zone)?, name).await
}

async fn deleting_frees(cluster: &Cluster, zones: &[&str]) -> anyhow::Result<()> {
    let address = cluster.kinesis("az-c")?;
    let body = json!({ "StreamName": "large" });
    ensure!(kinesis(&address, "DeleteStream", &body, PROCESS_LIMIT).await?.status == 200);
    for zone in zones {
        let size = async || metric(cluster, zone, "tristream_log_bytes").await;
        wait_until("space is freed", async || size().await.is_ok_and(|it| it < 4e6)).await?;
    }
    store(cluster, "kept", 3).await?;
    ensure!(read_whole(&address, "kept").await?.records.len() == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn deleting_a_stream_frees_three_full_disks() -> anyhow::Result<()> {
    let Some((mut cluster, _disks)) = start(&ZONES).await? else { return Ok(()) };
    while put(&cluster, "large", 600_000).await? {}
    deleting_frees(&cluster, &ZONES).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn one_full_disk_stops_no_puts_and_its_node_starts_with_no_byte_free() -> anyhow::Result<()> {
    let Some((mut cluster, disks)) = start(&["az-c"]).await? else { return Ok(()) };
    for _ in 0..60 {
        store(&cluster, "large", 600_000).await?;
    }
    let dir: &Path = &disks[0].0;
    let free = metric(&cluster, "az-c", "tristream_disk_free_bytes").await? as usize;
    std::fs::write(dir.join("other"), vec![1; free.saturating_sub(4 << 20)])?;
    wait_until("space is set aside", async || dir.join("log/fill-0.tmp").exists()).await?;
    store(&cluster, "large", 3).await?;
    cluster.kill("az-c").await?;
    ensure!(std::fs::write(dir.join("more"), vec![1; 8 << 20]).is_err());
    cluster.restart("az-c")?;
    cluster.wait_ready("az-c").await?;
    deleting_frees(&cluster, &["az-c"]).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn up_starts_although_one_disk_has_filled_while_it_was_stopped() -> anyhow::Result<()> {
    let Some((mut cluster, disks)) = start(&["az-c"]).await? else { return Ok(()) };
    cluster.stop().await?;
    ensure!(std::fs::write(disks[0].0.join("other"), vec![1; 32 << 20]).is_err());
    cluster.up().await?;
    store(&cluster, "kept", 3).await?;
    ensure!(read_whole(&cluster.kinesis("az-b")?, "kept").await?.records.len() == 2);
    cluster.stop().await
}
