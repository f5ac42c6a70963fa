//! Keeps the metrics of terms, leaderships and replication lags, and stops the node when its
//! metadata group has stopped.
//!
//! Invariant: it changes no group. Must not know what a group is for.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use tristream_base::tasks::{Kind, pause_between_passes};
use tristream_proto::domain::GroupId;

use super::{Groups, Registry};

const TICK: Duration = Duration::from_secs(1);

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(groups: impl Fn() -> Option<Groups>) {
    let mut due = None::<Instant>;
    let mut now = Instant::now();
    loop {
        sleep_until(now).await;
        let Some(groups) = groups() else { return };
        // Without its metadata group a node would serve increasingly stale stream data. `replicas`
        // reopens the groups of shards.
        if let Some(reason) = groups.status(GroupId::META).and_then(|status| status.stopped) {
            return groups.inner.tasks.failed(Kind::Metadata, reason);
        }
        groups.inner.metrics.set_diverged_groups(groups.transport().diverged.count());
        match groups.divergence() {
            Some(text) => groups.warnings().set("histories", text),
            None => groups.warnings().clear("histories"),
        }
        if due <= Some(now) {
            due = Some(now + pause_between_passes(TICK, groups.count()));
            groups.inner.observe();
        }
        now = groups.tasks().next_tick(TICK);
    }
}

impl Registry {
    fn observe(&self) {
        let open: Vec<_> = self.open.read().iter().map(|(id, g)| (*id, g.clone())).collect();
        let mut running = 0;
        let mut leaderships = 0;
        let mut dormant = 0;
        let mut leads = BTreeSet::new();
        let members = self.transport.roster.now();
        let nodes: Vec<_> =
            members.members.iter().chain(&members.former).map(|it| it.node).collect();

        for (id, group) in &open {
            let status = group.status();
            if status.stopped.is_some() {
                continue;
            }
            if status.is_dormant() {
                dormant += 1;
                let nodes: Vec<u64> = status.members.iter().map(|node| node.0).collect();
                self.metrics.forget_group(id.0, &nodes);
                continue;
            }

            running += 1;
            // A follower knows no lags, and a replica that has left the group has none.
            let is_unknown = |node: &&_| !status.matched.iter().any(|(known, _)| known == *node);
            nodes
                .iter()
                .filter(is_unknown)
                .for_each(|node| self.metrics.forget_replica(id.0, node.0));
            self.metrics.set_term(id.0, status.term);
            leaderships += usize::from(status.led_by() == Some(self.me));

            // This includes a leader without a quorum, whose followers all lag.
            let here = status.leader == Some(self.me);
            leads.extend(here.then_some(*id));
            if here {
                for (node, matched) in &status.matched {
                    let lag = status.last_index.map_or(0, |last| last + 1)
                        - matched
                            .map_or(0, |at| at + 1)
                            .min(status.last_index.map_or(0, |l| l + 1));
                    self.metrics.set_replica_lag(id.0, node.0, lag);
                }
            }
        }

        self.transport.forget_closed(|id| self.open.read().contains_key(&id));
        self.metrics.set_groups(running, leaderships, dormant);
        let warnings = self.metrics.warnings();
        let lost = self.transport.peers_with_lost_entries(|id| leads.contains(&id), warnings);
        self.metrics.set_lost_memories(lost);
    }
}
