//! Carries out the moves of the view, a few at a time, and moves the votes of the metadata group.
//!
//! Invariant: a group takes one step at a time, and its move is recorded only for the destination
//! that the view names. Must not know why a group moves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, MissedTickBehavior};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_raft::{MoveStep, Stage};
use tristream_router as router;
use tristream_state::metadata::{Command, Health, Order, Reason, View};

use super::progress::Progress;
use super::{MOVES_PER_COMMAND, PROPOSE_DEADLINE, Parts, TICK, plan};
use crate::replicas::{self, Retries};

/// How many groups are moved at a time. Each has about 6 MiB in flight.
const AT_ONCE: usize = 16;
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Returns only when the metadata group has closed.
pub(super) async fn run(parts: &Parts) {
    let mut views = parts.metadata.watch();
    loop {
        views.mark_unchanged();
        if Driver::new(parts).run().await {
            tracing::info!("all replicas have been moved");
        }
        parts.moves.show_moves(None);
        if views.changed().await.is_err() {
            return;
        }
    }
}

struct Driver<'a> {
    parts: &'a Parts,
    /// The moves that have not been recorded yet.
    orders: BTreeMap<GroupId, Order>,
    /// The groups to begin next.
    queue: VecDeque<Order>,
    running: BTreeSet<GroupId>,
    /// The groups in which the destination votes, until the view shows it.
    moved: BTreeMap<GroupId, NodeId>,
    retries: Retries<GroupId>,
    progress: Progress,
    /// The peak number of outstanding moves.
    most: u64,
}

impl<'a> Driver<'a> {
    fn new(parts: &'a Parts) -> Driver<'a> {
        Driver {
            parts,
            orders: BTreeMap::new(),
            queue: VecDeque::new(),
            running: BTreeSet::new(),
            moved: BTreeMap::new(),
            retries: Retries::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX),
            progress: Progress::default(),
            most: 0,
        }
    }

    /// Returns when nothing is left to move, and whether there was anything.
    async fn run(mut self) -> bool {
        let parts = self.parts;
        let step = |order| async move { (order, step(parts, order).await) };
        let mut steps = FuturesUnordered::new();
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while self.running.len() < AT_ONCE
                && let Some(order) = self.queue.pop_front()
            {
                let was_idle = self.running.insert(order.group);
                assert!(was_idle, "group {} takes two steps of a move at once", order.group);
                steps.push(step(order));
            }
            tokio::select! {
                Some((order, result)) = steps.next() => {
                    if self.note(order, result) {
                        steps.push(step(order));
                    }
                }
                _ = ticks.tick() => {
                    self.finish().await;
                    let view = parts.metadata.view_for_moves().await;
                    if !self.plan(&view) {
                        return self.most > 0;
                    }
                }
            }
        }
    }

    fn responds(&self, node: NodeId) -> bool {
        node == self.parts.groups.me() || self.parts.groups.liveness().responds(node)
    }

    /// The view has the health of nodes only in a cluster that has grown, so what the node itself
    /// says counts too.
    fn is_full(&self, node: NodeId) -> bool {
        let Parts { groups, metadata, .. } = self.parts;
        let is_low = if node == groups.me() {
            groups.room().is_low()
        } else {
            groups.room().is_low_at(node)
        };
        is_low || metadata.view().node(node).is_some_and(|row| row.health == Health::Full)
    }

    /// Notes the result of a step. Returns whether the group takes another one at once.
    fn note(&mut self, order: Order, result: Result<MoveStep, router::Error>) -> bool {
        let Order { group, to, reason } = order;
        let is_current = self.orders.get(&group).is_some_and(|now| now.to == to);
        match result {
            Ok(MoveStep { stage: Stage::Done, .. }) if is_current => {
                self.progress.stepped(group, 0);
                self.moved.insert(group, to);
            }
            Ok(MoveStep { bytes_left, .. }) => {
                self.retries.succeeded(group);
                self.progress.stepped(group, bytes_left);
                // A long copy yields its slot to a more urgent move.
                let is_outranked = self
                    .queue
                    .front()
                    .is_some_and(|next| next.group.is_meta() || next.reason < reason);
                if is_current && self.responds(to) && !self.is_full(to) && !is_outranked {
                    return true;
                }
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
        let view = self.parts.metadata.view();
        let new: BTreeSet<GroupId> = replicas::new_shards(&view).map(|it| it.group).collect();
        let mut done = BTreeMap::<NodeId, Vec<GroupId>>::new();
        let is_done =
            |it: &Order| self.moved.get(&it.group) == Some(&it.to) && !new.contains(&it.group);
        for Order { group, to, .. } in view.moves().filter(is_done).take(MOVES_PER_COMMAND) {
            done.entry(to).or_default().push(group);
        }
        for (to, groups) in done {
            let command = Command::FinishMoves { to, groups };
            match self.parts.metadata.propose(&command, PROPOSE_DEADLINE).await {
                Ok(_) => self.parts.failpoints.reach("move.finished").await,
                Err(error) => {
                    return tracing::debug!(%error, "cannot record finished moves; retrying");
                }
            }
        }
    }

    /// Compares the view with what is done, and publishes the progress. Returns whether anything is
    /// left.
    fn plan(&mut self, view: &View) -> bool {
        let Parts { router, groups, .. } = self.parts;
        router.learn_members();
        let now = Instant::now();
        let voters = groups.status(GroupId::META).map(|it| it.members).unwrap_or_default();
        let vote = plan::metadata_vote(view, &voters);
        self.orders = view.moves().chain(vote).map(|order| (order.group, order)).collect();

        let orders = &self.orders;
        // The membership itself shows whether the metadata group has moved.
        self.moved.retain(|group, to| {
            !group.is_meta() && orders.get(group).is_some_and(|it| it.to == *to)
        });
        self.retries.retain(|group| orders.contains_key(&group));
        if orders.is_empty() {
            return !self.running.is_empty();
        }

        let mut left: Vec<Order> =
            orders.values().filter(|it| !self.moved.contains_key(&it.group)).copied().collect();
        // New shards are small, and a split waits for them if the successor comes to lead the
        // metadata group. Open shards take puts, which a second failure would stop.
        let new: BTreeSet<GroupId> = replicas::new_shards(view).map(|it| it.group).collect();
        let closed: BTreeSet<GroupId> = replicas::closed_shards(view).collect();
        left.sort_by_key(|Order { group, reason, .. }| {
            (
                !group.is_meta(),
                *reason,
                !new.contains(group),
                group.is_shard(),
                closed.contains(group),
            )
        });

        // A successor learns of the shards from the metadata. Learners that were added while their
        // node is away would all begin to copy at once when it returns.
        let uninformed = vote.filter(|it| it.reason == Reason::Replacement).map(|it| it.to);
        let is_next = |order: &&Order| {
            (order.group.is_meta() || uninformed != Some(order.to))
                && self.responds(order.to)
                && !self.running.contains(&order.group)
                && self.retries.is_due(order.group, now)
        };
        self.queue = left.iter().filter(is_next).copied().collect();

        self.publish(view, &left, now);
        true
    }

    fn publish(&mut self, view: &View, left: &[Order], now: Instant) {
        let Parts { router, groups, .. } = self.parts;
        let ids: Vec<GroupId> = left.iter().map(|order| order.group).collect();
        let listed = BTreeMap::from_iter(view.groups());
        let size = |group| {
            let is_here = listed.get(&group).is_none_or(|nodes| nodes.contains(&groups.me()));
            is_here.then(|| groups.log_bytes(group))
        };
        let mut status = self.progress.report(&ids, size, view.move_bytes_per_second, now);
        let unrecorded: Vec<Order> = self.orders.values().copied().collect();
        let described = self.parts.moves.describe_moves(view, &unrecorded);
        self.most = self.most.max(described.groups);
        if let Some(Order { to, reason, .. }) = left.iter().find(|order| !self.responds(order.to)) {
            let name = router.members().name_of(*to);
            status.waits = vec![match reason {
                Reason::Replacement => format!("the new node in {name} does not respond"),
                _ => format!("{name}, which is to receive replicas, does not respond"),
            }];
        } else if let Some(order) = left.iter().find(|order| self.is_full(order.to)) {
            let name = router.members().name_of(order.to);
            status.waits = vec![format!(
                "the disk of {name}, which is to receive replicas, is full: enlarge it, free space on it, or delete a \
                 stream"
            )];
        }
        status.node = described.node;
        status.az = described.az;
        status.routes = described.routes;
        status.groups = self.most;
        self.parts.moves.show_moves(Some(status));
    }
}

async fn step(parts: &Parts, Order { group, to, .. }: Order) -> Result<MoveStep, router::Error> {
    let step = parts.moves.step_move(group, to).await?;
    let point = match step.stage {
        Stage::Added => "move.learner_added",
        Stage::Copying => "move.copying",
        Stage::Joint => "move.joint",
        Stage::Done => "move.promoted",
    };
    parts.failpoints.reach(point).await;
    Ok(step)
}
