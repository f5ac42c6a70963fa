//! Start and graceful shutdown of a node: starts the floors from the bottom up, stops them from the top down.
//!
//! Owns the order of starting and stopping. Invariants: all ports are bound before the data folder is touched;
//! the peer port serves before the cluster exists, because founding needs it; a service refuses calls until the
//! floor below it runs. Must not know what any floor does.

mod audit;
mod boot;
mod console;
mod damage;
mod entry;
mod inspector;
mod loopback;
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
use tristream_base::identity::Folder;
use tristream_base::memory::Budgets;
use tristream_base::metrics::Metrics;
use tristream_base::net::{Acceptor, Admission, Listener, Net, Port, Ports, SecuredNet};
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::trust::Trust;
use tristream_base::world::World;
use tristream_boxed::boxed;
use tristream_control::founding::SelfPortrait;
use tristream_control::securing::{self, Keeper};

use crate::config::Config;
use crate::rpc;

pub use inspector::Window;
#[doc(hidden)]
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
    #[doc(hidden)]
    pub fn trusting_all_sdks(self, trusts_all_sdks: bool) -> Options {
        Options { trusts_all_sdks, ..self }
    }

    /// Whether CreateStream and DeleteStream respond only when they have finished.
    #[doc(hidden)]
    pub fn waiting_for_streams(self, waits_for_streams: bool) -> Options {
        Options { waits_for_streams, ..self }
    }

    /// Delays every message to another zone, if faults are enabled.
    #[doc(hidden)]
    pub fn with_zone_delay(self, zone_delay: Duration) -> Options {
        Options { zone_delay, ..self }
    }

    /// For a simulated [`World`]: omits the audit log, which writes real files, and also the console, jobs and lag.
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
    floors: Arc<OnceLock<boot::Floors>>,
    ready: watch::Receiver<Result<(), String>>,
    kinesis: SocketAddr,
    peer: SocketAddr,
    tls: Option<SocketAddr>,
    metrics: Arc<Metrics>,
    trust: Trust,
    is_stopping: Arc<AtomicBool>,
    processes: Arc<OnceLock<Box<dyn Processes>>>,
    faults: Option<Faults>,
    portrait: SelfPortrait,
}

impl Node {
    /// Starts a node in `world`. Returns once its ports are open; `readiness` tells when the node serves.
    ///
    /// # Errors
    /// A mistake of the operator, such as a port in use or the folder of another node. Nothing was changed.
    pub async fn start(config: Config, world: World) -> anyhow::Result<Node> {
        Node::start_with(config, world, Options::default()).await
    }

    /// Like [`Node::start`], with `options`.
    #[boxed]
    pub async fn start_with(
        config: Config,
        mut world: World,
        options: Options,
    ) -> anyhow::Result<Node> {
        let Options {
            reported,
            proxy_port,
            keyed_proxy,
            core_only,
            archive,
            trusts_all_sdks,
            waits_for_streams,
            zone_delay,
        } = options;
        config.validate()?;
        let (tasks, http_tasks, metrics) = (Tasks::new(), Tasks::new(), Arc::new(Metrics::new()));
        let own = config.own().clone();
        let peer_at = config.peer_listen.clone().unwrap_or(own.peer);
        let kinesis_at = config.kinesis_listen.clone().unwrap_or(own.kinesis);
        let descriptors_max = world.net.descriptors_max();
        let admission = Admission::new(descriptors_max);
        // Before the net is wrapped: faults between nodes must not touch clients.
        let clients_net = world.net.clone();
        let kinesis_listener = bind(&*clients_net, &kinesis_at, "Kinesis").await?;
        let faults = config.enable_faults.then(|| faults(&config, &world, &metrics, &tasks));
        let faults = faults.map(|faults| faults.with_zone_delay(zone_delay));
        if let Some(faults) = &faults {
            tracing::warn!("fault injection is enabled on this node: POST /admin/v1/faults");
            world.disk = faults.on_disk(world.disk.clone());
            world.net = Arc::new(FaultyNet::new(world.net.clone(), faults.clone()));
        }
        let archive = archive.map(|it| it.with_faults(faults.as_ref()));
        let trust = Trust::default();
        world.net = Arc::new(SecuredNet(world.net.clone(), trust.clone()));
        let peer_listener = bind(&*world.net, &peer_at, "peers").await?;
        let proxy_port = match proxy_port {
            Some((at, proxies)) => Some((bind(&*clients_net, &at, "proxies").await?, proxies)),
            None => None,
        };
        // The last, so that a port that the node can do without takes none that it needs.
        let (tls_port, certificate) = tls_port::open(&config, &*clients_net, &world.clock).await?;
        let (peer, kinesis) = (peer_listener.local_addr()?, kinesis_listener.local_addr()?);
        let tls = tls_port.as_ref().map(|listener| listener.local_addr()).transpose()?;
        let ports =
            Ports { kinesis: kinesis.port(), tls: tls.map(|tls| tls.port()), peer: peer.port() };
        let (folder, identity) =
            Folder::open(world.disk.clone(), &*world.entropy, &config.data_dir, &config.az).await?;
        let is_new = identity.founding.is_none();
        let (portrait, arrival) = entry::arrive(&config, &world, &folder, identity).await?;
        let (zone, secret_file) = (config.az.clone(), config.secret_file.clone());
        let settings = securing::Settings { zone, secret_file, secure: config.secure };
        let folder = Arc::new(folder);
        let keeper = Keeper::open(
            settings,
            (folder.clone(), is_new),
            trust.clone(),
            &world,
            metrics.clone(),
        );
        let keeper = Arc::new(keeper.await?);
        let (audit, copier) = match core_only {
            true => Default::default(),
            false => audit::start(&config, &metrics, &tasks),
        };
        let guard = security::guard(&config, &world, trust.clone(), audit);
        let put_deadline = Duration::from_millis(config.put_deadline_ms);
        let budgets = Budgets::within(config.memory_limit_bytes);
        let responses = budgets.responses.clone();
        metrics.register_collector(responses.clone());
        let (services, slots) =
            rpc::services(portrait.clone(), put_deadline, responses.clone(), &world, &tasks);
        let (ready_tx, ready) = watch::channel(Err(readiness::STARTING.to_owned()));
        let (api_tx, api) = watch::channel(None);
        let door = |listener, port, clients_max| {
            Acceptor::new(listener, port, clients_max, &admission, &metrics).beside(ports)
        };
        let others: Vec<String> = config.others().map(|node| node.peer.clone()).collect();
        let peer_door = door(peer_listener, Port::Peer, rpc::CLIENTS_MAX);
        let services =
            services.at_home(&config.account, &config.region).guarded(guard.clone(), ports.tls);
        if let Some(copier) = copier {
            tasks.spawn(Kind::Helper, copier.run(slots.router.subscribe(), world.entropy.clone()));
        }
        let recovery = services.recovery.clone();
        rpc::serve(peer_door, services, &others, faults.clone(), &tasks);
        let net = clients_net.clone();
        tasks.spawn(
            Kind::Helper,
            loopback::warn(config.clone(), kinesis, peer, net, metrics.clone()),
        );
        let entropy = world.entropy.clone();
        let idle_wait = Duration::from_secs(config.http_idle_seconds);
        let bodies_bytes_max = budgets.requests_bytes;
        let limits =
            http::Limits { idle_wait, bodies_bytes_max, responses, ..http::Limits::default() };
        let clients_max = limits.connections_max;
        let reported = reported.unwrap_or_else(|| ready.clone());
        let mut server = http::Server::new(api, reported.clone(), metrics.clone(), entropy, limits)
            .with_descriptors(descriptors_max)
            .trusting_all_sdks(trusts_all_sdks)
            .waiting_for_streams(waits_for_streams)
            .with_guard(guard.clone());
        if let Some(faults) = &faults {
            server = server.with_faults(faults.clone(), config.fault_token.clone());
        }
        // The clients of all these ports share one limit.
        let door = |listener| door(listener, Port::Kinesis, clients_max);
        let relayed_tls = certificate.clone().filter(|_| keyed_proxy.is_some());
        let mut doors = vec![(door(kinesis_listener), relayed_tls, keyed_proxy)];
        doors.extend(tls_port.map(|port| (door(port), certificate.clone(), None)));
        doors.extend(proxy_port.map(|(port, from)| (door(port), certificate.clone(), Some(from))));
        if let Some(certificate) = certificate {
            tasks.spawn(Kind::Helper, certificate.follow(metrics.clone()));
        }

        let floors = Arc::new(OnceLock::new());
        let archive = archive.map(|it| Archive::new(it, config.memory_limit_bytes, tasks.clone()));
        let boot = boot::Boot {
            archive,
            config,
            world,
            folder,
            portrait: portrait.clone(),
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
            floors: floors.clone(),
            core_only,
        };
        damage::attach(&boot, faults.clone());
        let processes = Arc::new(OnceLock::new());
        let is_stopping = Arc::new(AtomicBool::new(false));
        server = server.with_standing(standing::watch(&boot, reported, is_stopping.clone()));
        if !core_only {
            let names = boot.config.nodes.iter().map(|node| node.kinesis.as_str());
            let net = Arc::new(tristream_base::net::KnownNames::new(clients_net, names));
            server = console::attach(server, &boot, net, faults.clone(), processes.clone());
        }
        server.open_behind(doors, &http_tasks);
        let (failing, own) = (tasks.clone(), portrait.clone());
        tasks.spawn(Kind::Boot, async move {
            if let Err(error) = boot.run().await {
                own.fail(&failing, &error);
            }
        });
        Ok(Node {
            tasks,
            http_tasks,
            floors,
            ready,
            kinesis,
            peer,
            tls,
            metrics,
            trust,
            is_stopping,
            processes,
            faults,
            portrait,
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

    /// Resolves with the reason when a task failed without which the node could break a promise. The caller
    /// must then stop the node.
    pub async fn failure(&self) -> String {
        tokio::select! {
            biased;
            reason = self.tasks.failure() => reason,
            reason = self.http_tasks.failure() => reason,
        }
    }

    /// The reason of [`Node::failure`] as a type, if it has one.
    #[doc(hidden)]
    pub fn stop_reason(&self) -> Option<Stop> {
        self.portrait.stop_reason()
    }

    /// Graceful shutdown: closes the HTTP ports and finishes their calls, hands the leaderships of this node to its
    /// peers, closes the groups, syncs and closes the log, then ends all tasks.
    pub async fn shutdown(self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        self.faults.iter().for_each(Faults::prepare_shutdown);
        tokio::select! {
            biased;
            _ = tokio::time::timeout(CALLS_WAIT, self.http_tasks.shutdown()) => {}
            // A node that has failed must not keep its leaderships any longer.
            _ = self.tasks.failure() => {}
        }
        if let Some(floors) = self.floors.get() {
            floors.shutdown().await;
        }
        tracing::debug!("groups and log are closed; ending tasks");
        self.tasks.shutdown().await;
        self.http_tasks.shutdown().await;
    }
}

/// The switchboard for faults between this node and its peers.
fn faults(config: &Config, world: &World, metrics: &Arc<Metrics>, tasks: &Tasks) -> Faults {
    let peers = config.nodes.iter().filter(|node| node.az != config.az);
    let peers = peers.map(|node| (node.peer.clone(), node.az.clone()));
    Faults::new(peers, world.entropy.clone(), metrics.clone(), tasks.clone())
}

/// The context of the error with which a node does not start because it cannot open a port.
#[doc(hidden)]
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
