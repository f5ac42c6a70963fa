//! Guards the faults that destroy data, and chooses the record for a flipped bit.
//!
//! Invariant: a node first announces such a fault among its warnings, and then asks all others for
//! theirs. Of two nodes that do so at once, at least one sees the other and declines. The
//! announcement lasts until the damage itself shows.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tristream_base::faults::{Claim, Data, Declined, Faults};
use tristream_base::metrics::Metrics;
use tristream_base::tasks;
use tristream_faults::Kind;
use tristream_log::Log;
use tristream_operations::Handles;
use tristream_proto::domain::{Shard, StreamName};
use tristream_proto::status::replica_shortfall;
use tristream_proto::wire::{ClusterStatusResponse as Status, NodeStatus, WarningKind};
use tristream_state::metadata::Stream;

use super::boot::Boot;

const ANNOUNCEMENT: &str = "an injected fault is about to destroy data on this node";
/// The time in which the other replicas must receive what was committed.
const CATCH_UP: Duration = Duration::from_millis(400);

struct Damage {
    faults: Faults,
    handles: Arc<Handles>,
    log: Log,
    metrics: Arc<Metrics>,
    turn: Arc<Mutex<()>>,
}

struct Announced {
    metrics: Arc<Metrics>,
    _turn: OwnedMutexGuard<()>,
}

impl Drop for Announced {
    fn drop(&mut self) {
        self.metrics.warnings().clear(ANNOUNCEMENT);
    }
}

/// Lends the node's data to its faults, if it has any, once the router runs.
pub(super) fn attach(boot: &Boot, faults: Option<Faults>) {
    let Some(faults) = faults else { return };
    let mut slot = boot.rpc.handles.subscribe();
    let layers = boot.layers.clone();
    let metrics = boot.metrics.clone();
    boot.tasks.spawn(tasks::Kind::Helper, async move {
        let handles = slot.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        let (Some(handles), Some(layers)) = (handles, layers.get()) else { return };
        let log = layers.log.clone();
        let turn = Arc::default();
        let data = Arc::new(Damage { faults, handles, log, metrics, turn });
        data.faults.lend_data(Arc::<Damage>::downgrade(&data));
        std::future::pending().await
    });
}

impl Damage {
    async fn stream(&self, name: &StreamName) -> Result<Arc<Stream>, Declined> {
        let found = self.handles.router.stream(name).await.map_err(not_now)?;
        found.filter(|it| it.name == *name).ok_or_else(|| {
            Declined::invalid(format!("there is no stream {name}: see `tristream stream list`"))
        })
    }

    async fn claim_for(&self, kind: Kind) -> Result<Claim, Declined> {
        let _turn = self.turn.clone().try_lock_owned().map_err(|_| not_now(ANNOUNCEMENT))?;
        self.metrics.warnings().set_as(
            ANNOUNCEMENT,
            WarningKind::DestroyingData,
            ANNOUNCEMENT.to_owned(),
        );
        let announced = Announced { metrics: self.metrics.clone(), _turn };
        self.faults.host().map(|host| host.check(kind)).transpose()?;
        let earlier = self.handles.monitoring.cluster_status().await;
        tokio::time::sleep(CATCH_UP).await;
        match obstacle(&earlier, &self.handles.monitoring.cluster_status().await) {
            Some(why) => {
                Err(not_now(format!("the other two zones must have everything, but {why}")))
            }
            None => Ok(Box::new(announced)),
        }
    }
}

impl Data for Damage {
    fn find<'a>(&'a self, stream: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>> {
        Box::pin(async move { self.stream(stream).await.map(drop) })
    }

    fn claim(&self) -> BoxFuture<'_, Result<Claim, Declined>> {
        Box::pin(self.claim_for(Kind::Wipe))
    }

    fn flip_bit<'a>(&'a self, name: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>> {
        Box::pin(async move {
            let newest = |shard: &Shard| {
                let last = self.handles.router.local_shard(shard.group)?.last_sequence_number()?;
                Some((shard.group, last.position().index))
            };
            let entries = Vec::from_iter(self.stream(name).await?.map.open().filter_map(newest));
            let _claim = self.claim_for(Kind::FlipBit).await?;
            for (group, index) in entries {
                if self.log.group(group).flip_bit(index).await.map_err(not_now)? {
                    return Ok(());
                }
            }
            Err(not_now(format!("this node has no intact record in an open shard of {name}")))
        })
    }
}

fn not_now(why: impl ToString) -> Declined {
    Declined::NotNow(why.to_string())
}

/// Why the node that collected these statuses must keep its data.
fn obstacle(earlier: &Status, now: &Status) -> Option<String> {
    let Some(me) = now.nodes.iter().find(|node| node.id == now.collected_by) else {
        return Some("this node is not a member".to_owned());
    };
    let danger = |node: &NodeStatus| {
        let name = node.name();
        match node.danger() {
            Some(warning) => Some(format!("{name} reports: {warning}")),
            None if !node.alive => Some(format!("{name} does not respond")),
            None => node.storage?.low.then(|| format!("the disk of {name} is nearly full")),
        }
    };
    let lag = |node: &NodeStatus| {
        let why = replica_shortfall(earlier, now, node.id)?;
        Some(format!("{} {why}", node.name()))
    };
    let mut others = earlier.nodes.iter().chain(&now.nodes).filter(|node| node.id != me.id);
    others.find_map(danger).or_else(|| now.nodes.iter().filter(|it| it.az != me.az).find_map(lag))
}

#[cfg(test)]
mod tests {
    use tristream_proto::wire::{GroupStatus, ReplicaStatus, StorageStatus};

    use super::*;

    fn warn(node: &mut NodeStatus, kind: WarningKind) {
        node.warnings.push("any text".to_owned());
        node.warning_kinds.push(kind.into());
    }

    #[test]
    fn only_the_trouble_of_another_node_forbids_damage() {
        let node = |id| NodeStatus {
            id,
            az: format!("az-{id}"),
            name: format!("az-{id}"),
            alive: true,
            ..Default::default()
        };
        let replicas = [1, 2, 3].map(|node| ReplicaStatus { node, matched: 9, lag: 0 }).to_vec();
        let members = vec![1, 2, 3];
        let group =
            GroupStatus { leader: 3, members, committed: 9, replicas, ..Default::default() };
        let nodes = [1, 2, 3].map(node).to_vec();
        let groups = vec![group];
        let calm = Status { collected_by: 1, nodes, groups, ..Default::default() };
        let troubles: [fn(&mut Status, usize); 5] = [
            |it, at| it.nodes[at].alive = false,
            |it, at| warn(&mut it.nodes[at], WarningKind::DestroyingData),
            |it, at| warn(&mut it.nodes[at], WarningKind::DamagedLog),
            |it, at| it.nodes[at].storage = Some(StorageStatus { low: true, ..Default::default() }),
            |it, at| it.groups[0].replicas[at].matched = 8,
        ];
        for (trouble, at) in troubles.iter().flat_map(|it| [(it, 0), (it, 1)]) {
            let mut now = calm.clone();
            trouble(&mut now, at);
            assert_eq!(obstacle(&calm, &now).is_some(), at == 1, "{now:?}");
        }
    }
}
