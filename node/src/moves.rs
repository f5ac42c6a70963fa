//! Moves the replicas of a replaced node to its successor. The metadata leader drives this from its view.
//!
//! ```text
//!  AdmitNode --> the metadata group --> the tables and the shards, a few at a time --> FinishMoves
//!                each: learner, catch-up, joint membership, new membership   (raft/membership.rs)
//! ```
//!
//! Invariants: the driver keeps nothing that the view and the groups do not show, so any metadata leader resumes; the view
//! names a successor as a replica only after it votes in that group. Must not know how a step is taken.

mod progress;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};
use tristream_proto::domain::{GroupId, NodeId};

use crate::failpoint::Failpoints;
use crate::metadata::{self, Command, View};
use crate::placement::{self, Retries};
use crate::raft::{Groups, MoveStep, Stage};
use crate::router::{self, Router};
use crate::tasks::{Kind, Tasks};

use progress::Progress;

/// How many groups are moved at a time. Each has about 6 MiB in flight.
const AT_ONCE: usize = 16;
/// How many moves one command records. Every command makes all nodes plan all groups again.
const FINISHED_PER_COMMAND: usize = 256;
/// How often the driver reads the view, records the finished moves and publishes its progress.
const TICK: Duration = Duration::from_millis(250);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// Everything that moves use.
#[derive(Clone)]
pub struct Parts {
    /// Reaches the leaders of groups.
    pub router: Router,
    /// The metadata group, open.
    pub metadata: metadata::Handle,
    /// The groups of this node.
    pub groups: Groups,
    /// Reached after each step.
    pub failpoints: Arc<dyn Failpoints>,
}

/// Starts the tasks. They end with the node.
pub fn start(parts: Parts, tasks: &Tasks) {
    tasks.spawn(Kind::Reconciler, follow(parts.clone()));
    tasks.spawn(Kind::Reconciler, lead(parts));
}

/// Passes what the view says of nodes and moves to the layers below. Runs on every node.
async fn follow(Parts { router, metadata, groups, .. }: Parts) {
    let mut views = metadata.watch();
    loop {
        let view = views.borrow_and_update().clone();
        router.learn_successors();
        groups.set_moves(view.moves().next().is_some(), view.move_bytes_per_second);
        if views.changed().await.is_err() {
            return;
        }
    }
}

/// Drives the moves to the newest successor whenever this node leads the metadata group.
async fn lead(parts: Parts) {
    let newest = |view: &View| view.successors.last().map(|successor| successor.node);
    let (mut views, mut leader) = (parts.metadata.watch(), parts.metadata.watch_leader());
    loop {
        let leadership = *leader.borrow_and_update();
        let to = newest(&views.borrow_and_update());
        let drive = async {
            if let Some(to) = to.filter(|_| leadership.ready_here) {
                Driver::new(&parts, to).run().await;
                parts.router.show_moves(None);
            }
            std::future::pending().await
        };
        let is_open = tokio::select! {
            changed = leader.changed() => changed.is_ok(),
            admitted = views.wait_for(|view| newest(view) != to) => admitted.is_ok(),
            is_open = drive => is_open,
        };
        parts.router.show_moves(None);
        if !is_open {
            return;
        }
    }
}

/// The moves to one successor. The cluster admits no node in another zone before they have finished.
struct Driver<'a> {
    parts: &'a Parts,
    to: NodeId,
    /// The groups to begin next.
    queue: VecDeque<GroupId>,
    running: BTreeSet<GroupId>,
    /// The groups in which the successor votes, until the view shows it. The metadata group stays here.
    moved: BTreeSet<GroupId>,
    retries: Retries<GroupId>,
    progress: Progress,
}

impl<'a> Driver<'a> {
    fn new(parts: &'a Parts, to: NodeId) -> Driver<'a> {
        Driver {
            parts,
            to,
            queue: VecDeque::new(),
            running: BTreeSet::new(),
            moved: BTreeSet::new(),
            retries: Retries::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX),
            progress: Progress::default(),
        }
    }

    /// Returns when nothing is left to move.
    async fn run(mut self) {
        let (parts, to) = (self.parts, self.to);
        let step = |group| async move { (group, step(parts, group, to).await) };
        let (mut steps, mut ticks) = (FuturesUnordered::new(), tokio::time::interval(TICK));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A new metadata leader usually finds the last replacement finished, and has nothing to report.
        if self.is_metadata_moved() {
            self.moved.insert(GroupId::META);
        }
        let mut has_worked = false;
        loop {
            // Learners that were added while the successor is away would all begin to copy at once when it returns.
            while self.running.len() < AT_ONCE
                && self.successor_responds()
                && let Some(group) = self.queue.pop_front()
            {
                self.running.insert(group);
                steps.push(step(group));
            }
            tokio::select! {
                Some((group, result)) = steps.next() => {
                    if self.note(group, result) {
                        steps.push(step(group));
                    }
                }
                _ = ticks.tick() => {
                    self.finish().await;
                    if !self.plan() {
                        break;
                    }
                    has_worked = true;
                }
            }
        }
        if has_worked {
            tracing::info!(node = %to, "the new node has all its replicas");
        }
    }

    fn is_metadata_moved(&self) -> bool {
        let (status, view) = (self.parts.groups.status(GroupId::META), self.parts.metadata.view());
        status.is_some_and(|it| it.members.iter().all(|node| view.in_place_of(*node) == *node))
    }

    fn successor_responds(&self) -> bool {
        self.to == self.parts.groups.me() || self.parts.groups.neighbours().responds(self.to)
    }

    /// Notes the result of a step. Returns whether the group takes another one at once.
    fn note(&mut self, group: GroupId, result: Result<MoveStep, router::Error>) -> bool {
        match result {
            Ok(MoveStep { stage, bytes_left }) => {
                self.retries.succeeded(group);
                self.progress.stepped(group, bytes_left);
                if stage != Stage::Done {
                    return true;
                }
                self.moved.insert(group);
            }
            Err(error) => {
                self.retries.failed(group, Instant::now());
                self.progress.failed(group, error.to_string());
            }
        }
        self.running.remove(&group);
        false
    }

    /// Records the moves that are done. Those of new shards wait until the shards take records.
    async fn finish(&self) {
        let (view, to) = (self.parts.metadata.view(), self.to);
        let new: BTreeSet<GroupId> =
            placement::new_shards(&view).map(|shard| shard.group).collect();
        let pending = view.moves().map(|(group, _)| group);
        let done = pending.filter(|group| self.moved.contains(group) && !new.contains(group));
        let groups: Vec<GroupId> = done.take(FINISHED_PER_COMMAND).collect();
        if groups.is_empty() {
            return;
        }
        let command = Command::FinishMoves { to, groups };
        match self.parts.metadata.propose(&command, PROPOSE_DEADLINE).await {
            Ok(_) => self.parts.failpoints.reach("move.finished").await,
            Err(error) => tracing::debug!(%error, "cannot record finished moves; retrying"),
        }
    }

    /// Compares the view with what is done, and publishes the progress. Returns whether anything is left.
    fn plan(&mut self) -> bool {
        let Parts { router, metadata, groups, .. } = self.parts;
        let (view, now) = (metadata.view(), Instant::now());
        let pending: BTreeSet<GroupId> = view.moves().map(|(group, _)| group).collect();
        self.moved.retain(|group| group.is_meta() || pending.contains(group));
        let mut left: Vec<GroupId> = pending.iter().copied().chain([GroupId::META]).collect();
        left.retain(|group| !self.moved.contains(group));
        if left.is_empty() && pending.is_empty() {
            return false;
        }
        // New shards are small, and a split waits for them if the successor comes to lead the metadata group. Open shards
        // take puts, which a second failure would stop.
        let new: BTreeSet<GroupId> =
            placement::new_shards(&view).map(|shard| shard.group).collect();
        let closed: BTreeSet<GroupId> = placement::closed_shards(&view).collect();
        left.sort_by_key(|it| (!new.contains(it), it.is_shard(), closed.contains(it)));
        // The successor learns of the shards from the metadata.
        let is_next = |group: &GroupId| {
            (group.is_meta() || self.moved.contains(&GroupId::META))
                && !self.running.contains(group)
                && self.retries.is_due(*group, now)
        };
        self.queue = left.iter().copied().filter(is_next).collect();
        let is_source = self.to != groups.me();
        let size = |group| is_source.then(|| groups.log_bytes(group));
        let az = router.members().get(self.to).map(|it| it.az.clone()).unwrap_or_default();
        let mut status = self.progress.report(&left, size, view.move_bytes_per_second, now);
        if !self.successor_responds() {
            status.waits = vec![format!("the new node in {az} does not respond")];
        }
        (status.node, status.az, status.groups) = (self.to.0, az, view.group_count() as u64);
        router.show_moves(Some(status));
        true
    }
}

async fn step(parts: &Parts, group: GroupId, to: NodeId) -> Result<MoveStep, router::Error> {
    let step = parts.router.step_move(group, to).await?;
    let point = match step.stage {
        Stage::Added => "move.learner_added",
        Stage::Copying => "move.copying",
        Stage::Joint => "move.joint",
        Stage::Done => "move.promoted",
    };
    parts.failpoints.reach(point).await;
    Ok(step)
}
