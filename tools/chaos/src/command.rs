//! `tristream chaos`: its flags, its files and its signals.
//!
//! Invariant: the flags, the script, the permission and the files are checked before the cluster is
//! changed.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::value_parser;
use tristream_cli::endpoints::Endpoints;
use tristream_cli::stop_signals::StopSignals;
use tristream_cli::{FaultToken, screen, text_file, when};
use tristream_client::StreamStatus;
use tristream_client::domain::StreamName;
use tristream_faults::Kind;
use tristream_faults::script::{self, Rate};

use crate::cluster::Cluster;
use crate::output::junit::{Suite, of_chaos};
use crate::output::print_error_as_json;
use crate::plan::scenarios::SCENARIOS;
use crate::plan::schedule::Plan;
use crate::plan::script::Script;
use crate::plan::shape::Shape;
use crate::progress::Progress;
use crate::recording::fault_log;
use crate::run::testbed::how_to_delete_table;
use crate::run::watch::Watch;
use crate::run::{Load, Run, failure};
use crate::setup::{self, INTERRUPTED, UNCHANGED, hand_over};
use crate::verdict::Report;

const HELP: &str = "\
The cluster must run with faults enabled. The command writes only to a stream and a table of its
own, but its faults interrupt every client of the cluster. Ctrl-C heals the faults, and they expire
if the command dies. A node that dies without a fault fails the run. The default run ends with a
power loss at all nodes, if all of them are set to quorum-fsync.

With --load-only, you cause the faults with any tool, and they need not be enabled. Ctrl-C then ends
the load and goes on to the verdict. The exit status is 2 if your faults prevent the final checks.

The exit status is 0 if every fault hit, every tested promise held and every expectation was met, 1
if not, 2 if the run could not begin, 3 if only the --rate was too high for the cluster, and 130 if
it was interrupted without a violation.

Examples:
  tristream chaos
  tristream chaos --scenario list
  tristream chaos --scenario leader-crash
  tristream chaos --faults slow-disk,clock-jump
  tristream chaos --rate 20000 --bytes 500 --minutes 480
  tristream chaos --load-only
  tristream chaos --faults-only --watch orders --minutes 10";

const INCONCLUSIVE: u8 = 2;
const OVERLOADED: u8 = 3;
const MINUTE: Duration = Duration::from_secs(60);
/// Closed shards stay until they expire, so a longer run reshards less often.
const FULL_PACE_MAX: Duration = Duration::from_secs(180);
const RECOVER_WITHIN: Duration = Duration::from_secs(15);
/// A fault must be able to outlast it.
const RECOVER_WITHIN_MAX: Duration = Duration::from_secs(240);
/// A script has at most 1,000 events.
const SAVED_MINUTES_MAX: f64 = 30.0;

/// Arguments of `tristream chaos`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    /// How long to inject faults: at most 1440. Each kind comes at least once. The default is
    /// 1, 3 with --load-only, or one pass of a scenario.
    #[arg(long, value_parser = minutes)]
    minutes: Option<f64>,
    /// Determines the faults and the records. By default a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Run a named scenario or a script instead of random faults. `list` describes the scenarios.
    #[arg(long, value_name = "NAME|FILE")]
    scenario: Option<String>,
    /// Draw only these kinds of `tristream fault`, one at a time, such as kill,slow-disk. A random
    /// run has wipe and flip-bit only if they are named here.
    #[arg(long, value_name = "KIND", value_delimiter = ',', conflicts_with_all = ["scenario", "load_only"])]
    faults: Vec<Kind>,
    #[command(flatten)]
    load: LoadFlags,
    /// Only inject faults, to test your own application. No stream is created.
    #[arg(long, conflicts_with_all = ["report", "recover_within", "LoadFlags"])]
    faults_only: bool,
    /// Inject nothing: run the clients and the checks, and measure the outages that you cause, such
    /// as with `docker kill` or an upgrade.
    #[arg(long, conflicts_with_all = ["faults_only", "scenario", "watch"])]
    load_only: bool,
    /// With --faults-only, follow this stream from every zone without writing, and report its gaps,
    /// equal records, order and consumer lag.
    #[arg(long, value_name = "STREAM", requires = "faults_only")]
    watch: Option<StreamName>,
    /// Let a script split and merge the shards of the stream of --watch. That is not undone.
    #[arg(long, requires = "watch")]
    allow_reshard: bool,
    /// The one endpoint for all nodes, which some of the clients use. By default that of
    /// `tristream up`. HTTPS trusts the system's authorities and those in AWS_CA_BUNDLE.
    #[arg(long, env = "TRISTREAM_URL", value_name = "URL")]
    url: Option<String>,
    /// While two zones can communicate, every client of the endpoint or of a healthy node must be
    /// served again within this time. One random fault lasts longer. The default is 15s.
    #[arg(long, value_name = "TIME", value_parser = recover_within)]
    recover_within: Option<Duration>,
    /// Do not fail if a node dies without a fault, because you kill and restart nodes yourself.
    #[arg(long)]
    allow_deaths: bool,
    /// Write the HTML report to this file. By default chaos-SEED.html, in TRISTREAM_REPORT_DIR or
    /// the current directory, with a further number if that file exists.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Write the recording to this file. That of a failed run is always kept, beside the report.
    /// With --faults-only, append the faults to it, for `tristream verify`.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write the faults of a random run to this file, as a script for --scenario and the
    /// simulation. Its reshards become single splits and merges.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "load_only"])]
    save: Option<PathBuf>,
    /// Write JUnit XML to this file, with a test case for each promise and expectation.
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

// Each takes the place of the same field of a script's `load`.
#[derive(Debug, clap::Args)]
struct LoadFlags {
    /// Put so many records per second, or with `max` as many as the cluster takes and the readers
    /// follow. The default is about 400.
    #[arg(long, value_name = "N|max")]
    rate: Option<Rate>,
    /// The size of each record, from 32 to 1000000. By default about 100.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(script::Load::BYTES))]
    bytes: Option<u64>,
    /// The records of each call, up to 500. By default as many as make 200 calls per second.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(script::Load::BATCHES))]
    batch: Option<u64>,
    /// The shards of the stream, up to 1000. The default is 4.
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(script::Load::SHARDS))]
    shards: Option<u64>,
}

impl LoadFlags {
    fn asked(&self) -> script::Load {
        let LoadFlags { rate, bytes, batch, shards } = *self;
        script::Load { rate, bytes, batch, shards }
    }
}

/// Reads the value of `--minutes`.
pub fn minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0 && *minutes <= 1440.0);
    minutes.ok_or_else(|| "expected a number above 0, up to 1440".to_owned())
}

fn recover_within(text: &str) -> Result<Duration, String> {
    let time = when::span(text).ok().filter(|time| *time <= RECOVER_WITHIN_MAX);
    time.ok_or_else(|| "expected a time from 1s to 4m, such as 30s".to_owned())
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

/// Leaves a JUnit file also if the run ends without a verdict.
async fn test_with_junit(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Some(path) = &arguments.junit else { return Box::pin(test(arguments, None)).await };
    let scenario = arguments.scenario.as_deref().map(Path::new);
    let name = match scenario.and_then(Path::file_stem) {
        Some(stem) => format!("chaos.{}", stem.display()),
        None if arguments.load_only => "chaos.load-only".to_owned(),
        None => "chaos".to_owned(),
    };

    let others = [arguments.history.as_deref(), arguments.report.as_deref(), scenario];
    let suite = Suite::begin(path, &name, others.into_iter().flatten())?;
    hand_over(path);
    Box::pin(test(arguments, Some(&suite))).await.inspect_err(|error| suite.give_up(error))
}

async fn test(arguments: &Arguments, suite: Option<&Suite<'_>>) -> anyhow::Result<ExitCode> {
    if let Some(path) = &arguments.save {
        check_saving(arguments, path).context(UNCHANGED)?;
    }
    let script = match arguments.scenario.as_deref() {
        Some("list") => return list(arguments.json).map(|()| ExitCode::SUCCESS),
        name => name.map(script).transpose()?,
    };
    let (plan, usual) = match script.clone() {
        Some(script) => (Plan::Script(script), 0.0),
        None if arguments.load_only => (Plan::LoadOnly, 3.0),
        None if arguments.faults.is_empty() => (Plan::Random, 1.0),
        None => (Plan::Chosen(arguments.faults.clone()), 1.0),
    };
    if let Some(kind) = plan.named_kinds().into_iter().find(|kind| kind.imitates_aws()) {
        bail!(
            "{UNCHANGED}: the fault {kind} imitates AWS, and would break the cluster's promises \
             (use it with `tristream fault` or `tristream trial`)"
        );
    }
    let minutes = arguments.minutes.unwrap_or(usual);
    let asked = arguments.load.asked().or(script.as_ref().map(|it| it.load).unwrap_or_default());
    let shape = Shape::of(asked, plan.needs_large_records()).context(UNCHANGED)?;
    let estimate = shape.unwrap_or(Shape::usual(plan.needs_large_records()));

    let seed = arguments.seed.or(script.as_ref().and_then(|script| script.seed));
    let seed = seed.unwrap_or_else(|| rand::random::<u32>().into());
    let length = MINUTE.mul_f64(minutes);

    let progress = Progress::new();
    let reminder = progress.remind(screen::say);
    let mut signals = StopSignals::listen()?;
    let accepts = if arguments.load_only { "" } else { " and accepts faults" };
    screen::say(format!("checking that the cluster is healthy{accepts}"));
    let cluster = tokio::select! {
        cluster = connect(arguments, &plan) => cluster.context(UNCHANGED)?,
        () = signals.next() => return Ok(INTERRUPTED.into()),
    };

    let nodes = cluster.nodes.len();
    let durability = cluster.durability;
    let load =
        (!arguments.faults_only).then(|| load(arguments, seed, length, script.as_ref(), nodes));
    let mut load = load.transpose().context(UNCHANGED)?;
    if let Some(load) = &mut load {
        load.shape = shape;
        load.keeps_shards = shape.is_some() || asked.shards.is_some();
        load.shards = asked.shards.map_or(Ok(load.shards), u16::try_from)?;
    }
    screen::say(format!("{nodes} nodes, durability {durability}, seed {seed}"));
    mention_leftovers(&cluster).await;

    let mut watch = None;
    if let Some(stream) = &arguments.watch {
        let begun = Watch::begin(&cluster, stream).await;
        watch = Some(begun.with_context(|| format!("{UNCHANGED}: cannot watch {stream}"))?);
    }
    if arguments.faults_only && script.as_ref().is_some_and(Script::has_expectations) {
        screen::say("the scenario's expectations are not checked with --faults-only");
    }

    let mut run = Run::new(&cluster, plan, seed, length, &|line| screen::say(line));
    run.recover_within = load.as_ref().map(|_| arguments.recover_within.unwrap_or(RECOVER_WITHIN));
    run.progress = progress;
    run.watched.clone_from(&arguments.watch);
    run.allows_deaths = arguments.allow_deaths || arguments.load_only;
    if let (Some(_), Rate::PerSecond(rate)) = (&load, estimate.rate) {
        run.check_disks(estimate, rate).await.context(UNCHANGED)?;
    }
    if let (Some(_), Some(shape)) = (&load, shape) {
        screen::say(format!("the load is {shape}"));
    }
    if matches!(run.plan, Plan::Random) && load.is_some() {
        run.announce_power_loss().await.context(UNCHANGED)?;
    }

    let stop = run.stop.clone();
    let transcript = run.transcript.clone();
    let abandoned = async {
        signals.next().await;
        stop.cancel();
        let doing = if arguments.load_only { "ending the load" } else { "healing the faults" };
        screen::say(format!("{doing}; press Ctrl-C again to quit at once"));
        signals.next_urgent().await;
        if !arguments.load_only {
            screen::say("any remaining fault expires by itself");
        }
        if let Some(Load { stream, .. }) = &load {
            screen::say(format!("delete the stream with `tristream stream delete {stream}`"));
            screen::say(format!("to delete the table, {}", how_to_delete_table(stream)));
        }
    };

    let finished = async {
        if let Some(load) = &load {
            let producers = cluster.producers(shape.map_or(1, Shape::producers_per_client))?;
            return run.under_load(load, producers).await;
        }

        let faults = Box::pin(async {
            let mut outcome = run.without_load().await;
            outcome.not_healed = failure(run.recover().await);
            run.add_deaths(&mut outcome).await;
            outcome
        });
        let watched = Box::pin(async {
            match watch {
                Some(watch) => watch.during(&run, faults).await,
                None => faults.await,
            }
        });

        let path = arguments.history.as_deref();
        let stream = arguments.watch.as_ref();
        let outcome = fault_log::during(&run, path, stream, watched).await.context(UNCHANGED)?;
        Ok(Report { history: arguments.history.clone(), ..Report::of(&run.evidence(), outcome) })
    };

    let mut report = tokio::select! {
        report = Box::pin(finished) => report?,
        () = abandoned => return Ok(INTERRUPTED.into()),
    };

    drop(reminder);
    if let Some(path) = &arguments.save {
        let events = transcript.borrow().events();
        let shows = format!("The faults of seed {seed}.");
        let saved =
            script::Script { shows, seed: Some(seed), load: asked, events, ..Default::default() };
        let written = fs::write(path, saved.print());
        report.failures.extend(failure(written.context("cannot write the script of --save")));
        hand_over(path);
    }
    if let Some(suite) = suite {
        let written = suite.write(&of_chaos::cases(&report));
        report.failures.extend(failure(written));
    }
    report.history.iter().chain(&report.report).for_each(|path| hand_over(path));
    report.print(arguments.json)?;
    Ok(if report.is_clean() {
        if report.interrupted { INTERRUPTED.into() } else { ExitCode::SUCCESS }
    } else if report.is_sound() {
        OVERLOADED.into()
    } else if report.why_undecided().is_some() {
        INCONCLUSIVE.into()
    } else {
        ExitCode::FAILURE
    })
}

async fn mention_leftovers(cluster: &Cluster) {
    let streams = cluster.client.list_streams().await.unwrap_or_default();
    for stream in streams.iter().filter(|it| it.status != StreamStatus::Deleting).map(|it| &it.name)
    {
        if stream.as_str().starts_with("chaos-") {
            screen::say(format!(
                "if {stream} is left from an earlier run, see `tristream stream delete {stream}`"
            ));
        }
    }
}

fn list(as_json: bool) -> anyhow::Result<()> {
    for scenario in SCENARIOS {
        let listed = scenario.listed()?;
        screen::line(if as_json {
            listed.to_string()
        } else {
            format!("{:<23}{}", scenario.name, listed["shows"].as_str().unwrap_or_default())
        })?;
    }
    Ok(())
}

fn script(name: &str) -> anyhow::Result<Script> {
    let text = match SCENARIOS.iter().find(|scenario| scenario.name == name) {
        Some(scenario) => scenario.text.to_owned(),
        None => text_file::read(Path::new(name)).with_context(|| {
            format!("{name:?} is neither a scenario (see --scenario list) nor a readable file")
        })?,
    };
    Script::parse(&text).with_context(|| format!("cannot use the script {name}"))
}

async fn connect(arguments: &Arguments, plan: &Plan) -> anyhow::Result<Cluster> {
    let Arguments { endpoints, token, url, faults_only, load_only, .. } = arguments;
    let mut cluster = setup::connect(endpoints, token, !load_only).await?;
    check_plan(arguments, plan, &cluster).await?;
    if !faults_only {
        setup::find_endpoint(url.as_deref(), endpoints, &mut cluster).await?;
        screen::say(match &cluster.endpoint {
            Some(endpoint) => format!("some clients use the endpoint {}", endpoint.url()),
            None => "no endpoint for all nodes is known, so none is tested (see --url)".to_owned(),
        });
    }
    Ok(cluster)
}

/// Fails unless this cluster can carry out the whole plan, and prints the plan's warnings.
async fn check_plan(arguments: &Arguments, plan: &Plan, cluster: &Cluster) -> anyhow::Result<()> {
    let has_stream = !arguments.faults_only;
    let mut warnings = BTreeSet::new();
    if let Plan::Script(script) = plan {
        script.check(&cluster.nodes, has_stream || arguments.allow_reshard)?;
    }

    for kind in plan.named_kinds() {
        ensure!(
            has_stream || kind != Kind::FlipBit,
            "chaos corrupts only its own stream: run {kind} without --faults-only"
        );
        ensure!(
            has_stream || arguments.watch.is_some() || !kind.needs_stream(),
            "{kind} needs a stream: name yours with --watch"
        );
        ensure!(
            cluster.has_archive || kind != Kind::ArchiveOutage,
            "{kind} needs an archive: start the cluster with --archive"
        );
        warnings.extend(kind.warning());
    }

    warnings.iter().for_each(|warning| screen::say(format!("warning: {warning}")));
    Ok(())
}

fn load(
    arguments: &Arguments,
    seed: u64,
    length: Duration,
    script: Option<&Script>,
    nodes: usize,
) -> anyhow::Result<Load> {
    let stream = format!("chaos-{seed}-{:08x}", rand::random::<u32>());
    let report = arguments.report.clone().map_or_else(|| default_report(seed), Ok)?;
    let beside = || report.with_file_name(format!("{stream}.jsonl"));
    let history = arguments.history.clone().unwrap_or_else(beside);
    ensure!(history != report, "--history and --report must name different files");

    for path in [&report, &history] {
        check_writable(path).with_context(|| {
            format!("cannot write {} (see --report and --history)", path.display())
        })?;
    }

    let mut command = format!("tristream chaos --seed {seed}");
    command.extend(arguments.minutes.map(|minutes| format!(" --minutes {minutes}")));
    command.extend(arguments.scenario.iter().map(|name| format!(" --scenario {name}")));
    command
        .extend(arguments.recover_within.map(|it| format!(" --recover-within {}s", it.as_secs())));
    command.extend(arguments.faults.iter().map(|kind| format!(" --faults {kind}")));
    let LoadFlags { rate, bytes, batch, shards } = arguments.load;
    command.extend(rate.map(|rate| format!(" --rate {rate}")));
    for (flag, value) in [("bytes", bytes), ("batch", batch), ("shards", shards)] {
        command.extend(value.map(|value| format!(" --{flag} {value}")));
    }
    command.extend(arguments.allow_deaths.then_some(" --allow-deaths"));
    command.extend(arguments.load_only.then_some(" --load-only"));

    let mut load = Load::new(stream.parse()?, history, command);
    load.keeps_reports = arguments.report.is_none();
    let length = length + script.map(Script::length).unwrap_or_default();
    let slower = |pause: Duration| pause.mul_f64(length.div_duration_f64(FULL_PACE_MAX).max(1.0));
    load.reshard_pause = script.is_none().then(|| slower(Duration::from_secs(3)));

    if arguments.load_only {
        // Each node should lead a shard when it fails, and no pause should be that of a reshard.
        load.shards = load.shards.max(nodes.try_into()?);
        load.reshard_pause = None;
    }

    load.keeps_history = arguments.history.is_some();
    load.report = Some(report);
    Ok(load)
}

fn default_report(seed: u64) -> anyhow::Result<PathBuf> {
    Ok(setup::report_dir()?.join(format!("chaos-{seed}.html")))
}

/// Fails unless `--save` can write its file, which replaces none of the others.
fn check_saving(arguments: &Arguments, path: &Path) -> anyhow::Result<()> {
    let Arguments { minutes, history, report, junit, .. } = arguments;
    ensure!(
        minutes.is_none_or(|minutes| minutes <= SAVED_MINUTES_MAX),
        "--save takes a run of up to {SAVED_MINUTES_MAX} minutes"
    );
    ensure!(
        [history, report, junit].into_iter().flatten().all(|other| other != path),
        "--save must name another file than --history, --report and --junit"
    );
    check_writable(path).with_context(|| format!("cannot write {} (see --save)", path.display()))
}

fn check_writable(path: &Path) -> std::io::Result<()> {
    let is_new = path.symlink_metadata().is_err();
    File::options().append(true).create(true).open(path)?;
    if is_new { fs::remove_file(path) } else { Ok(()) }
}
