//! Rebalances leadership: moves it back to each group's preferred leader, so that the load is
//! spread again after a restart.
//!
//! The group's present leader acts, by leader transfer, once the preferred leader has kept up for a
//! while without a break. A transfer has succeeded only if its target leads. Every voter judges the
//! transfers of its groups, because any of them may lead after one has failed.
//!
//! Invariants: a node moves a small batch of its groups at a time, and only after the first group
//! of the previous batch has moved or failed to. If transfers to a node fail, the next one waits
//! longer each time. Must not know what the groups are for.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tristream_base::tasks::{Tasks, pause_between_passes};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_raft::{Groups, Leadership, Status, Transfer};
use tristream_state::metadata::{self, Stream, StreamStatus, View};

use super::retries::Retries;

/// How often the groups are examined. It is also the least time between two transfers.
const TICK: Duration = Duration::from_millis(500);
/// A replica that has not answered for this long may be down.
const SILENCE_MS_MAX: u64 = 2_000;
/// A transfer has succeeded if its target leads after this time.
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
    /// The transfers whose outcome is not known yet, whichever node began them.
    undecided: BTreeMap<GroupId, Transfer>,
    /// The group that `look` has chosen, until its transfer's target leads or has failed to.
    under_way: Option<GroupId>,
    nodes: Retries<NodeId>,
    /// When the last failure of each node was counted.
    failed_at: BTreeMap<NodeId, Instant>,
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
            undecided: BTreeMap::new(),
            under_way: None,
            nodes: Retries::new(NODE_PAUSE_MIN, NODE_PAUSE_MAX),
            failed_at: BTreeMap::new(),
        }
    }

    /// Judges the transfers that have `begun` since the last call, and the earlier ones that are
    /// undecided. `leadership` is `None` for a group that needs no leader here any more.
    pub(super) fn judge(
        &mut self,
        begun: BTreeMap<GroupId, Transfer>,
        leadership: impl Fn(GroupId) -> Option<Leadership>,
        now: Instant,
    ) {
        let mut transfers = std::mem::take(&mut self.undecided);
        transfers.extend(begun);
        let mut awaits_leader = false;

        for (group, transfer) in transfers {
            let Some(Leadership { leader, term, .. }) = leadership(group) else { continue };
            let successor = if term > transfer.term { leader } else { None };
            let target_leads = successor == Some(transfer.to);
            let another_leads = successor.is_some() && !target_leads;
            // A slow target may win its election, and lose to one that has begun meanwhile.
            let is_time_up = now >= transfer.began + TRANSFER_DEADLINE;

            if target_leads && is_time_up {
                self.count_success(transfer);
            } else if another_leads || is_time_up {
                self.count_failure(group, transfer, now);
            } else {
                self.undecided.insert(group, transfer);
                awaits_leader |= self.under_way == Some(group) && !target_leads;
            }
        }

        if !awaits_leader {
            self.under_way = None;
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
        if self.under_way.is_some() {
            return None;
        }

        let ripe = |led: &&Misplaced| self.is_ripe(led, now);
        // A group whose transfer failed has a new `since`, so it comes after the others.
        let since = |led: &&Misplaced| self.kept_up.get(&led.group).and_then(|kept| kept.since);
        let led = misplaced.iter().filter(ripe).min_by_key(|led| (since(led), led.group))?;

        let transfer = Transfer { to: led.preferred, term: led.status.term, began: now };
        self.undecided.insert(led.group, transfer);
        self.under_way = Some(led.group);
        Some((led.group, led.preferred))
    }

    /// The groups that go to the same node together with the one that `look` has chosen.
    pub(super) fn companions(&self, misplaced: &[Misplaced], now: Instant) -> Vec<GroupId> {
        let Some(first) = self.under_way else { return Vec::new() };
        let Some(&Transfer { to, .. }) = self.undecided.get(&first) else { return Vec::new() };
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

    /// Notes that the target of the transfer under way has refused it.
    pub(super) fn refused(&mut self, now: Instant) {
        let Some(group) = self.under_way.take() else { return };
        if let Some(transfer) = self.undecided.remove(&group) {
            self.count_failure(group, transfer, now);
        }
    }

    fn count_success(&mut self, transfer: Transfer) {
        if !self.predates_failure(transfer) {
            self.nodes.succeeded(transfer.to);
            self.failed_at.remove(&transfer.to);
        }
    }

    fn count_failure(&mut self, group: GroupId, transfer: Transfer, now: Instant) {
        if let Some(kept) = self.kept_up.get_mut(&group) {
            kept.since = None;
        }
        if self.predates_failure(transfer) {
            return;
        }

        let node = transfer.to;
        let times = self.nodes.failed(node, now);
        self.failed_at.insert(node, now);
        tracing::info!(%group, %node, times, "delaying the next leader transfer to a node, because it was not seen to keep the lead after the last one");
    }

    /// Whether the transfer began before its target's last failure was counted. The transfers of a
    /// batch thus count as one failure if any of them fails.
    fn predates_failure(&self, transfer: Transfer) -> bool {
        self.failed_at.get(&transfer.to).is_some_and(|failed_at| transfer.began <= *failed_at)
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
        let has_candidates = balance.kept_up.values().any(|kept| kept.since.is_some());
        if has_candidates || !balance.undecided.is_empty() {
            sleep(TICK).await
        } else {
            tasks.tick(pause_between_passes(TICK, groups.count())).await
        }

        let begun = groups.take_transfers();
        balance.judge(begun, |group| leadership(&groups, group), Instant::now());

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
                tracing::info!(%group, %to, more = companions.len(), "asked the preferred leader to take over");
                // One that fails stays misplaced, and is tried again.
                futures::future::join_all(companions.into_iter().map(transfer)).await;
            }
            Ok(Err(error)) => {
                tracing::info!(%group, %to, error = format!("{error:#}"), "a leader transfer failed");
                balance.refused(Instant::now());
            }
            // `judge` finds out whether the transfer succeeded.
            Err(_) => {}
        }
    }
}

/// A group's leader as this node knows it, unless the group is closed or dormant here.
fn leadership(groups: &Groups, group: GroupId) -> Option<Leadership> {
    if groups.is_dormant(group) {
        return None;
    }
    groups.leadership(group).map(|leadership| *leadership.borrow())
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
