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

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use tristream_proto::domain::NodeId;
use tristream_raft::ProposeError;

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
        let responds = |node| node == self.groups.me() || self.groups.liveness().is_useful(node);
        let Some([correct, restore]) = enclosure(&self.view().layout, responds) else {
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
