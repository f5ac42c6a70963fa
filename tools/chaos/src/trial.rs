//! `tristream trial`: runs a user's producer and consumer, provokes their mistakes, and judges what
//! they have recorded (docs/guides/your-program.md).
//!
//! Invariants: no process of the programs outlives the command. A stream is deleted only if this
//! trial has created it.
//!
//! | part | file |
//! |---|---|
//! | the directory of a trial, and the programs' variables | `trial/setting.rs` |
//! | one program, with all of its processes | `trial/program.rs` |
//! | follows the programs' files; counts their progress | `trial/journal.rs`; `trial/tally.rs` |
//! | the faults of calls | `trial/call_faults.rs` |
//! | waits for the programs, pauses and kills them | `trial/stage.rs` |
//! | the situations that expose mistakes | `trial/provocations.rs`, `trial/parents.rs` |
//! | reads the stream back, and gives the verdict | `trial/ruling.rs` |

mod call_faults;
mod journal;
mod parents;
mod program;
mod provocations;
mod ruling;
mod setting;
mod stage;
mod tally;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::value_parser;
use tristream_checker::history::{Shared, with};
use tristream_checker::recording::trial::{Kind, Terms};
use tristream_cli::endpoints::Endpoints;
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{FaultToken, screen, when};
use tristream_client::domain::StreamName;
use tristream_client::recording::{self, Note};

use self::ruling::Ruling;
use self::setting::Setting;
use self::stage::{Stage, Stop};
use crate::cluster::Cluster;
use crate::output::junit::Suite;
use crate::output::print_error_as_json;
use crate::plan::schedule::Plan;
use crate::recording::fault_log;
use crate::run::outcome::Outcome;
use crate::run::{Run, leaders};
use crate::setup::{self, INTERRUPTED, UNCHANGED, hand_over};

const HELP: &str = "\
Each COMMAND is run by sh, until the trial stops it. It finds the stream in TRISTREAM_STREAM and the
endpoint in AWS_ENDPOINT_URL, and appends the lines of docs/guides/your-program.md to the file in
TRISTREAM_HISTORY. The cluster must run with faults enabled, and one of its nodes is killed for 3 s.

The exit status is 0 if nothing was found, 1 after a mistake, a broken promise or the failure of a
program, 2 if the trial could not begin or a line is bad, 3 if it could not be completed, and 130 if
it was interrupted.

Examples:
  tristream trial --producer 'python3 orders.py producer' --consumer 'python3 orders.py consumer'
  tristream trial --producer ./put --consumer ./work --consumers 2 --exactly-once
  tristream trial --stream orders --history producer.jsonl --history consumer.jsonl";

/// Two, so that a merge may come before a split.
const SHARDS: u32 = 2;

/// Arguments of `tristream trial`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    /// The program that puts records.
    #[arg(long, value_name = "COMMAND", required_unless_present = "stream")]
    producer: Option<String>,
    /// The program that processes them. Without one, only the producer is tested.
    #[arg(long, value_name = "COMMAND", requires = "producer")]
    consumer: Option<String>,
    /// Run the consumer so many times at once, up to 16.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "consumer")]
    #[arg(value_parser = value_parser!(u8).range(1..=16))]
    consumers: u8,
    /// Test the programs that already use this stream, without killing them. It is split once and
    /// merged once.
    #[arg(long, value_name = "NAME", conflicts_with = "producer", requires = "history")]
    stream: Option<StreamName>,
    /// With --stream, a file to which those programs write their lines. Repeat the flag for each.
    #[arg(long, value_name = "FILE", requires = "stream")]
    history: Vec<PathBuf>,
    /// Demand that no record is processed twice, even after a restart or an unknown outcome.
    #[arg(long)]
    exactly_once: bool,
    /// Accept these mistakes, such as processed_twice.
    #[arg(long, value_name = "MISTAKE", value_delimiter = ',')]
    allow: Vec<Kind>,
    /// Fail if a program makes no progress for this long.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = when::span)]
    patience: Duration,
    /// Determines the order of the provocations. By default a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// The endpoint that the programs use. By default that of `tristream up`, or else a node.
    #[arg(long, env = "TRISTREAM_URL", value_name = "URL")]
    url: Option<String>,
    /// Write JUnit XML to this file, with a test case for each mistake and promise.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Print the result, or the error, as one JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    token: FaultToken,
    #[command(flatten)]
    endpoints: Endpoints,
}

impl Arguments {
    fn terms(&self) -> Terms {
        Terms {
            all_processed: self.consumer.is_some() || self.stream.is_some(),
            is_at_least_once: !self.exactly_once,
            allowed: self.allow.clone(),
            ..Terms::default()
        }
    }

    /// A report is made to be shared, and the user's commands may hold secrets.
    fn command(&self, seed: u64) -> String {
        let contract = if self.exactly_once { " --exactly-once" } else { "" };
        format!("tristream trial --seed {seed}{contract} …")
    }
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let ended = test_with_junit(arguments).await;
    if arguments.json
        && let Err(error) = &ended
    {
        print_error_as_json(error);
    }
    ended
}

async fn test_with_junit(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Some(path) = &arguments.junit else { return Box::pin(test(arguments, None)).await };
    let name = format!("trial.{}", path.file_stem().unwrap_or_default().display());
    let suite = Suite::begin(path, &name, arguments.history.iter().map(PathBuf::as_path))?;
    hand_over(path);
    Box::pin(test(arguments, Some(&suite))).await.inspect_err(|error| suite.give_up(error))
}

async fn test(arguments: &Arguments, suite: Option<&Suite<'_>>) -> anyhow::Result<ExitCode> {
    let mut signals = StopSignals::listen()?;
    screen::say("checking that the cluster is healthy and accepts faults");
    let cluster = tokio::select! {
        cluster = connect(arguments) => cluster.context(UNCHANGED)?,
        () = signals.next() => return Ok(INTERRUPTED.into()),
    };

    let seed = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let name = format!("trial-{seed}-{:08x}", rand::random::<u32>());
    let stream = arguments.stream.clone().map_or_else(|| name.parse(), Ok)?;
    let setting = Setting::new(&name, stream).context(UNCHANGED)?;
    let stream = &setting.stream;

    let is_own = arguments.stream.is_none();
    if is_own {
        let created = cluster.client.create_stream(stream, Some(SHARDS)).await;
        created.with_context(|| format!("cannot create the stream {stream}"))?;
    }
    screen::say(format!("stream {stream}, seed {seed}, files in {}", setting.dir.display()));

    let ruling = Box::pin(rule(arguments, &cluster, &setting, seed, &mut signals)).await;
    let is_evidence = matches!(&ruling, Ok(Some(ruling)) if ruling.blames_cluster());
    if is_own && (is_evidence || cluster.client.delete_stream(stream).await.is_err()) {
        screen::say(format!("the stream remains: see `tristream stream delete {stream}`"));
    }

    let status = match ruling {
        Ok(Some(ruling)) => ruling.publish(&setting, arguments.json, suite),
        Ok(None) => Ok(INTERRUPTED.into()),
        Err(error) => Err(error),
    };
    setting.hand_over();
    status
}

async fn connect(arguments: &Arguments) -> anyhow::Result<Cluster> {
    let Arguments { endpoints, token, url, stream, history, .. } = arguments;
    let mut cluster = setup::connect(endpoints, token, true).await?;
    setup::find_endpoint(url.as_deref(), endpoints, &mut cluster).await?;

    if let Some(stream) = stream {
        let described = cluster.client.describe_stream(stream).await;
        described.with_context(|| format!("cannot test the stream {stream}"))?;
    }
    for path in history {
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
    }
    Ok(cluster)
}

/// Returns `None` if a signal has ended the trial.
async fn rule(
    arguments: &Arguments,
    cluster: &Cluster,
    setting: &Setting,
    seed: u64,
    signals: &mut StopSignals,
) -> anyhow::Result<Option<Ruling>> {
    let stream = &setting.stream;
    let mut run = Run::new(cluster, Plan::Random, seed, Duration::ZERO, &|line| screen::say(line));
    run.watched = Some(stream.clone());
    let _reminder = run.progress.remind(screen::say);

    let head = recording::Run {
        kind: "trial".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        command: arguments.command(seed),
        seed: Some(seed),
        ..recording::Run::default()
    };
    with(&run.observed.history, |history| history.note(Note::Run(head)));

    cluster.wait_active(stream).await?;
    let mut stage = Stage::new(&run, stream, arguments.patience);
    let variables = setting.variables(cluster).await?;
    for path in &arguments.history {
        stage.follow(path, setting)?;
    }
    if let Some(command) = &arguments.producer {
        stage.add_producer(command, setting, &variables)?;
    }
    if let Some(command) = &arguments.consumer {
        stage.add_consumers(command, arguments.consumers, setting, &variables)?;
    }

    let tested = async {
        let stop = provoke(&run, &mut stage, setting).await?;
        Box::pin(Ruling::of(&mut stage, setting, arguments.terms(), stop)).await
    };
    let ruling = tokio::select! {
        ruling = Box::pin(tested) => ruling.map(Some),
        () = signals.next() => Ok(None),
    };

    stage.faults.heal().await;
    stage.stop_all().await;
    ruling
}

/// Runs the provocations, and records their faults. Returns what has ended them early.
async fn provoke(
    run: &Run<'_>,
    stage: &mut Stage<'_>,
    setting: &Setting,
) -> anyhow::Result<Option<Stop>> {
    let mut stop = None;
    let provoked = async {
        // The recording follows the leaders by itself.
        let ignored = Shared::default();
        let aim = leaders::of_stream(run.cluster, &setting.stream, &ignored, &run.leaders);
        stop = tokio::select! {
            provoked = Box::pin(stage.provoke_all()) => provoked.err(),
            Err(error) = Box::pin(aim) => Some(error.into()),
        };
        stage.faults.heal().await;
        Outcome::default()
    };

    let path = setting.faults();
    let outcome = fault_log::during(run, Some(&path), Some(&setting.stream), provoked).await?;
    Ok(stop.or(outcome.failures.into_iter().next().map(Stop::Inconclusive)))
}
