//! `tristream node`: runs one node until SIGINT, SIGTERM, SIGHUP, or a failure that it must not
//! survive. Its subcommand `remove` is a client command.

mod certificate;
mod exposure;
mod proxy;

use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::{Context, anyhow, bail, ensure};
use clap::builder::FalseyValueParser;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::watch;
use tristream_base::memory::{LIMIT_BYTES_MIN, cgroup};
use tristream_base::trust::Stage;
use tristream_base::world::World;
use tristream_cli::pid_file::{self, PidFile};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{NAME, Siblings, screen};
use tristream_control::founding::Stop;
use tristream_server::config::{Config, NodeAddress};
use tristream_server::node::{CannotListen, Node, Options};

use super::archive::ArchiveFlags;
use super::certificates::NameFlag;
use super::exit::Refusal;
use super::halts::{FaultFlags, Halts};
use super::security::{self, SecurityFlags};
use super::streams::{self, StreamFlag};
use super::tuning::{Setting, Tuning};
use super::zone_delay::ZoneDelay;
use super::{listen, restart, tls_file};
use certificate::Generator;
use exposure::ExposureFlags;
pub(super) use proxy::KEY_FILE;
use proxy::ProxyFlags;

/// What `--help` adds to the flags.
const HELP: &str = "\
A node needs a settings file, or --az, --data-dir and --nodes. SIGTERM, Ctrl-C or a
closed terminal stops it gracefully: it first transfers leadership to the other nodes.
A node that other machines can reach also needs the cluster secret, or --open.

Examples:
  tristream node --config /etc/tristream/node.toml
  tristream node --config /etc/tristream/node.toml --join
  tristream node --az az-a --data-dir /var/lib/tristream --secret-file /etc/tristream/secret \\
    --nodes az-a=a:5567/a:4567,az-b=b:5567/b:4567,az-c=c:5567/c:4567
  tristream node --join --az az-a --name az-a-2 --advertise d:5567/d:4567 \\
    --data-dir /var/lib/tristream --nodes az-a=a:5567/a:4567,az-b=b:5567/b:4567,az-c=c:5567/c:4567
  tristream node remove az-a-2";

/// Arguments of `tristream node`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP, args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    pub(super) action: Option<Action>,
    /// Settings file (TOML). Flags win over it, and it wins over the variables of its settings. A
    /// relative `data_dir` in the file is resolved against the file's directory.
    #[arg(long, env = "TRISTREAM_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Availability zone of this node, as in --nodes.
    #[arg(long, env = "TRISTREAM_AZ")]
    az: Option<String>,
    /// Name of this node. By default its zone, which is the name of the first node of each zone.
    #[arg(long, env = "TRISTREAM_NAME")]
    name: Option<String>,
    /// Addresses at which the other nodes reach this one, if --nodes does not list it:
    /// `host:peerport/host:kinesisport`.
    #[arg(long, env = "TRISTREAM_ADVERTISE", value_name = "PEER/KINESIS")]
    advertise: Option<String>,
    /// Directory in which this node keeps all its data.
    #[arg(long, env = "TRISTREAM_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// The first node of each zone, with the addresses at which the nodes reach each other:
    /// `az-a=host:peerport/host:kinesisport,az-b=...,az-c=...`. Additional nodes may follow as
    /// `NAME@ZONE=...`.
    #[arg(long, env = "TRISTREAM_NODES", value_name = "NODES")]
    nodes: Option<String>,
    /// If the data directory is empty and the cluster exists, replace the lost node of this name,
    /// or else add a node. Has no effect on a directory in use, so it can stay on.
    #[arg(long, env = "TRISTREAM_JOIN", value_parser = FalseyValueParser::new())]
    join: bool,
    /// Move the data into DIR/set-aside and join as a new node. For one start of a node whose
    /// directory is refused as stale or as a copy.
    #[arg(long)]
    rejoin: bool,
    /// Exit with 80 to 83 instead of 1 if the data directory is refused, so that a supervisor can
    /// tell when a restart is futile.
    #[arg(long)]
    detailed_exit_status: bool,
    /// Address (host:port) to listen on for the Kinesis and admin APIs. By default, the address in
    /// --nodes.
    #[arg(long, env = "TRISTREAM_KINESIS_LISTEN", value_name = "ADDRESS")]
    kinesis_listen: Option<String>,
    /// Address (host:port) to listen on for peers and native clients. By default, the address in
    /// --nodes.
    #[arg(long, env = "TRISTREAM_PEER_LISTEN", value_name = "ADDRESS")]
    peer_listen: Option<String>,
    /// Address (host:port) to listen on for the Kinesis and admin APIs over TLS. By default, a
    /// node that has the secret and listens off loopback uses its Kinesis port plus 2,000, and
    /// others have no TLS.
    #[arg(long, env = "TRISTREAM_TLS_LISTEN", value_name = "ADDRESS")]
    tls_listen: Option<String>,
    /// Certificate for the TLS port, followed by any intermediate certificates (PEM). The node
    /// reloads the file when it changes.
    #[arg(long, env = "TRISTREAM_TLS_CERTIFICATE", value_name = "FILE")]
    tls_certificate: Option<PathBuf>,
    /// Private key for the TLS certificate (PEM).
    #[arg(long, env = "TRISTREAM_TLS_KEY", value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Generate a certificate in this directory, unless --tls-certificate is given.
    /// Clients must trust DIR/ca.pem. Nodes can share the directory.
    #[arg(long, env = "TRISTREAM_TLS_DIR", value_name = "DIR")]
    tls_dir: Option<PathBuf>,
    #[command(flatten)]
    tls_names: NameFlag,
    #[command(flatten)]
    proxy: ProxyFlags,
    /// Memory that the node may use, in MiB. Its budgets for requests and responses are derived
    /// from this value. By default, the cgroup limit or the machine's memory.
    #[arg(long, env = "TRISTREAM_MEMORY_LIMIT_MIB", value_name = "MIB")]
    memory_limit_mib: Option<u32>,
    /// Number of nodes that share the default memory limit.
    #[arg(long, env = "TRISTREAM_NODES_ON_MACHINE", value_name = "N", default_value = "1")]
    nodes_on_machine: NonZeroU64,
    /// Also deduplicate the calls of the C++ SDK, and the resends of Kotlin before 1.8.17. Both can
    /// repeat their call IDs after a fork or a snapshot, and a new call with the same body is then
    /// acknowledged but not stored.
    #[arg(long, env = "TRISTREAM_DEDUPE_ALL_SDKS", value_parser = clap::builder::BoolishValueParser::new())]
    dedupe_all_sdks: bool,
    #[command(flatten)]
    security: SecurityFlags,
    #[command(flatten)]
    exposure: ExposureFlags,
    #[command(flatten)]
    streams: StreamFlag,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    archive: ArchiveFlags,
    #[command(flatten)]
    faults: FaultFlags,
    #[command(flatten)]
    zone_delay: ZoneDelay,
    /// What `tuning` would be with the variables that the settings file overrides.
    #[arg(skip)]
    ignored: Tuning,
}

/// The arguments beside those of [`Tuning`] whose variables a settings file overrides.
const YIELD_TO_FILE: [&str; 15] = [
    "az",
    "name",
    "advertise",
    "data_dir",
    "nodes",
    "kinesis_listen",
    "peer_listen",
    "tls_listen",
    "tls_certificate",
    "tls_key",
    "tls_dir",
    "tls_name",
    "memory_limit_mib",
    "secret_file",
    "secrets",
];

/// Whether a settings file overrides the variable of this argument.
pub(super) fn yields_to_file(arg: &clap::Arg) -> bool {
    static TUNING: LazyLock<clap::Command> =
        LazyLock::new(|| <Tuning as clap::Args>::augment_args(clap::Command::new(NAME)));

    let id = arg.get_id();
    YIELD_TO_FILE.contains(&id.as_str()) || TUNING.get_arguments().any(|it| it.get_id() == id)
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Action {
    /// Move a node's replicas to the other nodes of its zone, and remove it from the cluster.
    Remove(tristream_cli::remove::Args),
}

pub(super) async fn run(mut args: Args) -> anyhow::Result<ExitCode> {
    if let Some(Action::Remove(remove)) = args.action.take() {
        return Box::pin(tristream_cli::remove::run(remove)).await;
    }

    screen::log::start();
    let (mut config, generator) = args.settings_with_certificate()?;
    config.memory_limit_bytes =
        config.memory_limit_bytes.or_else(|| default_memory_limit(args.nodes_on_machine));
    raise_descriptors();

    // Before anything starts, so that an early signal also stops the node gracefully.
    let mut signals = StopSignals::listen()?;
    // Nothing inside a container can pause its process 1.
    if config.enable_faults && std::process::id() == 1 {
        return restart::as_child(&mut signals).await;
    }
    let Some(halts) = Halts::begin(&args.faults, &mut config, &mut signals).await? else {
        return Ok(ExitCode::SUCCESS);
    };

    let founding_refusal = args.exposure.check(&config, args.proxy.address())?;
    let tls_names = args.tls_names.names();
    let generator = generator.or_else(|| certificate::add_default_port(&mut config, &tls_names));
    let storage_keys = args.security.storage_keys(&config)?;

    let mut public_names = tls_names;
    public_names.extend(args.exposure.public_urls());
    let is_generated = config.tls_is_optional;
    if is_generated && let Some(certificate) = &config.tls_certificate {
        public_names.extend(super::certificates::added_names(certificate)?);
    }

    let data_dir = config.data_dir.clone();
    let allows_faults = config.enable_faults;
    let az = config.az.clone();
    let own = config.own().clone();
    let name = own.name();
    let streams = args.streams.streams();

    let (report, reported) = watch::channel(Err("put=no read=no: the node is starting".to_owned()));
    let reported = (!streams.is_empty()).then_some(reported);
    let options = args.proxy.apply(Options::reporting(reported), args.config.as_deref())?;
    let options = options.with_archive(args.archive.of_node(args.config.as_deref())?);
    let options = options.trusting_all_sdks(args.dedupe_all_sdks);
    let options = options.waiting_for_streams(args.streams.wait_for_streams);
    let zone_delay = args.zone_delay.of_node(args.config.as_deref(), allows_faults)?;
    let options = options.with_zone_delay(zone_delay);
    let options = options.with_storage_keys(storage_keys);
    let options = options.allowing_plain_http(args.exposure.allow_plain_http);
    let options = options.with_public_names(public_names);
    let options = options.refusing_to_found(founding_refusal);

    let started = tokio::select! {
        started = Node::start(config, World::real(), options) => started,
        () = signals.next() => return Ok(ExitCode::SUCCESS),
    };
    let node = match started {
        Ok(node) => node,
        Err(error) => return args.fail(Stop::of(&error), advise(error, &data_dir)),
    };

    node.metrics().register_collector(screen::log::DroppedLines);
    let stopped_by_fault = halts.lend(&node);
    let mut is_fault = false;
    let _pid_file = PidFile::write(&data_dir)
        .with_context(|| format!("cannot write {}", data_dir.join(pid_file::NAME).display()))?;
    if let Some(siblings) = Siblings::of(&data_dir)
        && allows_faults
    {
        node.lend_processes(siblings);
    }

    tracing::info!(%az, name, kinesis = %own.kinesis, peer = %own.peer, "node started");
    let ports = [node.kinesis_addr(), node.peer_addr()].map(|port| port.to_string());
    if node.trust().stage() != Stage::Enforced && ports.iter().any(|port| listen::is_exposed(port))
    {
        tracing::warn!(
            "the cluster is open, so anyone who can reach this node can read, write and delete streams: see `tristream \
             secure`"
        );
    }

    let failure = tokio::select! {
        reason = node.failure() => {
            is_fault = halts.hold_after_failed_sync(&node);
            if is_fault { None } else { Some(reason) }
        }
        () = stopped_by_fault => {
            is_fault = true;
            None
        }
        error = streams::create_and_report(&streams, &node, report) => Some(format!("{error:#}")),
        never = Box::pin(certificate::follow(generator, &node)) => match never {},
        () = signals.next() => None,
    };

    tracing::info!(%az, name, "node is stopping");
    let stop = node.stop_reason();
    node.shutdown().await;
    match failure {
        Some(_) if stop == Some(Stop::Recovery) => Err(restart::gracefully()),
        Some(reason) => args.fail(stop, anyhow!("node {name} had to stop: {reason}")),
        None if is_fault => Ok(halts.end_stopped(&mut signals)),
        None => Ok(ExitCode::SUCCESS),
    }
}

/// This node's part of what the system allows.
fn default_memory_limit(nodes: NonZeroU64) -> Option<u64> {
    let bytes = cgroup::limit_bytes()? / nodes;
    if bytes < LIMIT_BYTES_MIN {
        let has_mib = bytes >> 20;
        let needs_mib = LIMIT_BYTES_MIN >> 20;
        tracing::warn!(
            has_mib,
            needs_mib,
            "the node has too little memory, and may be killed under load"
        );
    }
    Some(bytes.max(LIMIT_BYTES_MIN))
}

/// Raises the limit on open files as far as the process may. Each client has a descriptor, and the
/// usual limit of 1,024 is meant for programs that call `select`.
pub(super) fn raise_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    if let Err(error) = raised {
        tracing::warn!(%error, current = ?limit.current, "cannot raise the limit on open files");
    }
}

impl Args {
    /// Ends the command with this error, and with the exit status of its reason if the caller has
    /// asked for that.
    fn fail(&self, stop: Option<Stop>, error: anyhow::Error) -> anyhow::Result<ExitCode> {
        let refusal = if self.detailed_exit_status { stop.and_then(Refusal::of) } else { None };
        let Some(refusal) = refusal else { return Err(error) };
        screen::say(format!("{NAME}: {error:#}"));
        Ok(ExitCode::from(refusal as u8))
    }

    pub(super) fn has_settings_file(&self) -> bool {
        self.config.is_some()
    }

    /// Notes the arguments as they are with all variables, to warn of those that have no effect.
    pub(super) fn note_ignored(&mut self, with_variables: Args) {
        self.ignored = with_variables.tuning;
    }

    fn settings_with_certificate(&self) -> anyhow::Result<(Config, Option<Generator>)> {
        let mut config = match &self.config {
            Some(path) => read(path)?,
            None => self.required_settings()?,
        };
        self.apply_flags(&mut config)?;
        self.security.apply(&mut config)?;
        let generator = self.generate_certificate(&mut config)?;
        config.validate()?;

        if let Some(path) = &self.config
            && let Some((Setting { flag, key, .. }, _)) = self.ignored.contradiction(&config)
        {
            let path = path.display();
            tracing::warn!(
                "the variable of {flag} is ignored with --config: pass the flag, or set {key} in {path}"
            );
        }
        Ok((config, generator))
    }

    #[cfg(test)]
    fn settings(&self) -> anyhow::Result<Config> {
        Ok(self.settings_with_certificate()?.0)
    }

    /// The settings of a node without a file. `Config` has defaults for the rest.
    fn required_settings(&self) -> anyhow::Result<Config> {
        let (Some(az), Some(data_dir), Some(_)) = (&self.az, &self.data_dir, &self.nodes) else {
            bail!(
                "a node needs --config FILE, or --az, --data-dir and --nodes \
                 (or TRISTREAM_AZ, TRISTREAM_DATA_DIR and TRISTREAM_NODES)"
            );
        };

        let mut table = toml::Table::new();
        table.insert("az".to_owned(), az.clone().into());
        let data_dir = data_dir.to_str().context("--data-dir is not UTF-8")?;
        table.insert("data_dir".to_owned(), data_dir.into());
        table.insert("nodes".to_owned(), toml::Value::Array(Vec::new()));
        Ok(table.try_into()?)
    }

    /// Overrides `config` where flags were given.
    fn apply_flags(&self, config: &mut Config) -> anyhow::Result<()> {
        if let Some(az) = &self.az {
            config.az.clone_from(az);
        }
        if let Some(name) = &self.name {
            config.name = (!name.is_empty() && *name != config.az).then(|| name.clone());
        }
        if let Some(data_dir) = &self.data_dir {
            config.data_dir.clone_from(data_dir);
        }
        if let Some(nodes) = &self.nodes {
            config.nodes = parse_nodes(nodes)?;
        }
        self.add_own_address(config)?;

        config.kinesis_listen = self.kinesis_listen.clone().or(config.kinesis_listen.take());
        config.peer_listen = self.peer_listen.clone().or(config.peer_listen.take());
        config.tls_is_optional &= self.tls_listen.is_none();
        config.tls_listen = self.tls_listen.clone().or(config.tls_listen.take());
        config.tls_certificate = self.tls_certificate.clone().or(config.tls_certificate.take());
        config.tls_key = self.tls_key.clone().or(config.tls_key.take());

        let memory_limit_bytes = self.memory_limit_mib.map(|mib| u64::from(mib) << 20);
        config.memory_limit_bytes = memory_limit_bytes.or(config.memory_limit_bytes);
        config.join |= self.join;
        config.rejoin = self.rejoin;
        self.tuning.apply(config);
        Ok(())
    }

    /// Applies `--advertise`. An entry in `--nodes` takes precedence, because the other nodes use
    /// it.
    fn add_own_address(&self, config: &mut Config) -> anyhow::Result<()> {
        let Some(text) = self.advertise.as_deref().filter(|text| !text.is_empty()) else {
            return Ok(());
        };
        let (peer, kinesis) = parse_addresses(text).with_context(|| {
            format!("{text:?} in --advertise is not host:peerport/host:kinesisport")
        })?;
        let own = NodeAddress { az: config.az.clone(), name: config.name.clone(), peer, kinesis };
        match config.nodes.iter().find(|node| node.name() == own.name()) {
            None => config.nodes.push(own),
            Some(listed) if *listed == own => {}
            Some(_) => tracing::warn!("--advertise is ignored, because --nodes lists this node"),
        }
        Ok(())
    }

    /// Applies `--tls-dir`. The user's own certificate takes precedence, so that it can be added to
    /// a compose file.
    fn generate_certificate(&self, config: &mut Config) -> anyhow::Result<Option<Generator>> {
        let names = self.tls_names.names();
        let Some(dir) = &self.tls_dir else {
            ensure!(
                names.is_empty()
                    || config.tls_listen.is_none() && security::secret_file(config).exists(),
                "--tls-name applies to a generated certificate: add --tls-dir"
            );
            return Ok(None);
        };
        ensure!(config.tls_listen.is_some(), "--tls-dir requires a port: add --tls-listen");
        if config.tls_certificate.is_some() || config.tls_key.is_some() {
            return Ok(None);
        }
        certificate::generate(config, dir, &names).map(Some)
    }
}

/// Reads a settings file, and the one beside it with the TLS port of a node of `up`. Relative paths
/// start from the directory of the file, so that both can be moved.
pub(super) fn load(path: &Path) -> anyhow::Result<Config> {
    let config = read(path)?;
    config.validate()?;
    Ok(config)
}

/// Like [`load`], for settings that flags may still complete.
fn read(path: &Path) -> anyhow::Result<Config> {
    let mut config = Config::read(path).map_err(|error| match io_kind(&error) {
        Some(io::ErrorKind::InvalidData) => anyhow!("{error:#} (save the file as UTF-8 text)"),
        _ => error,
    })?;
    let Some(directory) = path.parent() else { return Ok(config) };
    if config.tls_listen.is_none() {
        tls_file::add(directory, &mut config)?;
    }
    if config.secret_file.is_none() {
        config.secret_file = security::secret_file_of_up(directory, &config);
    }
    let files = [&mut config.tls_certificate, &mut config.tls_key, &mut config.secret_file];
    for inner in files
        .into_iter()
        .flatten()
        .chain([&mut config.data_dir])
        .filter(|inner| inner.is_relative())
    {
        *inner = match directory.join(&*inner) {
            joined if joined.as_os_str().is_empty() => PathBuf::from("."),
            joined => joined,
        };
    }
    Ok(config)
}

/// Parses `host:peerport/host:kinesisport`.
fn parse_addresses(text: &str) -> Option<(String, String)> {
    let address = |text: &str| {
        let (host, port) = text.rsplit_once(':')?;
        (!host.is_empty() && port.parse::<u16>().is_ok()).then(|| text.to_owned())
    };
    let (peer, kinesis) = text.split_once('/')?;
    address(peer).zip(address(kinesis))
}

fn parse_nodes(text: &str) -> anyhow::Result<Vec<NodeAddress>> {
    let node = |text: &str| {
        let (node, addresses) = text.trim().split_once('=')?;
        let (name, az) = node.split_once('@').unwrap_or((node, node));
        let (peer, kinesis) = parse_addresses(addresses)?;
        let good = !name.is_empty() && !az.is_empty();
        let name = (name != az).then(|| name.to_owned());
        good.then(|| NodeAddress { az: az.to_owned(), name, peer, kinesis })
    };
    text.split(',')
        .map(|part| {
            node(part).with_context(|| {
                format!(
                    "{part:?} in --nodes is not az=host:peerport/host:kinesisport, or name@az=... for an \
                     additional node"
                )
            })
        })
        .collect()
}

fn io_kind(error: &anyhow::Error) -> Option<io::ErrorKind> {
    error.chain().find_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind)
}

/// Adds advice to an error of the operating system.
fn advise(error: anyhow::Error, data_dir: &Path) -> anyhow::Error {
    let dir = data_dir.display();
    let advice = match io_kind(&error) {
        Some(io::ErrorKind::AddrInUse) => {
            "another process is listening there: stop it, or choose another port in the settings"
                .into()
        }
        Some(io::ErrorKind::AddrNotAvailable) => {
            "this machine does not have that address: set kinesis_listen and peer_listen".into()
        }
        Some(io::ErrorKind::PermissionDenied) if error.is::<CannotListen>() => {
            "a port below 1024 requires privileges: choose another port in the settings".into()
        }
        Some(io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem) => {
            format!("the node must be able to write to {dir}")
        }
        Some(io::ErrorKind::WouldBlock) => match pid_file::node(data_dir) {
            Some(pid) => format!("{dir} is in use by process {pid}: stop it with `kill {pid}`"),
            None => format!("{dir} is in use by another process: stop it first"),
        },
        Some(io::ErrorKind::StorageFull) => format!("free up space on the disk that holds {dir}"),
        _ => return error,
    };
    anyhow!("{error:#} ({advice})")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_base::quotas::Quotas;

    const NODES: &str = "az-a=a:1/a:2,az-b=b:1/b:2, az-c=c:1/[::1]:2";

    fn args() -> Args {
        Args {
            zone_delay: ZoneDelay::default(),
            archive: Default::default(),
            faults: FaultFlags::default(),
            memory_limit_mib: None,
            nodes_on_machine: NonZeroU64::MIN,
            dedupe_all_sdks: false,
            action: None,
            name: None,
            advertise: None,
            config: None,
            security: SecurityFlags::default(),
            az: Some("az-b".to_owned()),
            data_dir: Some("/data".into()),
            nodes: Some(NODES.to_owned()),
            join: false,
            rejoin: false,
            detailed_exit_status: false,
            kinesis_listen: None,
            peer_listen: Some("0.0.0.0:5567".to_owned()),
            tls_listen: None,
            tls_certificate: None,
            tls_key: None,
            tls_dir: None,
            proxy: ProxyFlags::default(),
            tls_names: NameFlag::default(),
            streams: StreamFlag::default(),
            tuning: Tuning::default(),
            exposure: ExposureFlags::default(),
            ignored: Default::default(),
        }
    }

    #[test]
    fn settings_come_flag_settings() {
        let config = args().settings().expect("valid");
        assert_eq!(config.own().peer, "b:1");
        assert_eq!(config.nodes[2].kinesis, "[::1]:2");
        assert_eq!(config.data_dir, PathBuf::from("/data"));
        assert_eq!(config.peer_listen.as_deref(), Some("0.0.0.0:5567"));
        assert_eq!(config.raft, tristream_server::config::Raft::default());
        assert!(config.http_idle_seconds > 60, "the idle time of most load balancers");
    }

    #[test]
    fn an_additional_node_is_listed_or_advertises_itself() {
        let named = |name: &str| Args { name: Some(name.to_owned()), ..args() };
        let advertising =
            |name, text: &str| Args { advertise: Some(text.to_owned()), ..named(name) };
        let listed = Args { nodes: Some(format!("{NODES},more@az-b=d:1/d:2")), ..named("more") };
        let config = listed.settings().expect("valid");
        assert_eq!((config.name(), config.own().peer.as_str()), ("more", "d:1"));
        assert_eq!(advertising("more", "d:1/d:2").settings().expect("valid"), config);
        let first = advertising("az-b", "d:1/d:2").settings().expect("valid");
        assert_eq!(first, args().settings().expect("valid"));
        for bad in [named("more"), advertising("more", "d:1")] {
            assert!(bad.settings().is_err_and(|error| error.to_string().contains("--advertise")));
        }
        assert!(advertising("az-a", "d:1/d:2").settings().is_err(), "the name of another zone");
        assert!(parse_nodes("@az-a=a:1/a:2").is_err());
        assert!(parse_nodes("a@=a:1/a:2").is_err());
    }

    #[test]
    fn a_port_that_is_not_allowed_is_not_taken_for_a_folder() {
        let refused = || anyhow::Error::new(io::Error::from(io::ErrorKind::PermissionDenied));
        let port = refused().context(CannotListen("cannot listen on 0.0.0.0:80".to_owned()));
        let text = advise(port, Path::new("/data")).to_string();
        assert!(text.contains("below 1024"), "{text}");
        assert!(!text.contains("/data"), "{text}");
        let text = advise(refused(), Path::new("/data")).to_string();
        assert!(text.contains("write to /data"), "{text}");
    }

    #[test]
    fn tuning_overrides_the_defaults_where_it_says_something() {
        let default = args().settings().expect("valid");
        let tuning =
            Tuning { quotas: Some(Quotas::Off), retention_override: Some(90), ..Tuning::default() };
        let config = Args { tuning, ..args() }.settings().expect("valid");
        let expected =
            Config { quotas: Quotas::Off, retention_override_seconds: Some(90), ..default };
        assert_eq!(config, expected);
    }

    #[test]
    fn allowed_origins_are_checked_at_the_start() {
        let settings = |entry: &str| {
            let tuning = Tuning { allow_origin: Some(vec![entry.to_owned()]), ..Tuning::default() };
            Args { tuning, ..args() }.settings().map(|config| config.allow_origins)
        };
        assert_eq!(settings("app.example").expect("valid"), ["app.example"]);
        assert!(settings("null").is_err_and(|error| error.to_string().contains("allow_origins")));
    }

    #[test]
    fn flags_that_make_no_node_are_refused() {
        let missing = Args { nodes: None, ..args() };
        let wrong_az = Args { az: Some("az-x".to_owned()), ..args() };
        let two = Args { nodes: Some("az-a=a:1/a:2,az-b=b:1/b:2".to_owned()), ..args() };
        let no_key = Args { tls_listen: Some("a:3".to_owned()), ..args() };
        let no_port = Args { tls_dir: Some("/nonexistent".into()), ..args() };
        for bad in [missing, wrong_az, two, no_key, no_port] {
            assert!(bad.settings().is_err(), "{bad:?}");
        }
        for bad in ["az-a", "az-a=a:1", "=a:1/a:2", "az-a=a:1/a", "az-a=:1/a:2", "az-a=a:1/a:99999"]
        {
            assert!(parse_nodes(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_node_may_open_as_many_files_as_the_system_lets_it() {
        let limit = getrlimit(Resource::Nofile);
        // Other tests run meanwhile, so that it is lowered by little.
        let current = limit.maximum.map_or(Some(1 << 16), |most| Some(most - 1));
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).expect("lowered");
        raise_descriptors();
        assert_eq!(getrlimit(Resource::Nofile).current, limit.maximum);
    }

    #[test]
    fn settings_in_another_encoding_are_refused_with_advice() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("node.toml");
        let utf16: Vec<u8> =
            "\u{feff}az = \"az-a\"\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, utf16).expect("written");
        let text = load(&path).expect_err("not UTF-8").to_string();
        assert!(text.contains("node.toml"), "{text}");
        assert!(text.contains("as UTF-8"), "{text}");
    }

    #[test]
    fn a_folder_in_use_is_said_in_words() {
        let dir = tempfile::tempdir().expect("a directory");
        let node = crate::cli::fake_process::Fake::node(dir.path());
        let refused = io::Error::from(io::ErrorKind::WouldBlock);
        let text = format!("{:#}", advise(anyhow::Error::new(refused), dir.path()));
        assert!(text.contains(&format!("`kill {}`", node.id())), "{text}");
    }
}
