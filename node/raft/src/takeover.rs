//! Failover: one task for each node, which finds the groups without a leader and holds their elections.
//!
//! A shard's group has no timer of its own. The task looks at a group when there is news of it, when a peer comes
//! or goes, and as long as no claim covers it; so a cluster at rest costs the same with any number of groups. It also
//! keeps this node's own claims. Invariant: it only asks for votes, and a candidate that lacks a committed entry does
//! not get them: a mistake here costs time, never a record. Must not know what a group is for.

mod agenda;
mod election;
mod news;
mod prevote_lock;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until};
use tristream_proto::domain::{GroupId, NodeId};

use super::groups::Groups;
use super::leader_status::Standing;
use super::peer_liveness::Signs;
use agenda::{Agenda, Vacancy};

pub(super) use election::{answer_pre_vote, misses_leader};
pub(super) use news::News;
pub(super) use prevote_lock::Pledge;

/// How many elections this node holds at a time.
const AT_ONCE: usize = 128;
/// The least time between two looks, and what each group that needs one adds to it.
const LOOK_PAUSE_MIN: Duration = Duration::from_millis(5);
const LOOK_PAUSE_PER_GROUP: Duration = Duration::from_micros(20);

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(groups: impl Fn() -> Option<Groups>) {
    let mut lookout = Lookout::default();
    let (mut elections, mut running) = (FuturesUnordered::new(), BTreeSet::new());
    while let Some(groups) = groups() {
        let now = Instant::now();
        let latest = groups.tasks().next_tick(groups.config().pulse());
        lookout.look(&groups, now);
        let pause = LOOK_PAUSE_MIN + LOOK_PAUSE_PER_GROUP * lookout.unclaimed.len() as u32;
        let earliest = latest.min(now + pause);
        let may_stand = groups.news().is_attentive();
        let mut due = lookout.agenda.due(now).into_iter().filter(|_| may_stand);
        let mut next = lookout.agenda.next().map_or(latest, |next| next.clamp(earliest, latest));
        loop {
            while running.len() < AT_ONCE
                && let Some(id) = due.find(|id| running.insert(*id))
            {
                let (groups, pause) = (groups.clone(), lookout.agenda.attempt(id, Instant::now()));
                elections.push(async move {
                    election::stand(&groups, id, pause).await;
                    id
                });
            }
            tokio::select! {
                Some(id) = elections.next() => drop(running.remove(&id)),
                () = groups.news().arrived.notified(), if next > earliest => next = earliest,
                () = sleep_until(next) => break,
            }
        }
    }
}

/// What the task knows between two looks.
#[derive(Default)]
struct Lookout {
    peers: Vec<(NodeId, Signs)>,
    /// The open groups that neither this node nor a peer vouches for.
    unclaimed: BTreeSet<GroupId>,
    agenda: Agenda,
}

impl Lookout {
    fn look(&mut self, groups: &Groups, now: Instant) {
        let told = groups.news().take();
        let peers: Vec<_> =
            groups.neighbours().iter().map(|(node, peer)| (node, peer.signs())).collect();
        let lives_changed = peers != self.peers;
        let mut doubted = std::mem::take(&mut self.unclaimed);
        doubted.extend(told.changed);
        if lives_changed {
            self.peers = peers;
            doubted.extend(groups.ids());
            // An older program does not ask for a group of which it has no entry.
            if groups.neighbours().iter().any(|(_, peer)| peer.needs_every_leader()) {
                for group in doubted.iter().filter_map(|id| groups.peer(*id)) {
                    group.rouse();
                }
            }
        }
        doubted.retain(|id| !self.examine(groups, *id, now));
        self.unclaimed = doubted;
        if lives_changed {
            self.agenda.begin_anew(now);
        }
        told.urged.into_iter().for_each(|id| self.agenda.urge(id, now));
        told.wanted.into_iter().for_each(|id| self.agenda.want(id));
        groups.news().found(&self.unclaimed);
    }

    /// Returns whether the group needs no further look until there is news.
    fn examine(&mut self, groups: &Groups, id: GroupId, now: Instant) -> bool {
        let standing = groups.peer(id).map_or(Standing::Stopped, |group| group.standing());
        let (claim, vacancy, is_settled) = match standing {
            Standing::Stopped | Standing::Idle => (None, None, true),
            Standing::Leads { term } => {
                (Some(term), None, !groups.neighbours().has_replaced(id, term, groups.me()))
            }
            Standing::Yields => (None, None, false),
            // A peer that has begun to vouch during this look may stop before the next one sees it.
            Standing::Follows { claimed_by } => {
                let vouches =
                    |(node, signs): &(NodeId, Signs)| Some(*node) == claimed_by && signs.vouches;
                (None, None, self.peers.iter().any(vouches))
            }
            Standing::Unled { term, former, is_electing, heard } => {
                let patience =
                    if is_electing { groups.config().election_timeout_min } else { Duration::ZERO };
                let turn = self.turn(groups, id, term, former);
                (None, Some(Vacancy { term, patience, turn, heard }), false)
            }
        };
        groups.transport().claims.set(id, claim);
        self.agenda.note(id, vacancy, now);
        is_settled
    }

    /// How many replicas stand before this one.
    fn turn(&self, groups: &Groups, id: GroupId, term: u64, former: Option<NodeId>) -> u32 {
        let is_claimed = |(node, signs): &(NodeId, Signs)| {
            signs.vouches
                && groups
                    .neighbours()
                    .get(*node)
                    .is_some_and(|peer| peer.vouched_for(id, term).is_some())
        };
        // This replica has just opened: it only has to make itself known to the leader.
        if self.peers.iter().any(is_claimed) {
            return 0;
        }
        let voters = groups.peer(id).map(|group| group.voters().ids()).unwrap_or_default();
        let may_stand = |(node, signs): &&(NodeId, Signs)| {
            signs.answers && (signs.vouches || Some(*node) != former) && voters.contains(node)
        };
        let others = self.peers.iter().filter(may_stand).map(|(node, _)| *node);
        let candidates: Vec<NodeId> = others.chain([groups.me()]).collect();
        match groups.avoids_leading() {
            true => candidates.len() as u32,
            false => agenda::turn(&candidates, groups.me(), id),
        }
    }
}
