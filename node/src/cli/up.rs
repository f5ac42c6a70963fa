//! `tristream up`: runs a cluster of three or more nodes on this machine, each as a process of its
//! own.
//!
//! Invariant: when the command ends by itself or by a signal of `StopSignals`, it has stopped all
//! nodes. When it is killed they continue, and the next `up` reports them. A node that dies stays
//! dead, so that failures can be studied, unless `--respawn` is given.

mod adopted;
mod advice;
mod arrival;
mod balancer;
mod child;
mod endpoint;
mod layout;
mod one_start;
mod own_key;
mod probe;
mod settings;
mod size;
mod supervisor;
mod tls;
mod worker;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::signal::unix::{SignalKind, signal};
use tristream_cli::pid_file::PidFile;
use tristream_cli::screen;
use tristream_cli::stop_signals::StopSignals;

use super::archive::ArchiveFlags;
use super::certificates::NameFlag;
use super::streams::StreamFlag;
use super::tuning::Tuning;
use super::zone_delay::ZoneDelay;
use super::{listen, security};
use endpoint::Endpoint;
use layout::Layout;
use supervisor::Up;
use tls::TlsPorts;

const ADD_AGAIN: &str = "move its directory elsewhere and start with --nodes. Keep that directory if a recovery gave the \
                         node up, because it may hold lost records";
const DIR_DEFAULT: &str = "tristream-data";

/// Variables of `tristream node` that have no effect here, and the flags to use instead.
const NODE_VARIABLES: [(&str, &str); 4] = [
    ("TRISTREAM_KINESIS_LISTEN", "--listen and --port"),
    ("TRISTREAM_PEER_LISTEN", "--peer-port"),
    ("TRISTREAM_PROXY_LISTEN", "--listen and --endpoint-port"),
    ("TRISTREAM_TLS_LISTEN", "--listen and --tls-port"),
];

/// What `--help` adds to the flags.
const HELP: &str = "\
The nodes keep their files in DIR/az-a, DIR/az-b and DIR/az-c: settings in node.toml, log lines in
node.log, process id in node.pid. The flags are saved in node.toml, so later starts keep them.
Those that lower safety last for one start: --durability, --dedupe off, --allow-origin '*',
--enable-faults, --zone-delay-ms, a --retention-override below 24h, and --listen unless the cluster
is secured. A later start cannot change --account or --region, or shorten the retention, because
that could hide or delete records.

Ctrl-C, SIGTERM or a closed terminal stops all nodes; `nohup tristream up` survives the terminal. A
node that dies stays down, unless --respawn is given: start it with `tristream node --config
DIR/az-x/node.toml`, or all such nodes with `tristream fault heal` (or SIGUSR1). If `up` itself is
killed, its nodes continue: the next `tristream up` prints the command that stops them.

If one node's directory is missing, a new node replaces it and copies the data from the other two.

--nodes adds nodes to the zones in turn, also to an existing cluster: DIR/az-a-2, DIR/az-b-2 and so
on, on the next ports. A node that `tristream node remove` has removed is not started again, unless
you delete its directory and ask for it with --nodes.

A worker runs deliveries and mappings. Its settings are in DIR/worker/worker.toml, by which every
bucket is a directory in DIR/buckets.

Examples:
  tristream up
  tristream up --stream orders:4 --stream clicks:on-demand
  tristream up --enable-faults
  tristream up --secure
  tristream up --nodes 6
  tristream up --archive s3://bucket/prefix --archive-local 2h
  tristream up --listen 0.0.0.0 --tls-name kinesis.example
  tristream up --data-dir /tmp/test --port 7000 --peer-port 8000";

/// Arguments of `tristream up`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// Data directory of the cluster.
    #[arg(long, env = "TRISTREAM_UP_DIR", value_name = "DIR", default_value = DIR_DEFAULT)]
    data_dir: PathBuf,
    /// Number of nodes, from 3 to 48. By default 3, or as many as the cluster already has.
    #[arg(
        long,
        env = "TRISTREAM_UP_NODES",
        value_name = "N",
        value_parser = clap::value_parser!(u16).range(3..=i64::from(size::MAX))
    )]
    nodes: Option<u16>,
    /// IP address of the Kinesis and TLS ports. By default 127.0.0.1, or the saved value of a
    /// secured cluster. Without --secure, anyone who can reach the address can read and delete
    /// streams. The peer ports stay on loopback.
    #[arg(long, env = "TRISTREAM_UP_LISTEN", value_name = "ADDRESS", value_parser = listen::parse)]
    listen: Option<IpAddr>,
    /// First of the nodes' ports for the Kinesis and admin APIs. By default 4567, or the value
    /// saved in the data directory.
    #[arg(long, value_name = "P", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// First of the nodes' ports for peers and native clients. By default 5567, or the value saved
    /// in the data directory.
    #[arg(long, value_name = "Q", value_parser = clap::value_parser!(u16).range(1..))]
    peer_port: Option<u16>,
    /// First of the nodes' ports for the Kinesis and admin APIs over TLS. By default the value
    /// saved in the data directory, or --port plus 2,000, such as 6567; if such a port is in use,
    /// TLS is skipped.
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u16).range(1..))]
    tls_port: Option<u16>,
    /// Port of the endpoint for all nodes, which survives the loss of one; 0 for none. By default
    /// the value saved in the data directory, or 4560 if --port is 4567; if such a port is in use,
    /// it is skipped.
    #[arg(long, value_name = "E")]
    endpoint_port: Option<u16>,
    #[command(flatten)]
    tls_names: NameFlag,
    #[command(flatten)]
    streams: StreamFlag,
    /// Secure the cluster for good: every request needs a key. The root key is written to
    /// DIR/secrets/credentials.
    #[arg(long, env = security::SECURE_VARIABLE, value_parser = clap::builder::FalseyValueParser::new())]
    secure: bool,
    /// Start no worker. Without one, deliveries and mappings do not run.
    #[arg(long)]
    no_worker: bool,
    /// Restart a node when it dies.
    #[arg(long)]
    respawn: bool,
    /// Set the data of this node aside, and replace the node. For one start, after the
    /// node's directory was refused as stale.
    #[arg(long, value_name = "NAME", value_parser = size::parse_name)]
    rejoin: Option<String>,
    #[command(flatten)]
    tuning: Tuning,
    #[command(flatten)]
    zone_delay: ZoneDelay,
    #[command(flatten)]
    archive: ArchiveFlags,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    screen::log::start();
    let mut signals = StopSignals::listen()?;
    for (variable, flags) in NODE_VARIABLES {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            screen::say(format!(
                "tristream: {variable} is ignored, because it applies only to `tristream node`: \
                 use {flags}"
            ));
        }
    }

    let reset_address = match args.listen {
        None => one_start::address_to_reset(&args.data_dir, args.secure),
        Some(_) => None,
    };
    let listen = args.listen.or(reset_address);
    let layout = Layout::find(
        &args.data_dir,
        args.nodes,
        listen,
        args.port,
        args.peer_port,
        &adopted::without_repeated(&args.data_dir, &args.tuning).await?,
    )?;
    if let Some(name) = &args.rejoin
        && layout.places.iter().all(|place| place.name != *name)
    {
        bail!("the cluster has no node {name}: correct --rejoin. If it was removed, {ADD_AGAIN}");
    }
    layout.check_free()?;

    let lacking = arrival::notice(&layout.places, args.rejoin.as_deref())?;
    let configs = Vec::from_iter(layout.places.iter().map(|place| place.config.as_path()));
    let archive = args.archive.of_cluster(&configs).await?;
    let mut zone_delay = Duration::ZERO;
    for place in &layout.places {
        zone_delay = args.zone_delay.or_none().of_node(None, layout.allows_faults(place)?)?;
    }

    layout.write()?;
    let mut reset = layout.reset.clone();
    reset.extend(args.zone_delay.save(&layout.dir)?.then_some("--zone-delay-ms"));
    reset.extend(reset_address.map(|_| one_start::LISTEN));
    if let ms @ 1.. = zone_delay.as_millis() {
        screen::say(format!("tristream: the zones are {ms} ms apart"));
    }
    if let Some(archive) = archive {
        configs
            .iter()
            .filter_map(|config| config.parent())
            .try_for_each(|dir| archive.save(dir))?;
    }

    let directories = || layout.places.iter().filter_map(|place| place.config.parent());
    let is_secure = args.secure || directories().any(security::is_enforced);
    let change_notice = layout.change_notice(&one_start::flags(&args.tuning, is_secure));
    for notice in [change_notice, one_start::reset_notice(&reset)].into_iter().flatten() {
        screen::say(format!("tristream: {notice}"));
    }
    if args.nodes.is_some_and(|wanted| usize::from(wanted) > layout.places.len()) {
        screen::say(format!(
            "tristream: only {} nodes start, because the others were removed. To add one again, {ADD_AGAIN}",
            layout.places.len()
        ));
    }

    let tls = TlsPorts::prepare(&layout, listen, args.tls_port, args.tls_names.names())?;
    let endpoint = Endpoint::open(&layout, args.endpoint_port).await?;
    let secrets_dir = layout.dir.join(security::UP_SECRETS);
    if args.secure {
        security::ensure(&secrets_dir, directories())?;
    } else if !is_secure {
        own_key::ensure(&secrets_dir, &Vec::from_iter(directories())).await?;
    }

    if let Some(mut notice) = lacking {
        let flags = advice::client_flags(&layout, &layout.places, is_secure);
        if !flags.is_empty() {
            notice += &format!(". To reach this cluster, add{flags}");
        }
        screen::say(format!("tristream: {notice}"));
    }
    if let Some(warning) = layout.exposure_warning()?
        && !is_secure
    {
        screen::say(format!("tristream: {warning}"));
    }

    let _pid_file = PidFile::write_up(&layout.dir)
        .with_context(|| format!("cannot write to {}", layout.dir.display()))?;
    let mut revive = signal(SignalKind::user_defined1()).context("cannot listen for SIGUSR1")?;
    let mut worker = (!args.no_worker).then(|| worker::Worker::prepare(&layout)).transpose()?;
    let mut up =
        Up::start(layout, tls, endpoint, is_secure, &args.streams, args.rejoin.as_deref())?;
    let outcome = tokio::select! {
        outcome = up.watch(args.respawn, &mut revive, worker.as_mut()) => outcome,
        () = signals.next() => Ok(()),
    };

    if outcome.is_ok() {
        screen::say("tristream: stopping the nodes");
    }
    if let Some(worker) = worker {
        worker.stop().await;
    }
    up.stop(&mut signals).await;
    outcome?;
    Ok(ExitCode::SUCCESS)
}
