//! The peer port: gRPC for the other nodes and for native clients.
//!
//! Owns the translation between wire messages and domain types. Must not decide anything. The port
//! is open before the layers below run: until then every service answers UNAVAILABLE.

mod access;
mod archive_service;
mod backup_service;
pub mod client_service;
mod gate;
mod group_admin_service;
mod group_service;
mod job_service;
mod misdirected;
mod operator_service;
pub mod peer_service;
pub mod raft_service;
mod recovery_service;
mod relay_service;
mod security_service;
pub mod status;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::ready;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::InterceptorLayer;
use tonic::transport::Server;
use tonic::{Request, Status};
use tower::layer::layer_fn;
use tower::util::option_layer;
use tristream_base::entropy::Entropy;
use tristream_base::faults::Faults;
use tristream_base::memory::Responses;
use tristream_base::net::{
    Acceptor, BULK_WINDOW_BYTES, CONNECTION_WINDOW_BYTES, Caller, Greeter, WriteTimeout,
};
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::Stage;
use tristream_base::world::World;
use tristream_control::founding::ProbeResponder;
use tristream_operations::Handles;
use tristream_operations::recovery;
use tristream_operations::securing::Securing;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire::backup_server::BackupServer;
use tristream_proto::wire::consumer_groups_server::ConsumerGroupsServer;
use tristream_proto::wire::group_admin_server::GroupAdminServer;
use tristream_proto::wire::operator_server::OperatorServer;
use tristream_proto::wire::raft_server::RaftServer;
use tristream_proto::wire::relay_server::RelayServer;
use tristream_proto::wire::security_server::SecurityServer;
use tristream_proto::wire::{archive_server::ArchiveServer, archiver_server::ArchiverServer};
use tristream_proto::wire::{cursors_server::CursorsServer, workers_server::WorkersServer};
use tristream_proto::wire::{recovery_server::RecoveryServer, survivor_server::SurvivorServer};
use tristream_raft::Inbound;
use tristream_services::access::Guard;
use tristream_services::consumer_groups::ConsumerGroups;
use tristream_services::consumer_groups::lag::Lag;

use access::{Guarded, Locked};
use archive_service::ArchiveService;
use backup_service::BackupService;
use client_service::budget::Budgeted;
use group_service::GroupService;
use misdirected::Screen;
use operator_service::OperatorService;

pub use client_service::ClientService;
pub use peer_service::PeerService;
pub use raft_service::RaftService;
pub(crate) use recovery_service::RecoveryService;

/// After this long without data the port pings the other side, and closes the connection when no
/// answer comes within the same time: who vanished without a word would otherwise stay for ever.
const PING_EVERY: Duration = Duration::from_secs(20);
/// How long the other side may read nothing of what is sent to it.
const WRITE_WAIT: Duration = Duration::from_secs(60);

/// Largest HTTP/2 frame that the other side may send. By default a megabyte takes 64 frames, each
/// with a write and a read.
const FRAME_BYTES: u32 = 1 << 20;
/// Connections of native clients at a time.
pub const CLIENTS_MAX: usize = 4_096;
/// Calls at a time on one connection; the other side holds back further ones. Room for the
/// subscriptions of several consumers.
const CALLS_MAX: u32 = 4_096;

/// Through these the start hands over the layers below, once they run.
pub struct Slots {
    /// For the service of Raft.
    pub inbound: watch::Sender<Option<Inbound>>,
    /// For the service that inspects consumer groups.
    pub lag: watch::Sender<Option<Arc<Lag>>>,
    /// For the services of peers and clients.
    pub handles: watch::Sender<Option<Arc<Handles>>>,
    /// For the service of consumer groups.
    pub groups: watch::Sender<Option<ConsumerGroups>>,
    /// For the calls that secure the cluster.
    pub securing: watch::Sender<Option<Securing>>,
}

/// The services of the port.
pub struct Services {
    raft: RaftService,
    lag: watch::Receiver<Option<Arc<Lag>>>,
    peer: PeerService,
    client: ClientService,
    operator: OperatorService,
    pub(crate) recovery: RecoveryService,
    groups: GroupService,
    archive: ArchiveService,
    backup: Budgeted<BackupServer<BackupService>>,
    guard: Arc<Guard>,
    entropy: Arc<dyn Entropy>,
    tls_port: Option<u16>,
}

impl Services {
    /// Lets native clients spell out the cluster's own account and region in the names of streams.
    pub fn at_home(mut self, account: &str, region: &str) -> Services {
        self.client.streams.home = Arc::new((account.to_owned(), region.to_owned()));
        self
    }

    /// Admits calls by `guard`. `tls_port` is the port that a link to the console may name.
    pub fn guarded(self, guard: Arc<Guard>, tls_port: Option<u16>) -> Services {
        Services { guard, tls_port, ..self }
    }
}

/// Makes the services, and the slots that they wait for.
pub fn services(
    probe_responder: ProbeResponder,
    put_deadline: Duration,
    budget: Responses,
    world: &World,
    tasks: &Tasks,
) -> (Services, Slots) {
    let (inbound, inbound_rx) = watch::channel(None);
    let (lag, lag_rx) = watch::channel(None);
    let (handles, handles_rx) = watch::channel(None);
    let (groups, groups_rx) = watch::channel(None);
    let (securing, securing_rx) = watch::channel(None);
    let client = ClientService::new(
        handles_rx.clone(),
        tasks.clone(),
        world.clock.clone(),
        put_deadline,
        budget.clone(),
    );
    let services = Services {
        raft: RaftService::new(inbound_rx),
        lag: lag_rx,
        recovery: RecoveryService::default(),
        operator: OperatorService(handles_rx.clone()),
        groups: GroupService { groups: Locked::new(groups_rx), tasks: tasks.clone() },
        archive: ArchiveService(handles_rx.clone()),
        backup: Budgeted { inner: BackupServer::new(BackupService(handles_rx.clone())), budget },
        peer: PeerService::new(probe_responder, handles_rx, securing_rx, client.clone()),
        client,
        guard: Guard::open(),
        entropy: world.entropy.clone(),
        tls_port: None,
    };
    let slots = Slots { inbound, lag, handles, groups, securing };
    (services, slots)
}

/// Serves until the node stops. With `faults`, requests of a peer that is cut off are held.
pub fn serve(acceptor: Acceptor, services: Services, faults: Option<Faults>, tasks: &Tasks) {
    let signpost = acceptor.signpost();
    let screen = move |inner| Screen { inner, signpost: signpost.clone() };

    let Services { raft, peer, client, operator, groups, backup, guard, entropy, .. } = services;
    let trust = guard.parts.trust.clone();
    let greeter =
        Arc::new(Greeter { trust: trust.clone(), signpost: acceptor.signpost(), entropy });
    let security = security_service::SecurityService {
        securing: peer.securing.clone(),
        tls_port: services.tls_port,
    };
    let jobs = job_service::JobService {
        lag: Locked::new(services.lag.clone()),
        groups: groups.groups.clone(),
    };
    let groups = ConsumerGroupsServer::new(groups)
        .max_decoding_message_size(group_service::REQUEST_BYTES_MAX);
    let (accepted, tunnels) = mpsc::channel(1);
    let relay = relay_service::RelayService { inbound: raft.inbound.clone(), accepted };
    let inbound = raft.inbound.clone();
    let raft = RaftServer::new(raft)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);

    let server = Server::builder()
        .initial_stream_window_size(BULK_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES)
        .http2_keepalive_interval(Some(PING_EVERY))
        .http2_keepalive_timeout(Some(PING_EVERY))
        .max_concurrent_streams(CALLS_MAX)
        // Callers give up many calls at once while this node is busy. By default the 21st would
        // close their connection.
        .http2_max_pending_accept_reset_streams(Some(CALLS_MAX as usize))
        .layer(InterceptorLayer::new(move |request| admit(request, trust.stage(), &inbound)))
        .layer(option_layer(faults.map(gate::Gate::new)))
        .layer(layer_fn(screen))
        .layer(layer_fn(move |inner| Guarded { inner, guard: guard.clone() }))
        .add_service(raft)
        .add_service(RelayServer::new(relay))
        .add_service(peer.into_server())
        .add_service(client_service::puts::WithFastPuts::new(client))
        .add_service(backup)
        .add_service(ArchiveServer::new(services.archive.clone()))
        .add_service(ArchiverServer::new(services.archive))
        .add_service(RecoveryServer::new(services.recovery.clone()))
        .add_service(
            SurvivorServer::new(services.recovery)
                .max_decoding_message_size(recovery::MESSAGE_BYTES_MAX),
        )
        .add_service(groups)
        .add_service(OperatorServer::new(operator));
    let bytes_max = job_service::REQUEST_BYTES_MAX;
    let server = server
        .add_service(WorkersServer::new(jobs.clone()).max_decoding_message_size(bytes_max))
        .add_service(CursorsServer::new(jobs).max_decoding_message_size(bytes_max))
        .add_service(SecurityServer::new(security))
        .add_service(GroupAdminServer::new(group_admin_service::GroupAdminService(services.lag)));

    // Connections arrive directly, or through a tunnel that another node relays.
    let direct = futures::stream::unfold(acceptor, |acceptor| async {
        Some((acceptor.next().await, acceptor))
    });
    let all = futures::stream::select(direct, ReceiverStream::new(tunnels));
    let checks = all.map(move |(stream, from)| {
        let greeter = greeter.clone();
        async move { greeter.greet(stream, from).await }
    });
    // The acceptor bounds how many connections wait for their first bytes, and for how long.
    let checked = checks.buffer_unordered(usize::MAX).filter_map(ready);
    let incoming = checked.map(|stream| io::Result::Ok(WriteTimeout::new(stream, WRITE_WAIT)));

    let stopping = tasks.stopping();
    let failing = tasks.clone();
    tasks.spawn(Kind::Listener, async move {
        let served = server.serve_with_incoming_shutdown(incoming, stopping.cancelled_owned());
        if let Err(error) = served.await {
            failing.failed(Kind::Listener, error);
        }
    });
}

/// Refuses a client that came while clients had all their connections, and counts the bytes of a
/// node.
fn admit(
    request: Request<()>,
    stage: Stage,
    inbound: &watch::Receiver<Option<Inbound>>,
) -> Result<Request<()>, Status> {
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let Some(caller) = request.extensions().get::<Caller>() else { return Ok(request) };
    let is_node = access::is_node(agent, caller, stage);
    if !caller.may_stay(is_node) {
        return Err(Status::unavailable("the node's client connection limit is reached"));
    }
    if is_node && let Some(inbound) = &*inbound.borrow() {
        inbound.peers().count_bytes_of(caller, agent.unwrap_or_default());
    }
    Ok(request)
}
