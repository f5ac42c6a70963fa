//! `tristream backup` and `tristream restore`, run as processes against nodes in this process.

mod files;
mod live;
mod partial;
mod survivor;
mod tables;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::process::Command;
use tristream_client::domain::StreamName;
use tristream_client::{Client, Options};
use tristream_cluster_tests::clusters::binary;
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Load};
use tristream_cluster_tests::clusters::in_process::reading::{Contents, judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage};
use tristream_cluster_tests::clusters::processes::ZONES;
use tristream_cluster_tests::command;

const STREAM: &str = "orders";

fn stream() -> StreamName {
    STREAM.parse().expect("a legal name")
}

/// A client that retries for longer than any election on a busy machine takes.
fn patient(cluster: &Cluster) -> anyhow::Result<Client> {
    cluster.client(&[0, 1, 2], Options { deadline: PATIENCE, ..Options::default() })
}

/// Puts at least `count` records with keys that begin with `name`.
async fn fill(cluster: &Cluster, name: &str, count: u64) -> anyhow::Result<Vec<Attempt>> {
    let load = Load::start(&patient(cluster)?, STREAM, name, 8);
    load.wait_acked(count).await?;
    load.finish().await
}

fn tristream(subcommand: &str, path: &Path) -> Command {
    let mut command = Command::new(binary::tristream().expect("the binary is built"));
    command.arg(subcommand).arg(path).arg("--json");
    command
}

/// The command knows only the node in `seat`.
fn backup(cluster: &Cluster, seat: usize, dir: &Path) -> Command {
    let mut command = tristream("backup", dir);
    command.args(["--endpoint", &cluster.config(seat).own().peer]);
    command
}

fn verify(dir: &Path) -> Command {
    let mut command = tristream("backup", dir);
    command.arg("--verify");
    command
}

fn restore(source: &Path, dir: &Path, seat: usize) -> Command {
    let mut command = tristream("restore", source);
    command.args(["--az", ZONES[seat], "--data-dir"]).arg(dir);
    command
}

async fn succeeds(mut command: Command) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&command::stdout(&mut command, PATIENCE).await?)?)
}

async fn is_refused(mut command: Command, with: &str) -> anyhow::Result<()> {
    let output = command::output(&mut command, PATIENCE).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1) && said.contains(with), "not {with:?}: {output:?}");
    Ok(())
}

/// Restores into the node in `seat` of a new cluster, and starts all three. Checks that the source
/// is not changed.
async fn start_from(source: &Path, seat: usize) -> anyhow::Result<(Cluster, Value)> {
    let mut cluster = Cluster::prepare(Storage::Real, |_| {})?;
    let before = files_in(source)?;
    let report = succeeds(restore(source, &cluster.data_dir(seat), seat)).await?;
    ensure!(files_in(source)? == before, "the restore has changed its source");
    for seat in 0..3 {
        cluster.run(seat).await?;
    }
    cluster.wait_ready(&[0, 1, 2]).await?;
    Ok((cluster, report))
}

/// The stream, which all three nodes must have.
async fn read_everywhere(cluster: &Cluster) -> anyhow::Result<Contents> {
    let first = read_whole(cluster.kinesis(0), STREAM).await?;
    for seat in [1, 2] {
        let other = read_whole(cluster.kinesis(seat), STREAM).await?;
        ensure!(other.records == first.records, "nodes 0 and {seat} differ");
    }
    Ok(first)
}

/// Checks that the restored cluster has all of `attempts`, and takes more.
async fn continues(cluster: &Cluster, attempts: &[Attempt]) -> anyhow::Result<()> {
    let more = fill(cluster, "later", 16).await?;
    judge(&[attempts, &more].concat(), &read_everywhere(cluster).await?)
}

/// The shards of a restore's report that have a value in `field`.
fn shards_with(report: &Value, field: &str) -> BTreeSet<String> {
    let shards =
        report["shards"].as_array().expect("a list").iter().filter(|it| !it[field].is_null());
    shards.map(|shard| shard["shard"].as_str().expect("an id").to_owned()).collect()
}

/// The length and checksum of every file below `dir`.
fn files_in(dir: &Path) -> anyhow::Result<BTreeMap<PathBuf, (usize, u32)>> {
    let mut all = BTreeMap::new();
    for entry in std::fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        if path.is_dir() {
            all.extend(files_in(&path)?);
        } else {
            let content = std::fs::read(&path)?;
            all.insert(path, (content.len(), crc32c::crc32c(&content)));
        }
    }
    Ok(all)
}

/// Copies the files below `from`.
fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    for path in files_in(from)?.keys() {
        let copy = to.join(path.strip_prefix(from)?);
        std::fs::create_dir_all(copy.parent().context("no directory")?)?;
        std::fs::copy(path, copy)?;
    }
    Ok(())
}
