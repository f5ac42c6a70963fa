//! TLS on the peer port, between nodes and for native clients.
//!
//! Invariants: a connection counts as a node's only if it presented a certificate from the cluster
//! secret. A connection is closed as soon as the node would no longer accept or open it in the same
//! way. Must not know what it carries.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tristream_boxed::boxed;
use tristream_security::authority::{self, NodeTls};
use tristream_security::{SECRET_BYTES, Secret};

use super::caller::Transport;
use super::wrong_port::TLS_HANDSHAKE;
use super::{Listener, Net, Protocol, Signpost, Stream};
use crate::entropy::Entropy;
use crate::trust::{Held, Posture, Stage, Trust};

/// The type, version and length of a TLS record.
const RECORD_HEAD_BYTES: usize = 5;
/// How long the rest of the first record may take.
const RECORD_TIME: Duration = Duration::from_millis(800);

/// A network whose connections to peers follow a [`Trust`].
pub struct SecuredNet(pub Arc<dyn Net>, pub Trust);

impl Net for SecuredNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.0.bind(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.0.connect(addr)
    }

    fn introduce(&self, addr: &str, zone: &str) {
        self.0.introduce(addr, zone);
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.0.resolve(addr)
    }

    fn connect_resolved<'a>(
        &'a self,
        addr: &'a str,
        resolved: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        self.0.connect_resolved(addr, resolved)
    }

    fn descriptors_max(&self) -> usize {
        self.0.descriptors_max()
    }

    fn trust(&self) -> Trust {
        self.1.clone()
    }
}

/// Starts TLS on a connection to the node in `zone`, or to any node of the cluster.
pub(super) async fn connect(
    stream: Stream,
    zone: Option<&str>,
    trust: &Trust,
    held: &Held,
) -> io::Result<Stream> {
    let name = authority::server_name(zone).map_err(io::Error::other)?;
    let stream = TlsConnector::from(held.tls.client.clone()).connect(name, stream).await?;
    Ok(Stream::new(stream).until(retirement(trust, held)))
}

/// Greets the connections of the peer port.
pub struct Greeter {
    /// The stage and the secrets.
    pub trust: Trust,
    /// Directs clients that use the wrong port.
    pub signpost: Arc<Signpost>,
    /// For the certificate of a node without a secret.
    pub entropy: Arc<dyn Entropy>,
}

impl Greeter {
    /// The connection, once it has shown its protocol and completed the TLS handshake, if any.
    #[boxed]
    pub async fn greet(&self, mut stream: Stream, from: SocketAddr) -> Option<Stream> {
        stream.caller.from = Some(from.ip());
        let wants_tls = wants_tls(&mut stream).await.ok()?;
        let posture = self.trust.now();
        // A later connection stays open, so that its calls can be told why they are refused.
        let was_enforced = posture.stage == Stage::Enforced;
        let enforcement = self.trust.when(move |now| !was_enforced && now.stage == Stage::Enforced);
        if !wants_tls {
            return Some(
                self.signpost.check(stream, Protocol::Grpc, from).await?.until(enforcement),
            );
        }

        let tls =
            posture.held.as_ref().map(|held| held.tls.clone()).or_else(|| self.throwaway())?;
        let mut caller = stream.caller.clone();
        let accepted = TlsAcceptor::from(tls.server).accept(stream).await;
        let stream = accepted
            .inspect_err(|error| tracing::debug!(%error, %from, "TLS handshake failed"))
            .ok()?;
        let is_node = stream.get_ref().1.peer_certificates().is_some();
        caller.transport = if is_node { Transport::Node } else { Transport::Tls };
        let stream = Stream::from_caller(stream, caller);
        Some(match &posture.held {
            Some(held) if is_node => stream.until(retirement(&self.trust, held)),
            Some(_) => stream,
            None => stream.until(enforcement),
        })
    }

    /// Lets `tristream secure` bring the first secret without showing it to those who only listen.
    fn throwaway(&self) -> Option<NodeTls> {
        let mut random = [0; SECRET_BYTES];
        self.entropy.fill(&mut random);
        NodeTls::new(&Secret::new(random).into(), "").ok()
    }
}

/// Whether a connection begins with a TLS handshake that names the cluster. Any other handshake
/// comes from a client of the Kinesis API that has the wrong port. No byte is lost.
async fn wants_tls(stream: &mut Stream) -> io::Result<bool> {
    let mut read = Vec::with_capacity(1_024);
    let is_incomplete = |read: &[u8]| match read {
        [TLS_HANDSHAKE, _, _, high, low, ..] => {
            read.len() < RECORD_HEAD_BYTES + usize::from(u16::from_be_bytes([*high, *low]))
        }
        _ => read.first() == Some(&TLS_HANDSHAKE),
    };
    stream.read_buf(&mut read).await?;
    let rest = async {
        while is_incomplete(&read) && stream.read_buf(&mut read).await? > 0 {}
        io::Result::Ok(())
    };
    timeout(RECORD_TIME, rest).await.unwrap_or(Ok(()))?;
    let domain = authority::DOMAIN.as_bytes();
    let is_ours =
        read.first() == Some(&TLS_HANDSHAKE) && read.windows(domain.len()).any(|it| it == domain);
    stream.unread = read;
    Ok(is_ours)
}

/// Resolves when one of these secrets is no longer trusted.
fn retirement(trust: &Trust, held: &Held) -> BoxFuture<'static, ()> {
    let then = held.secrets.clone();
    trust.when(move |now: &Posture| {
        then.all().iter().any(|secret| now.secrets().is_none_or(|it| it.get(secret.id()).is_none()))
    })
}

/// The secure connection within `stream`, with the certificate of this node's peer port. `None` if
/// the node has no secret, or the handshake fails.
pub async fn accept_as_node(trust: &Trust, stream: Stream) -> Option<Stream> {
    let settings = trust.now().held?.tls.server.clone();
    let accepted = TlsAcceptor::from(settings).accept(stream).await;
    accepted
        .inspect_err(|error| tracing::debug!(%error, "TLS handshake failed"))
        .ok()
        .map(Stream::new)
}

/// Starts TLS on a connection to a port that uses [`accept_as_node`], at a node in `zone`.
pub async fn connect_to_node(trust: &Trust, stream: Stream, zone: &str) -> io::Result<Stream> {
    let held = trust.now().held.ok_or_else(|| io::Error::other("this node has no secret"))?;
    connect(stream, Some(zone), trust, &held).await
}
