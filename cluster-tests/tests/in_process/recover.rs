//! `tristream recover`, after two nodes that share groups are gone for good.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::process::Command;
use tristream_client::domain::NodeId;
use tristream_client::{GroupOptions, Options, Start};
use tristream_cluster_tests::clusters::in_process::load::{Attempt, Fate, Load};
use tristream_cluster_tests::clusters::in_process::reading::{judge, read_whole};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};
use tristream_cluster_tests::clusters::{admin, binary, processes, secured};
use tristream_cluster_tests::command;
use tristream_server::node::Stop;

const STREAMS: [&str; 2] = ["orders", "payments"];
/// It survives in every test.
const ASKED: usize = 2;

fn tristream(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(binary::tristream().expect("the binary is built"));
    command.args(line.split(' ')).args(["--endpoint", &cluster.config(ASKED).own().peer]);
    command
}

async fn is_refused(mut command: Command, with: &str) -> anyhow::Result<()> {
    let output = command::output(&mut command, PATIENCE).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(1) && said.contains(with), "not {with:?}: {output:?}");
    Ok(())
}

async fn fill(cluster: &Cluster, stream: &str, name: &str) -> anyhow::Result<Vec<Attempt>> {
    let client =
        cluster.client(&[0, 1, 2], Options { deadline: PATIENCE, ..Options::default() })?;
    let load = Load::start(&client, stream, name, 12);
    load.wait_acked(24).await?;
    let attempts = load.finish().await?;
    ensure!(
        attempts.iter().all(|it| matches!(it.fate, Fate::Acked(_))),
        "a put to {stream} has failed"
    );
    Ok(attempts)
}

/// Six nodes, all of which have their part of the returned puts to each stream.
async fn six_nodes() -> anyhow::Result<(Cluster, Vec<Vec<Attempt>>)> {
    let mut cluster = Cluster::start_with(Storage::Real, |it| it.placement.balance = false).await?;
    let mut kept = Vec::new();
    for _ in 0..3 {
        cluster.add().await?;
    }
    for stream in STREAMS {
        cluster.create_stream(stream, 2).await?;
        let attempts = fill(&cluster, stream, "kept").await?;
        for seat in 0..6 {
            judge(&attempts, &read_whole(cluster.kinesis(seat), stream).await?)?;
        }
        kept.push(attempts);
    }
    Ok((cluster, kept))
}

/// Commits batches of the first stream as a group, until it has had all `wanted` records.
async fn consume(cluster: &Cluster, mut wanted: Vec<String>) -> anyhow::Result<()> {
    let client = cluster.client(&[ASKED], Options { deadline: PATIENCE, ..Options::default() })?;
    let mut options = GroupOptions::default();
    options.start = Start::TrimHorizon;
    let mut member = client.group_with(&STREAMS[0].parse()?, "readers", options).await?;
    while !wanted.is_empty() {
        let next = tokio::time::timeout(PATIENCE, member.next()).await;
        let batch = next.with_context(|| format!("the group lacks {wanted:?}"))??;
        wanted.retain(|data| batch.user_records().all(|record| record.data != *data));
        batch.commit().await?;
    }
    Ok(())
}

async fn restart(cluster: &mut Cluster, seat: usize) -> anyhow::Result<()> {
    let reason = cluster.failure(seat).await?;
    ensure!(reason.contains("restarting for a recovery"), "{reason}");
    ensure!(cluster.node(seat).stop_reason() == Some(Stop::Recovery));
    cluster.crash(seat).await?;
    cluster.run(seat).await
}

/// Runs the command, and restarts the survivors as their processes would. Returns its report.
async fn recover(cluster: &mut Cluster, lost: &[usize]) -> anyhow::Result<Value> {
    let names = Vec::from_iter(lost.iter().map(|seat| cluster.config(*seat).name())).join(" ");
    let previews = async || {
        let mut preview = tristream(cluster, &format!("recover {names} --dry-run"));
        command::stdout(&mut preview, PATIENCE).await.map(Some)
    };
    admin::wait("the survivors to respond", PATIENCE, previews).await?;
    is_refused(tristream(cluster, &format!("recover {names}")), "add --yes").await?;
    let mut command = tristream(cluster, &format!("recover {names} --yes --json"));
    let restarts = async {
        for seat in [ASKED, 0, 1, 3, 4, 5].into_iter().filter(|seat| !lost.contains(seat)) {
            restart(cluster, seat).await?;
        }
        Ok(())
    };
    let (report, ()) = tokio::try_join!(command::stdout(&mut command, PATIENCE), restarts)?;
    Ok(serde_json::from_str(&report)?)
}

/// Every stream takes puts, every survivor returns the `kept` records, and the lost nodes are gone.
async fn continues(cluster: &Cluster, lost: &[usize], kept: &[Vec<Attempt>]) -> anyhow::Result<()> {
    let survivors = Vec::from_iter((0..6).filter(|seat| !lost.contains(seat)));
    cluster.wait_ready(&survivors).await?;
    for (stream, kept) in STREAMS.into_iter().zip(kept) {
        let attempts = [&kept[..], &fill(cluster, stream, "later").await?].concat();
        for seat in &survivors {
            let mut read = read_whole(cluster.kinesis(*seat), stream).await?;
            read.records.retain(|record| !record.key.starts_with("doubtful"));
            judge(&attempts, &read)?;
        }
    }
    let are_removed = async || {
        admin::view(cluster.kinesis(ASKED)).await.is_ok_and(|it| it.nodes.len() == survivors.len())
    };
    wait_until("the lost nodes are removed", are_removed).await?;
    command::stdout(&mut tristream(cluster, "moves --wait"), PATIENCE).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn only_shards_without_a_majority_are_sealed_and_no_number_is_reused() -> anyhow::Result<()> {
    let (mut cluster, kept) = six_nodes().await?;
    is_refused(tristream(&cluster, "recover az-a-2 --yes"), "az-a-2 is running").await?;
    is_refused(tristream(&cluster, "recover az-x --yes"), "there is no node").await?;
    cluster.stop(5).await?;
    is_refused(tristream(&cluster, "recover az-c-2 --yes"), "still has a majority").await?;
    let doubtful = fill(&cluster, STREAMS[0], "doubtful").await?;
    consume(&cluster, doubtful.iter().map(Attempt::data).collect()).await?;
    let mut shared = 0;
    for stream in STREAMS {
        let map = cluster.wait_active(stream).await?.map;
        shared += map
            .open()
            .filter(|it| [4, 5].iter().all(|id| it.replicas.contains(&NodeId(*id))))
            .count();
    }
    ensure!((1..4).contains(&shared), "{shared} of 4 shards are on both nodes");
    cluster.crash(3).await?;
    cluster.crash(4).await?;
    is_refused(tristream(&cluster, "recover az-a-2 az-b-2 --yes"), "az-c-2 does not respond")
        .await?;
    cluster.run(5).await?;

    let report = recover(&mut cluster, &[3, 4]).await?;
    ensure!(
        report["sealed_shards"] == shared && report["metadata_lost_majority"] == false,
        "{report}"
    );
    ensure!(report["shards"][0]["source"] == "az-c-2", "{report}");
    continues(&cluster, &[3, 4], &kept).await?;
    let read = read_whole(cluster.kinesis(0), STREAMS[0]).await?.records;
    let (left, others): (Vec<_>, Vec<_>) =
        read.iter().partition(|it| it.key.starts_with("doubtful"));
    ensure!(left.len() < doubtful.len(), "the survivor was not behind");
    let was_given =
        |number| doubtful.iter().any(|it| matches!(it.fate, Fate::Acked(given) if given == number));
    ensure!(!others.iter().any(|record| was_given(record.number)), "a number was reused");
    let later = others.iter().filter(|record| record.key.starts_with("later"));
    consume(&cluster, later.map(|record| record.data.clone()).collect()).await?;

    cluster.run(3).await?;
    let refusal = cluster.failure(3).await?;
    let given_up = Some(Stop::GivenUp { is_removed: true });
    ensure!(cluster.node(3).stop_reason() == given_up, "{refusal}");
    for seat in [3, 0, 1, 2, 5] {
        cluster.crash(seat).await?;
    }
    let again = cluster.run(3).await.err().context("it starts while no survivor runs")?;
    ensure!(Stop::of(&again) == given_up, "{again:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_metadata_is_recovered_although_a_third_node_is_lost_meanwhile() -> anyhow::Result<()> {
    let (mut cluster, kept) = six_nodes().await?;
    cluster.crash(0).await?;
    cluster.crash(1).await?;
    let client = cluster.client(&[ASKED], Options { deadline: PATIENCE, ..Options::default() })?;
    let begun = client.recover(&["az-a", "az-b"].map(str::to_owned), true).await?;
    ensure!(begun.metadata_lost_majority && begun.sealed_shards == 4, "{begun:?}");
    restart(&mut cluster, ASKED).await?;
    restart(&mut cluster, 3).await?;
    restart(&mut cluster, 4).await?;
    cluster.crash(5).await?;
    recover(&mut cluster, &[0, 1, 5]).await?;
    continues(&cluster, &[0, 1, 5], &kept).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_last_node_of_a_secured_cluster_restarts_itself_and_fills_two_empty_ones()
-> anyhow::Result<()> {
    let mut cluster = processes::Cluster::start(secured::options(true)).await?;
    last_node(&mut cluster).await.with_context(|| cluster.last_words())
}

/// Sends the signal that a write to a closed socket raises, until the process is gone.
async fn break_pipes(node: Pid) {
    while kill_process(node, Signal::PIPE).is_ok() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn last_node(cluster: &mut processes::Cluster) -> anyhow::Result<()> {
    let run = async |mut command| command::stdout(&mut command, PATIENCE).await;
    run(cluster.tristream("stream create orders --shards 1")).await?;
    cluster.wipe("az-a").await?;
    run(cluster.tristream("put orders before")).await?;
    cluster.wipe("az-b").await?;
    is_refused(cluster.tristream("recover az-a az-b --yes"), "only one zone has a survivor")
        .await?;
    cluster.join("az-a")?;
    cluster.wait_serving("az-a").await?;
    let report: Value = tokio::select! {
        report = run(cluster.tristream("recover az-a az-b --yes --json")) => serde_json::from_str(&report?)?,
        () = break_pipes(cluster.pid("az-c")?) => bail!("az-c died while it restarted"),
    };
    ensure!(report["replaced"][0] == "az-a" && report["vacant"][0] == "az-b", "{report}");
    is_refused(cluster.tristream("recover az-a az-b --yes"), "az-a is running").await?;
    cluster.wait_ready("az-c").await?;
    run(cluster.tristream("put orders after")).await?;
    cluster.join("az-b")?;
    cluster.wait_ready("az-b").await?;
    run(cluster.tristream("moves --wait")).await?;
    cluster.kill("az-c").await?;
    let read = run(cluster.tristream("tail orders --from trim-horizon --no-follow --raw")).await?;
    ensure!(read.lines().eq(["before", "after"]), "{read}");
    Ok(())
}
