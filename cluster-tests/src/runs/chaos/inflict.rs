//! Inflicts the faults of a step on a real cluster, and sees whether they hit.
//!
//! Invariant: a step ends all of its faults. A hit is observed: the process was gone, stopped or replaced, or the node reports
//! messages that met the fault.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::fault_log::FaultLog;
use super::schedule::{Fault, Kind, Step};
use crate::clients::raw_http::{self, Answer};
use crate::clusters::admin;
use crate::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};

const PATH: &str = "/admin/v1/faults";
const ASK_LIMIT: Duration = Duration::from_secs(10);
/// A node ends a fault by itself so long after its time, in case the request to end it fails.
const GRACE: Duration = Duration::from_secs(20);

/// Carries out the step. Gives the kinds that were inflicted, and whether each hit.
pub(super) async fn step(
    cluster: &mut Cluster,
    step: &Step,
    log: &mut FaultLog,
) -> anyhow::Result<Vec<(Kind, bool)>> {
    let mut hits = Vec::new();
    let around = match &step.around {
        Some(fault) => Some((fault, impose(cluster, fault, step.last, log).await?)),
        None => None,
    };
    hits.push((step.fault.kind, one(cluster, &step.fault, step.last, log).await?));
    if let Some((fault, id)) = around {
        hits.push((fault.kind, lift(cluster, fault, id, log).await?));
    }
    Ok(hits)
}

async fn one(
    cluster: &mut Cluster,
    fault: &Fault,
    last: Duration,
    log: &mut FaultLog,
) -> anyhow::Result<bool> {
    let zone = fault.zone;
    match fault.kind {
        Kind::Kill | Kind::Terminate => {
            let ran = cluster.is_running(zone);
            log.begins(fault);
            match fault.kind {
                Kind::Terminate => cluster.terminate(zone).await?,
                _ => cluster.kill(zone).await?,
            }
            let gone = !cluster.is_running(zone);
            tokio::time::sleep(last).await;
            cluster.restart(zone)?;
            // The next fault must meet a node that serves, not one that starts.
            cluster.wait_serving(zone).await?;
            log.over(fault);
            Ok(ran && gone)
        }
        Kind::KillTwo => {
            let ran = cluster.is_running(zone) && cluster.is_running(fault.other);
            log.begins(fault);
            cluster.kill(zone).await?;
            cluster.kill(fault.other).await?;
            for (zone, pause) in [(fault.other, last * 2 / 3), (zone, last / 3)] {
                tokio::time::sleep(pause).await;
                cluster.restart(zone)?;
            }
            cluster.wait_ready(fault.other).await?;
            cluster.wait_ready(zone).await?;
            log.over(fault);
            Ok(ran)
        }
        Kind::Wipe => {
            // A cluster survives the loss of one disk only while the other two have everything.
            for address in cluster.addresses() {
                admin::wait_whole(&address, PROCESS_LIMIT).await?;
            }
            let address = cluster.kinesis(zone)?;
            let lost = admin::wait_id(&address, zone, PROCESS_LIMIT).await?;
            log.begins(fault);
            cluster.wipe(zone).await?;
            tokio::time::sleep(last).await;
            cluster.join(zone)?;
            let successor = admin::wait_id(&address, zone, PROCESS_LIMIT).await?;
            // The next faults may meet its moves.
            log.over(fault);
            Ok(successor > lost)
        }
        Kind::Pause => {
            log.begins(fault);
            cluster.pause(zone)?;
            tokio::time::sleep(last).await;
            let stood_still = cluster.is_paused(zone);
            cluster.resume(zone)?;
            log.over(fault);
            Ok(stood_still)
        }
        Kind::Isolate | Kind::OneWay | Kind::Bridge | Kind::Delay | Kind::Loss => {
            let id = impose(cluster, fault, last, log).await?;
            tokio::time::sleep(last).await;
            lift(cluster, fault, id, log).await
        }
    }
}

/// Asks the fault's node to impose it. Gives its number.
async fn impose(
    cluster: &Cluster,
    fault: &Fault,
    last: Duration,
    log: &mut FaultLog,
) -> anyhow::Result<u64> {
    let others: Vec<&str> = ZONES.into_iter().filter(|zone| *zone != fault.zone).collect();
    let for_ms = u64::try_from((last + GRACE).as_millis())?;
    let order = match fault.kind {
        Kind::OneWay => {
            json!({"fault": "partition", "az": others, "direction": fault.direction, "for_ms": for_ms})
        }
        Kind::Bridge => json!({"fault": "partition", "az": [fault.other], "for_ms": for_ms}),
        Kind::Delay => json!({
            "fault": "delay", "az": others, "for_ms": for_ms,
            "delay_ms": fault.delay_ms, "random_ms": fault.delay_ms,
        }),
        Kind::Loss => {
            json!({"fault": "loss", "az": others, "for_ms": for_ms, "share": fault.share})
        }
        Kind::Isolate | Kind::Kill | Kind::KillTwo | Kind::Terminate | Kind::Pause | Kind::Wipe => {
            json!({"fault": "partition", "az": others, "for_ms": for_ms})
        }
    };
    log.begins(fault);
    let answer = ask(cluster, fault.zone, "POST", PATH, &order.to_string()).await?;
    ensure!(answer.status == 201, "{}: {}", answer.status, String::from_utf8_lossy(&answer.body));
    answer.json()?["id"].as_u64().context("a fault without a number")
}

/// Ends one fault. Gives whether it met any message.
async fn lift(
    cluster: &Cluster,
    fault: &Fault,
    id: u64,
    log: &mut FaultLog,
) -> anyhow::Result<bool> {
    let answer = ask(cluster, fault.zone, "DELETE", &format!("{PATH}/{id}"), "").await?;
    log.over(fault);
    match answer.status {
        200 => Ok(answer.json()?["healed"][0]["hits"].as_u64().unwrap_or_default() > 0),
        // The request came so late that the node has ended the fault by itself. Its hits are not known.
        404 => Ok(false),
        status => anyhow::bail!("{status}: {}", String::from_utf8_lossy(&answer.body)),
    }
}

/// Ends all faults at a node.
pub(super) async fn heal(cluster: &Cluster, zone: &str) -> anyhow::Result<()> {
    let answer = ask(cluster, zone, "DELETE", PATH, "").await?;
    ensure!(answer.status == 200, "{}: {}", answer.status, String::from_utf8_lossy(&answer.body));
    let left: Value = answer.json()?;
    ensure!(left["healed"].is_array(), "{left}");
    Ok(())
}

async fn ask(
    cluster: &Cluster,
    zone: &str,
    method: &str,
    path: &str,
    body: &str,
) -> anyhow::Result<Answer> {
    let address = cluster.kinesis(zone)?;
    let headers = [("content-type", "application/json")];
    raw_http::send(&address, method, path, &headers, body.as_bytes(), ASK_LIMIT).await
}
