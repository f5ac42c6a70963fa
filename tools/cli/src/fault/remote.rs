//! Faults that nodes inject into their own process, disk and calls, and the end of a halt.
//!
//! Invariant: it needs nothing but the nodes' ports, and tries every named node even if another one
//! fails.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};
use tristream_faults::{Fault, Kind};
use tristream_proto::processes::Halt;

use super::admin::{Admin, Node, NotNow};
use super::process::{CHANGE_MAX, CHECK_PAUSE};
use super::transport::with_zone;
use super::wake::Halted;
use super::{Done, listed};
use crate::screen;

/// How long the other zones may take to catch up before a fault destroys data.
const WHOLE_MAX: Duration = Duration::from_secs(10);
/// How long a supervisor may take to restart a process.
pub(super) const RESTART_MAX: Duration = Duration::from_secs(10);

/// Injects a fault into the named nodes at once, or into all.
pub(super) async fn inject(
    admin: &Admin<'_>,
    names: &[String],
    order: &Fault,
    json: bool,
) -> anyhow::Result<ExitCode> {
    let nodes = admin.named(names).await?;
    if let Some(warning) = order.fault.warning() {
        screen::say(format!("warning: {warning}"));
    }

    let mut code = ExitCode::SUCCESS;
    for done in join_all(nodes.iter().map(|node| inject_into(admin, node, order))).await {
        match done {
            Ok(done) => done.print(json)?,
            Err(error) => {
                screen::say(format!("tristream: {error:#}"));
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

async fn inject_into(admin: &Admin<'_>, node: &Node, order: &Fault) -> anyhow::Result<Done> {
    let name = &node.name;
    let until = Instant::now() + WHOLE_MAX;
    let status = loop {
        match admin.impose(node, &json!(order)).await {
            Err(error) if error.is::<NotNow>() && Instant::now() < until => {
                screen::say(format!("waiting: {}", error.root_cause()));
                // At random, so that two commands do not keep blocking each other.
                sleep(Duration::from_millis(rand::random_range(1_000..2_500))).await;
            }
            status => break status?,
        }
    };

    let last = order.last();
    let lasting = format!(", for {last:?} (or until `tristream fault heal`)");
    let words = status["words"].as_str().unwrap_or_default();
    let (done, words) = match order.fault {
        Kind::Kill => ("killed", format!("killed{lasting}")),
        kind if kind.cuts_power() => ("killed", format!("lost power{lasting}")),
        Kind::Stop => ("stopped", format!("stopped{lasting}")),
        Kind::Pause => ("paused", format!("paused{lasting}")),
        Kind::Wipe => ("wiped", super::wipe::WIPED.to_owned()),
        Kind::FlipBit => ("imposed", format!("{words}; the node has detected it, and repairs it")),
        _ => ("imposed", format!("{words}{lasting}")),
    };

    if order.fault.halts() && timeout(RESTART_MAX, halt(admin, node, &status)).await.is_err() {
        screen::say(format!(
            "tristream: {name} has not confirmed the fault, so `tristream fault heal` may not reach it. If no \
             supervisor restarts its process, start it yourself"
        ));
    }
    Ok(Done { words: format!("{name}: {words}"), json: with_zone(node, done, status) })
}

/// Returns when the node says that it is halted, or when that fault is already over.
async fn halt(admin: &Admin<'_>, node: &Node, fault: &Value) {
    let is_listed = |list: Value| {
        list["faults"].as_array().into_iter().flatten().any(|it| it["id"] == fault["id"])
    };
    let over = async {
        sleep(Duration::from_millis(fault["heals_in_ms"].as_u64().unwrap_or_default())).await;
        while admin.list(node).await.map_or(true, is_listed) {
            sleep(CHECK_PAUSE).await;
        }
    };
    let halted = async {
        while admin.halted(&node.peer, false).await.is_none() {
            sleep(CHECK_PAUSE).await;
        }
    };
    tokio::select! {
        () = over => {}
        () = halted => {}
    }
}

/// Ends the halts of the named nodes or of all, and waits until they respond. `only` selects one
/// kind of halt.
pub(super) async fn end_halts(
    admin: &Admin<'_>,
    names: &[String],
    only: Option<Halt>,
) -> anyhow::Result<Vec<Done>> {
    let is_meant = |it: &Halted| {
        (names.is_empty() || names.contains(&it.name)) && only.is_none_or(|only| only == it.fault)
    };
    let end = async |peer: &String| {
        admin.halted(peer, false).await.filter(is_meant)?;
        admin.halted(peer, true).await
    };

    // The endpoints come first, because no node may be left to name the others.
    let mut ended = join_all(admin.endpoints.endpoints.iter().map(&end)).await;
    let until = Instant::now() + CHANGE_MAX;
    while ended.iter().any(Option::is_some)
        && admin.nodes().await.is_err()
        && Instant::now() < until
    {
        sleep(CHECK_PAUSE).await;
    }

    let nodes = admin.named(names).await?;
    ended.extend(join_all(nodes.iter().map(|node| end(&node.peer))).await);

    let mut done = Vec::new();
    for node in &nodes {
        let name = &node.name;
        let Some(halted) = ended.iter().flatten().find(|it| it.name == *name) else { continue };
        let responds = async {
            while listed(&node.kinesis).await.is_err() {
                sleep(CHECK_PAUSE).await;
            }
        };
        let late = || format!("{name} was healed, but does not respond: see its log");
        timeout(CHANGE_MAX, responds).await.ok().with_context(late)?;

        let (words, what) = match halted.fault {
            Halt::Pause => ("resumed", "resumed"),
            Halt::Kill => ("restarted", "revived"),
        };
        let json = json!({ "az": node.az, "name": name, "done": what });
        done.push(Done { words: format!("{name}: {words}"), json });
    }

    Ok(done)
}
