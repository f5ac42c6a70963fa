//! Notes leaders, shards and faults in a recording, for as long as its command runs.
//!
//! Invariant: it only reads from the nodes, and whatever fails here, the command goes on. Must not
//! know what the command does.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use futures::future::try_join_all;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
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
/// Between two questions for the status of a cluster that has grown.
const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// Watches until it is dropped. Drops `first_look` once every node has been asked.
pub(super) async fn run(
    writer: &Writer,
    endpoints: &Endpoints,
    stream: &StreamName,
    first_look: oneshot::Sender<()>,
) -> anyhow::Result<()> {
    let client = endpoints.client()?;
    let addresses = endpoints.endpoints.clone();
    let mut onlooker = Onlooker::connect_with(addresses, stream, client.access().cloned()).await?;
    let mut moves = Vec::new();
    if onlooker.wants_status()
        && let Ok(status) = client.cluster_status().await
    {
        moves = onlooker.take_status(status);
    }
    [onlooker.watching()].into_iter().chain(moves).try_for_each(|note| writer.note(note))?;
    let level = durability(writer, &client, onlooker.logs());
    let nodes = onlooker.nodes().to_vec();
    let names = onlooker.names().to_vec();
    let faults = nodes.iter().zip(&names).map(|(node, name)| faults(writer, &client, node, name));
    tokio::try_join!(leaders(writer, &client, onlooker, first_look), try_join_all(faults), level)?;
    Ok(())
}

/// Notes the initial durability and zone delay, if the cluster responds before the command ends. At
/// a level that can lose records, goes on to note the `logs`, which cost the nodes more than the
/// other requests.
async fn durability(
    writer: &Writer,
    client: &Client,
    mut logs: BoxStream<'_, Note>,
) -> anyhow::Result<()> {
    if let Ok(status) = client.cluster_status().await {
        let level = Durability::from_wire(&status.durability);
        writer.note(Note::Durability { durability: level.to_string() })?;
        if status.zone_delay_ms > 0 {
            writer.note(Note::ZoneDelay { ms: status.zone_delay_ms })?;
        }
        while !level.is_full()
            && let Some(log) = logs.next().await
        {
            writer.note(log)?;
        }
    }
    Ok(())
}

async fn leaders(
    writer: &Writer,
    client: &Client,
    mut onlooker: Onlooker,
    first_look: oneshot::Sender<()>,
) -> anyhow::Result<()> {
    let mut first_look = Some(first_look);
    let mut answers = BTreeMap::new();
    let mut statuses = pin!(stream::repeat(()).then(|()| async {
        tokio::time::sleep(STATUS_PAUSE).await;
        client.cluster_status().await
    }));
    loop {
        let wants_status = onlooker.wants_status();
        let Look { name, is_removed, answered, is_unavailable, notes, .. } = tokio::select! {
            look = onlooker.look() => look,
            Some(Ok(status)) = statuses.next(), if wants_status => {
                onlooker.take_status(status).into_iter().try_for_each(|note| writer.note(note))?;
                continue;
            }
        };
        let answered = is_removed || answered && !is_unavailable;
        let id = format!("{name}/silent");
        match (answers.insert(name.clone(), answered).unwrap_or(true), answered) {
            (true, false) => {
                let kind = FaultKind::Silent;
                let what = format!("{name} does not answer");
                writer.note(Note::FaultBegins { id, kind, zones: vec![name], what })?;
            }
            (false, true) => writer.note(Note::FaultEnds { id })?,
            _ => {}
        }
        notes.into_iter().try_for_each(|note| writer.note(note))?;
        first_look.take_if(|_| answers.len() == onlooker.nodes().len());
    }
}

/// Follows the faults that are imposed at a node. Ends if the node allows none.
async fn faults(
    writer: &Writer,
    client: &Client,
    node: &NodeAddress,
    name: &str,
) -> anyhow::Result<()> {
    let port = Port::of(client, node.kinesis.clone());
    let mut noted = BTreeSet::new();
    loop {
        let listed = match fault::listed(&port).await {
            Ok(Some(listed)) => listed,
            Ok(None) => return Ok(()),
            // The node's silence is noted in the place of its faults.
            Err(_) => Vec::new(),
        };
        let mut over = std::mem::take(&mut noted);
        for fault in &listed {
            let id = format!("{name}/{}", fault["id"]);
            if !over.remove(&id) {
                writer.note(begins(id.clone(), name, fault))?;
            }
            noted.insert(id);
        }
        over.into_iter().try_for_each(|id| writer.note(Note::FaultEnds { id }))?;
        tokio::time::sleep(FAULTS_PAUSE).await;
    }
}

fn begins(id: String, name: &str, fault: &Value) -> Note {
    let name_of_kind = fault["fault"].as_str().unwrap_or_default();
    let kind = name_of_kind
        .parse()
        .map_or(FaultKind::Other, |kind: tristream_faults::Kind| kind.spec().effect);
    let what = format!("{name}: {}", fault["words"].as_str().unwrap_or("a fault"));
    Note::FaultBegins { id, kind, zones: vec![name.to_owned()], what }
}
