//! Keeps new groups away from nodes that do not respond, or whose links carry no records.
//!
//! Groups are placed while a command is applied, by the health in the view. That health follows a
//! death only after seconds, because it also starts moves. So the leader encloses such a command in
//! two others, which every release with several nodes per zone applies in the same way:
//!
//! ```text
//!  SetHealth (what the pulses show now)  -->  the command  -->  SetHealth (what was recorded)
//! ```
//!
//! The three are appended without waiting for a commit. If the leader fails before the last one is
//! replicated, the corrections remain until the next leader observes something else. Must not know
//! why replicas move.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tristream_proto::domain::NodeId;
use tristream_raft::{LOST_LEASES, ProposeError};

use super::{Command, Handle, Health, Layout, Outcome, View};

/// How often the pulses are examined while it is unclear whether a node responds.
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// Whether applying the command chooses nodes for new groups.
pub(super) fn places_groups(command: &Command) -> bool {
    matches!(
        command.change(),
        Command::CreateStream { .. }
            | Command::SplitShard { .. }
            | Command::MergeShards { .. }
            | Command::CreateTables { .. }
    )
}

/// What the pulses show of one node.
#[derive(Clone, Copy)]
struct Pulses {
    /// It responds, and its links carry records.
    is_useful: bool,
    /// The time since it was last heard.
    silence: Duration,
}

/// The nodes that count as responding: in each zone the useful ones, or else those heard last.
///
/// A leader that was paused sees no peer respond. It can still tell a node that fell silent with
/// all others from one that had failed before.
fn responding(
    layout: &Layout,
    lease: Duration,
    pulses: impl Fn(NodeId) -> Pulses,
) -> BTreeSet<NodeId> {
    let mut responding = BTreeSet::new();
    for nodes in layout.zones().into_values() {
        let zone: Vec<(NodeId, Pulses)> = nodes.iter().map(|it| (it.0, pulses(it.0))).collect();
        let has_useful = zone.iter().any(|(_, seen)| seen.is_useful);
        let shortest = zone.iter().map(|(_, seen)| seen.silence).min().unwrap_or_default();

        for (node, seen) in zone {
            let was_heard_last = seen.silence <= shortest + lease / 2;
            let is_lost = seen.silence >= lease * LOST_LEASES;
            let is_best_left = !has_useful && was_heard_last && !is_lost;
            if seen.is_useful || is_best_left {
                responding.insert(node);
            }
        }
    }
    responding
}

/// The commands before and after one that places groups. `None` if the recorded health leads to
/// nodes that respond.
fn enclosure(layout: &Layout, responds: impl Fn(NodeId) -> bool) -> Option<[Command; 2]> {
    let mut corrected = Vec::new();
    let mut recorded = Vec::new();
    for nodes in layout.zones().into_values() {
        if !nodes.iter().any(|(node, _)| responds(*node)) {
            continue;
        }
        // Nodes that take no replicas are chosen only if the zone has no other.
        let has_taker = nodes.iter().any(|(node, row)| responds(*node) && row.takes_replicas());
        for (node, row) in nodes.into_iter().filter(|(_, row)| row.takes_replicas() || !has_taker) {
            match (responds(node), row.health == Health::Silent) {
                (false, false) => corrected.push((node, Health::Silent)),
                (true, true) => corrected.push((node, Health::Active)),
                _ => continue,
            }
            recorded.push((node, row.health));
        }
    }
    (!corrected.is_empty()).then(|| [corrected, recorded].map(|nodes| Command::SetHealth { nodes }))
}

impl Handle {
    /// The leader's view at a moment when no health is corrected for a placement. Moves are planned
    /// from it, so that a short silence starts none.
    pub async fn view_for_moves(&self) -> Arc<View> {
        let _turn = self.placing.lock().await;
        self.view()
    }

    /// Proposes a command that places groups, in a cluster that has grown.
    pub(super) async fn propose_placing(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        let end = Instant::now() + deadline;
        let late = || ProposeError::Unavailable("no quorum responded in time".to_owned());
        // A new leader may not have applied the health that its predecessor recorded.
        let is_ready = self.watch_leader().borrow().ready_here;
        if !is_ready {
            let index = self.read_barrier(deadline).await?;
            if !self.wait_applied(index, end.saturating_duration_since(Instant::now())).await {
                return Err(late());
            }
        }
        self.wait_for_pulses(end).await;
        let turn = timeout_at(end, self.placing.lock()).await.map_err(|_| late())?;

        let layout = self.view().layout.clone();
        let responding = responding(&layout, self.groups.lease(), |node| self.pulses_of(node));
        let Some([correct, restore]) = enclosure(&layout, |node| responding.contains(&node)) else {
            let outcome = self.submit(command, end).await?;
            drop(turn);
            return outcome.await;
        };
        let _corrected = self.submit(&correct, end).await?;
        let outcome = self.submit(command, end).await;
        if let Ok(restored) = self.submit(&restore, end).await {
            // The caller is told only what became of its own command.
            let _ = restored.await;
        }
        drop(turn);
        outcome?.await
    }

    fn pulses_of(&self, node: NodeId) -> Pulses {
        let peers = self.groups.liveness();
        let is_useful = node == self.groups.me() || peers.is_useful(node);
        Pulses { is_useful, silence: peers.silence(node) }
    }

    /// Waits briefly while a node has missed pulses but does not count as down yet, or is heard but
    /// has not responded yet.
    async fn wait_for_pulses(&self, end: Instant) {
        let peers = self.groups.liveness();
        let lease = self.groups.lease();
        let now = Instant::now();
        let until = now + lease.min(end.saturating_duration_since(now)) / 2;
        let is_unclear = |node: &NodeId| *node != self.groups.me() && peers.is_changing(*node);
        while Instant::now() < until && self.view().layout.nodes.keys().any(is_unclear) {
            sleep(CHECK_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tristream_proto::domain::HashKey;

    use super::super::testing::{START, Trial, create, merge, split};
    use super::super::{Node, StreamMode};
    use super::*;

    const HEALTHS: [Health; 4] =
        [Health::Active, Health::Full, Health::Silent, Health::Drained { until: START }];

    /// The nodes of one zone that count as responding. Each is useful or not, and has been silent
    /// for so many milliseconds.
    fn responding_of(nodes: &[(bool, u64)]) -> Vec<u64> {
        let row = Node { az: "az-a".to_owned(), health: Health::Active, is_leaving: false };
        let rows = (0..nodes.len() as u64).map(|id| (NodeId(id), row.clone()));
        let layout = Layout { nodes: rows.collect(), ..Layout::default() };

        let pulses = |node: NodeId| {
            let (is_useful, silence) = nodes[node.0 as usize];
            Pulses { is_useful, silence: Duration::from_millis(silence) }
        };
        responding(&layout, Duration::from_secs(1), pulses).iter().map(|node| node.0).collect()
    }

    #[test]
    fn a_leader_that_was_paused_avoids_the_node_that_fell_silent_first() {
        assert_eq!(responding_of(&[(false, 700), (false, 2_100), (false, 790)]), [0, 2]);
    }

    #[test]
    fn a_node_that_is_only_heard_counts_if_its_zone_has_no_better_one() {
        assert_eq!(responding_of(&[(false, 0), (true, 90)]), [1]);
        assert_eq!(responding_of(&[(false, 0), (false, 1_500)]), [0]);
    }

    #[test]
    fn no_node_of_a_lost_zone_counts_as_responding() {
        assert_eq!(responding_of(&[(false, 10_000), (false, 60_000)]), [0; 0]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(512) })]

        /// Each node has a recorded health, may be leaving, and may respond.
        #[test]
        fn new_groups_go_to_nodes_that_respond_and_the_recorded_health_stays(
            nodes in prop::collection::vec((0..4usize, prop::bool::weighted(0.2), any::<bool>()), 4..13),
            shards in 1..9u32,
        ) {
            let mut trial = Trial::with(3, StreamMode::Provisioned);
            for (id, &(health, is_leaving, _)) in (1..).zip(&nodes) {
                let row = Node { az: format!("az-{}", id % 3), health: HEALTHS[health], is_leaving: is_leaving && id > 3 };
                Arc::make_mut(&mut trial.view.layout).nodes.insert(NodeId(id), row);
            }
            let responds = |node: NodeId| nodes[node.0 as usize - 1].2;
            for command in [
                create("b", shards, StreamMode::Provisioned),
                split(&trial.a(), 0, HashKey(1 << 100), true),
                merge(&trial.a(), 1, 2, true),
                Command::CreateTables { nodes: vec![] },
            ] {
                prop_assert!(places_groups(&command));
                let before = trial.view.clone();
                match enclosure(&before.layout, responds) {
                    Some([correct, restore]) => [correct, command, restore].iter().for_each(|it| trial.done(it)),
                    None => trial.done(&command),
                }
                prop_assert_eq!(&trial.view.layout, &before.layout);
                let new = trial.view.groups().filter(|(group, _)| before.replicas(*group).is_none());
                let chosen: Vec<NodeId> = new.flat_map(|it| it.1).copied().collect();
                prop_assert!(chosen.len() >= 3);
                for node in chosen {
                    let row = &before.layout.nodes[&node];
                    for (_, other) in before.layout.zones()[&*row.az].iter().filter(|it| responds(it.0)) {
                        prop_assert!(responds(node), "{node} does not respond");
                        prop_assert!(row.takes_replicas() || !other.takes_replicas());
                    }
                }
            }
        }
    }
}
