//! A fault of the calls to the trial's stream, which lasts until the programs have met it.
//!
//! Invariant: it expires by itself if this process dies.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_checker::history::with;
use tristream_client::domain::{ShardId, StreamName};
use tristream_client::recording::Note;
use tristream_faults::{Fault, Kind};

use crate::cluster::{Node, eventually};
use crate::run::Run;

/// Longer than any provocation keeps one.
const LIFE: Duration = Duration::from_secs(90);

pub(super) struct CallFaults<'a> {
    run: &'a Run<'a>,
    stream: &'a StreamName,
    count: usize,
    /// The ID of the active fault at each node.
    active: Vec<(&'a Node, u64)>,
}

impl<'a> CallFaults<'a> {
    pub(super) fn new(run: &'a Run<'a>, stream: &'a StreamName) -> CallFaults<'a> {
        CallFaults { run, stream, count: 0, active: Vec::new() }
    }

    /// It takes the place of the active one.
    pub(super) async fn inject(&mut self, kind: Kind, share: f64) -> anyhow::Result<()> {
        self.replace(Fault { share: Some(share), ..Fault::new(kind) }).await
    }

    /// Keeps GetRecords from reading this shard. An SDK does not retry that error, so the consumer
    /// is free to turn to other shards.
    pub(super) async fn block(&mut self, shard: ShardId) -> anyhow::Result<()> {
        self.replace(Fault { shard_index: Some(shard), ..Fault::new(Kind::ExpiredIterator) }).await
    }

    async fn replace(&mut self, mut fault: Fault) -> anyhow::Result<()> {
        self.heal().await;
        fault.stream = Some(self.stream.clone());
        fault.for_ms = Some(LIFE.as_millis() as u64);

        let kind = fault.fault;
        let cluster = self.run.cluster;
        let what = fault.words();
        self.count += 1;
        self.run.say(&what);
        let zones = cluster.nodes.iter().map(|node| node.name.clone()).collect();
        self.note(Note::FaultBegins { id: self.note_id(), kind: kind.spec().effect, zones, what });

        for node in &cluster.nodes {
            let id = eventually(async || {
                let response = cluster.inject(node, json!(fault).to_string()).await?;
                let body = response.body();
                ensure!(response.status < 300, "{} refused {kind}: {}", node.name, body["error"]);
                body["id"].as_u64().context("the fault has no ID")
            });
            self.active.push((node, id.await?));
        }
        Ok(())
    }

    /// How many calls the active fault has changed.
    pub(super) async fn hits(&self) -> u64 {
        let mut hits = 0;
        for (node, id) in &self.active {
            let listed = self.run.cluster.faults(node).await.unwrap_or_default().faults;
            let own = listed.iter().find(|fault| fault["id"] == *id);
            hits += own.and_then(|fault| fault["hits"].as_u64()).unwrap_or_default();
        }
        hits
    }

    pub(super) async fn heal(&mut self) {
        if self.active.is_empty() {
            return;
        }

        for (node, id) in &self.active {
            // A node that does not respond has lost the fault with its process, or lets it expire.
            let _ = self.run.cluster.heal(node, *id).await;
        }
        self.active.clear();
        self.note(Note::FaultEnds { id: self.note_id() });
    }

    fn note_id(&self) -> String {
        format!("calls-{}", self.count)
    }

    fn note(&self, note: Note) {
        with(&self.run.observed.history, |history| history.note(note));
    }
}
