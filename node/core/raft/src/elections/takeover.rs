//! Failover: one task per node, which finds the groups without a leader and runs their elections.
//!
//! No group has an election timer of its own. The task examines a group after an event in that
//! group, when a peer goes down or returns, and for as long as no leadership claim (`pulse`) covers
//! the group. An idle cluster therefore costs the same with any number of groups. The task also
//! maintains this node's own claims. Invariant: it only requests votes, and a candidate that lacks
//! a committed entry does not get them, so a mistake here costs time but never a record. Must not
//! know what a group is for.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tristream_proto::domain::{GroupId, NodeId};

use super::pre_vote;
use super::schedule::{self, ElectionSchedule, LeaderlessGroup};
use crate::group::leader_status::ReplicaState;
use crate::groups::Groups;
use crate::health::peer_liveness::Health;

/// How many elections this node runs concurrently.
const AT_ONCE: usize = 128;
/// The minimum pause between two scans, and what each unclaimed group adds to it.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(5);
const SCAN_PAUSE_PER_GROUP: Duration = Duration::from_micros(20);

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(crate) async fn run(groups: impl Fn() -> Option<Groups>) {
    let mut scanner = Scanner::default();
    let mut elections = FuturesUnordered::new();
    let mut running = BTreeSet::new();

    while let Some(groups) = groups() {
        let now = Instant::now();
        let latest_scan = groups.tasks().next_tick(groups.config().pulse());
        scanner.scan(&groups, now);

        // The next scan comes when an election is due or an event arrives, and at least once per
        // pulse. A scan of many groups takes long, so it is followed by a longer pause.
        let pause = SCAN_PAUSE_MIN + SCAN_PAUSE_PER_GROUP * scanner.unclaimed.len() as u32;
        let earliest_scan = latest_scan.min(now + pause);
        let mut next_scan = match scanner.schedule.next() {
            Some(due) => due.clamp(earliest_scan, latest_scan),
            None => latest_scan,
        };

        // Just after this process was paused, the leaders' pulses may be waiting in its sockets.
        let may_start_elections = groups.liveness().can_detect_failures();
        let due = if may_start_elections { scanner.schedule.due(now) } else { Vec::new() };
        let mut due = due.into_iter();

        loop {
            while running.len() < AT_ONCE
                && let Some(id) = due.find(|id| !running.contains(id))
            {
                running.insert(id);
                let groups = groups.clone();
                let pause = scanner.schedule.attempt(id, Instant::now());
                elections.push(async move {
                    pre_vote::try_election(&groups, id, pause).await;
                    id
                });
            }

            tokio::select! {
                Some(id) = elections.next() => {
                    running.remove(&id);
                }
                () = groups.events().arrived.notified(), if next_scan > earliest_scan => {
                    next_scan = earliest_scan;
                }
                () = sleep_until(next_scan) => break,
            }
        }
    }
}

/// The state that the task keeps between two scans.
#[derive(Default)]
struct Scanner {
    peers: Vec<(NodeId, Health)>,
    /// The open groups for which neither this node nor a peer has a current leadership claim.
    unclaimed: BTreeSet<GroupId>,
    schedule: ElectionSchedule,
}

impl Scanner {
    fn scan(&mut self, groups: &Groups, now: Instant) {
        let pending = groups.events().begin_scan();
        let mut to_check = std::mem::take(&mut self.unclaimed);
        to_check.extend(pending.changed);

        // When a peer goes down or returns, any group may have lost or regained its leader.
        let peers: Vec<_> =
            groups.liveness().iter().map(|(node, peer)| (node, peer.health())).collect();
        let has_health_changed = peers != self.peers;
        if has_health_changed {
            self.peers = peers;
            to_check.extend(groups.ids());
        }

        to_check.retain(|id| !self.examine(groups, *id, now));
        self.unclaimed = to_check;

        if has_health_changed {
            self.schedule.reset_backoff(now);
        }
        for id in pending.expedited {
            self.schedule.expedite(id, now);
        }
        for id in pending.wanted {
            self.schedule.want(id);
        }

        groups.events().end_scan(&self.unclaimed);
    }

    /// Updates this node's claim and the schedule for one group. Returns whether the group can be
    /// left out of the scans until its next event.
    fn examine(&mut self, groups: &Groups, id: GroupId, now: Instant) -> bool {
        let replica_state =
            groups.replica(id).map_or(ReplicaState::Stopped, |group| group.replica_state());

        let mut claim = None;
        let mut leaderless = None;
        let is_settled = match replica_state {
            ReplicaState::Stopped | ReplicaState::Idle => true,
            ReplicaState::Leader { term } => {
                claim = Some(term);
                !groups.liveness().has_replaced(id, term, groups.me())
            }
            ReplicaState::SteppingDown => false,
            // This uses the health as of the start of the scan. A peer that has begun to renew its
            // claims since then may stop again before the next scan notices the change.
            ReplicaState::Follower { claimed_by } => self
                .peers
                .iter()
                .any(|(node, health)| Some(*node) == claimed_by && health.renews_claims),
            ReplicaState::Leaderless { term, former, is_electing, last_contact } => {
                let grace_period =
                    if is_electing { groups.config().election_timeout_min } else { Duration::ZERO };
                let turn = self.turn(groups, id, term, former);
                leaderless = Some(LeaderlessGroup { term, grace_period, turn, last_contact });
                false
            }
        };

        groups.transport().claims.set(id, claim);
        self.schedule.update(id, leaderless, now);
        is_settled
    }

    /// How many replicas may start an election before this one does.
    fn turn(&self, groups: &Groups, id: GroupId, term: u64, former: Option<NodeId>) -> u32 {
        // If a peer claims the group, this replica has just opened. Its pre-vote request only makes
        // it known to the leader.
        if self.is_claimed_by_peer(groups, id, term) {
            return 0;
        }

        let voters = groups.replica(id).map(|group| group.voters().ids()).unwrap_or_default();
        let mut candidates = vec![groups.me()];
        for &(node, health) in &self.peers {
            let is_failed_leader = Some(node) == former && !health.renews_claims;
            if health.responds && !is_failed_leader && voters.contains(&node) {
                candidates.push(node);
            }
        }

        if groups.avoids_leading() || groups.is_unserved(id) {
            // It goes last, so that it leads only if no other replica can.
            candidates.len() as u32
        } else {
            schedule::turn(&candidates, groups.me(), id)
        }
    }

    fn is_claimed_by_peer(&self, groups: &Groups, id: GroupId, term: u64) -> bool {
        let renewing = self.peers.iter().filter(|(_, health)| health.renews_claims);
        renewing
            .filter_map(|(node, _)| groups.liveness().get(*node))
            .any(|peer| peer.claim_renewed_at(id, term).is_some())
    }
}
