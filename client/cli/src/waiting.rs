//! Waits for a state of the cluster, and says on standard error why it is still waiting.
//!
//! Invariant: a state is judged on two statuses a moment apart, because under load no replica has the newest entry.
//! Must not change the cluster.

use std::time::Duration;

use anyhow::{Context, bail};
use tokio::time::{Instant, sleep};
use tristream_client::Client;
use tristream_proto::status::shortfall;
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
        obstacle: impl Fn(&Status, &Status) -> anyhow::Result<Option<String>>,
    ) -> anyhow::Result<()> {
        let (mut said, mut quiet_until) = (String::new(), Instant::now());
        loop {
            sleep(STEP).await;
            let why = match self.client.cluster_status().await {
                Ok(now) => obstacle(&std::mem::replace(&mut self.status, now), &self.status)?,
                Err(error) => Some(error.to_string()),
            };
            let Some(why) = why else { return Ok(()) };
            if let Some(limit) = self.limit.filter(|limit| self.began.elapsed() >= *limit) {
                bail!("after {}, {why}", when::lasting(limit.as_secs()));
            }
            if why != said && Instant::now() >= quiet_until {
                screen::say(format!("waiting: {why}"));
                (said, quiet_until) = (why, Instant::now() + LINE_PAUSE);
            }
        }
    }

    /// The current node with this zone or id.
    pub(super) fn node(&self, name: &str) -> anyhow::Result<NodeStatus> {
        let nodes = || self.status.nodes.iter();
        let by_id = || nodes().find(|node| node.id.to_string() == name);
        nodes().find(|node| node.az == name).or_else(by_id).cloned().with_context(|| {
            let known: Vec<String> = nodes().map(|it| format!("{} ({})", it.az, it.id)).collect();
            format!("there is no node {name:?}: name one of {} by zone or id", known.join(", "))
        })
    }
}

/// Why a node is not whole, as a sentence; `None` if all are. The node in the zone `except` does not count.
pub(super) fn first_shortfall(
    earlier: &Status,
    now: &Status,
    except: Option<&str>,
) -> Option<String> {
    let mut nodes: Vec<_> = now.nodes.iter().filter(|node| Some(&*node.az) != except).collect();
    // A node that is down also leaves the groups of the others without a leader for a moment.
    nodes.sort_by_key(|node| node.alive);
    nodes.iter().find_map(|node| Some(format!("{} {}", node.az, shortfall(earlier, now, node.id)?)))
}
