//! The connection to one address, which is used only after the node there has identified itself.
//!
//! Invariants: no call is sent to a node that the `Directory` rejects; that connection is dropped,
//! and the next call resolves the name again. Opening continues in the background when a call stops
//! waiting, so even a slow DNS lookup completes. Every failure here is a `ConnectError`, since the
//! call was not sent, except when the node denies the *probe* (the request that asks for its
//! identity). Must not know what the calls are.
//!
//! A node's advertised address may be unreachable, as `az-a:5567` is from the host of a compose
//! cluster. Until that address has worked once, calls for it may use an *alias*: a given address at
//! which the same node has identified itself. The advertised address takes precedence, because a
//! given one may be a load balancer.

use std::error::Error as _;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Shared, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, timeout};
use tonic::body::Body;
use tonic::codegen::StdError;
use tonic::codegen::http::{Request, Response};
use tonic::transport::Endpoint;
use tonic::{ConnectError, Status};
use tower::Service;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::directory::{Directory, Identity};
use crate::access::{Access, NodeChannel};
use crate::connector::{Connection, Connector};
use crate::error::Untrusted;
use crate::error::{Error, root_cause};

/// The time limit for the TLS handshake, and again for the probe. A longer connect timeout takes
/// its place.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an advertised address is tried while an alias is in use.
const ADVERTISED_RETRY: Duration = Duration::from_secs(30);

type Opening = Shared<BoxFuture<'static, Result<Arc<Session>, Failure>>>;

/// Why a connection cannot be used.
#[derive(Clone)]
pub(super) enum Failure {
    Unreachable(String),
    /// The client refused the node's certificate.
    Untrusted(String),
    /// The node refused the probe because of the client's key.
    Denied(Status),
}

/// Opens and holds the connection to one `host:port`.
pub(super) struct Link {
    pub(super) address: String,
    pub(super) endpoint: Endpoint,
    pub(super) connector: Connector,
    pub(super) access: Option<Access>,
    pub(super) connect_timeout: Duration,
    pub(super) directory: Arc<Mutex<Directory>>,
    /// The newest attempt to connect, or its result.
    pub(super) opening: Mutex<Option<Opening>>,
    /// When that attempt began.
    pub(super) last_opened: Mutex<Option<Instant>>,
    /// Whether the address has ever led to the right node.
    pub(super) has_worked: AtomicBool,
}

/// One connection.
pub(super) struct Session {
    channel: NodeChannel,
    /// What the node said about itself.
    identity: Identity,
    is_closed: Arc<AtomicBool>,
}

/// The transport of a gRPC stub, which sends each call over a link.
#[derive(Clone)]
pub(crate) struct Route {
    link: Arc<Link>,
    /// The links that may lead to the same node.
    aliases: Vec<Arc<Link>>,
    was_sent: Option<Arc<AtomicBool>>,
}

impl Route {
    pub(super) fn new(link: Arc<Link>, aliases: Vec<Arc<Link>>) -> Route {
        Route { link, aliases, was_sent: None }
    }

    /// Also returns a function that tells whether a call over this route has been handed to a
    /// connection.
    pub(crate) fn tracked(self) -> (Route, impl Fn() -> bool) {
        let flag = Arc::new(AtomicBool::new(false));
        (Route { was_sent: Some(flag.clone()), ..self }, move || flag.load(Ordering::Relaxed))
    }
}

impl Service<Request<Body>> for Route {
    type Response = Response<Body>;
    type Error = StdError;
    type Future = BoxFuture<'static, Result<Response<Body>, StdError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let Route { link, aliases, was_sent } = self.clone();
        Box::pin(async move {
            match link.session_or_alias(&aliases).await {
                Ok(session) => {
                    if let Some(was_sent) = was_sent {
                        was_sent.store(true, Ordering::Relaxed);
                    }
                    session.channel.clone().call(request).await
                }
                Err(Failure::Unreachable(why)) => Err(ConnectError(why.into()).into()),
                Err(Failure::Untrusted(why)) => Err(ConnectError(Untrusted(why).into()).into()),
                Err(Failure::Denied(status)) => Err(status.into()),
            }
        })
    }
}

impl Link {
    /// A connection to the node that advertises this address.
    async fn session_or_alias(
        self: &Arc<Self>,
        aliases: &[Arc<Link>],
    ) -> Result<Arc<Session>, Failure> {
        if aliases.is_empty() || self.has_worked.load(Ordering::Relaxed) {
            return self.session().await;
        }

        let is_same_node = |session: &Arc<Session>| {
            self.directory.lock().advertises(&session.identity, &self.address)
        };
        if let Some(session) = aliases.iter().filter_map(|it| it.established()).find(is_same_node) {
            if self.last_opened.lock().is_none_or(|last| last.elapsed() >= ADVERTISED_RETRY) {
                // This starts an attempt in the background, without waiting for it.
                self.session().now_or_never();
            }
            return Ok(session);
        }

        let mut attempts = FuturesUnordered::from_iter(aliases.iter().map(Link::session));
        let mut advertised = Box::pin(self.session());
        let mut failure = None;
        loop {
            tokio::select! {
                biased;
                result = &mut advertised, if failure.is_none() => match result {
                    Err(failed @ (Failure::Unreachable(_) | Failure::Untrusted(_))) => failure = Some(failed),
                    other => return other,
                },
                Some(result) = attempts.next() => match result {
                    Ok(session) if is_same_node(&session) => return Ok(session),
                    _ => {}
                },
                else => break,
            }
        }

        let mut failure = failure.unwrap_or(Failure::Unreachable(String::new()));
        if let Failure::Unreachable(why) | Failure::Untrusted(why) = &mut failure {
            why.push_str(", and no given address leads to this node");
        }
        Err(failure)
    }

    /// The connection, if it is open now.
    fn established(&self) -> Option<Arc<Session>> {
        let session = self.opening.lock().as_ref()?.peek()?.clone().ok()?;
        Some(session).filter(|session| !session.is_closed.load(Ordering::Relaxed))
    }

    async fn session(self: &Arc<Self>) -> Result<Arc<Session>, Failure> {
        let opening = self.current();
        let session = match opening.peek() {
            Some(opened) => opened.clone(),
            None => (timeout(self.connect_timeout, opening.clone()).await).unwrap_or_else(|_| {
                Err(Failure::Unreachable("timed out while resolving or connecting".to_owned()))
            }),
        }?;
        let identity = &session.identity;
        let verdict = self.directory.lock().check(&self.address, identity);
        // Drop the connection if the node was rejected or has not joined a cluster yet. In the
        // latter case the node refuses this call, and must identify itself again before the next
        // one.
        if verdict.is_err() || identity.cluster.is_empty() {
            self.opening.lock().take_if(|current| current.ptr_eq(&opening));
        }
        verdict.map(|()| session).map_err(Failure::Unreachable)
    }

    /// The connection that is open or opening. Begins a new one if there is none.
    #[allow(clippy::disallowed_methods)]
    fn current(self: &Arc<Self>) -> Opening {
        let mut current = self.opening.lock();
        current.take_if(|opening| match opening.peek() {
            Some(Ok(session)) => session.is_closed.load(Ordering::Relaxed),
            Some(Err(_)) => true,
            None => false,
        });
        let open = || {
            *self.last_opened.lock() = Some(Instant::now());
            let link = self.clone();
            let opening = async move {
                let session = link.open().await;
                let identity = session.as_ref().ok().map(|session| &session.identity);
                let mut directory = link.directory.lock();
                directory.reached(&link.address, identity);
                let is_right =
                    identity.is_none_or(|node| directory.advertises(node, &link.address));
                link.has_worked.fetch_or(session.is_ok() && is_right, Ordering::Relaxed);
                session.map(Arc::new)
            };
            let opening = opening.boxed().shared();
            tokio::spawn(opening.clone().map(drop));
            opening
        };
        current.get_or_insert_with(open).clone()
    }

    async fn open(&self) -> Result<Session, Failure> {
        let connection = self.connector.connect(&self.address, self.connect_timeout).await;
        let mut inner = connection.map_err(|error| Failure::Unreachable(root_cause(&error)))?;
        let limit = PROBE_TIMEOUT.max(self.connect_timeout);
        let timed_out = || Failure::Unreachable("timed out".to_owned());
        if let Some(access) = &self.access {
            let encrypted = timeout(limit, access.encrypt(inner)).await.map_err(|_| timed_out())?;
            inner = encrypted.map_err(|error| match error.downcast() {
                Ok(Untrusted(why)) => Failure::Untrusted(why),
                Err(other) => Failure::Unreachable(other.to_string()),
            })?;
        }

        let is_closed = Arc::new(AtomicBool::new(false));
        let mut unused = Some(TokioIo::new(Watched { inner, is_closed: is_closed.clone() }));
        let closed = is_closed.clone();
        // The channel must not reconnect by itself, since it could reach another node.
        let once = tower::service_fn(move |_| {
            closed.fetch_or(unused.is_none(), Ordering::Relaxed);
            ready(unused.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)))
        });
        let channel = NodeChannel {
            channel: self.endpoint.connect_with_connector_lazy(once),
            origin: self.endpoint.uri().clone(),
            access: self.access.clone(),
        };

        let mut node = PeerClient::new(channel.clone());
        let probe = node.probe(wire::ProbeRequest::default());
        let identity = match timeout(limit, probe).await {
            Ok(Ok(response)) => {
                let wire::ProbeResponse { cluster, az, node, .. } = response.into_inner();
                Identity { cluster, zone: az, id: NodeId(node) }
            }
            Ok(Err(status)) if Error::from_status(&status).is_denied() => {
                return Err(Failure::Denied(status));
            }
            Ok(Err(status)) => {
                let why = status.source().map_or_else(|| status.message().to_owned(), root_cause);
                return Err(Failure::Unreachable(why));
            }
            Err(_) => return Err(timed_out()),
        };
        Ok(Session { channel, identity, is_closed })
    }
}

/// A connection that sets `is_closed` when the HTTP/2 library drops it.
struct Watched {
    inner: Connection,
    is_closed: Arc<AtomicBool>,
}

impl Drop for Watched {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
