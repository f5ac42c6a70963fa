//! The metadata group's machine: applies commands to the view.
//!
//! Invariant: the view is in memory only, and the log can rebuild it at any time: from its newest
//! checkpoint, and from the entries after that. Must not know what a command does (`apply`).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tristream_base::invariant;
use tristream_base::members::Successor;
use tristream_log::EntryId;
use tristream_proto::domain::{NodeId, ShardMap, Timestamp};
use tristream_raft as raft;
use tristream_raft::MachineError;

use super::apply::apply;
use super::cluster_version;
use super::command::{Command, Outcome};
use super::invariants;
use super::placement::Layout;
use super::recent::Recent;
use super::security::Security;
use super::settings::Commitment;
use super::shared_settings::SharedSettings;
use super::view::{Stream, Tables, View};

/// State of the metadata group on this node.
pub(super) struct Machine {
    /// The view, for its watchers.
    view: watch::Sender<Arc<View>>,
    /// The last applied entry.
    last: Option<EntryId>,
    /// The index of the last [`Command::NoteJob`] that was carried out. Jobs are created rarely, so
    /// one serves all streams.
    job_noted: Option<u64>,
    /// The newest cluster version that this node speaks.
    cluster_version_max: u32,
    /// The length of the last checkpoint that was taken or restored.
    checkpoint_bytes: Cell<u64>,
}

/// A checkpoint: an on-disk and on-wire format, JSON; fields are only ever added.
#[derive(Serialize, Deserialize)]
struct Checkpoint {
    format: u32,
    last: Option<Last>,
    next_group: u64,
    next_incarnation: u64,
    map_version: u64,
    /// Left out before the first rise, so that an older program finds the checkpoint that it would
    /// write.
    #[serde(default = "first_version", skip_serializing_if = "is_first_version")]
    cluster_version: u32,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    commitments: BTreeMap<String, Commitment>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    successors: Vec<Successor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    move_bytes_per_second: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tables: Option<Tables>,
    #[serde(default, skip_serializing_if = "Security::is_default")]
    security: Arc<Security>,
    #[serde(default, skip_serializing_if = "Layout::is_empty")]
    layout: Arc<Layout>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared: Option<Arc<SharedSettings>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    archive: Option<Arc<tristream_archive::points::State>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    queues: Arc<BTreeMap<u64, Arc<super::Queue>>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job_noted: Option<u64>,
    #[serde(default, skip_serializing_if = "Recent::is_empty")]
    recent: Arc<Recent>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    paused_jobs: Arc<BTreeMap<String, Timestamp>>,
    streams: Vec<Arc<Stream>>,
}

#[derive(Serialize, Deserialize)]
struct Last {
    term: u64,
    node: NodeId,
    index: u64,
}

const CHECKPOINT_FORMAT: u32 = 1;

/// Commands after the newest checkpoint, which a node that starts applies again: about a thousand.
const REPLAYED_BYTES_MAX: u64 = 256 << 10;

fn first_version() -> u32 {
    cluster_version::FIRST
}

fn is_first_version(version: &u32) -> bool {
    *version == cluster_version::FIRST
}

impl Machine {
    /// A machine with an empty view, on a node that speaks cluster versions up to
    /// `cluster_version_max`.
    pub(super) fn new(cluster_version_max: u32) -> Machine {
        let view = watch::channel(Arc::default()).0;
        Machine {
            view,
            last: None,
            job_noted: None,
            cluster_version_max,
            checkpoint_bytes: Cell::new(0),
        }
    }

    /// A machine that has `view`, and has applied no entry.
    pub(super) fn of(view: Arc<View>) -> Machine {
        Machine { view: watch::channel(view).0, ..Machine::new(cluster_version::NEWEST) }
    }

    /// The view. The receiver wakes when it changes.
    pub(super) fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    fn check(&self, at: EntryId) -> Result<(), MachineError> {
        match self.last {
            Some(last) if last >= at || last.index >= at.index => {
                Err(MachineError(format!("entry {at:?} comes after {last:?} was applied")))
            }
            _ => Ok(()),
        }
    }

    /// Moves `View::applied` without waking the watchers.
    fn note(&mut self, at: EntryId) {
        self.last = Some(at);
        self.view.send_if_modified(|view| {
            Arc::make_mut(view).applied = at.index;
            false
        });
    }
}

impl raft::Machine for Machine {
    type Reply = Outcome;

    fn apply(&mut self, at: EntryId, command: &Bytes) -> Result<Outcome, MachineError> {
        self.check(at)?;
        let command = Command::from_json(command).map_err(|error| {
            MachineError(format!(
                "entry {} is not a command that this version supports: {error}",
                at.index
            ))
        })?;

        let needed = match &command {
            Command::RaiseClusterVersion { to } => (*to).max(command.since()),
            _ => command.since(),
        };
        cluster_version::check_spoken(needed, self.cluster_version_max).map_err(MachineError)?;

        let before = self.view.borrow().clone();
        let (after, outcome) = match *command.change() {
            Command::DeleteUnusedStream { checked_at, .. }
            | Command::ProvisionUnusedStream { checked_at, .. }
                if Some(checked_at) < self.job_noted =>
            {
                (None, Outcome::StaleMap)
            }
            _ => apply(&before, &command),
        };
        if matches!(command, Command::NoteJob { .. }) && outcome == Outcome::Done {
            self.job_noted = Some(at.index);
        }

        match after {
            None => self.note(at),
            Some(after) => {
                let broken = || invariants::broken(&before, &command, &after);
                invariant!(costly: broken().is_none(), "{:?} at {at:?}", broken());
                self.last = Some(at);
                self.view.send_replace(Arc::new(View { applied: at.index, ..after }));
            }
        }
        Ok(outcome)
    }

    fn advance(&mut self, at: EntryId) {
        self.note(at);
    }

    fn checkpoint(&self) -> Result<Bytes, MachineError> {
        let view = self.view.borrow();
        let checkpoint = Checkpoint {
            format: CHECKPOINT_FORMAT,
            last: self.last.map(|id| Last { term: id.term, node: id.node, index: id.index }),
            next_group: view.next_group,
            next_incarnation: view.next_incarnation,
            map_version: view.map_version,
            cluster_version: view.cluster_version,
            commitments: view.commitments.clone(),
            successors: view.successors.clone(),
            move_bytes_per_second: view.move_bytes_per_second,
            tables: view.tables.clone(),
            security: view.security.clone(),
            layout: view.layout.clone(),
            shared: view.shared.clone(),
            archive: view.archive.clone(),
            queues: view.queues.clone(),
            job_noted: self.job_noted,
            recent: view.recent.clone(),
            paused_jobs: view.paused_jobs.clone(),
            streams: view.streams.values().cloned().collect(),
        };
        let bytes = serde_json::to_vec(&checkpoint).map_err(|it| MachineError(it.to_string()))?;
        self.checkpoint_bytes.set(bytes.len() as u64);
        Ok(bytes.into())
    }

    fn restore(&mut self, checkpoint: Bytes) -> Result<(), MachineError> {
        let bad = |why: String| MachineError(format!("bad metadata checkpoint: {why}"));
        let from: Checkpoint =
            serde_json::from_slice(&checkpoint).map_err(|error| bad(error.to_string()))?;

        if from.format != CHECKPOINT_FORMAT {
            return Err(bad(format!("format {}", from.format)));
        }
        cluster_version::check_spoken(from.cluster_version, self.cluster_version_max)
            .map_err(MachineError)?;
        for stream in &from.streams {
            ShardMap::new(stream.map_version(), stream.map.shards().to_vec())
                .map_err(|error| bad(format!("stream {}: {error}", stream.name)))?;
        }

        self.checkpoint_bytes.set(checkpoint.len() as u64);
        self.job_noted = from.job_noted;
        self.last = from.last.map(|l| EntryId { term: l.term, node: l.node, index: l.index });
        self.view.send_replace(Arc::new(View {
            applied: self.last.map_or(0, |id| id.index),
            streams: from.streams.into_iter().map(|s| (s.name.clone(), s)).collect(),
            next_group: from.next_group,
            next_incarnation: from.next_incarnation,
            map_version: from.map_version,
            cluster_version: from.cluster_version,
            commitments: from.commitments,
            successors: from.successors,
            move_bytes_per_second: from.move_bytes_per_second,
            tables: from.tables,
            security: from.security,
            layout: from.layout,
            shared: from.shared,
            archive: from.archive,
            queues: from.queues,
            recent: from.recent,
            paused_jobs: from.paused_jobs,
        }));
        Ok(())
    }

    /// Large metadata is checkpointed less often, so that the bytes written stay in proportion to
    /// the commands.
    fn checkpoint_every_bytes(&self) -> u64 {
        REPLAYED_BYTES_MAX.max(self.checkpoint_bytes.get() / 4)
    }

    /// A checkpoint holds the whole view, so no applied entry is needed.
    fn purgeable(&self) -> Option<u64> {
        self.last.map(|last| last.index)
    }
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
