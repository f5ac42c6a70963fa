//! One connection per node, opened at its first use and kept while it leads to the right node.
//!
//! Owns the addresses: those that the caller gave, and those that nodes reported. Must not know
//! which node leads a shard.

mod directory;
mod link;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tonic::transport::Endpoint;
use tristream_proto::domain::{NodeId, limits};
use tristream_proto::wire;
use tristream_proto::wire::tristream_client::TristreamClient;

use self::directory::{Directory, Node};
use self::link::Link;
pub(crate) use self::link::Route;
use crate::access::Access;
use crate::connector::Connector;
use crate::error::Error;
use crate::options::Options;

/// HTTP/2 keep-alive: after this time without data the client pings the node, ...
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// ... and closes the connection after this time without a response, so that a call to a node that
/// is cut off does not wait for its whole deadline.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The HTTP/2 stream window, which limits the unread bytes of one subscription.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The HTTP/2 connection window is the maximum. Otherwise unread subscriptions could fill it, and
/// block the responses to puts.
const CONNECTION_WINDOW_BYTES: u32 = i32::MAX.unsigned_abs();
/// The maximum number of channels. A cluster has up to 48 nodes, and each may have several
/// addresses.
const CHANNELS_MAX: usize = 256;

/// A client stub on a shared channel.
pub(crate) type Stub = TristreamClient<Route>;

pub(crate) struct Connections {
    connect_timeout: Duration,
    connector: Connector,
    pub(crate) access: Option<Access>,
    directory: Arc<Mutex<Directory>>,
    links: Mutex<HashMap<String, Arc<Link>>>,
}

impl Connections {
    /// Checks the addresses (`host:port`, or a URL with `http://`). Opens no connection.
    pub(crate) fn new(
        given: Vec<String>,
        options: &Options,
        access: Option<Access>,
    ) -> Result<Self, Error> {
        let given: Vec<String> = given
            .into_iter()
            .map(|address| address.trim().trim_start_matches("http://").to_owned())
            .collect();
        if given.is_empty() {
            return Err(Error::Invalid("no node address was given".to_owned()));
        }
        for address in &given {
            if address.starts_with("https://") {
                return Err(Error::Invalid(format!(
                    "{address:?}: give the host:port of a peer port (by default 5567), without https://"
                )));
            }
            let port = address.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
            if port.is_none() || endpoint(address).is_err() {
                return Err(Error::Invalid(format!("{address:?} is not host:port")));
            }
        }
        Ok(Connections {
            connect_timeout: options.connect_timeout,
            connector: options.connector.clone().unwrap_or_else(Connector::tcp),
            access,
            directory: Arc::new(Mutex::new(Directory::new(given))),
            links: Mutex::default(),
        })
    }

    /// Updates the list of nodes, and closes the connections to those that have left.
    pub(crate) fn learn(&self, nodes: &[wire::NodeAddress]) {
        let reported = nodes.iter().filter(|node| !node.peer.is_empty()).map(|node| {
            (NodeId(node.node), Node { zone: node.az.clone(), address: node.peer.clone() })
        });
        let forgotten = self.directory.lock().learn(reported.collect());
        for address in forgotten {
            self.links.lock().remove(&address);
        }
    }

    /// The node that has replaced `node`, or else `node` itself.
    pub(crate) fn current(&self, node: NodeId) -> NodeId {
        self.directory.lock().current(node)
    }

    /// The address of the node with this id, if it is known.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        self.directory.lock().get(node).map(|node| node.address.clone())
    }

    /// A stub whose calls reach only the node with this id, if its address is known.
    pub(crate) fn node(&self, node: NodeId) -> Option<Stub> {
        self.route_to(node).map(stub)
    }

    /// Like `node`, but returns the transport.
    pub(crate) fn route_to(&self, node: NodeId) -> Option<Route> {
        self.route(&self.address_of(node)?).ok()
    }

    /// The name of a node in errors: its zone, if that is known, and its address.
    pub(crate) fn name(&self, address: &str) -> String {
        let directory = self.directory.lock();
        let known = directory.nodes.values().find(|node| node.address == address);
        match known.filter(|node| !node.zone.is_empty()) {
            Some(node) => format!("{} ({address})", node.zone),
            None => address.to_owned(),
        }
    }

    /// Like `name`, for the node with this id.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        self.address_of(node).map_or_else(|| format!("node {node}"), |address| self.name(&address))
    }

    /// All known addresses, beginning with the one that responded last.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let directory = self.directory.lock();
        let mut all = directory.all();
        let first = directory.first % all.len();
        all.rotate_left(first);
        all
    }

    /// Makes the node at `address`, which responded, the first to be asked.
    pub(crate) fn prefer(&self, address: &str) {
        let mut directory = self.directory.lock();
        if let Some(at) = directory.all().iter().position(|known| known == address) {
            directory.first = at;
        }
    }

    /// Makes the next node the first to be asked, because the current one has outdated metadata.
    pub(crate) fn prefer_another(&self) {
        let mut directory = self.directory.lock();
        directory.first = (directory.first + 1) % directory.all().len();
    }

    /// A stub for `address`. If the cluster has reported a node at that address, the stub's calls
    /// reach only that node. All stubs of an address share a connection.
    pub(crate) fn stub(&self, address: &str) -> Result<Stub, Error> {
        self.route(address).map(stub)
    }

    /// Like `stub`, but returns the transport, which suits any gRPC service.
    pub(crate) fn route(&self, address: &str) -> Result<Route, Error> {
        let aliases = self.directory.lock().aliases(address);
        let aliases = aliases.iter().map(|alias| self.link(alias)).collect::<Result<_, _>>()?;
        Ok(Route::new(self.link(address)?, aliases))
    }

    fn link(&self, address: &str) -> Result<Arc<Link>, Error> {
        let mut links = self.links.lock();
        let link = match links.get(address) {
            Some(link) => link.clone(),
            None => {
                if links.len() >= CHANNELS_MAX {
                    links.clear();
                }
                let link = Arc::new(Link {
                    address: address.to_owned(),
                    endpoint: endpoint(address)?,
                    connector: self.connector.clone(),
                    access: self.access.clone(),
                    connect_timeout: self.connect_timeout,
                    directory: self.directory.clone(),
                    opening: Mutex::default(),
                    has_worked: Default::default(),
                    last_opened: Mutex::default(),
                });
                links.insert(address.to_owned(), link.clone());
                link
            }
        };
        Ok(link)
    }
}

pub(crate) fn stub(route: Route) -> Stub {
    TristreamClient::new(route)
        .max_decoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::GRPC_MESSAGE_BYTES_MAX)
}

fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Error::Invalid(format!("{address:?} is not host:port")))?;
    Ok(endpoint
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // The HTTP/2 library counts a response that arrives for an already canceled call as an
        // error of the node. By default it closes the connection after 1,024 of these errors, so
        // that limit is removed.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections(given: &[&str]) -> Result<Connections, Error> {
        Connections::new(given.iter().map(|s| s.to_string()).collect(), &Options::default(), None)
    }

    #[test]
    fn addresses_are_checked() {
        assert!(connections(&["127.0.0.1:5567", "http://localhost:1", "[::1]:7"]).is_ok());
        let secure = connections(&["https://localhost:6567"]).err();
        assert!(secure.is_some_and(|error| error.to_string().contains("peer port")));
        for bad in [&[][..], &["localhost"], &["host:port"], &["a b:1"], &["host:70000"]] {
            assert!(matches!(connections(bad), Err(Error::Invalid(_))), "{bad:?}");
        }
    }

    #[test]
    fn a_successor_takes_the_place_of_the_node_at_its_address() {
        let connections = connections(&["a:1"]).expect("valid");
        let node = |node| wire::NodeAddress { node, peer: "b:1".to_owned(), ..Default::default() };
        // The third report comes from a node that lags.
        for id in [2, 4, 2, 5] {
            connections.learn(&[node(id)]);
            assert_eq!(connections.current(NodeId(2)), NodeId(id));
        }
        assert_eq!(connections.address_of(NodeId(4)).as_deref(), Some("b:1"));
        assert_eq!(connections.address_of(NodeId(6)), None);
    }

    #[test]
    fn nodes_learnt_are_asked_too_and_the_one_that_answered_comes_first() {
        let connections = connections(&["a:1", "b:1"]).expect("valid");
        let node = |node, peer: &str| wire::NodeAddress {
            node,
            peer: peer.to_owned(),
            ..Default::default()
        };
        connections.learn(&[node(1, "b:1"), node(2, "c:1"), node(3, "")]);
        assert_eq!(connections.addresses(), ["a:1", "b:1", "c:1"]);
        connections.prefer("c:1");
        assert_eq!(connections.addresses(), ["c:1", "a:1", "b:1"]);
        connections.prefer("unknown:1");
        assert_eq!(connections.addresses(), ["c:1", "a:1", "b:1"]);
        connections.prefer_another();
        assert_eq!(connections.addresses(), ["a:1", "b:1", "c:1"]);
    }

    #[test]
    fn a_removed_node_is_forgotten_unless_its_address_was_given() {
        let connections = connections(&["n1:1"]).expect("valid");
        let node =
            |node| wire::NodeAddress { node, peer: format!("n{node}:1"), ..Default::default() };
        connections.learn(&Vec::from_iter((1..=48).map(node)));
        assert!((1..=48).all(|id| connections.node(NodeId(id)).is_some()));
        connections.learn(&[]);
        assert_eq!((connections.addresses().len(), connections.links.lock().len()), (48, 48));
        connections.learn(&[2, 3, 4].map(node));
        assert_eq!(connections.addresses(), ["n1:1", "n2:1", "n3:1", "n4:1"]);
        assert_eq!((connections.address_of(NodeId(5)), connections.links.lock().len()), (None, 4));
    }
}
