//! The cluster's time, from which the ages of records count.
//!
//! Invariant: reading it needs neither a quorum nor a permission, and one wrong clock among three
//! does not change it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tristream_proto::domain::Timestamp;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::{Client, answer};
use crate::connections::Route;
use crate::error::Error;
use crate::retry::Policy;

/// How long the other nodes get to respond, once one has.
const OTHERS_TIME: Duration = Duration::from_secs(1);

/// What one node's clock showed.
struct Reading {
    node: u64,
    /// `None` if the node is still starting.
    time: Option<Timestamp>,
    received: Instant,
}

impl Client {
    /// The median of the clocks of the nodes that respond, or `None` if none of them tells its
    /// time. A client knows all nodes once it has described a stream.
    #[doc(hidden)]
    pub async fn cluster_time(&self) -> Result<Option<Timestamp>, Error> {
        let first = self.ask_over(Policy::Always, read_clock).await?;

        let connections = self.connections();
        let others = connections.addresses().into_iter().map(|address| async move {
            let route = connections.route(&address).ok()?;
            timeout(OTHERS_TIME, read_clock(route)).await.ok()?.ok()
        });
        let others = join_all(others).await.into_iter().flatten();

        // A node may have several addresses.
        let mut times = BTreeMap::new();
        for reading in others.chain([first]) {
            if let Some(time) = reading.time {
                times.insert(reading.node, time.after(reading.received.elapsed()));
            }
        }
        Ok(median(times.into_values().collect()))
    }
}

async fn read_clock(route: Route) -> Result<Reading, Error> {
    let response = answer(PeerClient::new(route).probe(wire::ProbeRequest::default()).await)?;
    let time = (response.now_ms > 0).then_some(Timestamp(response.now_ms));
    Ok(Reading { node: response.node, time, received: Instant::now() })
}

/// Of two middle times it is the earlier one, by which no record is older than it really is.
fn median(mut times: Vec<Timestamp>) -> Option<Timestamp> {
    times.sort();
    let middle = times.len().checked_sub(1)? / 2;
    Some(times[middle])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_does_not_make_records_older() {
        let of = |times: &[u64]| median(times.iter().copied().map(Timestamp).collect());
        assert_eq!(of(&[900, 100, 101]), Some(Timestamp(101)));
        assert_eq!(of(&[100, 1, 101]), Some(Timestamp(100)));
        assert_eq!(of(&[900, 100]), Some(Timestamp(100)));
        assert_eq!(of(&[]), None);
    }
}
