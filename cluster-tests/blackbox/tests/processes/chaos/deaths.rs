//! Injected deaths need no supervisor, and `tristream chaos` tells them from other deaths.

use std::process::Stdio;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::{Duration, sleep, timeout};
use tristream_blackbox::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};

use super::command::{Running, run, start, tristream};
use super::verdicts::{has_all, mild};

/// Three nodes without a supervisor and without an endpoint.
async fn plain_nodes(script: Value) -> anyhow::Result<Cluster> {
    let mut cluster = start("--enable-faults --no-worker").await?;
    cluster.stop().await?;
    ZONES.into_iter().try_for_each(|zone| cluster.restart(zone))?;
    for zone in ZONES {
        cluster.wait_ready(zone).await?;
    }
    std::fs::write(cluster.data_dir().join("script.json"), script.to_string())?;
    Ok(cluster)
}

fn every_halt() -> Value {
    let whole = |at| json!({"at_ms": at, "fault": "wait"});
    json!([
        {"at_ms": 0, "fault": "kill", "node": 0, "for_ms": 200}, whole(1),
        {"at_ms": 2, "fault": "stop", "node": 0, "for_ms": 200}, whole(3),
        {"at_ms": 4, "fault": "pause", "node": 0, "for_ms": 500}, whole(5),
        {"at_ms": 6, "fault": "power-loss", "node": [0], "for_ms": 200}, whole(7),
        {"at_ms": 8, "fault": "wipe", "node": 0, "for_ms": 200},
    ])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn injected_deaths_need_no_supervisor() -> anyhow::Result<()> {
    let cluster = plain_nodes(every_halt()).await?;
    run(&cluster, "chaos --scenario script.json", 0).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn process_1_outlasts_every_fault_and_stops_on_request() -> anyhow::Result<()> {
    let unshare = || {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--pid", "--kill-child", "--mount-proc"]);
        command.stderr(Stdio::null()).kill_on_drop(true);
        command
    };
    if !unshare().arg("true").status().await.is_ok_and(|status| status.success()) {
        return Ok(tristream_blackbox::command::skip("it cannot run without a PID namespace")?);
    }
    let mut cluster = plain_nodes(every_halt()).await?;
    cluster.terminate("az-a").await?;
    let config = cluster.data_dir().join("az-a/node.toml");
    let mut container =
        unshare().arg(cluster.binary()).args(["node", "--config"]).arg(config).spawn()?;
    cluster.wait_ready("az-a").await?;
    run(&cluster, "chaos --scenario script.json --faults-only", 0).await?;
    let parent = container.id().context("it has ended")?.to_string();
    let first =
        String::from_utf8(Command::new("pgrep").args(["-P", &parent]).output().await?.stdout)?;
    kill_process(Pid::from_raw(first.trim().parse()?).context("no process")?, Signal::TERM)?;
    ensure!(timeout(PROCESS_LIMIT, container.wait()).await??.success());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn deaths_without_a_fault_fail_the_run_unless_they_are_allowed() -> anyhow::Result<()> {
    let mut cluster = plain_nodes(mild(4_000)).await?;
    let failed = ["FAILED: az-b died", "FAILED: az-c died", "serves_during_faults     BROKEN"];
    for (flag, code, parts) in
        [("", 1, &failed[..]), (" --allow-deaths", 0, &["FOREIGN", "PASSED"])]
    {
        let line = format!("chaos --scenario script.json{flag}");
        let mut chaos = Running::start(tristream(&cluster, &line))?;
        chaos.until("delayed").await?;
        sleep(Duration::from_secs(2)).await;
        cluster.kill("az-b").await?;
        cluster.kill("az-c").await?;
        sleep(Duration::from_secs(20)).await;
        ZONES[1..].iter().try_for_each(|zone| cluster.restart(zone))?;
        has_all(&chaos.finish(code).await?, parts)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_death_that_no_probe_saw_is_found_and_a_foreign_fault_is_no_death() -> anyhow::Result<()>
{
    let mut cluster = plain_nodes(mild(4_000)).await?;
    let mut chaos =
        Running::start(tristream(&cluster, "chaos --scenario script.json --faults-only"))?;
    chaos.until("delayed").await?;
    chaos.signal(Signal::STOP)?;
    cluster.kill("az-b").await?;
    cluster.restart("az-b")?;
    cluster.wait_ready("az-b").await?;
    run(&cluster, "fault power-loss --az az-c --for 1s", 0).await?;
    cluster.wait_ready("az-c").await?;
    chaos.signal(Signal::CONT)?;
    let out = chaos.finish(1).await?;
    ensure!(out.contains("az-b died") && !out.contains("az-c died"), "{out}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn without_an_endpoint_clients_leave_a_paused_node() -> anyhow::Result<()> {
    let cluster =
        plain_nodes(json!([{"at_ms": 0, "fault": "pause", "node": 1, "for_ms": 18_000}])).await?;
    let [out, err] = run(&cluster, "chaos --scenario script.json", 0).await?;
    has_all(&(err + &out), &["no endpoint", "serves_during_faults     holds"])
}
