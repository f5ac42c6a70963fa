//! What a load costs: the processor time of the nodes, which each tells in its metrics, and of this
//! process.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tristream_client::Client;

use crate::http::{Limits, Port};

const METRIC: &str = "tristream_process_cpu_seconds_total ";
/// With shard-level metrics, the page has several lines for each of up to 10,000 shards.
const PAGE: Limits = Limits::new(Duration::from_secs(3), 256 << 20);

/// The processor time that was used up to a moment, in seconds.
#[derive(Clone, Debug)]
pub(super) struct Used {
    /// Of each node; `None` of one that does not tell.
    nodes: Vec<Option<f64>>,
    own: f64,
}

impl Used {
    /// Up to now. `kinesis` has the addresses of the nodes.
    pub(super) async fn now(kinesis: &[Port]) -> Used {
        let nodes = join_all(kinesis.iter().map(of_node));
        Used { nodes: nodes.await, own: processor_seconds() }
    }

    /// From `before` until this.
    pub(super) fn since(&self, before: &Used) -> Cost {
        let pairs = self.nodes.iter().zip(&before.nodes);
        let spent = pairs.map(|(now, before)| Some((*now)? - (*before)?));
        // A node that started again in between counts from zero.
        let spent = spent.map(|spent| spent.filter(|spent| *spent >= 0.0));
        Cost { nodes: spent.sum(), client: self.own - before.own }
    }
}

/// The processor time of a load, in core-seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Cost {
    /// Of all nodes together; `None` when one did not tell.
    pub(super) nodes: Option<f64>,
    /// Of this process.
    pub(super) client: f64,
}

impl Cost {
    /// Each million of `count` things.
    pub(super) fn per_million(self, count: u64) -> Cost {
        let of = |seconds: f64| seconds * 1e6 / count.max(1) as f64;
        Cost { nodes: self.nodes.map(of), client: of(self.client) }
    }

    pub(super) fn as_json(self) -> Value {
        let round = |seconds: f64| (seconds * 100.0).round() / 100.0;
        json!({ "nodes": self.nodes.map(round), "client": round(self.client) })
    }
}

/// The Kinesis ports of the nodes that respond, among which is the one that was asked.
pub(super) async fn addresses(client: &Client) -> Result<Vec<Port>, tristream_client::Error> {
    Ok(crate::reach::advertised(client, &client.cluster_status().await?))
}

async fn of_node(port: &Port) -> Option<f64> {
    let (_, page) = port.request(Request::get("/metrics"), Bytes::new(), PAGE).await.ok()?;
    reported_cpu_seconds(std::str::from_utf8(&page).ok()?)
}

/// The CPU time of this process, in seconds.
fn processor_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The CPU time that a node reports on its `/metrics` page, in seconds.
pub fn reported_cpu_seconds(page: &str) -> Option<f64> {
    page.lines().find_map(|line| line.strip_prefix(METRIC))?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_node_does_not_tell_is_not_guessed() {
        let used = |nodes: [Option<f64>; 2], own| Used { nodes: nodes.to_vec(), own };
        let before = used([Some(10.0), Some(20.0)], 1.0);
        let cost = used([Some(11.0), Some(22.0)], 1.5).since(&before);
        assert_eq!(cost, Cost { nodes: Some(3.0), client: 0.5 });
        assert_eq!(cost.per_million(500_000), Cost { nodes: Some(6.0), client: 1.0 });
        for odd in [None, Some(0.1)] {
            assert_eq!(used([Some(11.0), odd], 1.5).since(&before).nodes, None, "{odd:?}");
        }
    }
}
