//! Start and graceful shutdown of a node: starts the layers from the bottom up, and stops them from
//! the top down. [`Node::start`] opens the ports, and `boot` starts the layers behind them.
//!
//! Owns the order of starting and stopping. Invariants: all ports are bound before the data
//! directory is touched; the peer port serves before the cluster exists, because founding needs it;
//! a service refuses calls until the layer below it runs. Must not know what any layer does.

mod audit;
mod boot;
mod console;
mod damage;
mod entry;
mod inspector;
mod listeners;
mod loopback;
mod lost_files;
mod readiness;
mod security;
mod standing;
mod tls_port;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tristream_api::http;
use tristream_archive::Archive;
use tristream_base::faults::{Faults, FaultyNet, Processes};
use tristream_base::identity::LockedDirectory;
use tristream_base::memory::Budgets;
use tristream_base::metrics::Metrics;
use tristream_base::net::{Admission, Listener, Net, Port, SecuredNet};
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::Trust;
use tristream_base::world::World;
use tristream_boxed::boxed;
use tristream_control::founding::{Arrival, ProbeResponder};
use tristream_operations::securing::{self, Keeper};
use tristream_security::StorageKeys;
use tristream_services::access::PlainHttp;

use self::listeners::{Acceptors, Addresses, OptionalListeners};
use crate::config::Config;
use crate::rpc;

pub use inspector::Window;
pub use tristream_control::founding::Stop;

/// How a program runs its node, apart from the operator's [`Config`].
#[derive(Default)]
pub struct Options {
    reported: Option<watch::Receiver<Result<(), String>>>,
    core_only: bool,
    trusts_all_sdks: bool,
    waits_for_streams: bool,
    proxy_port: Option<(String, http::Proxies)>,
    keyed_proxy: Option<http::Proxies>,
    archive: Option<tristream_archive::Settings>,
    zone_delay: Duration,
    storage_keys: Option<StorageKeys>,
    allows_plain_http: bool,
    public_names: Vec<String>,
    founding_refusal: Option<String>,
}

impl Options {
    /// `/readyz` shows `reported`, if given, in place of the node's own readiness.
    pub fn reporting(reported: Option<watch::Receiver<Result<(), String>>>) -> Options {
        Options { reported, ..Options::default() }
    }

    /// Also listens on `address` for the PROXY protocol of `proxies`.
    pub fn with_proxy_port(self, address: String, proxies: http::Proxies) -> Options {
        Options { proxy_port: Some((address, proxies)), ..self }
    }

    /// Lets a proxy on this machine that has `key` relay connections to the Kinesis port.
    pub fn with_proxy_key(self, key: &str) -> Options {
        Options { keyed_proxy: Some(http::Proxies::keyed(key)), ..self }
    }

    /// Keeps old records and restore points in an archive.
    pub fn with_archive(self, archive: Option<tristream_archive::Settings>) -> Options {
        Options { archive, ..self }
    }

    /// Whether to deduplicate by the IDs of SDKs that can repeat them.
    pub fn trusting_all_sdks(self, trusts_all_sdks: bool) -> Options {
        Options { trusts_all_sdks, ..self }
    }

    /// Whether CreateStream and DeleteStream respond only when they have finished.
    pub fn waiting_for_streams(self, waits_for_streams: bool) -> Options {
        Options { waits_for_streams, ..self }
    }

    /// Delays every message to another zone, if faults are enabled.
    pub fn with_zone_delay(self, zone_delay: Duration) -> Options {
        Options { zone_delay, ..self }
    }

    /// The keys with which a cluster without a secret encrypts streams.
    pub fn with_storage_keys(self, storage_keys: Option<StorageKeys>) -> Options {
        Options { storage_keys, ..self }
    }

    /// Whether to serve AWS calls from other machines without TLS, although the cluster was founded
    /// secured.
    pub fn allowing_plain_http(self, allows_plain_http: bool) -> Options {
        Options { allows_plain_http, ..self }
    }

    /// Further host names under which an open node shows its metrics and its status.
    pub fn with_public_names(self, public_names: Vec<String>) -> Options {
        Options { public_names, ..self }
    }

    /// With a reason, the node may only join a cluster, and fails if it turns out to be a founder.
    pub fn refusing_to_found(self, founding_refusal: Option<String>) -> Options {
        Options { founding_refusal, ..self }
    }

    /// For a simulated [`World`]: omits the audit log, which writes real files, and also the
    /// console, jobs and lag.
    pub fn core_only() -> Options {
        Options { core_only: true, ..Options::default() }
    }
}

/// How long a node that stops keeps its groups open for the HTTP calls in flight.
const CALLS_WAIT: Duration = Duration::from_secs(2);

/// A running node.
pub struct Node {
    tasks: Tasks,
    /// The tasks of the HTTP server, which stops first.
    http_tasks: Tasks,
    layers: Arc<OnceLock<boot::Layers>>,
    ready: watch::Receiver<Result<(), String>>,
    kinesis: SocketAddr,
    peer: SocketAddr,
    tls: Option<SocketAddr>,
    certificate: Option<tristream_base::net::Tls>,
    metrics: Arc<Metrics>,
    trust: Trust,
    is_stopping: Arc<AtomicBool>,
    processes: Arc<OnceLock<Box<dyn Processes>>>,
    faults: Option<Faults>,
    probe_responder: ProbeResponder,
}

impl Node {
    /// Starts a node in `world`. Returns once its ports are open; `readiness` tells when the node
    /// serves.
    ///
    /// # Errors
    /// A mistake of the operator, such as a port in use or the directory of another node. Nothing
    /// was changed.
    #[boxed]
    pub async fn start(config: Config, mut world: World, options: Options) -> anyhow::Result<Node> {
        let Options {
            reported,
            proxy_port,
            keyed_proxy,
            core_only,
            archive,
            trusts_all_sdks,
            waits_for_streams,
            zone_delay,
            storage_keys,
            allows_plain_http,
            public_names,
            founding_refusal,
        } = options;
        config.validate()?;

        let metrics = Arc::new(Metrics::new());
        let tasks = Tasks::observed(&metrics, world.failpoints.clone());
        let http_tasks = Tasks::observed(&metrics, world.failpoints.clone());
        let descriptors_max = world.net.descriptors_max();
        let admission = Admission::new(descriptors_max);

        // Clients use the plain network, because faults between nodes must not affect them.
        let clients_net = world.net.clone();
        let true_clock = world.clock.clone();
        let kinesis_at = config.kinesis_listen.as_ref().unwrap_or(&config.own().kinesis);
        let kinesis_listener = bind(&*clients_net, kinesis_at, "Kinesis").await?;

        // Peers use a network that is wrapped in fault injection and in TLS.
        let faults = enable_faults(&config, &mut world, zone_delay, &metrics, &tasks);
        let archive = archive.map(|settings| settings.with_faults(faults.as_ref()));
        let trust = Trust::default();
        world.net = Arc::new(SecuredNet(world.net.clone(), trust.clone()));
        let peer_at = config.peer_listen.as_ref().unwrap_or(&config.own().peer);
        let peer_listener = bind(&*world.net, peer_at, "peers").await?;

        let optional_listeners =
            OptionalListeners::bind(&config, proxy_port, &*clients_net, &world.clock).await?;
        let addresses = Addresses::of(&*peer_listener, &*kinesis_listener, &optional_listeners)?;
        let Addresses { peer, kinesis, tls } = addresses;
        let acceptors = Acceptors { admission, metrics: metrics.clone(), ports: addresses.ports() };

        // All ports are bound, so a port that is in use has left the data directory untouched.
        let DataDirectory { keeper, directory, arrival, probe_responder } =
            DataDirectory::open(&config, &world, &trust, &metrics).await?;

        // All ports share the guard, which admits and audits requests, and the memory budgets.
        let (audit, audit_copier) =
            if core_only { Default::default() } else { audit::start(&config, &metrics, &tasks) };
        let plain_http =
            if allows_plain_http { PlainHttp::Anywhere } else { PlainHttp::Within(kinesis.ip()) };
        let guard = security::guard(&config, &world, trust.clone(), audit, plain_http);
        let budgets = Budgets::within(config.memory_limit_bytes);
        metrics.register_collector(budgets.responses.clone());

        // Serve the peer port. Its services refuse calls until `Boot` fills their slots.
        let (services, slots) = peer_services(&config, &world, &probe_responder, &budgets, &tasks);
        let (ready_tx, ready) = watch::channel(Err(readiness::STARTING.to_owned()));
        let (api_tx, api) = watch::channel(None);
        let peer_acceptor = acceptors.on(peer_listener, Port::Peer, rpc::CLIENTS_MAX);
        let services = services.guarded(guard.clone(), acceptors.ports.tls);
        if let Some(copier) = audit_copier {
            copier.spawn(slots.handles.subscribe(), world.entropy.clone(), &tasks);
        }
        let recovery = services.recovery.clone();
        rpc::serve(peer_acceptor, services, faults.clone(), &tasks);

        let warn_of_loopback =
            loopback::warn(config.clone(), kinesis, peer, clients_net.clone(), metrics.clone());
        tasks.spawn(Kind::Helper, warn_of_loopback);

        // Prepare the HTTP server and its ports.
        let limits = http_limits(&config, &budgets);
        let clients_max = limits.connections_max;
        let reported = reported.unwrap_or_else(|| ready.clone());
        let entropy = world.entropy.clone();
        let mut server = http::Server::new(api, reported.clone(), metrics.clone(), entropy, limits)
            .with_descriptors(descriptors_max)
            .trusting_all_sdks(trusts_all_sdks)
            .waiting_for_streams(waits_for_streams)
            .with_guard(guard.clone());
        if let Some(faults) = &faults {
            server = server.with_faults(faults.clone(), config.fault_token.clone());
        }
        let certificate = optional_listeners.certificate.clone();
        let http_ports =
            acceptors.for_http(kinesis_listener, keyed_proxy, optional_listeners, clients_max);
        if let Some(certificate) = certificate.clone() {
            certificate.follow(metrics.clone(), &tasks);
        }

        let layers = Arc::new(OnceLock::new());
        let archive = archive
            .map(|settings| Archive::new(settings, config.memory_limit_bytes, tasks.clone()));
        let boot = boot::Boot {
            archive,
            config,
            world,
            directory,
            probe_responder: probe_responder.clone(),
            arrival,
            tasks: tasks.clone(),
            metrics: metrics.clone(),
            budgets,
            trust: trust.clone(),
            keeper,
            guard,
            rpc: slots,
            recovery,
            api: api_tx,
            ready: ready_tx,
            layers: layers.clone(),
            core_only,
            storage_keys,
            founding_refusal,
        };

        // Attach the parts that wait for the layers that `Boot` starts, and serve HTTP.
        damage::attach(&boot, faults.clone());
        let processes = Arc::new(OnceLock::new());
        let is_stopping = Arc::new(AtomicBool::new(false));
        server = server.with_standing(standing::watch(&boot, reported, is_stopping.clone()));
        server = server.with_hold(standing::hold(&boot));
        if !core_only {
            let names = boot.config.nodes.iter().map(|node| node.kinesis.as_str());
            let net = Arc::new(tristream_base::net::KnownNames::new(clients_net, names));
            // The settings were validated. If they were not, only local pages pass.
            let origins = boot.config.origins().unwrap_or_default().with_public(&public_names);
            let slot = console::attach(&boot, net, true_clock, faults.clone(), processes.clone());
            server = server.with_console(slot, boot.rpc.lag.subscribe(), origins);
        }
        server.open(http_ports, &http_tasks);

        // The rest runs in the background, because it may have to wait for the other nodes.
        boot.spawn();
        Ok(Node {
            tasks,
            http_tasks,
            layers,
            ready,
            kinesis,
            peer,
            tls,
            certificate,
            metrics,
            trust,
            is_stopping,
            processes,
            faults,
            probe_responder,
        })
    }

    /// The node's faults, if its settings enable them.
    pub fn faults(&self) -> Option<&Faults> {
        self.faults.as_ref()
    }

    /// Lets the console pause and kill these processes, if the node allows faults.
    pub fn lend_processes(&self, processes: impl Processes) {
        self.processes.get_or_init(|| Box::new(processes));
    }

    /// Address of the port for Kinesis and admin.
    pub fn kinesis_addr(&self) -> SocketAddr {
        self.kinesis
    }

    /// Address of the port for peers and native clients.
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer
    }

    /// Address of the port for Kinesis and admin over TLS, if there is one.
    pub fn tls_addr(&self) -> Option<SocketAddr> {
        self.tls
    }

    /// Reads the files of the TLS port's certificate now, instead of at the next regular check.
    pub async fn reload_certificate(&self) {
        if let Some(certificate) = &self.certificate {
            certificate.reload(&self.metrics).await;
        }
    }

    /// The metrics of the node. They can be read after it has stopped.
    pub fn metrics(&self) -> Arc<Metrics> {
        self.metrics.clone()
    }

    /// Its stage of security, and its secrets.
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Whether the node serves; an `Err` names what it waits for.
    pub fn readiness(&self) -> watch::Receiver<Result<(), String>> {
        self.ready.clone()
    }

    /// Resolves with the reason when a task failed without which the node could break a promise.
    /// The caller must then stop the node.
    pub async fn failure(&self) -> String {
        tokio::select! {
            biased;
            reason = self.tasks.failure() => reason,
            reason = self.http_tasks.failure() => reason,
        }
    }

    /// The reason of [`Node::failure`] as a type, if it has one.
    pub fn stop_reason(&self) -> Option<Stop> {
        self.probe_responder.stop_reason()
    }

    /// Graceful shutdown: closes the HTTP ports and finishes their calls, hands the leaderships of
    /// this node to its peers, closes the groups, syncs and closes the log, then ends all tasks.
    pub async fn shutdown(self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.faults.iter().for_each(Faults::prepare_shutdown);
        tokio::select! {
            biased;
            _ = tokio::time::timeout(CALLS_WAIT, self.http_tasks.shutdown()) => {}
            // A node that has failed must not keep its leaderships any longer.
            _ = self.tasks.failure() => {}
        }

        if let Some(layers) = self.layers.get() {
            layers.shutdown().await;
        }

        tracing::debug!("groups and log are closed; ending tasks");
        self.tasks.shutdown().await;
        self.http_tasks.shutdown().await;
    }
}

/// The locked data directory, and what it says about this node.
struct DataDirectory {
    keeper: Arc<Keeper>,
    directory: Arc<LockedDirectory>,
    arrival: Arrival,
    probe_responder: ProbeResponder,
}

impl DataDirectory {
    /// Locks the directory, checks its identity, and loads the cluster secret.
    async fn open(
        config: &Config,
        world: &World,
        trust: &Trust,
        metrics: &Arc<Metrics>,
    ) -> anyhow::Result<DataDirectory> {
        let (directory, identity) = LockedDirectory::open(
            world.disk.clone(),
            &*world.entropy,
            &config.data_dir,
            &config.az,
        )
        .await?;
        let is_new = identity.founding.is_none();
        let (probe_responder, arrival) = entry::arrive(config, world, &directory, identity).await?;
        let directory = Arc::new(directory);

        let settings = securing::Settings {
            zone: config.az.clone(),
            secret_file: config.secret_file.clone(),
            secure: config.secure,
        };
        let opening = Keeper::open(
            settings,
            (directory.clone(), is_new),
            trust.clone(),
            world,
            metrics.clone(),
        );
        let keeper = Arc::new(opening.await?);

        Ok(DataDirectory { keeper, directory, arrival, probe_responder })
    }
}

/// If the settings enable fault injection, wraps the clock, disk and network of `world` in it.
fn enable_faults(
    config: &Config,
    world: &mut World,
    zone_delay: Duration,
    metrics: &Arc<Metrics>,
    tasks: &Tasks,
) -> Option<Faults> {
    if !config.enable_faults {
        return None;
    }

    let in_other_zones = config.nodes.iter().filter(|node| node.az != config.az);
    let peers = in_other_zones.map(|node| (node.peer.clone(), node.az.clone()));
    let faults = Faults::new(peers, world.entropy.clone(), metrics.clone(), tasks.clone())
        .with_zone_delay(zone_delay);
    tracing::warn!("fault injection is enabled on this node: POST /admin/v1/faults");

    world.clock = faults.on_clock(world.clock.clone());
    world.disk = faults.on_disk(world.disk.clone());
    world.net = Arc::new(FaultyNet::new(world.net.clone(), faults.clone()));
    Some(faults)
}

/// The gRPC services of the peer port, and the slots through which they get the lower layers.
fn peer_services(
    config: &Config,
    world: &World,
    probe_responder: &ProbeResponder,
    budgets: &Budgets,
    tasks: &Tasks,
) -> (rpc::Services, rpc::Slots) {
    let put_deadline = Duration::from_millis(config.put_deadline_ms);
    let (services, slots) = rpc::services(
        probe_responder.clone(),
        put_deadline,
        budgets.responses.clone(),
        world,
        tasks,
    );
    (services.at_home(&config.account, &config.region), slots)
}

fn http_limits(config: &Config, budgets: &Budgets) -> http::Limits {
    http::Limits {
        idle_wait: Duration::from_secs(config.http_idle_seconds),
        bodies_bytes_max: budgets.requests_bytes,
        responses: budgets.responses.clone(),
        ..http::Limits::default()
    }
}

/// The context of the error with which a node does not start because it cannot open a port.
#[derive(Debug)]
pub struct CannotListen(pub String);

impl std::fmt::Display for CannotListen {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0)
    }
}

async fn bind(net: &dyn Net, addr: &str, users: &str) -> anyhow::Result<Box<dyn Listener>> {
    let bound = net.bind(addr).await;
    bound.with_context(|| CannotListen(format!("cannot listen on {addr} for {users}")))
}
