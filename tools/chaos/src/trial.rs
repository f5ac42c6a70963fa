//! `tristream trial`: runs a user's producer and consumer, provokes their mistakes, and judges
//! their calls and their output (docs/guides/your-program.md).
//!
//! Invariants: no process of the programs outlives the command. A stream is deleted only if this
//! trial has created it.
//!
//! | part | file |
//! |---|---|
//! | the flags; the user of the programs | `trial/arguments.rs`; `trial/user.rs` |
//! | the directory of a trial, and the programs' variables | `trial/setting.rs` |
//! | one program, with all of its processes; its standard output | `trial/program.rs`; `trial/terminal.rs` |
//! | the trial's own producer; the command of `--output` | `trial/own_producer.rs`; `trial/output_command.rs` |
//! | the endpoints that see the calls; what they have seen | `trial/witness.rs`; `trial/notebook.rs`, `trial/put_lines.rs` |
//! | follows the programs; counts their progress | `trial/journal.rs`; `trial/tally.rs` |
//! | the faults of calls | `trial/call_faults.rs` |
//! | sets the programs up; waits for them | `trial/cast.rs`; `trial/stage.rs` |
//! | the situations that expose mistakes | `trial/provocations.rs`, `trial/failed_puts.rs`, `trial/interruptions.rs`, `trial/parents.rs` |
//! | reads the stream back, and gives the verdict | `trial/ruling.rs` |

mod arguments;
mod call_faults;
mod cast;
mod failed_puts;
mod interruptions;
mod journal;
mod notebook;
mod output_command;
mod own_producer;
mod parents;
mod program;
mod provocations;
mod put_lines;
mod ruling;
mod setting;
mod stage;
mod tally;
mod terminal;
mod user;
mod witness;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use tristream_checker::history::{Shared, with};
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{endpoints, screen};
use tristream_client::recording::{self, Note};
use tristream_client::{Error, Options};

pub(crate) use self::arguments::Arguments;
use self::ruling::Ruling;
use self::setting::Setting;
use self::stage::{Stage, Stop};
use crate::cluster::{Cluster, eventually};
use crate::output::junit::Suite;
use crate::output::print_error_as_json;
use crate::plan::schedule::Plan;
use crate::port::Port;
use crate::recording::fault_log;
use crate::run::outcome::Outcome;
use crate::run::{Run, leaders};
use crate::setup::{self, INTERRUPTED, UNCHANGED, hand_over};
use crate::temporary::Temporary;

/// Two, so that a merge may come before a split.
const SHARDS: u32 = 2;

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
    arguments.check().context(UNCHANGED)?;
    let mut signals = StopSignals::listen()?;
    if !arguments.up {
        screen::say("checking that the cluster is healthy and accepts faults");
        return test_on(connect(arguments), arguments, suite, &mut signals).await;
    }

    screen::say("starting a temporary cluster");
    let flags = Vec::from_iter(arguments.region.iter().map(|region| format!("--region={region}")));
    let mut temporary = Temporary::start(&std::env::temp_dir(), &flags)?;
    let status = test_on(connect_to(&mut temporary), arguments, suite, &mut signals).await;
    temporary.stop().await;
    status
}

async fn test_on(
    cluster: impl Future<Output = anyhow::Result<Cluster>>,
    arguments: &Arguments,
    suite: Option<&Suite<'_>>,
    signals: &mut StopSignals,
) -> anyhow::Result<ExitCode> {
    let cluster = tokio::select! {
        cluster = Box::pin(cluster) => cluster.context(UNCHANGED)?,
        () = signals.next() => return Ok(INTERRUPTED.into()),
    };

    let seed = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let name = format!("trial-{seed}-{:08x}", rand::random::<u32>());
    let stream = arguments.stream.clone().map_or_else(|| name.parse(), Ok)?;
    let setting = Setting::new(&name, stream, arguments.user.clone()).context(UNCHANGED)?;
    let stream = &setting.stream;

    let is_own = match cluster.client.describe_stream(stream).await {
        Err(Error::StreamNotFound(_)) if arguments.history.is_empty() => true,
        found => {
            found.map(|_| false).with_context(|| format!("cannot test the stream {stream}"))?
        }
    };
    if is_own {
        let created = cluster.client.create_stream(stream, Some(SHARDS)).await;
        created.with_context(|| format!("cannot create the stream {stream}"))?;
    }
    screen::say(format!("stream {stream}, seed {seed}, files in {}", setting.dir.display()));

    let ruling = Box::pin(rule(arguments, &cluster, &setting, seed, signals)).await;
    let is_evidence = matches!(&ruling, Ok(Some(ruling)) if ruling.blames_cluster());
    let must_delete = is_own && !arguments.up;
    if must_delete && (is_evidence || cluster.client.delete_stream(stream).await.is_err()) {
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
    let Arguments { endpoints, token, url, history, .. } = arguments;
    let mut cluster = setup::connect(endpoints, token, true).await?;
    setup::find_endpoint(url.as_deref(), endpoints, &mut cluster).await?;

    for path in history {
        path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
    }
    Ok(cluster)
}

async fn connect_to(temporary: &mut Temporary) -> anyhow::Result<Cluster> {
    let client = endpoints::connect(&temporary.peers, Options::default(), None)?;
    let endpoint = Port::from(&temporary.endpoint);
    let connected = eventually(async || {
        let mut cluster = Cluster::connect(client.clone(), None).await?;
        cluster.use_endpoint(endpoint.clone()).await?;
        Ok(cluster)
    });

    tokio::select! {
        cluster = Box::pin(connected) => cluster,
        error = temporary.failure() => Err(error),
    }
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
    let mut stage = Box::pin(cast::stage(&run, arguments, setting)).await?;

    let tested = async {
        let stop = provoke(&run, &mut stage, setting).await?;
        Box::pin(Ruling::of(&mut stage, setting, arguments.terms(), stop)).await
    };
    let ruling = tokio::select! {
        ruling = Box::pin(tested) => ruling.map(Some),
        () = signals.next() => Ok(None),
    };

    stage.faults.heal().await;
    stage.stop_all().await?;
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

        // Without the fault, a consumer might yet find the records that it has missed.
        if matches!(stop, Some(Stop::Unread(_))) {
            stop = stage.stop_consumers().await.err().map(Stop::from).or(stop.take());
        }
        stage.faults.heal().await;
        Outcome::default()
    };

    let path = setting.faults();
    let outcome = fault_log::during(run, Some(&path), Some(&setting.stream), provoked).await?;
    Ok(stop.or(outcome.failures.into_iter().next().map(Stop::Inconclusive)))
}
