//! Notes leaders, shards and faults in a recording, for as long as its command runs.
//!
//! Invariant: it only reads from the nodes, and whatever fails here, the command goes on. Must not know what the
//! command does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::try_join_all;
use serde_json::Value;
use tokio::sync::oneshot;
use tristream_client::{Client, Look, Onlooker};
use tristream_proto::domain::{Durability, StreamName};
use tristream_proto::recording::{FaultKind, Note};
use tristream_proto::wire::NodeAddress;

use super::Writer;
use crate::endpoints::Endpoints;
use crate::fault;
use crate::http::Port;

/// Between two questions for a node's faults.
const FAULTS_PAUSE: Duration = Duration::from_millis(150);

/// Watches until it is dropped. Drops `first_look` once every node has been asked.
pub(super) async fn run(
    writer: &Writer,
    endpoints: &Endpoints,
    stream: &StreamName,
    first_look: oneshot::Sender<()>,
) -> anyhow::Result<()> {
    let (client, addresses) = (endpoints.client()?, endpoints.endpoints.clone());
    let level = durability(writer, &client);
    let onlooker = Onlooker::connect_with(addresses, stream, client.access().cloned()).await?;
    writer.note(onlooker.watching())?;
    let nodes = onlooker.nodes().to_vec();
    let faults = try_join_all(nodes.iter().map(|node| faults(writer, &client, node)));
    tokio::try_join!(leaders(writer, onlooker, first_look), faults, level)?;
    Ok(())
}

/// Notes the durability that the cluster has at the beginning, if it answers before the command ends.
async fn durability(writer: &Writer, client: &Client) -> anyhow::Result<()> {
    if let Ok(status) = client.cluster_status().await {
        let durability = Durability::from_wire(&status.durability).to_string();
        writer.note(Note::Durability { durability })?;
    }
    Ok(())
}

async fn leaders(
    writer: &Writer,
    mut onlooker: Onlooker,
    first_look: oneshot::Sender<()>,
) -> anyhow::Result<()> {
    let (mut first_look, mut answers) = (Some(first_look), BTreeMap::new());
    loop {
        let Look { zone, answered, is_unavailable, notes, .. } = onlooker.look().await;
        let answered = answered && !is_unavailable;
        let id = format!("{zone}/silent");
        match (answers.insert(zone.clone(), answered).unwrap_or(true), answered) {
            (true, false) => {
                let (kind, what) = (FaultKind::Silent, format!("{zone} does not answer"));
                writer.note(Note::FaultBegins { id, kind, zones: vec![zone], what })?;
            }
            (false, true) => writer.note(Note::FaultEnds { id })?,
            _ => {}
        }
        notes.into_iter().try_for_each(|note| writer.note(note))?;
        first_look.take_if(|_| answers.len() == onlooker.nodes().len());
    }
}

/// Follows the faults that are imposed at a node. Ends if the node allows none.
async fn faults(writer: &Writer, client: &Client, node: &NodeAddress) -> anyhow::Result<()> {
    let (port, mut noted) = (Port::of(client, node.kinesis.clone()), BTreeSet::new());
    loop {
        let listed = match fault::listed(&port).await {
            Ok(Some(listed)) => listed,
            Ok(None) => return Ok(()),
            // The node's silence is noted in the place of its faults.
            Err(_) => Vec::new(),
        };
        let mut over = std::mem::take(&mut noted);
        for fault in &listed {
            let id = format!("{}/{}", node.az, fault["id"]);
            if !over.remove(&id) {
                writer.note(begins(id.clone(), &node.az, fault))?;
            }
            noted.insert(id);
        }
        over.into_iter().try_for_each(|id| writer.note(Note::FaultEnds { id }))?;
        tokio::time::sleep(FAULTS_PAUSE).await;
    }
}

fn begins(id: String, zone: &str, fault: &Value) -> Note {
    let kind = match fault["fault"].as_str() {
        Some("partition") => FaultKind::Cut,
        Some("delay") => FaultKind::Slow,
        Some("loss") => FaultKind::Lossy,
        _ => FaultKind::Other,
    };
    let what = format!("{zone}: {}", fault["words"].as_str().unwrap_or("a fault"));
    Note::FaultBegins { id, kind, zones: vec![zone.to_owned()], what }
}
