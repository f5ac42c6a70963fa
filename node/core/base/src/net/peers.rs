//! gRPC channels to the other nodes, which connect on first use and stay open.
//!
//! Invariants: each peer has four connections, so that heartbeats, live entries, forwarded requests
//! and a backlog never wait for each other. All of them take the same route, which is either direct
//! or through one other node, and they close when it changes. Must not know the services that run
//! over them, nor when a route should change.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;

use super::dialer::{Addressee, Dialer, Probe};
use super::moving::{Moving, Waits};
use super::relay::TunnelNet;
use super::{Caller, Net, Stream, caller};
use crate::members::{Member, Members, PerPeer, Roster};
use crate::witness::Witness;

/// After this long without data, a channel pings the peer. It closes the connection when no byte
/// moves within the timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a ping may wait behind large messages, as long as bytes move.
const PING_TIMEOUT: Duration = Duration::from_secs(30);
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
    cluster_version_max: u32,
    channels: Arc<PerPeer<Lanes>>,
}

/// The connections to one peer, by their numbers on the wire.
const CONTROL: usize = 0;
const BULK: usize = 1;
const REQUESTS: usize = 2;
/// Relays do not know this number, so they are asked for `BULK`.
const BACKLOG: usize = 3;
const LANES: usize = 4;
const WINDOW_BYTES: [u32; LANES] =
    [1 << 20, BULK_WINDOW_BYTES, BULK_WINDOW_BYTES, BULK_WINDOW_BYTES];

struct Lanes {
    endpoint: Endpoint,
    direct: Arc<Dialer>,
    route: watch::Sender<Route>,
    channels: [Channel; LANES],
    waits: [Arc<Mutex<Waits>>; LANES],
}

/// How the connections to one peer are opened.
struct Route {
    via: Option<NodeId>,
    dialers: [Arc<Dialer>; LANES],
}

impl Route {
    fn direct(dialer: &Arc<Dialer>) -> Route {
        Route { via: None, dialers: std::array::from_fn(|_| dialer.clone()) }
    }
}

impl Peers {
    /// Channels to the other `members`, for a node that remembers nothing of them, and accepts
    /// any release.
    pub fn new(net: &Arc<dyn Net>, members: &Members) -> anyhow::Result<Peers> {
        Peers::following(net, Roster::new(members.clone()), Witness::default(), 0)
    }

    /// Channels to all other nodes of `roster`, also to later ones. They connect when they are
    /// first used, and only to a release that can run beside one with `cluster_version_max`.
    pub fn following(
        net: &Arc<dyn Net>,
        roster: Roster,
        witness: Witness,
        cluster_version_max: u32,
    ) -> anyhow::Result<Peers> {
        let members = roster.now();
        // The metadata leader checks the address of a later node before it admits the node.
        members.others().try_for_each(|member| endpoint(&member.peer).map(drop))?;
        let zone = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();
        let of_lanes = (net.clone(), roster.clone(), witness.clone());
        let channels = PerPeer::new(&roster, move |member: &Member| {
            let (net, roster, witness) = of_lanes.clone();
            net.introduce(&member.peer, &member.az);
            let az = member.az.clone();
            let addressee =
                Addressee { node: member.node, az, roster, witness, cluster_version_max };
            let direct = Arc::new(Dialer::new(&net, &member.peer, Some(addressee)));
            let endpoint = peer_endpoint(&zone, Some(members.me), &member.peer).ok()?;
            let route = watch::Sender::new(Route::direct(&direct));
            let waits: [Arc<Mutex<Waits>>; LANES] = Default::default();
            let channels = std::array::from_fn(|lane| {
                let endpoint = endpoint.clone().initial_stream_window_size(WINDOW_BYTES[lane]);
                connect_lazily(route.subscribe(), lane, endpoint, waits[lane].clone())
            });
            Some(Lanes { endpoint, direct, route, channels, waits })
        });
        Ok(Peers {
            net: net.clone(),
            roster,
            witness,
            cluster_version_max,
            channels: Arc::new(channels),
        })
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
        lanes.direct.is_refused().await
    }

    /// Why the node at this peer's address was not accepted at the last attempt to connect, if it
    /// was not.
    pub fn mismatch(&self, node: NodeId) -> Option<super::Mismatch> {
        self.channels.get(node)?.direct.mismatch()
    }

    /// For heartbeats and votes.
    pub fn control(&self, node: NodeId) -> Option<Channel> {
        self.lane(node, CONTROL)
    }

    /// For replication.
    pub fn bulk(&self, node: NodeId) -> Option<Channel> {
        self.lane(node, BULK)
    }

    /// For committed entries that the node has missed.
    pub fn backlog(&self, node: NodeId) -> Option<Channel> {
        self.lane(node, BACKLOG)
    }

    /// The longest time since the last call for which data to `node` has waited for progress.
    pub fn take_longest_wait(&self, node: NodeId) -> Duration {
        let lanes = self.channels.get(node);
        let now = Instant::now();
        let waits = lanes.into_iter().flat_map(|lanes| &lanes.waits[BULK..]);
        waits.map(|it| it.lock().take_longest(now)).max().unwrap_or_default()
    }

    /// Whether live entries or forwarded requests to `node` have queued behind a full socket since
    /// the last call. The entries of replicas that catch up or move do not count.
    pub fn take_was_queued(&self, node: NodeId) -> bool {
        let Some(lanes) = self.channels.get(node) else { return false };
        let has_entries = lanes.waits[BULK].lock().take_was_blocked();
        let has_requests = lanes.waits[REQUESTS].lock().take_was_blocked();
        has_entries || has_requests
    }

    /// The bytes that have arrived on the direct link from `node`.
    pub fn received_bytes(&self, node: NodeId) -> u64 {
        self.channels.get(node).map_or(0, |lanes| lanes.direct.received.load(Ordering::Relaxed))
    }

    /// Counts the bytes of an accepted connection for the node that has this user `agent`.
    pub fn count_bytes_of(&self, caller: &Caller, agent: &str) {
        let total =
            || Some(self.channels.get(caller::node_of_agent(agent)?)?.direct.received.clone());
        caller.meter.iter().for_each(|meter| meter.attach(total));
    }

    /// For forwarded requests.
    pub fn requests(&self, node: NodeId) -> Option<Channel> {
        self.lane(node, REQUESTS)
    }

    pub(super) fn lane(&self, node: NodeId, lane: usize) -> Option<Channel> {
        self.channels.get(node)?.channels.get(lane).cloned()
    }

    /// The node that relays the connections to `node`. `None` while they are direct.
    pub(crate) fn relay_to(&self, node: NodeId) -> Option<NodeId> {
        self.channels.get(node)?.route.borrow().via
    }

    /// Tests whether a new connection reaches `node`, either directly or `via` a relay.
    #[boxed]
    pub async fn test_route(&self, node: NodeId, via: Option<NodeId>) -> io::Result<()> {
        let found = self.channels.get(node).zip(self.route(node, via));
        let (lanes, route) = found.ok_or_else(|| io::Error::other("it is not a member"))?;
        route.dialers[CONTROL].dial(&lanes.endpoint).await.map(drop)
    }

    /// Like [`Peers::test_route`], for a connection that then carries large messages.
    #[boxed]
    pub async fn open_probe(&self, node: NodeId, via: Option<NodeId>) -> io::Result<Probe> {
        let found = self.channels.get(node).zip(self.route(node, via));
        let (lanes, route) = found.ok_or_else(|| io::Error::other("it is not a member"))?;
        Ok(Probe::new(route.dialers[BULK].dial(&lanes.endpoint).await?, &lanes.endpoint))
    }

    /// Makes the connections to `node` direct, or lets them go `via` a relay. Calls that are under
    /// way on another route fail.
    pub fn set_route(&self, node: NodeId, via: Option<NodeId>) {
        if self.relay_to(node) != via
            && let Some((lanes, route)) = self.channels.get(node).zip(self.route(node, via))
        {
            lanes.route.send_replace(route);
        }
    }

    /// A relayed connection passes the same checks as a direct one, and its TLS ends at `node`.
    fn route(&self, node: NodeId, via: Option<NodeId>) -> Option<Route> {
        let Some(relay) = via else { return Some(Route::direct(&self.channels.get(node)?.direct)) };
        let members = self.roster.now();
        let relay = self.channels.get(relay)?;
        let member = members.get(node)?;
        let dialers = std::array::from_fn(|lane| {
            let channel = relay.channels[lane].clone();
            let lane = if lane == BACKLOG { BULK } else { lane };
            let net: Arc<dyn Net> =
                Arc::new(TunnelNet { channel, to: node, lane, trust: self.net.trust() });
            let roster = self.roster.clone();
            let witness = self.witness.clone();
            let az = member.az.clone();
            let cluster_version_max = self.cluster_version_max;
            let addressee = Addressee { node, az, roster, witness, cluster_version_max };
            Arc::new(Dialer::new(&net, &member.peer, Some(addressee)))
        });
        Some(Route { via, dialers })
    }
}

/// A lazy channel to `address` over `net`. Each call has its own window of `window_bytes`.
pub fn channel(net: &Arc<dyn Net>, address: &str, window_bytes: u32) -> anyhow::Result<Channel> {
    Ok(lazy(&Arc::new(Dialer::new(net, address, None)), &endpoint(address)?, window_bytes))
}

/// Opens channels to a peer's address before the cluster is founded. The caller must check which
/// node responds.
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
    Ok(PeerChannel { dialer, endpoint: peer_endpoint(zone, None, address)?, window_bytes })
}

fn peer_endpoint(zone: &str, me: Option<NodeId>, address: &str) -> anyhow::Result<Endpoint> {
    let endpoint = endpoint(address)?;
    // Left out if the AZ's name is not valid in a header.
    Ok(endpoint.clone().user_agent(caller::agent(zone, me)).unwrap_or(endpoint))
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

/// A channel that always connects with `dialer`.
fn lazy(dialer: &Arc<Dialer>, endpoint: &Endpoint, window_bytes: u32) -> Channel {
    let route = watch::channel(Route::direct(dialer)).1;
    let endpoint = endpoint.clone().initial_stream_window_size(window_bytes);
    connect_lazily(route, CONTROL, endpoint, Arc::default())
}

/// The channel of one lane, which follows `route`.
fn connect_lazily(
    route: watch::Receiver<Route>,
    lane: usize,
    endpoint: Endpoint,
    waits: Arc<Mutex<Waits>>,
) -> Channel {
    let settings = Arc::new(endpoint.clone());
    // Timed by the dialer and not by the endpoint, so that tonic reports every failure as the
    // `ConnectError` that it is: callers must be able to tell that nothing was sent.
    let connector = tower::service_fn(move |_| {
        let route = route.clone();
        let settings = settings.clone();
        let waits = waits.clone();
        async move {
            let stream = dial(route, lane, &settings).await?;
            let moving = Moving::new(stream, KEEP_ALIVE_INTERVAL, KEEP_ALIVE_TIMEOUT);
            io::Result::Ok(TokioIo::new(Stream::new(moving.reporting_to(waits))))
        }
    });
    endpoint.keep_alive_timeout(PING_TIMEOUT).connect_with_connector_lazy(connector)
}

/// A connection on the newest route, which closes when that route changes.
async fn dial(
    mut route: watch::Receiver<Route>,
    lane: usize,
    endpoint: &Endpoint,
) -> io::Result<Stream> {
    let stream = loop {
        let dialer = route.borrow_and_update().dialers[lane].clone();
        tokio::select! {
            biased;
            Ok(()) = route.changed() => {}
            stream = dialer.dial(endpoint) => break stream?,
        }
    };
    Ok(stream.until(Box::pin(async move {
        if route.changed().await.is_err() {
            std::future::pending().await
        }
    })))
}
