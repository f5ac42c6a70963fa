//! The metadata group: the Raft group that owns the streams and their versioned shard maps.
//!
//! Owns every change to streams and shard maps. Invariant: every node applies the same commands in
//! the same order, so the views of all nodes as of one index are equal. Must not know records, or
//! what a shard group does.
//!
//! ```text
//!  Handle::propose --> Command --> raft --> machine --apply/--> View --> every layer above
//! ```

mod apply;
mod change;
pub mod cluster_version;
mod command;
#[cfg(test)]
mod concurrency_tests;
pub mod continuation;
mod data_keys;
mod invariants;
mod machine;
pub mod offline;
mod placement;
mod queues;
#[cfg(test)]
mod rebuild_tests;
mod recent;
pub mod rescale_plan;
mod responding;
mod security;
mod settings;
mod shared_settings;
mod size;
#[cfg(test)]
mod testing;
mod view;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};
use tristream_base::members::Members;
use tristream_boxed::boxed;
use tristream_proto::domain::GroupId;
use tristream_raft::{Group, Groups, Leadership, ProposeError, Seed};

use machine::Machine;

pub use apply::apply;
pub use change::Change;
pub use command::{Attempt, Command, Outcome};
pub use data_keys::{DataKeys, Period, StoredKey};
pub use placement::{Health, Layout, Move, Node, Order, Reason};
pub use queues::{Queue, QueueChange, QueueStart};
pub use recent::{DoneCall, Recent};
pub use security::Security;
pub use settings::{Commitment, Consumer, Distribution, Settings, ShardMetric};
pub use shared_settings::SharedSettings;
pub use size::is_full;
pub use view::{Goal, Reshard, Stream, StreamMode, StreamStatus, Tables, View};

/// A handle on the metadata group of this node. Clones are cheap.
#[derive(Clone)]
pub struct Handle {
    group: Group<Machine>,
    view: watch::Receiver<Arc<View>>,
    cluster_version_max: u32,
    size_limit: Arc<size::Limit>,
    groups: Groups,
    /// Held while the health of nodes is corrected for a placement (`responding`).
    placing: Arc<Mutex<()>>,
}

impl Handle {
    /// Opens the metadata group on this node, and rebuilds the view from its log. In a new data
    /// directory, `members` found the group. `cluster_version_max` is the newest cluster version
    /// that this node speaks.
    ///
    /// # Errors
    /// Also if the cluster has a newer version.
    #[boxed]
    pub async fn open(
        groups: &Groups,
        members: &Members,
        cluster_version_max: u32,
    ) -> anyhow::Result<Handle> {
        Handle::open_from(groups, Seed::Founders(&members.ids()), cluster_version_max).await
    }

    /// Like [`Handle::open`], where `seed` says what becomes of an empty log.
    #[boxed]
    pub async fn open_from(
        groups: &Groups,
        seed: Seed<'_>,
        cluster_version_max: u32,
    ) -> anyhow::Result<Handle> {
        let machine = Machine::new(cluster_version_max);
        let view = machine.watch();
        let group = groups.open_from(GroupId::META, machine, seed).await;
        let group = group.context("open the metadata group")?;
        let applied = view.borrow().applied;
        tracing::info!(node = %groups.me(), applied, "the metadata group is open");
        let size_limit = Arc::new(size::Limit::new(size::BYTES_MAX));
        let groups = groups.clone();
        let placing = Arc::default();
        Ok(Handle { group, view, cluster_version_max, size_limit, groups, placing })
    }

    /// The newest view that this node has.
    pub fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    /// The view. The receiver wakes with every command that changes it, but not when only
    /// `View::applied` moves.
    pub fn watch(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// The newest cluster version that this node speaks.
    pub fn cluster_version_max(&self) -> u32 {
        self.cluster_version_max
    }

    /// Refuses a command that some node of the cluster may not know yet.
    pub fn check_known(&self, command: &Command) -> Result<(), ProposeError> {
        let current = self.view.borrow().cluster_version;
        cluster_version::check(command.since(), current).map_err(ProposeError::Unavailable)
    }

    /// Proposes a command; succeeds only on the leader. Returns the command's index and outcome.
    ///
    /// # Errors
    /// Also when some node may not know the command yet: nothing happened, and the caller may try
    /// again later.
    #[boxed]
    pub async fn propose(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.check_known(command)?;
        let admit = || self.size_limit.admit(&self.view(), command);
        let _admitted = match admit() {
            Ok(admitted) => admitted,
            // Only a view that is up to date justifies a refusal.
            Err(_) => {
                let index = self.read_barrier(deadline).await?;
                self.wait_applied(index, deadline).await;
                match admit() {
                    Ok(admitted) => admitted,
                    Err(refused) => return Ok((index, refused)),
                }
            }
        };
        if responding::places_groups(command) && !self.view().layout.is_empty() {
            return self.propose_placing(command, deadline).await;
        }
        self.propose_known(command, deadline).await
    }

    /// Raises the cluster version; succeeds only on the leader. Every node must have said that it
    /// speaks `to`.
    #[boxed]
    pub async fn raise_cluster_version(
        &self,
        to: u32,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.propose_known(&Command::RaiseClusterVersion { to }, deadline).await
    }

    /// Like [`Handle::raise_cluster_version`], and stores the settings that all nodes use.
    #[boxed]
    pub async fn agree(
        &self,
        version: u32,
        settings: SharedSettings,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.propose_known(&Command::Agree { version, settings }, deadline).await
    }

    async fn propose_known(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.submit(command, Instant::now() + deadline).await?.await
    }

    /// Gives a command its place in the order of proposals. The returned future waits until it is
    /// applied.
    async fn submit(
        &self,
        command: &Command,
        end: Instant,
    ) -> Result<impl Future<Output = Result<(u64, Outcome), ProposeError>> + use<>, ProposeError>
    {
        let bytes = serde_json::to_vec(command)
            .map_err(|error| ProposeError::Unavailable(format!("invalid command: {error}")))?;
        // Even if the first wait times out, the command may be in the log.
        let late = |_| ProposeError::Unknown("the deadline passed".to_owned());
        let proposal = timeout_at(end, self.group.propose(bytes.into(), None)).await;
        let proposal = proposal.map_err(late)??;
        Ok(async move {
            let (at, outcome) = timeout_at(end, proposal).await.map_err(late)??;
            Ok((at.index, outcome))
        })
    }

    /// The read barrier: the index that a node must have applied so that its view is up to date.
    /// Leader only.
    #[boxed]
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ProposeError> {
        self.group.read_barrier(deadline).await
    }

    /// Waits until this node's view has applied `index`; `false` when the deadline passed first.
    #[boxed]
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> bool {
        let mut applied = self.group.applied();
        let reached = applied.wait_for(|applied| applied.is_some_and(|applied| applied >= index));
        matches!(timeout_at(Instant::now() + deadline, reached).await, Ok(Ok(_)))
    }

    /// Replaces this node's log of the group by a checkpoint of the view, if more than
    /// `entries_max` entries were applied since the last time. Returns the last purged entry.
    ///
    /// # Errors
    /// The group has stopped, or gave no answer within `deadline`. Trying again is safe.
    #[boxed]
    pub async fn compact(&self, entries_max: u64, deadline: Duration) -> io::Result<Option<u64>> {
        let first = self.group.purged().map_or(0, |purged| purged + 1);
        let applied = *self.group.applied().borrow();
        if applied.is_none_or(|applied| applied < first.saturating_add(entries_max)) {
            return Ok(None);
        }
        tokio::time::timeout(deadline, self.group.checkpoint()).await??;
        self.group.purge_trimmed(deadline).await
    }

    /// The newest entry that a leader has called committed. The view lags while `View::applied` is
    /// below it.
    pub fn leader_committed(&self) -> u64 {
        self.group.leader_committed()
    }

    /// Who leads the metadata group.
    pub fn watch_leader(&self) -> watch::Receiver<Leadership> {
        self.group.watch_leader()
    }
}
