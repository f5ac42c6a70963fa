//! The caller of an accepted connection: the AZ of the node that opened it, if a node did, and the
//! place that the connection holds.
//!
//! A node names its AZ in the user agent of every request to a peer, so that the peer can tell
//! nodes from clients on the same port. Invariant: the first name counts. Anybody can send this
//! header, so it must not be used for more than imposed faults, logs, and on an open cluster a
//! place among the connections and the count of a link's bytes.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use tristream_proto::domain::NodeId;

use super::connection_limit::Place;
use super::meter::Meter;

/// Begins a node's user agent; its AZ follows.
const AGENT: &str = "tristream-node/";
/// The next word of a member's user agent; its id follows.
const ID: &str = " id/";

/// What protects a connection to the peer port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Nothing.
    #[default]
    Clear,
    /// TLS.
    Tls,
    /// TLS with the certificate of a node.
    Node,
}

/// The AZ of the caller, once it is known. The default never learns it.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    zone: Option<Arc<OnceLock<Box<str>>>>,
    pub(super) place: Option<Arc<Place>>,
    pub(super) meter: Option<Meter>,
    /// Its address.
    pub from: Option<IpAddr>,
    /// What protects its connection.
    pub transport: Transport,
}

impl Caller {
    /// A caller that `is` will name.
    pub fn unknown() -> Caller {
        Caller { zone: Some(Arc::default()), ..Caller::default() }
    }

    /// Records that the node in this AZ called. Later calls change nothing.
    pub fn is(&self, zone: &str) {
        if let Some(known) = &self.zone {
            known.get_or_init(|| zone.into());
        }
    }

    /// The AZ of the caller, once it is known to be a node.
    pub fn zone(&self) -> Option<&str> {
        self.zone.as_ref()?.get().map(AsRef::as_ref)
    }

    /// Whether the connection may stay, now that a request shows whether a node opened it.
    pub fn may_stay(&self, is_peer: bool) -> bool {
        self.place.as_ref().is_none_or(|place| place.may_stay(is_peer))
    }

    /// Closes a connection to the peer port shortly after the current response.
    pub fn dismiss(&self) {
        self.place.iter().for_each(|place| place.dismiss());
    }
}

/// The user agent of the node in `zone`.
pub(super) fn agent(zone: &str, node: Option<NodeId>) -> String {
    node.map_or_else(|| format!("{AGENT}{zone}"), |node| format!("{AGENT}{zone}{ID}{}", node.0))
}

/// The id in a node's user agent. It has none before it belongs to a cluster.
pub(super) fn node_of_agent(agent: &str) -> Option<NodeId> {
    agent.split_once(ID)?.1.split(' ').next()?.parse().ok().map(NodeId)
}

/// The AZ in a node's user agent; `None` for the agent of a client.
pub fn zone_of_agent(agent: &str) -> Option<&str> {
    agent.strip_prefix(AGENT)?.split_ascii_whitespace().next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_its_agent_and_nobody_else_is() {
        for node in (0..5_000).map(|id| Some(NodeId(id))).chain([None]) {
            let agent = format!("{} tonic/0.14.9", agent("az-b", node));
            assert_eq!((zone_of_agent(&agent), node_of_agent(&agent)), (Some("az-b"), node));
        }
        assert_eq!(zone_of_agent("tonic/0.14.9"), None);
        assert_eq!(zone_of_agent(AGENT), None);
    }

    #[test]
    fn the_first_word_counts() {
        let caller = Caller::unknown();
        assert_eq!(caller.zone(), None);
        caller.is("az-b");
        caller.clone().is("az-c");
        assert_eq!(caller.zone(), Some("az-b"));
        let nobody = Caller::default();
        nobody.is("az-b");
        assert_eq!(nobody.zone(), None);
    }
}
