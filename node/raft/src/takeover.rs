//! Failover: one task per node, which finds the groups without a leader and runs their elections.
//!
//! A shard's group has no election timer of its own. The task examines a group after an event in
//! that group, when a peer goes down or returns, and for as long as no leadership claim (`pulse`)
//! covers the group. An idle cluster therefore costs the same with any number of groups. The task
//! also maintains this node's own claims. Invariant: it only requests votes, and a candidate that
//! lacks a committed entry does not get them, so a mistake here costs time but never a record. Must
//! not know what a group is for.

mod election;
mod events;
mod prevote_lock;
mod schedule;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tristream_proto::domain::{GroupId, NodeId};

use super::groups::Groups;
use super::leader_status::ReplicaState;
use super::peer_liveness::Health;
use schedule::{ElectionSchedule, LeaderlessGroup};

pub(super) use election::{handle_pre_vote, has_lost_leader};
pub(super) use events::Events;
pub(super) use prevote_lock::PreVoteLock;

/// How many elections this node runs concurrently.
const AT_ONCE: usize = 128;
/// The minimum pause between two scans, and what each unclaimed group adds to it.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(5);
const SCAN_PAUSE_PER_GROUP: Duration = Duration::from_micros(20);

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(groups: impl Fn() -> Option<Groups>) {
    let mut monitor = Monitor::default();
    let mut elections = FuturesUnordered::new();
    let mut running = BTreeSet::new();
    while let Some(groups) = groups() {
        let now = Instant::now();
        let latest = groups.tasks().next_tick(groups.config().pulse());
        monitor.scan(&groups, now);
        let pause = SCAN_PAUSE_MIN + SCAN_PAUSE_PER_GROUP * monitor.unclaimed.len() as u32;
        let earliest = latest.min(now + pause);
        let may_start_election = groups.neighbours().can_detect_failures();
        let mut due = monitor.schedule.due(now).into_iter().filter(|_| may_start_election);
        let mut next = monitor.schedule.next().map_or(latest, |next| next.clamp(earliest, latest));
        loop {
            while running.len() < AT_ONCE
                && let Some(id) = due.find(|id| running.insert(*id))
            {
                let groups = groups.clone();
                let pause = monitor.schedule.attempt(id, Instant::now());
                elections.push(async move {
                    election::try_election(&groups, id, pause).await;
                    id
                });
            }
            tokio::select! {
                Some(id) = elections.next() => drop(running.remove(&id)),
                () = groups.events().arrived.notified(), if next > earliest => next = earliest,
                () = sleep_until(next) => break,
            }
        }
    }
}

/// The state that the task keeps between two scans.
#[derive(Default)]
struct Monitor {
    peers: Vec<(NodeId, Health)>,
    /// The open groups for which neither this node nor a peer has a current leadership claim.
    unclaimed: BTreeSet<GroupId>,
    schedule: ElectionSchedule,
}

impl Monitor {
    fn scan(&mut self, groups: &Groups, now: Instant) {
        let pending = groups.events().begin_scan();
        let peers: Vec<_> =
            groups.neighbours().iter().map(|(node, peer)| (node, peer.health())).collect();
        let health_changed = peers != self.peers;
        let mut to_check = std::mem::take(&mut self.unclaimed);
        to_check.extend(pending.changed);
        if health_changed {
            self.peers = peers;
            to_check.extend(groups.ids());
            // An older release does not request pre-votes in a group of which it has no entry.
            if groups.neighbours().iter().any(|(_, peer)| peer.needs_every_leader()) {
                for group in to_check.iter().filter_map(|id| groups.peer(*id)) {
                    group.wake();
                }
            }
        }
        to_check.retain(|id| !self.examine(groups, *id, now));
        self.unclaimed = to_check;
        if health_changed {
            self.schedule.reset_backoff(now);
        }
        pending.expedited.into_iter().for_each(|id| self.schedule.expedite(id, now));
        pending.wanted.into_iter().for_each(|id| self.schedule.want(id));
        groups.events().end_scan(&self.unclaimed);
    }

    /// Updates this node's claim and the schedule for one group. Returns whether the group can be
    /// left out of the scans until its next event.
    fn examine(&mut self, groups: &Groups, id: GroupId, now: Instant) -> bool {
        let replica_state =
            groups.peer(id).map_or(ReplicaState::Stopped, |group| group.replica_state());
        let (claim, leaderless, is_settled) = match replica_state {
            ReplicaState::Stopped | ReplicaState::Idle => (None, None, true),
            ReplicaState::Leader { term } => {
                (Some(term), None, !groups.neighbours().has_replaced(id, term, groups.me()))
            }
            ReplicaState::SteppingDown => (None, None, false),
            // This uses the health as of the start of the scan. A peer that has begun to renew its
            // claims since then may stop again before the next scan notices the change.
            ReplicaState::Follower { claimed_by } => {
                let renews_claims = |(node, health): &(NodeId, Health)| {
                    Some(*node) == claimed_by && health.renews_claims
                };
                (None, None, self.peers.iter().any(renews_claims))
            }
            ReplicaState::Leaderless { term, former, is_electing, last_contact } => {
                let grace_period =
                    if is_electing { groups.config().election_timeout_min } else { Duration::ZERO };
                let turn = self.turn(groups, id, term, former);
                (None, Some(LeaderlessGroup { term, grace_period, turn, last_contact }), false)
            }
        };
        groups.transport().claims.set(id, claim);
        self.schedule.update(id, leaderless, now);
        is_settled
    }

    /// How many replicas may start an election before this one does.
    fn turn(&self, groups: &Groups, id: GroupId, term: u64, former: Option<NodeId>) -> u32 {
        let is_claimed = |(node, health): &(NodeId, Health)| {
            health.renews_claims
                && groups
                    .neighbours()
                    .get(*node)
                    .is_some_and(|peer| peer.claim_renewed_at(id, term).is_some())
        };
        // A peer claims the group, so this replica has just opened. Its pre-vote request only makes
        // it known to the leader.
        if self.peers.iter().any(is_claimed) {
            return 0;
        }
        let voters = groups.peer(id).map(|group| group.voters().ids()).unwrap_or_default();
        let may_start_election = |(node, health): &&(NodeId, Health)| {
            health.responds
                && (health.renews_claims || Some(*node) != former)
                && voters.contains(node)
        };
        let others = self.peers.iter().filter(may_start_election).map(|(node, _)| *node);
        let candidates: Vec<NodeId> = others.chain([groups.me()]).collect();
        if groups.avoids_leading() {
            candidates.len() as u32
        } else {
            schedule::turn(&candidates, groups.me(), id)
        }
    }
}
