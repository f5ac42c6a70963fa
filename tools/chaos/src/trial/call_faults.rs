//! A fault of the calls to the trial's stream, which lasts until the programs have met it.
//!
//! Invariant: it expires by itself if this process dies.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_checker::history::with;
use tristream_client::domain::{ShardId, StreamName};
use tristream_client::recording::Note;
use tristream_faults::{Fault, Kind, LAST_MAX};

use crate::cluster::{Node, eventually};
use crate::run::Run;

/// Longer than a provocation keeps one, unless it waits for a consumer that is stuck.
const LIFE: Duration = Duration::from_secs(150);

pub(super) struct CallFaults<'a> {
    run: &'a Run<'a>,
    stream: &'a StreamName,
    count: usize,
    /// That of the active fault in the report.
    note_id: String,
    /// The ID of the active fault at each node.
    active: Vec<(&'a Node, u64)>,
}

impl<'a> CallFaults<'a> {
    pub(super) fn new(run: &'a Run<'a>, stream: &'a StreamName) -> CallFaults<'a> {
        CallFaults { run, stream, count: 0, note_id: String::new(), active: Vec::new() }
    }

    /// It takes the place of the active one.
    pub(super) async fn inject(&mut self, kind: Kind, share: f64) -> anyhow::Result<()> {
        self.replace(Fault { share: Some(share), ..Fault::new(kind) }).await
    }

    /// The same for all calls, and for as long as nodes allow.
    pub(super) async fn inject_for_longest(&mut self, kind: Kind) -> anyhow::Result<()> {
        self.replace(Fault { for_ms: Some(LAST_MAX.as_millis() as u64), ..Fault::new(kind) }).await
    }

    /// Keeps GetRecords from reading this shard. An SDK retries neither an expired iterator nor an
    /// empty page, so the consumer is free to turn to other shards.
    pub(super) async fn block(&mut self, kind: Kind, shard: ShardId) -> anyhow::Result<()> {
        self.replace(Fault { shard_index: Some(shard), ..Fault::new(kind) }).await
    }

    /// The active fault ends only after the new one has begun, so that no call slips through.
    async fn replace(&mut self, fault: Fault) -> anyhow::Result<()> {
        let earlier = std::mem::take(&mut self.active);
        let earlier_id = std::mem::take(&mut self.note_id);
        let begun = self.begin(fault).await;
        self.end(earlier, earlier_id).await;
        begun
    }

    async fn begin(&mut self, mut fault: Fault) -> anyhow::Result<()> {
        fault.stream = Some(self.stream.clone());
        fault.for_ms.get_or_insert(LIFE.as_millis() as u64);

        let kind = fault.fault;
        let cluster = self.run.cluster;
        let what = fault.words();
        self.count += 1;
        self.note_id = format!("{kind}#{}", self.count);
        self.run.say(&what);
        let zones = cluster.nodes.iter().map(|node| node.name.clone()).collect();
        self.note(Note::FaultBegins {
            id: self.note_id.clone(),
            kind: kind.spec().effect,
            zones,
            what,
        });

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
        let active = std::mem::take(&mut self.active);
        self.end(active, self.note_id.clone()).await;
    }

    async fn end(&self, active: Vec<(&Node, u64)>, note_id: String) {
        if active.is_empty() {
            return;
        }

        for (node, id) in active {
            // A node that does not respond has lost the fault with its process, or lets it expire.
            let _ = self.run.cluster.heal(node, id).await;
        }
        self.note(Note::FaultEnds { id: note_id });
    }

    fn note(&self, note: Note) {
        with(&self.run.observed.history, |history| history.note(note));
    }
}
