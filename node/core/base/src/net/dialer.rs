//! Opens connections to one peer, and checks that they have reached it.
//!
//! Addresses are reused, so a name may lead to another node or another cluster for a while. Each
//! connection is therefore opened together with a second one to the same IP address, which asks who
//! listens there. Invariant: no request is sent on a connection to the wrong node, and the next
//! attempt resolves the name again. Nor is one sent if either node has lost memory (`witness`).
//! Must not know what connections carry.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{ready, select_ok};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::transport::{Channel, Endpoint};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::name::Name;
use super::repeated::Repeated;
use super::{Net, Stream, older_release, peer_authentication};
use crate::members::Roster;
use crate::trust::{Posture, Stage, Trust};
use crate::witness::Witness;

/// A connection must open within this time, not counting the lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The peer must identify itself within this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The node that a connection must reach.
pub(super) struct Addressee {
    pub(super) node: NodeId,
    pub(super) az: String,
    pub(super) roster: Roster,
    pub(super) witness: Witness,
    /// The newest cluster version that this node speaks.
    pub(super) cluster_version_max: u32,
}

/// Why the node at a peer's address was not accepted as that peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// It is another node, which the text describes.
    Node(String),
    /// It has another cluster secret, or only one of the two nodes has one.
    Secret,
    /// Its release is too old to run beside this one.
    OlderRelease,
}

/// The error of a connection that was dropped for a mismatch.
#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Dropped(Mismatch, String);

/// Connects to one `host:port`.
pub(super) struct Dialer {
    name: Name,
    /// `None` accepts any node.
    addressee: Option<Addressee>,
    mismatches: Mutex<Repeated>,
    last_mismatch: Mutex<Option<Mismatch>>,
    trust: Trust,
    /// The bytes that its connections have received.
    pub(super) received: Arc<AtomicU64>,
}

impl Dialer {
    pub(super) fn new(net: &Arc<dyn Net>, address: &str, addressee: Option<Addressee>) -> Dialer {
        Dialer {
            name: Name::new(net, address),
            addressee,
            mismatches: Mutex::default(),
            last_mismatch: Mutex::default(),
            trust: net.trust(),
            received: Arc::default(),
        }
    }

    /// A new connection, on which nothing was sent. The probe uses the settings of `endpoint`.
    pub(super) async fn dial(&self, endpoint: &Endpoint) -> io::Result<Stream> {
        let dialed = self.dial_any(endpoint).await;
        let dropped = dialed.as_ref().err().and_then(|it| it.get_ref()?.downcast_ref::<Dropped>());
        *self.last_mismatch.lock() = dropped.map(|it| it.0.clone());
        let mut stream = dialed?;
        stream.meter.get_or_insert_default().attach(|| Some(self.received.clone()));
        Ok(stream)
    }

    /// The mismatch that the last attempt to connect has found, if any.
    pub(super) fn mismatch(&self) -> Option<Mismatch> {
        self.last_mismatch.lock().clone()
    }

    async fn dial_any(&self, endpoint: &Endpoint) -> io::Result<Stream> {
        self.addressee.as_ref().map_or(Ok(()), Addressee::check_not_replaced)?;
        let addresses = self.name.addresses().await?;
        let attempts = addresses.iter().map(|address| self.dial_at(address, endpoint).boxed());
        Ok(self.name.unless_gone(select_ok(attempts)).await?.0)
    }

    /// Whether connecting fails at once: refused, no route, no such name. A timeout does not
    /// count, since the network may be cut.
    pub(super) async fn is_refused(&self) -> bool {
        match self.name.addresses().await {
            Ok(addresses) => {
                let attempt = self.name.unless_gone(self.name.connect_any(&addresses));
                matches!(timeout(CONNECT_TIMEOUT, attempt).await, Ok(Err(_)))
            }
            Err(error) => error.kind() != io::ErrorKind::TimedOut,
        }
    }

    /// Connects over TLS if this node has the secret. Until all nodes do, it may fall back to a
    /// clear connection.
    async fn connect(&self, address: &str) -> io::Result<Stream> {
        let connect = || async { timeout(CONNECT_TIMEOUT, self.name.connect(address)).await? };
        let mut stream = connect().await?;
        let Posture { stage, held, .. } = self.trust.now();
        if let Some(held) = held {
            let zone = self.addressee.as_ref().map(|addressee| addressee.az.as_str());
            let secured = Box::pin(timeout(
                PROBE_TIMEOUT,
                peer_authentication::connect(stream, zone, &self.trust, &held),
            ))
            .await;
            match secured? {
                Err(_) if stage == Stage::Open => stream = connect().await?,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    return Err(self.stranger(&error));
                }
                secured => return secured,
            }
        }
        Ok(stream.until(self.trust.when(|posture| posture.stage != Stage::Open)))
    }

    fn stranger(&self, error: &io::Error) -> io::Error {
        let why = format!(
            "{} has another cluster secret or none, or is of another zone ({error})",
            self.name.as_str()
        );
        if let Some(times) = self.mismatches.lock().again(Instant::now()) {
            tracing::warn!(times, "{why}: dropped the connection");
        }
        io::Error::other(Dropped(Mismatch::Secret, why))
    }

    async fn dial_at(&self, address: &str, endpoint: &Endpoint) -> io::Result<Stream> {
        let connect = || self.connect(address);
        let Some(addressee) = &self.addressee else { return connect().await };
        let (stream, second) = futures::try_join!(connect(), connect())?;
        let found =
            match timeout(PROBE_TIMEOUT, client(second, endpoint).probe(addressee.request()))
                .await?
            {
                Ok(found) => found.into_inner(),
                Err(status) if status.source().is_some() => return Err(io::Error::other(status)),
                Err(status) if status.code() == tonic::Code::Unauthenticated => {
                    return Err(io::Error::other(Dropped(
                        Mismatch::Secret,
                        status.message().into(),
                    )));
                }
                Err(status) => return Err(io::Error::other(status.message())),
            };
        let Some(stranger) = addressee.mismatch(&found) else {
            self.check_release(addressee, &found)?;
            return addressee.check(&found).map(|()| stream);
        };

        // Docker gives the address of a container that has ended to the next one that starts.
        let name = self.name.as_str();
        if !self.name.confirms(address).await {
            let why = format!("the last known address of {name} leads to {stranger}");
            return Err(io::Error::new(io::ErrorKind::NotFound, why));
        }

        let why = format!("{name} leads to {stranger}");
        if let Some(times) = self.mismatches.lock().again(Instant::now()) {
            tracing::warn!(
                peer = addressee.az,
                address,
                times,
                "{why}: dropped the connection. If this lasts, correct the DNS record or `nodes`"
            );
        }
        Err(io::Error::other(Dropped(Mismatch::Node(stranger), why)))
    }

    fn check_release(&self, addressee: &Addressee, found: &wire::ProbeResponse) -> io::Result<()> {
        let own = addressee.cluster_version_max;
        if !older_release::by_cluster_version(found.cluster_version_max, own) {
            return Ok(());
        }

        let why = older_release::advice(&addressee.roster.now().name_of(addressee.node));
        if let Some(times) = self.mismatches.lock().again(Instant::now()) {
            tracing::warn!(times, "{why}");
        }
        Err(io::Error::other(Dropped(Mismatch::OlderRelease, why)))
    }
}

impl Addressee {
    fn request(&self) -> wire::ProbeRequest {
        let members = self.roster.now();
        wire::ProbeRequest {
            az: String::new(),
            cluster: members.cluster.clone(),
            node: members.me.0,
            start: self.witness.start(),
            to: self.node.0,
            remembered: self.witness.remembered(self.node),
            ..Default::default()
        }
    }

    /// Describes the node that responded, if it is of another cluster or zone.
    fn mismatch(&self, found: &wire::ProbeResponse) -> Option<String> {
        if !found.cluster.is_empty() && found.cluster != self.roster.now().cluster {
            return Some(format!("{} of another cluster, {}", found.az, found.cluster));
        }
        (found.az != self.az).then(|| format!("{} instead", found.az))
    }

    /// Learns from the response of a node in the right zone, and decides whether the connection may
    /// be used.
    fn check(&self, found: &wire::ProbeResponse) -> io::Result<()> {
        if found.cluster.is_empty() {
            // It may yet join another cluster.
            return Err(io::Error::other("it has not joined a cluster yet"));
        }
        // This node may have missed an admission, and need the successor's vote before it can catch
        // up.
        self.roster.learn_from(found);
        self.check_not_replaced()?;
        let why = if self.witness.hear(found).is_err() {
            "this node is stopping"
        } else if found.node != self.node.0 && !planted!(AddresseeUnchecked) {
            "another node of its zone, or one that was replaced, responds at its address"
        } else if found.is_opening {
            "it has not opened its log yet"
        } else {
            return Ok(());
        };
        Err(io::Error::other(why))
    }

    fn check_not_replaced(&self) -> io::Result<()> {
        if self.roster.now().is_gone(self.node) && !planted!(AddresseeUnchecked) {
            Err(io::Error::other(format!("node {} was replaced or removed", self.node)))
        } else {
            Ok(())
        }
    }
}

/// A client that has only this connection.
fn client(stream: Stream, endpoint: &Endpoint) -> PeerClient<Channel> {
    let mut stream = Some(TokioIo::new(stream));
    let once = move |_| ready(stream.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)));
    PeerClient::new(endpoint.connect_with_connector_lazy(tower::service_fn(once)))
}

/// A connection that only measures its route. Dropping it discards what it has yet to write.
pub struct Probe {
    client: PeerClient<Channel>,
    _end: DropGuard,
}

impl Probe {
    pub(super) fn new(stream: Stream, endpoint: &Endpoint) -> Probe {
        let end = CancellationToken::new();
        let stream = stream.until(Box::pin(end.clone().cancelled_owned()));
        Probe { client: client(stream, endpoint), _end: end.drop_guard() }
    }

    /// Times so many bytes to the peer, or from it.
    #[boxed]
    pub async fn carry(&self, is_upload: bool, bytes: u64) -> io::Result<Duration> {
        let (up, down) = if is_upload { (bytes, 0) } else { (0, bytes) };
        let begun = Instant::now();
        let padding = vec![0; up as usize].into();
        let response_padding = Some(down as u32);
        let request = wire::ProbeRequest { padding, response_padding, ..Default::default() };
        self.client.clone().probe(request).await.map_err(io::Error::other)?;
        Ok(begun.elapsed())
    }
}
