//! Rebalances leadership: moves it back to each group's preferred leader, so that the load is
//! spread again after a restart.
//!
//! The group's present leader acts, by leader transfer, once the preferred leader has kept up for a
//! while without a break. Invariant: a node moves a small batch of its groups at a time, and only
//! after the first group of the previous batch has moved. If transfers to a node fail, the next one
//! waits longer each time. Must not know what the groups are for.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tristream_base::tasks::{Tasks, pause_between_passes};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_raft::{Groups, Status};
use tristream_state::metadata::{self, Stream, StreamStatus, View};

use super::retries::Retries;

/// How often the groups are examined. It is also the least time between two transfers.
const TICK: Duration = Duration::from_millis(500);
/// A replica that has not answered for this long may be down.
const SILENCE_MS_MAX: u64 = 2_000;
/// A transfer that takes longer than this has failed.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(3);
/// A transfer includes one additional group per this many misplaced groups, up to `COMPANIONS_MAX`.
const MISPLACED_PER_COMPANION: usize = 4;
const COMPANIONS_MAX: usize = 127;
const NODE_PAUSE_MIN: Duration = Duration::from_secs(10);
const NODE_PAUSE_MAX: Duration = Duration::from_secs(300);

/// A group that this node leads although it prefers another leader.
#[derive(Clone, Debug)]
pub(super) struct Misplaced {
    pub(super) group: GroupId,
    pub(super) preferred: NodeId,
    pub(super) status: Status,
}

/// Decides which group's leadership to transfer, and when.
pub(super) struct Balance {
    after: Duration,
    kept_up: BTreeMap<GroupId, KeptUp>,
    /// The transfer under way, and its deadline.
    under_way: Option<(GroupId, NodeId, Instant)>,
    nodes: Retries<NodeId>,
}

/// How long a group's preferred leader has kept up.
#[derive(Clone, Copy)]
struct KeptUp {
    term: u64,
    /// The last entry of the leader's log when it was last examined.
    last_index: Option<u64>,
    /// Since when the preferred leader has kept up without a break.
    since: Option<Instant>,
}

impl Balance {
    pub(super) fn new(after: Duration) -> Balance {
        Balance {
            after,
            kept_up: BTreeMap::new(),
            under_way: None,
            nodes: Retries::new(NODE_PAUSE_MIN, NODE_PAUSE_MAX),
        }
    }

    /// Examines all misplaced groups. Returns the group whose leadership to transfer now, and the
    /// node to transfer it to.
    pub(super) fn look(
        &mut self,
        misplaced: &[Misplaced],
        now: Instant,
    ) -> Option<(GroupId, NodeId)> {
        let before = std::mem::take(&mut self.kept_up);
        for led in misplaced {
            let old = before.get(&led.group).filter(|old| old.term == led.status.term);
            self.kept_up.insert(led.group, observe(led, old, now));
        }
        if let Some((group, node, until)) = self.under_way {
            if !self.kept_up.contains_key(&group) {
                self.nodes.succeeded(node);
            } else if now < until {
                return None;
            } else {
                self.failed(now);
            }
            self.under_way = None;
        }
        let ripe = |led: &&Misplaced| self.is_ripe(led, now);
        // A group whose transfer failed has a new `since`, so it comes after the others.
        let since = |led: &&Misplaced| self.kept_up.get(&led.group).and_then(|kept| kept.since);
        let led = misplaced.iter().filter(ripe).min_by_key(|led| (since(led), led.group))?;
        self.under_way = Some((led.group, led.preferred, now + TRANSFER_DEADLINE));
        Some((led.group, led.preferred))
    }

    /// The groups that go to the same node together with the one that `look` has chosen.
    pub(super) fn companions(&self, misplaced: &[Misplaced], now: Instant) -> Vec<GroupId> {
        let Some((first, to, _)) = self.under_way else { return Vec::new() };
        let goes_along =
            |led: &&Misplaced| led.group != first && led.preferred == to && self.is_ripe(led, now);
        let count = (misplaced.len() / MISPLACED_PER_COMPANION).min(COMPANIONS_MAX);
        misplaced.iter().filter(goes_along).take(count).map(|led| led.group).collect()
    }

    fn is_ripe(&self, led: &Misplaced, now: Instant) -> bool {
        let since = self.kept_up.get(&led.group).and_then(|kept| kept.since);
        since.is_some_and(|since| now >= since + self.after)
            && self.nodes.is_due(led.preferred, now)
    }

    /// Notes that the transfer under way has failed.
    pub(super) fn failed(&mut self, now: Instant) {
        if let Some((group, node, _)) = self.under_way.take() {
            let times = self.nodes.failed(node, now);
            tracing::info!(%group, %node, times, "a leader transfer failed: delaying the next transfer to this node");
            if let Some(kept) = self.kept_up.get_mut(&group) {
                kept.since = None;
            }
        }
    }
}

fn observe(led: &Misplaced, old: Option<&KeptUp>, now: Instant) -> KeptUp {
    let status = &led.status;
    let known =
        |&(node, matched): &(NodeId, Option<u64>)| (node == led.preferred).then_some(matched);
    let matched = status.matched.iter().find_map(known).flatten();
    // Under load no replica ever has the newest entry. A replica counts as keeping up if it has all
    // that the leader had at the previous check.
    let goal = old.map_or(status.last_index, |old| old.last_index);
    let answers = |age: Option<u64>| age.is_some_and(|age| age <= SILENCE_MS_MAX);
    let silence = status.silent_ms.iter().find(|(node, _)| *node == led.preferred);
    let keeps_up = matched.is_some()
        && matched >= goal
        && answers(status.quorum_ack_age_ms)
        && silence.is_none_or(|&(_, age)| answers(age))
        && status.members.contains(&led.preferred);
    let since = old.and_then(|old| old.since).unwrap_or(now);
    KeptUp { term: status.term, last_index: status.last_index, since: keeps_up.then_some(since) }
}

/// Starts balancing.
pub(super) fn spawn(
    me: NodeId,
    metadata: metadata::Handle,
    groups: Groups,
    after: Duration,
    tasks: &Tasks,
) {
    let parts = (metadata, groups, tasks.clone());
    tasks.spawn_loop("leader balance", parts, move |(metadata, groups, tasks)| {
        run(me, metadata, groups, after, tasks)
    });
}

async fn run(
    me: NodeId,
    metadata: metadata::Handle,
    groups: Groups,
    after: Duration,
    tasks: Tasks,
) {
    let mut balance = Balance::new(after);
    loop {
        let has_work = balance.kept_up.values().any(|kept| kept.since.is_some());
        if has_work {
            sleep(TICK).await
        } else {
            tasks.tick(pause_between_passes(TICK, groups.count())).await
        }
        let mut misplaced = misplaced(me, &metadata.view(), |group| {
            let leads = groups.leadership(group)?.borrow().leader == Some(me);
            leads.then(|| groups.status(group))?
        });
        misplaced.retain(|led| !groups.room().is_low_at(led.preferred));
        let Some((group, to)) = balance.look(&misplaced, Instant::now()) else { continue };
        let transfer = |group| timeout(TRANSFER_DEADLINE, groups.transfer_leadership(group, to));
        match transfer(group).await {
            Ok(Ok(())) => {
                let companions = balance.companions(&misplaced, Instant::now());
                tracing::info!(%group, %to, more = companions.len(), "leadership transferred to the preferred leader");
                // One that fails stays misplaced, and is tried again.
                futures::future::join_all(companions.into_iter().map(transfer)).await;
            }
            Ok(Err(error)) => {
                tracing::info!(%group, %to, error = format!("{error:#}"), "a leader transfer was refused");
                balance.failed(Instant::now());
            }
            // The next call of `look` finds out whether the transfer succeeded.
            Err(_) => {}
        }
    }
}

/// The open shards that this node leads although they prefer another leader. Excludes the shards of
/// unfinished reshards: a transfer between their steps would make puts wait longer, and the parents
/// are about to close.
pub(super) fn misplaced(
    me: NodeId,
    view: &View,
    status: impl Fn(GroupId) -> Option<Status>,
) -> Vec<Misplaced> {
    let led = |shard: &tristream_proto::domain::Shard| {
        let preferred = *shard.replicas.first().filter(|&&node| node != me)?;
        // The preferred leader may be about to leave the group.
        if view.layout.moves.contains_key(&shard.group) {
            return None;
        }
        let status = status(shard.group).filter(|status| status.leader == Some(me))?;
        Some(Misplaced { group: shard.group, preferred, status })
    };
    let alive = view.streams.values().filter(|stream| stream.status != StreamStatus::Deleting);
    let settled = |stream: &Stream| {
        let shards = stream.map.shards().iter().filter(|shard| shard.is_open());
        let settled = shards.filter(|shard| stream.reshard_of(shard.id).is_none());
        settled.filter_map(led).collect::<Vec<_>>()
    };
    alive.flat_map(|stream| settled(stream)).collect()
}
