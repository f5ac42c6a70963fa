//! Retention: lets records expire, and purges the log entries that held them.
//!
//! One loop serves all shards of the node. The leader of a shard *trims* it: an entry in the
//! shard's log says up to where readers find no records any more. Every replica then *purges* its
//! own log up to its newest checkpoint at or before the trim point, so the loop also takes
//! checkpoints often enough. `dormant` trims the shards without a leader.
//!
//! Invariant: a leader trims only what a node has held for the retention period, measured in the
//! node's running time (`ages`). Wall clocks are not used, so a wrong one does no harm. The
//! retention is that of a metadata view that a quorum confirms: a stream whose period was extended
//! loses nothing that the longer one covers. Must not know how a shard is stored.
//!
//! ```text
//!  metadata view --> retention --.
//!  shards -----> what they hold -+--> due (pure) --> checkpoint, purge     on every replica
//!  ages <------> other nodes ----'              '--> trim                  on the shard's leader
//! ```

mod dormant;
mod due;
mod left_behind;
mod migration;
mod peer_clocks;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::time::{Instant, timeout};
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Tasks, pause_between_passes};
use tristream_proto::domain::GroupId;
use tristream_router::Reads;
use tristream_router::Router;
use tristream_state::metadata::{self, Stream, StreamStatus, View};
use tristream_state::shard;

use due::Memory;
use migration::Seeds;

pub use dormant::{is_dormant, led_here};
pub use peer_clocks::tell_time;

/// How often a pass goes over all shards, while they are few.
const TICK: Duration = Duration::from_secs(1);
/// Shards that are worked on at a time.
const AT_ONCE: usize = 8;
/// Deadline of one step at one shard.
const STEP_DEADLINE: Duration = Duration::from_secs(5);
/// Deadline for the other nodes to report the ages of entries.
const AGES_DEADLINE: Duration = Duration::from_secs(1);
/// The longest pause between two writes of the ages file. A crash loses up to this much of the
/// node's running time.
const SAVE_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause between two writes is also at most the shortest retention period divided by this.
const SAVES_PER_RETENTION: u32 = 32;

/// Entries of the metadata group's log that a node keeps. Each has about 1 KiB.
const METADATA_ENTRIES_MAX: u64 = 10_000;

/// Everything that retention uses.
#[derive(Clone)]
pub struct Parts {
    /// Gives the shards of this node, the metadata view, and the ages of entries.
    pub router: Router,
    /// Inspects the replicas of other nodes.
    pub reads: Reads,
    /// The metadata group, open.
    pub metadata: metadata::Handle,
    /// Counts trims and purges.
    pub metrics: Arc<Metrics>,
    /// Replaces 24 hours of retention: see `Stream::kept`.
    pub day: Option<Duration>,
    /// The groups that were written by an older release, which did not record ages.
    pub without_ages: Vec<GroupId>,
}

/// Starts the tasks of retention. They end with the node.
pub fn start(mut parts: Parts, tasks: &Tasks) {
    let mut without_ages = std::mem::take(&mut parts.without_ages);
    let parts = (parts, tasks.clone());

    tasks.spawn_loop("retention of closed shards", parts.clone(), |(parts, tasks)| {
        let Parts { router, metrics, day, .. } = parts;
        dormant::Dormant { router, metrics, day }.run(tasks)
    });
    tasks.spawn_loop("replicas left behind", parts.clone(), |(parts, tasks)| {
        left_behind::run(parts.router, parts.reads, tasks)
    });
    tasks.spawn_loop("retention", parts, move |(parts, tasks)| {
        // Only the first run takes ages from timestamps. Without them, records are kept longer.
        let seeds = Seeds::new(std::mem::take(&mut without_ages));
        let memory = BTreeMap::new();
        let saved = Instant::now();
        Retention { parts, memory, seeds, saved, fails_to_save: false }.run(tasks)
    });
}

struct Retention {
    parts: Parts,
    memory: BTreeMap<GroupId, Memory>,
    seeds: Seeds,
    /// When the last attempt to write the ages file was made.
    saved: Instant,
    fails_to_save: bool,
}

/// A shard that is open on this node, and its retention.
struct Open {
    handle: shard::Handle,
    kept: Duration,
}

impl Retention {
    async fn run(mut self, tasks: Tasks) {
        // Records that are to leave the nodes within a tick need further passes.
        let is_brief = self.parts.router.archive().is_some_and(|it| it.settings().local < TICK);
        let passes = if is_brief { 4 } else { 1 };
        for pass in (0..passes).cycle() {
            tasks.tick(pause_between_passes(TICK / passes, self.memory.len())).await;
            let open = self.open();
            if pass > 0 {
                self.checkpoint(&open).await;
                self.purge(&open).await;
                continue;
            }
            self.memory.retain(|group, _| open.contains_key(group));
            self.see(&open);
            self.ask(&open).await;
            self.checkpoint(&open).await;
            self.trim().await;
            self.purge(&open).await;
            self.compact().await;
            self.save(&open).await;
        }
    }

    /// The shards that are open on this node.
    fn open(&self) -> BTreeMap<GroupId, Open> {
        let Parts { router, day, .. } = &self.parts;
        let open = |(group, kept): (GroupId, Duration)| {
            Some((group, Open { handle: router.local_shard(group)?, kept }))
        };
        kept(&router.view(), *day).filter_map(open).collect()
    }

    /// Records the last entry of each shard, so that its age is tracked.
    fn see(&self, open: &BTreeMap<GroupId, Open>) {
        for (&group, Open { handle, kept }) in open {
            if let Some(last) = handle.retained().last() {
                self.parts.router.ages().see(group, last, *kept);
            }
        }
    }

    /// Learns the ages of entries that came while this replica was away.
    async fn ask(&mut self, open: &BTreeMap<GroupId, Open>) {
        let now = Instant::now();
        let router = &self.parts.router;
        let mut due = BTreeMap::new();
        for (&group, Open { kept, .. }) in open {
            let memory = self.memory.entry(group).or_default();
            if memory.wants_ages(*kept, now) | self.seeds.wants(group) {
                due.insert(group, *kept);
            }
        }
        if due.is_empty() {
            return;
        }
        let others = peer_clocks::ask_ages(router, &due, AGES_DEADLINE).await;
        let view = router.view();
        let is_heard = |node: &_| others.iter().any(|it| it.node == view.in_place_of(*node));
        for (group, _) in view
            .groups()
            .filter(|(group, nodes)| due.contains_key(group) && !nodes.iter().any(is_heard))
        {
            self.memory.entry(group).or_default().ask_again();
        }
        self.seeds.sow(router, open, &others).await;
    }

    async fn checkpoint(&mut self, open: &BTreeMap<GroupId, Open>) {
        let now = Instant::now();
        let archive = self.parts.router.archive().map(|it| it.settings());
        let local = archive.map_or(Duration::MAX, |it| it.local.max(it.interval_for(0)));
        let mut due = vec![];
        for (&group, Open { handle, kept }) in open {
            let memory = self.memory.entry(group).or_default();
            if memory.wants_checkpoint(&handle.retained(), local.min(*kept), now) {
                due.push((group, handle.clone()));
            }
        }
        let checkpoint = |(group, handle): (GroupId, shard::Handle)| async move {
            // A checkpoint that waits for the repair of an entry must not hold up the others.
            match timeout(STEP_DEADLINE, handle.checkpoint()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::debug!(%group, %error, "cannot take a checkpoint; retrying")
                }
                Err(_) => tracing::debug!(%group, "checkpoint timed out; retrying"),
            }
        };
        futures::stream::iter(due).for_each_concurrent(AT_ONCE, checkpoint).await;
    }

    /// The shards that this node leads and that hold expired records, each with the newest entry of
    /// these.
    fn expired(&self) -> Vec<(GroupId, shard::Handle, u64)> {
        let ages = self.parts.router.ages();
        let expired = |(group, Open { handle, kept }): (GroupId, Open)| {
            let leads = handle.leadership().ready_here;
            let held = leads.then(|| ages.held(group, kept)).flatten();
            let upto = due::trim(&handle.retained(), held)?;
            Some((group, handle, upto))
        };
        self.open().into_iter().filter_map(expired).collect()
    }

    async fn trim(&mut self) {
        let Parts { router, metrics, .. } = &self.parts;
        let mut due = self.expired();
        if !due.is_empty() {
            // This node may not know yet that a retention period was extended, and a trim cannot be
            // undone.
            if !router.fresh_view().await.is_confirmed {
                return metrics.set_trimming_paused(due.len());
            }
            due = self.expired();
        }
        let trim = |(group, handle, upto): (GroupId, shard::Handle, u64)| async move {
            match handle.expire(upto, router.view().cluster_version, STEP_DEADLINE).await {
                Ok(upto) => {
                    metrics.observe_trim();
                    tracing::debug!(%group, upto, "trimmed");
                    0
                }
                Err(error) => {
                    tracing::debug!(%group, %error, "cannot trim; retrying");
                    1
                }
            }
        };
        let failed = futures::stream::iter(due).map(trim);
        let failed = failed.buffer_unordered(AT_ONCE).fold(0, async |all, one| all + one).await;
        metrics.set_trimming_paused(failed);
    }

    /// Writes the ages of entries into the data directory.
    async fn save(&mut self, open: &BTreeMap<GroupId, Open>) {
        let shortest = open.values().map(|open| open.kept).min().unwrap_or(Duration::MAX);
        if self.saved.elapsed() < (shortest / SAVES_PER_RETENTION).min(SAVE_PAUSE_MAX) {
            return;
        }
        self.saved = Instant::now();
        let saved = self.parts.router.ages().save().await;
        if let Err(error) = &saved
            && !self.fails_to_save
        {
            tracing::warn!(%error, "cannot save the ages of records: after a restart they will be kept longer");
        }
        self.fails_to_save = saved.is_err();
    }

    /// Purges the log of the metadata group, which has no retention: it holds commands whose effect
    /// is in the tables.
    async fn compact(&self) {
        let Parts { metadata, metrics, .. } = &self.parts;
        match metadata.compact(METADATA_ENTRIES_MAX, STEP_DEADLINE).await {
            Ok(Some(upto)) => {
                metrics.observe_purge();
                tracing::info!(upto, "the metadata group's log was purged");
            }
            Ok(None) => {}
            Err(error) => tracing::debug!(%error, "cannot purge the metadata log; retrying"),
        }
    }

    async fn purge(&mut self, open: &BTreeMap<GroupId, Open>) {
        let mut due = vec![];
        for (&group, Open { handle, .. }) in open {
            let retained = shard::Retained { trimmed: handle.dispensable(), ..handle.retained() };
            if self.memory.entry(group).or_default().wants_purge(&retained) {
                due.push((group, handle.clone()));
            }
        }
        let metrics = &self.parts.metrics;
        let purge = |(group, handle): (GroupId, shard::Handle)| async move {
            match handle.purge_trimmed(STEP_DEADLINE).await {
                Ok(Some(upto)) => {
                    metrics.observe_purge();
                    tracing::debug!(%group, upto, "purged");
                    true
                }
                Ok(None) => false,
                Err(error) => {
                    tracing::debug!(%group, %error, "cannot purge; retrying");
                    true
                }
            }
            .then_some(group)
        };
        let again: Vec<Option<GroupId>> =
            futures::stream::iter(due).map(purge).buffer_unordered(AT_ONCE).collect().await;
        for group in again.into_iter().flatten() {
            self.memory.entry(group).or_default().try_purge_again();
        }
    }
}

/// The retention of every shard.
fn kept(view: &View, day: Option<Duration>) -> impl Iterator<Item = (GroupId, Duration)> {
    let alive = view.streams.values().filter(|stream| stream.status != StreamStatus::Deleting);
    let of_stream = move |stream: &Arc<Stream>| {
        let kept = stream.kept(view.day_or(day));
        stream.all_shards().map(|shard| (shard.group, kept)).collect::<Vec<_>>()
    };
    alive.flat_map(of_stream)
}
