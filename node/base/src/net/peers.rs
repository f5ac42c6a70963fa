//! gRPC channels to the other nodes, which connect on first use and stay open.
//!
//! Invariant: each peer has three connections, so that replication never delays heartbeats, and
//! neither waits for forwarded requests. Must not know the services that run over them.

use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tonic::transport::{Channel, Endpoint};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;

use super::dialer::{Addressee, Dialer};
use super::{Net, caller};
use crate::members::{Member, Members, PerPeer, Roster};
use crate::witness::Witness;

/// After this long without data, a channel pings the peer. It closes the connection when no answer
/// comes within the timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// HTTP/2 window of a stream of replication: a few messages in flight.
pub const BULK_WINDOW_BYTES: u32 = 16 << 20;
/// HTTP/2 window of a connection: the largest that there is. Else streams that nobody reads for a
/// while would use it up, and everything else on the connection would wait for them.
pub const CONNECTION_WINDOW_BYTES: u32 = i32::MAX.unsigned_abs();

/// Channels to every other node.
#[derive(Clone)]
pub struct Peers {
    net: Arc<dyn Net>,
    roster: Roster,
    witness: Witness,
    channels: Arc<PerPeer<Lanes>>,
}

struct Lanes {
    dialer: Arc<Dialer>,
    control: Channel,
    bulk: Channel,
    requests: Channel,
}

impl Peers {
    /// Channels to the other `members`, for a node that remembers nothing of them.
    pub fn new(net: &Arc<dyn Net>, members: &Members) -> anyhow::Result<Peers> {
        Peers::following(net, Roster::new(members.clone()), Witness::default())
    }

    /// Channels to all other nodes of `roster`, also to later ones. They connect when they are first used.
    pub fn following(
        net: &Arc<dyn Net>,
        roster: Roster,
        witness: Witness,
    ) -> anyhow::Result<Peers> {
        let members = roster.now();
        // The metadata leader checks the address of a later node before it admits the node.
        members.others().try_for_each(|member| endpoint(&member.peer).map(drop))?;
        let zone = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();
        let of_lanes = (net.clone(), roster.clone(), witness.clone());
        let channels = PerPeer::new(&roster, move |member: &Member| {
            let (net, roster, witness) = of_lanes.clone();
            net.introduce(&member.peer, &member.az);
            let addressee = Addressee { node: member.node, az: member.az.clone(), roster, witness };
            let dialer = Arc::new(Dialer::new(&net, &member.peer, Some(addressee)));
            let endpoint = peer_endpoint(&zone, &member.peer).ok()?;
            Some(Lanes {
                control: lazy(&dialer, &endpoint, 1 << 20),
                bulk: lazy(&dialer, &endpoint, BULK_WINDOW_BYTES),
                requests: lazy(&dialer, &endpoint, BULK_WINDOW_BYTES),
                dialer,
            })
        });
        Ok(Peers { net: net.clone(), roster, witness, channels: Arc::new(channels) })
    }

    /// The nodes of the cluster.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// What this node remembers of them.
    pub fn witness(&self) -> &Witness {
        &self.witness
    }

    /// A channel to whichever node listens at the address of `member`.
    pub fn at_address_of(&self, member: &Member) -> anyhow::Result<Channel> {
        let members = self.roster.now();
        let zone = members.get(members.me).map_or("", |me| me.az.as_str());
        Ok(peer_channel(&self.net, zone, &member.peer, 1 << 16)?.open())
    }

    /// Whether connecting to the node fails at once: refused, no route, no such name. A timeout
    /// does not count, since the network may be cut.
    #[boxed]
    pub async fn refuses_connections(&self, node: NodeId) -> bool {
        let Some(lanes) = self.channels.get(node) else { return false };
        lanes.dialer.is_refused().await
    }

    /// For heartbeats and votes.
    pub fn control(&self, node: NodeId) -> Option<Channel> {
        self.channels.get(node).map(|lanes| lanes.control.clone())
    }

    /// For replication.
    pub fn bulk(&self, node: NodeId) -> Option<Channel> {
        self.channels.get(node).map(|lanes| lanes.bulk.clone())
    }

    /// For forwarded requests.
    pub fn requests(&self, node: NodeId) -> Option<Channel> {
        self.channels.get(node).map(|lanes| lanes.requests.clone())
    }
}

/// A lazy channel to `address` over `net`. Each call has its own window of `window_bytes`.
pub fn channel(net: &Arc<dyn Net>, address: &str, window_bytes: u32) -> anyhow::Result<Channel> {
    Ok(lazy(&Arc::new(Dialer::new(net, address, None)), &endpoint(address)?, window_bytes))
}

/// The way to a peer before the cluster is founded, when the caller must check who responds.
pub struct PeerChannel {
    dialer: Arc<Dialer>,
    endpoint: Endpoint,
    window_bytes: u32,
}

impl PeerChannel {
    /// A lazy channel with a connection of its own, for which the name is resolved again.
    pub fn open(&self) -> Channel {
        lazy(&self.dialer, &self.endpoint, self.window_bytes)
    }
}

/// The way to whichever node listens at `address`. Its channels name this node's AZ, `zone`.
pub fn peer_channel(
    net: &Arc<dyn Net>,
    zone: &str,
    address: &str,
    window_bytes: u32,
) -> anyhow::Result<PeerChannel> {
    let dialer = Arc::new(Dialer::new(net, address, None));
    Ok(PeerChannel { dialer, endpoint: peer_endpoint(zone, address)?, window_bytes })
}

fn peer_endpoint(zone: &str, address: &str) -> anyhow::Result<Endpoint> {
    let endpoint = endpoint(address)?;
    // Left out if the AZ's name is not valid in a header.
    Ok(endpoint.clone().user_agent(caller::agent(zone)).unwrap_or(endpoint))
}

fn endpoint(address: &str) -> anyhow::Result<Endpoint> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // A response that crosses the cancellation of its call counts as an error of the peer. By
        // default the 1,025th closes the connection.
        .http2_max_local_error_reset_streams(None)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

fn lazy(dialer: &Arc<Dialer>, endpoint: &Endpoint, window_bytes: u32) -> Channel {
    let endpoint = Arc::new(endpoint.clone().initial_stream_window_size(window_bytes));
    let (dialer, settings) = (dialer.clone(), endpoint.clone());
    // Timed by the dialer and not by the endpoint, so that tonic reports every failure as the
    // `ConnectError` that it is: callers must be able to tell that nothing was sent.
    let connector = tower::service_fn(move |_| {
        let (dialer, settings) = (dialer.clone(), settings.clone());
        async move { dialer.dial(&settings).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector_lazy(connector)
}
