//! `tristream agent`: follows log files through rotation and restarts, and stores their lines as
//! records.
//!
//! ```text
//!  files --> tail --> split --> convert --> batch --> state --> sink        one `flow` drives them
//!  (which)  (bytes)  (records)  (to JSON)   (id)     (fsync)   (until stored)
//! ```
//!
//! `identity` has the rule by which a file counts as sent, however it was renamed or copied.
//!
//! Invariants: a batch is durable before it is sent, so a repeat has the same id and records, and
//! the cluster stores it once. A line that cannot be sent goes to `rejects`, and whatever is
//! skipped or lost is counted and reported. `split`, `convert`, `batch` and `config` do no I/O.

mod batch;
mod config;
mod convert;
mod csv;
mod cursor;
mod dialect;
mod files;
mod flow;
mod gzip;
mod identity;
mod index;
mod inheritance;
mod inode;
mod listing;
mod metrics;
mod names;
mod rejects;
mod sink;
mod source;
mod split;
mod state;
mod syntax;
mod tail;
mod walk;
mod writers;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tristream_boxed::boxed;
use tristream_cli::endpoints::Endpoints;
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{screen, text_file, when};
use tristream_proto::domain::StreamName;

use config::{Config, KeyOption, Position};
use inheritance::Vanished;

/// How long the agent goes on sending after a signal.
const STOP_TIME: Duration = Duration::from_secs(5);

const HELP: &str = "\
Each line is a record; only with --config does it keep a line ending. Quote the pattern, and let it
match the rotated files too. The agent resumes where it stopped, also after a crash, and stores each
line once. Lines with the same partition key stay in order. A line that cannot be sent goes to a
file of rejects in the state directory.

Examples:
  tristream agent logs '/var/log/nginx/access.log*'
  tristream agent logs 'app.log*' --key web-1 --state /var/lib/tristream-agent
  tristream agent logs 'archive/*.log' --once
  tristream agent --config agent.json --metrics 127.0.0.1:9464";

/// Arguments of `tristream agent`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Name of the stream.
    #[arg(required_unless_present = "config")]
    stream: Option<StreamName>,
    /// The files to follow, as a quoted pattern with *, ?, [...], {a,b} or **.
    #[arg(required_unless_present = "config")]
    glob: Option<String>,
    /// The pattern with which this agent first ran, if you have widened it since. The agent then
    /// keeps its state directory and its key. Pass it in all later runs too.
    #[arg(long, value_name = "GLOB", conflicts_with = "config")]
    former_file_pattern: Option<String>,
    /// Read the flows from a file in the format of the Kinesis Agent's agent.json.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["stream", "from", "partition_key", "key"])]
    config: Option<PathBuf>,
    /// Directory for checkpoints. By default, one beside the checkpointFile, or one in
    /// ~/.local/state/tristream/agent for this stream and pattern, or for this configuration file.
    #[arg(long, value_name = "DIR", env = "TRISTREAM_AGENT_STATE")]
    state: Option<PathBuf>,
    /// Where to begin in the files that exist at the first start.
    #[arg(long, value_enum, default_value = "start")]
    from: Position,
    /// How to choose partition keys.
    #[arg(long, value_enum, default_value = "random")]
    partition_key: KeyOption,
    /// Partition key of every record, which keeps all lines in order.
    #[arg(long)]
    key: Option<String>,
    /// Send a last line without a line ending once its file has not grown for this time, such as
    /// 30s or 1d. By default, it waits while the file seems to have a writer.
    #[arg(long, value_name = "TIME", value_parser = line_wait)]
    line_wait: Option<Duration>,
    /// Cut a line that exceeds the limit of its destination, instead of rejecting it.
    #[arg(long)]
    truncate_long_lines: bool,
    /// Another program deletes the logs when they are no longer needed, so a missing one is no
    /// fault.
    #[arg(long)]
    logs_are_deleted: bool,
    /// Serve /metrics at this address (host:port).
    #[arg(long, value_name = "ADDRESS")]
    metrics: Option<String>,
    /// Exit when everything is sent. The status is 1 if a line or a file could not be sent.
    #[arg(long)]
    once: bool,
    /// After a restore: send the files that were modified after this time again, from their start.
    /// It is a time such as 2026-11-21T10:00:00Z, or 2h for two hours ago.
    #[arg(long, value_name = "TIME", value_parser = time, requires = "once")]
    resend: Option<u64>,
}

fn time(text: &str) -> Result<u64, &'static str> {
    let time = when::parse(text, when::now()).map(|it| it.0);
    time.ok_or("expected a time such as 2026-11-21T10:00:00Z or 2h")
}

fn line_wait(text: &str) -> Result<Duration, &'static str> {
    when::duration(text).ok_or("expected a whole number with s, m, h or d, such as 30s")
}

/// Runs the agent until a signal arrives or, with `--once`, until everything is sent.
#[boxed]
pub async fn run(args: Args) -> anyhow::Result<ExitCode> {
    screen::log::start();
    let (mut config, name) = args.configuration()?;
    for flow in &mut config.flows {
        let line_wait = args.line_wait.map(|wait| wait.as_millis() as u64);
        flow.line_wait = line_wait.or(flow.line_wait);
        flow.truncates |= args.truncate_long_lines;
        flow.logs_are_deleted |= args.logs_are_deleted;
    }

    let directory = state::Directory::lock(args.state_directory(&config, &name)?).await?;
    // A configuration file may also serve a new machine.
    if args.config.is_none() || !directory.checkpoints().is_empty() {
        for flow in config.flows.iter().filter(|flow| flow.former.is_some()) {
            ensure!(
                directory.file(&flow.name()).exists(),
                "nothing was sent, because there is no checkpoint for the former pattern, {}: spell it as in the first run",
                flow.name()
            );
        }
    }

    let mut signals = StopSignals::listen()?;
    let (stop, stopped) = watch::channel(false);
    let (registry, metrics) = metrics::register(&config.flows);
    let mut vanished = Vanished::all(&directory, &config.flows);
    let started = when::now().0;
    let mut flows = vec![];
    for (settings, metrics) in config.flows.iter().zip(metrics) {
        let sink = sink::Sink::new(&config, &settings.destination, &args.endpoints)?;
        let flow = flow::Flow::open(settings.clone(), &directory, &vanished, metrics, started)?;
        flows.push((flow, sink));
    }
    for (flow, _) in &mut flows {
        let has_same_destination = |it: &mut Vanished| it.owner_like(&flow.settings).is_some();
        flow.unfinished = vanished.extract_if(.., has_same_destination).collect();
    }
    drop(vanished);

    let mut server = JoinSet::new();
    if let Some(address) = &args.metrics {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot serve metrics at {address}"))?;
        notice(format!("metrics are at http://{}/metrics", listener.local_addr()?));
        server.spawn(metrics::serve(listener, registry));
    }

    notice(format!("checkpoints are in {}", directory.path.display()));
    let mut running = JoinSet::new();
    if let Some(since) = args.resend {
        flows.iter_mut().try_for_each(|(flow, _)| flow.resend(since))?;
    }
    for (flow, sink) in flows {
        let once = args.once;
        let stopped = stopped.clone();
        running.spawn(async move { Box::pin(flow.run(&sink, once, stopped)).await });
    }

    tokio::select! {
        ended = join(&mut running, args.once) => return ended.map(|()| ExitCode::SUCCESS),
        () = signals.next() => stop.send_replace(true),
    };
    match tokio::time::timeout(STOP_TIME, join(&mut running, args.once)).await {
        Ok(ended) => ended?,
        Err(_) => notice("a batch is not acknowledged; the next start sends it again"),
    }
    Ok(if args.once { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// With `once`, the other flows still finish after one has failed.
async fn join(flows: &mut JoinSet<anyhow::Result<()>>, once: bool) -> anyhow::Result<()> {
    let mut outcome = Ok(());
    while (once || outcome.is_ok())
        && let Some(ended) = flows.join_next().await
    {
        outcome = outcome.and(ended?);
    }
    outcome
}

impl Args {
    /// The configuration, and the text from which the default state directory is named.
    fn configuration(&self) -> anyhow::Result<(Config, String)> {
        let here = std::env::current_dir().context("cannot find the current directory")?;
        if let Some(path) = &self.config {
            let config = Config::parse(&text_file::read(path)?, &here);
            let config = config.with_context(|| format!("cannot use {}", path.display()))?;
            config.ignored.iter().for_each(|key| notice(format!("the setting {key} is ignored")));
            config.warnings.iter().for_each(notice);
            return Ok((config, here.join(path).display().to_string()));
        }
        let (stream, glob) = self.stream.as_ref().zip(self.glob.as_ref()).context("no pattern")?;
        ensure!(
            self.key.is_none() || self.partition_key != KeyOption::Deterministic,
            "--key cannot be used with --partition-key deterministic"
        );
        let key = (self.partition_key, self.key.clone());
        let globs = (glob.as_str(), self.former_file_pattern.as_deref());
        let flow = config::Flow::short(stream, globs, self.from, key, &here)?;
        let name = flow.name();
        Ok((Config { flows: vec![flow], ..Config::default() }, name))
    }

    fn state_directory(&self, config: &Config, name: &str) -> anyhow::Result<PathBuf> {
        if let Some(path) = self.state.as_ref().or(config.state.as_ref()) {
            return Ok(std::path::absolute(path)?);
        }
        let variable = |name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from);
        let base =
            variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        let base = base.context("HOME is not set: specify a directory with --state")?;
        Ok(base.join("tristream/agent").join(short_hash(name.as_bytes())))
    }
}

/// Writes a line to standard error.
#[cfg_attr(test, allow(clippy::print_stderr))]
fn notice(text: impl AsRef<str>) {
    let line = format!("tristream: {}", screen::harmless(text.as_ref()));
    // The test harness shows this only for a test that fails.
    #[cfg(test)]
    eprintln!("{line}");
    #[cfg(not(test))]
    screen::say(line);
}

/// The first 64 bits of SHA-256, in hexadecimal.
fn short_hash(bytes: &[u8]) -> String {
    let digest = Sha256::digest(bytes);
    format!("{:016x}", u64::from_be_bytes(std::array::from_fn(|at| digest[at])))
}

/// The configuration of property tests, which generate the same cases in every run.
#[cfg(test)]
fn seeded(cases: u32) -> proptest::test_runner::Config {
    let rng_seed = proptest::test_runner::RngSeed::Fixed(1);
    proptest::test_runner::Config {
        rng_seed,
        cases,
        failure_persistence: None,
        ..Default::default()
    }
}
