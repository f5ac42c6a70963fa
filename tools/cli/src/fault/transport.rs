//! Faults of messages: sends them to the nodes, which impose them on themselves.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tristream_faults::Fault;
use tristream_proto::processes::Halt;

use super::Done;
use super::admin::{Admin, Node};

/// Imposes the fault on one node after the other. If a node refuses, the earlier ones keep theirs,
/// which end by themselves.
pub(super) async fn impose(
    admin: &Admin<'_>,
    names: &[String],
    fault: &Fault,
) -> anyhow::Result<Vec<Done>> {
    let all = admin.nodes().await?;
    let mut done = Vec::new();
    for node in admin.named(names).await? {
        let others = all.iter().map(|node| node.az.clone()).filter(|zone| *zone != node.az);
        let mut order = fault.clone();
        order.az.get_or_insert_with(|| Vec::from_iter(BTreeSet::from_iter(others)));

        let imposed = admin.impose(&node, &json!(order)).await?;
        let last = order.last();
        let words = imposed["words"].as_str().unwrap_or_default();
        let words =
            format!("{}: {words}, for {last:?} (or until `tristream fault heal`)", node.name);
        done.push(Done { words, json: with_zone(&node, "imposed", imposed) });
    }
    Ok(done)
}

pub(super) async fn list(admin: &Admin<'_>) -> anyhow::Result<Vec<Done>> {
    let mut done = Vec::new();
    for node in admin.nodes().await? {
        let answer = match admin.list(&node).await {
            Ok(answer) => answer,
            Err(error) => {
                let halted = admin.halted(&node.peer, false).await.ok_or(error)?;
                let state = if halted.fault == Halt::Pause { "paused" } else { "down" };
                json!({ "faults": [{
                    "fault": halted.fault, "az": [], "heals_in_ms": halted.heals_in_ms, "hits": 1,
                    "words": format!("the node is {state}"),
                }] })
            }
        };
        for fault in answer["faults"].as_array().into_iter().flatten() {
            let words = fault["words"].as_str().unwrap_or_default();
            let heals_s = fault["heals_in_ms"].as_u64().unwrap_or_default().div_ceil(1_000);
            let hits = &fault["hits"];
            let words =
                format!("{}: {words}; heals in {heals_s} s; hits so far: {hits}", node.name);
            done.push(Done { words, json: with_zone(&node, "on", fault.clone()) });
        }
    }
    Ok(done)
}

/// A node that was not healed.
pub(super) struct Unhealed {
    pub(super) name: String,
    pub(super) error: anyhow::Error,
}

/// Heals the named nodes, or all. Returns what was healed, and the nodes that did not answer or
/// refused.
pub(super) async fn heal(
    admin: &Admin<'_>,
    names: &[String],
) -> anyhow::Result<(Vec<Done>, Vec<Unhealed>)> {
    let mut done = Vec::new();
    let mut unhealed = Vec::new();
    for node in admin.named(names).await? {
        let answer = match admin.heal(&node).await {
            Ok(answer) => answer,
            Err(error) => {
                unhealed.push(Unhealed { name: node.name, error });
                continue;
            }
        };
        for fault in answer["healed"].as_array().into_iter().flatten() {
            let words = fault["words"].as_str().unwrap_or_default();
            let words = format!("{}: healed: {words}; hits: {}", node.name, fault["hits"]);
            done.push(Done { words, json: with_zone(&node, "healed", fault.clone()) });
        }
    }
    Ok((done, unhealed))
}

/// The JSON of a fault for the output: `name` and `az` tell the node that has it, `about` are the
/// zones that it affects.
pub(super) fn with_zone(node: &Node, what: &str, mut fault: Value) -> Value {
    let about = fault["az"].take();
    fault["about"] = about;
    fault["az"] = json!(node.az);
    fault["name"] = json!(node.name);
    fault["done"] = json!(what);
    fault
}
