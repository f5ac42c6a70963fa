//! Waits for a state of the cluster, and says on standard error why it is still waiting.
//!
//! Invariant: a state is judged on two statuses a moment apart, because under load no replica has
//! the newest entry. Must not change the cluster.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use tokio::time::{Instant, sleep};
use tristream_client::{Client, Error};
use tristream_proto::status::replica_shortfall;
use tristream_proto::wire::{ClusterStatusResponse as Status, NodeStatus};

use crate::endpoints::{Endpoints, explain};
use crate::{screen, when};

/// The time between two statuses.
const STEP: Duration = Duration::from_millis(400);
/// The shortest time between two lines of progress.
const LINE_PAUSE: Duration = Duration::from_secs(2);

/// The waits of one command, which share a time limit.
pub(super) struct Waiting {
    pub(super) client: Client,
    /// The newest status.
    pub(super) status: Status,
    began: Instant,
    limit: Option<Duration>,
}

impl Waiting {
    /// Fetches the first status.
    pub(super) async fn begin(
        endpoints: &Endpoints,
        limit: Option<Duration>,
    ) -> anyhow::Result<Waiting> {
        let client = endpoints.client()?;
        let status = client.cluster_status().await.map_err(|error| explain(error, endpoints))?;
        Ok(Waiting { client, status, began: Instant::now(), limit })
    }

    /// Returns when `obstacle` finds none in an earlier and the newest status.
    ///
    /// # Errors
    /// The error of `obstacle`, or the last obstacle when the time is over.
    pub(super) async fn until(
        &mut self,
        mut obstacle: impl FnMut(&Status, &Status) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<()> {
        let mut said = String::new();
        let mut quiet_until = Instant::now();
        loop {
            sleep(STEP).await;
            let why = match self.client.cluster_status().await {
                Ok(now) => obstacle(&std::mem::replace(&mut self.status, now), &self.status)?,
                Err(error) => Some(error.to_string()),
            };
            let Some(why) = why else { return Ok(()) };
            let why = with_causes(why, &self.status);
            if let Some(limit) = self.limit.filter(|limit| self.began.elapsed() >= *limit) {
                bail!("after {}, {why}", when::lasting(limit.as_secs()));
            }
            if why != said && Instant::now() >= quiet_until {
                screen::say(format!("waiting: {why}"));
                said = why;
                quiet_until = Instant::now() + LINE_PAUSE;
            }
        }
    }

    /// The error of a change. The client may stop waiting before a node names the cause, so the
    /// status supplies it.
    pub(super) fn explain(&self, error: Error, endpoints: &Endpoints) -> anyhow::Error {
        anyhow!(with_causes(explain(error, endpoints).to_string(), &self.status))
    }

    /// The current node with this name or id.
    pub(super) fn node(&self, name: &str) -> anyhow::Result<NodeStatus> {
        let nodes = || self.status.nodes.iter();
        let by_id = || nodes().find(|node| node.id.to_string() == name);
        nodes().find(|node| node.name() == name).or_else(by_id).cloned().with_context(|| {
            let known: Vec<String> =
                nodes().map(|it| format!("{} ({})", it.name(), it.id)).collect();
            let by = if has_grown(&self.status) { "name" } else { "zone" };
            format!("there is no node {name:?}: name one of {} by {by} or id", known.join(", "))
        })
    }
}

/// Adds a line to `text` for each failure that keeps replicas from moving or catching up.
pub(super) fn with_causes(text: String, status: &Status) -> String {
    let nodes = status.nodes.iter();
    let warnings =
        nodes.flat_map(|node| node.hindrances().map(move |it| format!("{}: {it}", node.name())));
    status.outages.iter().cloned().chain(warnings).fold(text, |all, line| format!("{all}\n{line}"))
}

/// Whether the nodes are other than one in each zone, named after it.
pub(super) fn has_grown(status: &Status) -> bool {
    status.nodes.iter().any(|node| node.name() != node.az)
}

/// Whether no group depends on the node, because the other nodes of its zone hold everything.
fn is_spare(status: &Status, node: &NodeStatus) -> bool {
    node.replicas == 0
        && status.nodes.iter().any(|other| other.az == node.az && other.id != node.id)
        && !status.running_groups().any(|group| group.members.contains(&node.id))
}

/// What the replicas of a node lack, as a sentence; `None` if all keep up. The nodes in the zone
/// `except` do not count, nor do dead ones that hold nothing. A missing storage key is no reason,
/// because waiting does not bring it.
pub fn first_shortfall(earlier: &Status, now: &Status, except: Option<&str>) -> Option<String> {
    let counts =
        |node: &&NodeStatus| Some(&*node.az) != except && (node.alive || !is_spare(now, node));
    let mut nodes: Vec<_> = now.nodes.iter().filter(counts).collect();
    // A node that is down also leaves the groups of the others without a leader for a moment.
    nodes.sort_by_key(|node| node.alive);
    nodes.iter().find_map(|node| {
        let why = replica_shortfall(earlier, now, node.id)?;
        Some(format!("{} {why}", node.name()))
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use tristream_proto::wire::{GroupStatus, ReplicaStatus};

    use super::*;

    /// Nodes 1 to 3 hold the only shard, and the additional nodes 4 to 6 hold nothing.
    pub(crate) fn six_nodes() -> Status {
        let node = |(id, name): (u64, &str)| NodeStatus {
            id,
            az: name[..4].to_owned(),
            name: name.to_owned(),
            kinesis: format!("127.0.0.1:{}", 4566 + id),
            alive: true,
            replicas: u64::from(id <= 3),
            log_bytes: u64::from(id <= 3) << 30,
            ..Default::default()
        };
        let group = GroupStatus {
            group: 7,
            leader: 1,
            members: vec![1, 2, 3],
            replicas: [1, 2, 3].map(|node| ReplicaStatus { node, matched: 1, lag: 0 }).to_vec(),
            ..Default::default()
        };
        let nodes = (1..).zip(["az-a", "az-b", "az-c", "az-a-2", "az-b-2", "az-c-2"]).map(node);
        Status { nodes: nodes.collect(), groups: vec![group], ..Default::default() }
    }

    #[test]
    fn a_dead_node_is_waited_for_only_if_it_holds_something() {
        let mut status = six_nodes();
        status.nodes[4].alive = false;
        assert_eq!(first_shortfall(&status, &status, None), None);
        status.nodes[4].replicas = 1;
        let why = first_shortfall(&status, &status, None);
        assert_eq!(why.as_deref(), Some("az-b-2 does not respond"));
        assert_eq!(first_shortfall(&status, &status, Some("az-b")), None);
    }
}
