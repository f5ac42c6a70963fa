//! The accept loop: HTTP/1.1 and HTTP/2 on each port, in the clear with prior knowledge, over TLS
//! as agreed.
//!
//! Invariants: the server closes a connection that sends no request, or does not read its answer,
//! after a while. When the node stops, the server first answers the requests it is working on. A
//! connection whose calls it abandons is reset, unless its client is known not to be Node.js.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use http::Response;
use http::header::USER_AGENT;
use http_body_util::{Either, Empty};
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;
use tristream_base::entropy::Entropy;
use tristream_base::faults::Faults;
use tristream_base::memory::{Budgets, Responses};
use tristream_base::metrics::Metrics;
use tristream_base::net::{
    Acceptor, Protocol, Reset, Signpost, Stream, Tls, WriteTimeout, accept_as_node, is_grpc,
};
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{HTTP_BODIES_BYTES_MAX, HTTP_BODY_BYTES_MAX};
use tristream_services::access::{Guard, Remote};

use super::event_streams::EventStreams;
use super::faults::FaultControl;
use super::reply::counted;
use super::shedding::{self, Shedding};
use super::standing::{Relayed, Standing};
use super::user_agent::names_other_than_nodejs;
use super::{Proxies, service};
use crate::services::kinesis::{Api, LostResponse};
use crate::services::{SERVICES, Service};

/// The server's limits.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Connections open at a time; more are closed at once. For the `Acceptor`.
    pub connections_max: usize,
    /// Requests at a time on one HTTP/2 connection.
    pub streams_max: u32,
    /// Kinesis requests that the node works on at a time; it refuses more, and SDKs send them
    /// again.
    pub requests_max: usize,
    /// Subscriptions at a time. Each takes the memory of one event, and a call between nodes: fewer
    /// than half of those that a node takes from another one.
    pub subscriptions_max: usize,
    /// Bytes of one request body.
    pub body_bytes_max: usize,
    /// Bytes of a refused body that the server reads all the same, so that the client sees the
    /// answer.
    pub discarded_bytes_max: usize,
    /// Bytes of all request bodies in memory.
    pub bodies_bytes_max: usize,
    /// The node's budget for responses.
    pub responses: Responses,
    /// How long a TLS handshake may take.
    pub handshake_wait: Duration,
    /// How long a new connection may take to send the head of its first request.
    pub head_wait: Duration,
    /// How long a connection that was served may take to send the head of its next request. HTTP/2
    /// has no such limit: the client answers pings.
    pub idle_wait: Duration,
    /// How long a body may take.
    pub body_wait: Duration,
    /// How long a client may read nothing of an answer.
    pub write_wait: Duration,
    /// How long requests may still run when the node stops.
    pub drain_wait: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            connections_max: 4_096,
            streams_max: 256,
            requests_max: 1_024,
            subscriptions_max: 2_000,
            body_bytes_max: HTTP_BODY_BYTES_MAX,
            discarded_bytes_max: 256 << 20,
            bodies_bytes_max: HTTP_BODIES_BYTES_MAX,
            responses: Budgets::default().responses,
            handshake_wait: Duration::from_secs(10),
            head_wait: Duration::from_secs(60),
            idle_wait: Duration::from_secs(180),
            body_wait: Duration::from_secs(60),
            write_wait: Duration::from_secs(60),
            drain_wait: Duration::from_secs(10),
        }
    }
}

/// The HTTP server of the Kinesis ports, and what its requests use.
pub struct Server {
    pub(super) services: &'static [&'static Service],
    /// The operations; `None` until the node has joined its cluster.
    pub(super) api: watch::Receiver<Option<Arc<Api>>>,
    /// Whether the node serves, or why not.
    pub(super) ready: watch::Receiver<Result<(), String>>,
    pub(super) standing: Box<dyn Fn() -> Standing + Send + Sync>,
    /// For how much longer a hold keeps the healed node out of service.
    pub(super) hold: Box<dyn Fn() -> Option<Duration> + Send + Sync>,
    /// Whether the node failed its health check a moment ago.
    pub(super) is_unhealthy: watch::Sender<bool>,
    pub(super) trusts_all_sdks: bool,
    pub(super) waits_for_streams: bool,
    pub(super) metrics: Arc<Metrics>,
    pub(super) entropy: Arc<dyn Entropy>,
    pub(super) guard: Arc<Guard>,
    pub(super) limits: Limits,
    /// Permits: bytes of request bodies that may still be read.
    pub(super) bodies: Arc<Semaphore>,
    /// Permits: requests that may still begin.
    pub(super) requests: Semaphore,
    /// Permits: receives of queues. Each may occupy a connection, so they get half of those.
    pub(super) long_polls: Semaphore,
    /// Permits: checks of `/readyz?whole`, which anyone may ask for, and which query all nodes.
    pub(super) whole_checks: Semaphore,
    /// Subscriptions.
    pub(super) event_streams: EventStreams,
    /// `None` unless the node was started to allow faults.
    pub(super) faults: Option<FaultControl>,
    pub(super) console: Option<super::console::Site>,
}

/// Runs hyper's tasks as tasks of the node.
#[derive(Clone)]
struct Spawner(Tasks);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Spawner {
    fn execute(&self, work: F) {
        // The connection that owns the task ends it.
        self.0.spawn_to_end(Kind::Connection, work);
    }
}

impl Server {
    /// A server. It can open before there is an `Api`; until then it refuses Kinesis requests with
    /// an exception after which SDKs try again.
    pub fn new(
        api: watch::Receiver<Option<Arc<Api>>>,
        ready: watch::Receiver<Result<(), String>>,
        metrics: Arc<Metrics>,
        entropy: Arc<dyn Entropy>,
        limits: Limits,
    ) -> Server {
        let bodies = Arc::new(Semaphore::new(limits.bodies_bytes_max));
        let requests = Semaphore::new(limits.requests_max);
        let permits = Arc::new(Semaphore::new(limits.subscriptions_max));
        let event_streams = EventStreams { permits, stop: CancellationToken::new() };
        let seen = api.clone();
        let standing =
            move || seen.borrow().as_ref().map_or(Standing::Starting, |_| Standing::Serving);
        Server {
            services: SERVICES,
            standing: Box::new(standing),
            hold: Box::new(|| None),
            is_unhealthy: watch::Sender::new(true),
            trusts_all_sdks: false,
            waits_for_streams: false,
            api,
            ready,
            metrics,
            entropy,
            guard: Guard::open(),
            long_polls: Semaphore::new(limits.connections_max / 2),
            limits,
            bodies,
            requests,
            whole_checks: Semaphore::new(4),
            event_streams,
            faults: None,
            console: None,
        }
    }

    /// Takes the node's own state from `standing`.
    pub fn with_standing(self, standing: impl Fn() -> Standing + Send + Sync + 'static) -> Server {
        Server { standing: Box::new(standing), ..self }
    }

    /// Takes from `hold` for how much longer the node stays out of service although it has healed.
    pub fn with_hold(self, hold: impl Fn() -> Option<Duration> + Send + Sync + 'static) -> Server {
        Server { hold: Box::new(hold), ..self }
    }

    /// Lets receives occupy at most a quarter of the file descriptors that the process may have.
    pub fn with_descriptors(self, max: usize) -> Server {
        Server {
            long_polls: Semaphore::new(self.long_polls.available_permits().min(max / 4)),
            ..self
        }
    }

    /// Whether to deduplicate by the IDs of SDKs that can repeat them.
    pub fn trusting_all_sdks(self, trusts_all_sdks: bool) -> Server {
        Server { trusts_all_sdks, ..self }
    }

    /// Whether CreateStream and DeleteStream respond only when they have finished.
    pub fn waiting_for_streams(self, waits_for_streams: bool) -> Server {
        Server { waits_for_streams, ..self }
    }

    /// Admits requests by `guard`.
    pub fn with_guard(self, guard: Arc<Guard>) -> Server {
        Server { guard, ..self }
    }

    /// Allows faults, to callers on this machine and to those that show `token`.
    pub fn with_faults(self, faults: Faults, token: Option<String>) -> Server {
        Server { faults: Some(FaultControl::new(faults, token)), ..self }
    }

    /// Serves the connections of these listeners until the node stops, over TLS where that is
    /// given. Returns at once; `Tasks::shutdown` waits for the requests at work, for at most
    /// `drain_wait`. On a port with proxies, TLS is optional, and only for the connections that
    /// they relay.
    pub fn open(
        mut self,
        listeners: impl IntoIterator<Item = (Acceptor, Option<Tls>, Option<Proxies>)>,
        tasks: &Tasks,
    ) {
        self.event_streams.stop = tasks.stopping();
        let server = Arc::new(self);
        tasks.spawn_loop("health watch", (server.clone(), tasks.clone()), |(server, tasks)| {
            shedding::watch_health(server, tasks)
        });
        for (listener, tls, proxies) in listeners {
            let greeter = Arc::new(Greeter {
                tls,
                proxies,
                signpost: listener.signpost(),
                guard: server.guard.clone(),
            });
            let accept = accept_all(server.clone(), listener, greeter, tasks.clone());
            // Dropped as a whole when the node stops: no connection is accepted after that.
            tasks.spawn(Kind::Listener, accept);
        }
    }
}

#[boxed]
async fn accept_all(server: Arc<Server>, listener: Acceptor, greeter: Arc<Greeter>, tasks: Tasks) {
    loop {
        let (mut stream, from) = listener.next().await;
        let reset = stream.resettable();
        tracing::trace!(%from, "connection");

        let server = server.clone();
        let greeter = greeter.clone();
        let at = tasks.clone();
        tasks.spawn_to_end(Kind::Connection, async move {
            let limits = &server.limits;
            let accepted = Instant::now();
            let wait =
                if greeter.requires_tls() { limits.handshake_wait } else { limits.head_wait };
            let greeting =
                timeout_at(accepted + wait, greeter.greet(stream, from, limits.handshake_wait));
            let stop = at.stopping();

            let too_late = async {
                stopped_for(&stop, shedding::GRACE).await;
                reset.on_close();
            };
            let greeted = tokio::select! {
                greeted = greeting => greeted,
                () = too_late => return,
            };

            match greeted {
                Ok(Some((stream, client))) => {
                    let signpost = greeter.signpost.clone();
                    connection(server, stream, reset, client, accepted, signpost, at).await;
                }
                Err(_) => tracing::debug!(%from, "the client did not send a request in time"),
                Ok(None) => {}
            }
        });
    }
}

/// Resolves when the node has been stopping for `wait`.
async fn stopped_for(stop: &CancellationToken, wait: Duration) {
    stop.cancelled().await;
    sleep(wait).await;
}

/// How the connections of a port begin.
struct Greeter {
    tls: Option<Tls>,
    proxies: Option<Proxies>,
    signpost: Arc<Signpost>,
    guard: Arc<Guard>,
}

/// Who is at the other end of a connection.
struct Client {
    /// The address of the socket, which is that of the proxy if there is one.
    from: SocketAddr,
    remote: Remote,
    is_relayed: bool,
}

impl Greeter {
    fn requires_tls(&self) -> bool {
        self.tls.is_some() && self.proxies.is_none()
    }

    /// The connection, once it has shown the port's protocol and completed the TLS handshake, if
    /// any.
    async fn greet(
        &self,
        stream: Stream,
        from: SocketAddr,
        handshake_wait: Duration,
    ) -> Option<(Stream, Client)> {
        let (mut stream, relayed) = match &self.proxies {
            Some(proxies) => proxies.accept(stream, from.ip()).await?,
            None => (stream, None),
        };

        // Our own commands trust the peer ports, but cannot know the TLS port or its authority.
        if relayed.is_none() && !self.requires_tls() && self.guard.requires_tls() {
            let is_tls;
            (stream, is_tls) = super::proxy::begins_with_tls(stream).await?;
            if is_tls {
                let handshake = accept_as_node(&self.guard.parts.trust, stream);
                let stream = tokio::time::timeout(handshake_wait, handshake).await.ok()??;
                let remote = Remote { ip: Some(from.ip()), is_over_tls: true };
                return Some((stream, Client { from, remote, is_relayed: false }));
            }
        }

        let remote =
            relayed.unwrap_or(Remote { ip: Some(from.ip()), is_over_tls: self.requires_tls() });
        let tls = if remote.is_over_tls { self.tls.as_ref() } else { None };
        let stream = match tls {
            Some(tls) => {
                let handshake = async {
                    tls.accept(self.signpost.check(stream, Protocol::Tls, from).await?, from).await
                };
                tokio::time::timeout(handshake_wait, handshake).await.ok()?
            }
            None => self.signpost.check(stream, Protocol::Http, from).await,
        };
        Some((stream?, Client { from, remote, is_relayed: relayed.is_some() }))
    }
}

async fn connection(
    server: Arc<Server>,
    stream: Stream,
    reset: Reset,
    Client { from, remote, is_relayed }: Client,
    accepted: Instant,
    signpost: Arc<Signpost>,
    tasks: Tasks,
) {
    let limits = server.limits.clone();
    let stop = tasks.stopping();
    // Cloning the token itself would take its lock for each request.
    let stalled = Arc::new(CancellationToken::new());
    let shedding = Shedding::new(accepted);
    let of_responses = stalled.clone();
    let shed = shedding.clone();
    let reset_of_client = reset.clone();
    let service = service_fn(move |mut request: http::Request<_>| {
        if is_relayed {
            request.extensions_mut().insert(Relayed);
        }

        let is_first = shed.calls() == 0;
        if is_first && is_from_other_than_nodejs(request.headers()) {
            reset_of_client.waive();
        }
        let server = server.clone();
        let stalled = of_responses.clone();
        let call = shed.clone().begin(request.version());
        let advice = is_grpc(request.headers())
            .then(|| signpost.direct(Protocol::Grpc, Protocol::Http, Some(from)));
        async move {
            Ok::<_, Infallible>(match advice {
                None => {
                    let response = service::serve(&server, remote, request).await;
                    if response.extensions().get::<LostResponse>().is_some() {
                        stalled.cancel();
                        std::future::pending::<()>().await;
                    }
                    let response = call.finish(&server, response).await;
                    counted(response, &server.limits.responses, &stalled).map(Either::Left)
                }
                Some(advice) => grpc_error(advice).map(Either::Right),
            })
        }
    });
    let builder = builder(&limits, tasks);
    let io = TokioIo::new(WriteTimeout::new(stream, limits.write_wait));
    let mut serving = pin!(builder.serve_connection(io, service));
    // hyper has no limit on the time until it knows the version, and the same one for all requests.
    let is_unused = async {
        sleep_until(accepted + limits.head_wait).await;
        shedding.calls() == 0
    };
    // The set polls this only when it is woken itself, and not with each step of each request.
    let mut is_abandoned = FuturesUnordered::from_iter([async {
        tokio::select! {
            () = stopped_for(&stop, limits.drain_wait) => reset.on_close(),
            () = stalled.cancelled() => reset.on_close(),
            true = is_unused => {}
        }
    }]);
    let mut is_shed = FuturesUnordered::from_iter([shedding.closing(&stop)]);
    let done = loop {
        tokio::select! {
            done = serving.as_mut() => break done,
            Some(()) = is_shed.next() => serving.as_mut().graceful_shutdown(),
            _ = is_abandoned.next() => return,
        }
    };
    if let Err(error) = done {
        tracing::debug!(%error, "connection ended");
    }
}

fn is_from_other_than_nodejs(headers: &http::HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|value| names_other_than_nodejs(value.as_bytes()))
}

/// A response that a gRPC client reports with this message.
fn grpc_error(message: String) -> Response<Empty<bytes::Bytes>> {
    tonic::Status::failed_precondition(message).into_http()
}

fn builder(limits: &Limits, tasks: Tasks) -> auto::Builder<Spawner> {
    /// Flow-control windows: one large body does not stall on round trips, many do not fill the
    /// memory.
    const STREAM_WINDOW_BYTES: u32 = 1 << 20;
    const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
    const PING_EVERY: Duration = Duration::from_secs(20);
    /// Requests that a client may cancel before the server has begun them. By default the 21st
    /// closes the connection, with all its other requests and subscriptions.
    const EARLY_RESETS_MAX: usize = 4_096;
    let mut builder = auto::Builder::new(Spawner(tasks));
    builder.http1().timer(TokioTimer::new()).header_read_timeout(limits.idle_wait);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        .max_pending_accept_reset_streams(EARLY_RESETS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_EVERY)
        .keep_alive_timeout(PING_EVERY);
    builder
}
