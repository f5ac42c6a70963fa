//! `simulate`: runs many seeds, each in a process of its own, on all cores.
//!
//! Must not know what happens within a seed.

mod hunt;
mod levels;
mod model;
mod pages;
mod plants;
mod run;
mod shrinking;

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use tokio::time::Instant;

use crate::{EVERYWHERE, Plant, Report, Settings, Sum};
use run::{Faults, Run, differs, in_a_process, twice};

/// One of the commands that simulate, with its arguments.
#[derive(Subcommand)]
pub enum Command {
    /// Run whole clusters in simulation: a seed is the same run on every machine.
    Simulate(Arguments),
    /// Check every order of events in a small reshard, on the real state machines.
    Model(model::Arguments),
    /// Run each planted bug over the same random seeds, and count the seeds that find it.
    Plants(plants::Arguments),
    /// Run the same faults at each level of durability, and show what each loses.
    Durability(levels::Arguments),
    /// Run one seed in this process, and print its report as JSON.
    #[command(hide = true)]
    Seed(OneSeed),
}

impl Command {
    /// Runs the command. Returns whether nothing is wrong.
    pub fn run(&self) -> anyhow::Result<bool> {
        match self {
            Command::Simulate(arguments) => sweep(arguments),
            Command::Model(arguments) => model::run(arguments),
            Command::Plants(arguments) => plants::run(arguments),
            Command::Durability(arguments) => levels::run(arguments),
            Command::Seed(arguments) => one_seed(arguments),
        }
    }
}

/// 0 if nothing is wrong, 1 if a promise was broken, and 2 if the run could not begin. Prints the
/// error.
pub fn exit_status(outcome: anyhow::Result<bool>) -> ExitCode {
    let outcome = outcome.inspect_err(|error| complain(&format!("{error:#}")));
    ExitCode::from(outcome.map_or(2, |is_clean| u8::from(!is_clean)))
}

#[derive(Args, Clone)]
pub struct Arguments {
    /// The first seed; by default 1, or that of the script.
    #[arg(long, visible_alias = "seed")]
    from: Option<u64>,
    /// How many seeds; by default 1, or as many as the script names.
    #[arg(long)]
    seeds: Option<u64>,
    /// Processes at a time; by default one per core.
    #[arg(long)]
    jobs: Option<usize>,
    /// Print one JSON report per seed and one of their sum, instead of text.
    #[arg(long)]
    json: bool,
    /// Run each seed in two processes, and fail if their debug logs differ.
    #[arg(long)]
    twice: bool,
    /// Also fail if a kind of fault never hit, or no write was torn, no node restarted or no leader
    /// elected. Sweeps of 200 random seeds or more do so by default.
    #[arg(long)]
    cover: bool,
    /// Do not fail if a kind of fault never hit, however many seeds run.
    #[arg(long, conflicts_with = "cover")]
    no_cover: bool,
    /// How many times a broken seed may run again to find the fewest faults that still break it; 0
    /// for none.
    #[arg(long, default_value_t = 40)]
    tries: usize,
    /// Write the faults of the first broken seed to this file as a script, and again whenever fewer
    /// of them are found to break it.
    #[arg(long)]
    save: Option<PathBuf>,
    #[command(flatten)]
    run: Run,
    /// Start no further seed once one is broken.
    #[arg(skip)]
    until_broken: bool,
}

#[derive(Args)]
pub struct OneSeed {
    #[arg(long)]
    seed: u64,
    #[command(flatten)]
    run: Run,
}

/// A sweep of so many random seeds must show every kind of fault.
const COVERING_SEEDS: u64 = 200;
/// How many broken seeds are shrunk.
const SHRUNK_MAX: usize = 2;

/// Prints to standard error.
pub fn complain(words: &str) {
    let _ = writeln!(std::io::stderr(), "{words}");
}

pub fn say(words: &str) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{words}")?)
}

/// The longest that a thread of this process has waited for a core in total. Only Linux reports it.
fn time_without_a_core() -> Duration {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    let waits = threads.filter_map(|thread| {
        fs::read_to_string(thread.path().join("schedstat")).ok()?.split(' ').nth(1)?.parse().ok()
    });
    Duration::from_nanos(waits.max().unwrap_or(0))
}

/// Runs one seed here.
fn one_seed(arguments: &OneSeed) -> anyhow::Result<bool> {
    // `spin` cannot see a loop that never yields, so the process also has a time limit.
    let patience = arguments.run.patience;
    thread::spawn(move || {
        let mut seconds = 0_u64;
        let mut waited = 0;
        while seconds.saturating_sub(waited) < patience {
            thread::sleep(Duration::from_secs(1));
            seconds += 1;
            waited = waited.max(time_without_a_core().as_secs());
        }
        complain(&format!("no end after {patience} s: a task runs on and on"));
        std::process::exit(3);
    });

    let report = crate::run(Settings {
        seed: arguments.seed,
        storm_ms: arguments.run.seconds()? * 1000,
        script: arguments.run.faults(arguments.seed)?,
        expect: arguments.run.script()?.unwrap_or_default().expect,
        nodes: arguments.run.nodes()?.unwrap_or(3),
        scripted_shards: arguments.run.script()?.and_then(|script| script.shards),
        retention_seconds: arguments.run.retention_seconds(arguments.seed)?,
        older: arguments.run.older(arguments.seed)?,
        workloads: arguments.run.workloads(arguments.seed)?,
        full: arguments.run.full,
        log: arguments.run.log.clone(),
        history: arguments.run.history.clone(),
        plant: arguments.run.plant()?,
        durability: arguments.run.durability,
        shards: arguments.run.shards,
    })?;
    say(&serde_json::to_string(&report)?)?;
    Ok(report.violations.is_empty())
}

/// Runs seeds in processes of their own.
fn sweep(arguments: &Arguments) -> anyhow::Result<bool> {
    if arguments.run.plant.as_deref() == Some("list") {
        Plant::all().try_for_each(|plant| say(&format!("{plant:<30} {}", plant.about())))?;
        return Ok(true);
    }
    arguments.run.plant()?;
    if hunt::is_meant(arguments) { hunt::run(arguments) } else { run_seeds(arguments) }
}

fn run_seeds(arguments: &Arguments) -> anyhow::Result<bool> {
    let script = arguments.run.script()?.unwrap_or_default();
    crate::scenario::events(&script.events, arguments.run.nodes()?.unwrap_or(3))?;
    let from = arguments.from.or(script.seed).unwrap_or(1);
    let seeds = arguments.seeds.or(script.seeds).unwrap_or(1);

    for (option, path) in [("log", &arguments.run.log), ("history", &arguments.run.history)] {
        let Some(path) = path else { continue };
        // Of a search for a planted bug, one seed after the other, the file of the last one stays.
        if seeds != 1 && !(arguments.until_broken && arguments.jobs == Some(1)) {
            bail!("--{option} wants --seeds 1, and --pinned beside --plant");
        }
        if arguments.run.script.as_ref() == Some(path) {
            bail!("--{option} would overwrite the script {}", path.display());
        }
        File::create(path)
            .with_context(|| format!("--{option}: cannot write {}", path.display()))?;
    }
    if arguments.run.log.is_some() && arguments.run.log == arguments.run.history {
        bail!("--log and --history are the same file");
    }

    let kept = arguments.run.retention_seconds(from)?;
    if let (Some(_), Some(seconds)) = (&arguments.run.history, kept) {
        complain(&format!(
            "records of seed {from} are kept for {seconds} s, by clocks that faults may set: `verify` does not know \
             them, and may call lost what has expired"
        ));
    }

    let cores = thread::available_parallelism().map_or(1, usize::from);
    let jobs = arguments.jobs.unwrap_or(cores).max(1);
    let end = from.checked_add(seeds).context("seeds end at 2^64")?;
    let next = AtomicU64::new(from);
    let broken = Mutex::new(Vec::new());
    let sum = Mutex::new(Sum::default());
    let begin = Instant::now();
    let enough = AtomicBool::new(false);

    thread::scope(|scope| {
        let work = || -> anyhow::Result<()> {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                if seed >= end || enough.load(Ordering::Relaxed) {
                    return Ok(());
                }
                let began = Instant::now();
                let report = arguments.one(seed)?;
                let mut sum = sum.lock().unwrap_or_else(|broken| broken.into_inner());
                sum.add(&report);
                show(&report, began.elapsed(), arguments)?;
                // A loss that the level allows names its fault already, so its seed is not shrunk.
                if levels::unexpected(&report).next().is_some() {
                    enough.store(arguments.until_broken, Ordering::Relaxed);
                    broken.lock().unwrap_or_else(|broken| broken.into_inner()).push(report);
                }
            }
        };

        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| match worker.join() {
            Ok(outcome) => outcome,
            Err(_) => bail!("a worker panicked"),
        })
    })?;

    let sum = sum.into_inner().unwrap_or_else(|broken| broken.into_inner());
    let broken = broken.into_inner().unwrap_or_else(|broken| broken.into_inner());
    let shrunk = shrinking::tell(&broken, arguments)?;
    let missing = if arguments.is_to_cover(seeds) { arguments.missing(&sum) } else { Vec::new() };

    if arguments.json {
        say(&serde_json::to_string(&sum)?)?;
    } else if !arguments.until_broken {
        say(&format!("{sum}in {:.1} s", begin.elapsed().as_secs_f64()))?;
    }
    if let Some(path) = &arguments.run.history {
        let last = from + sum.seeds.saturating_sub(1);
        tristream_chaos::report::mention(pages::write(path, last, &arguments.run, shrunk.as_ref()));
    }

    if !missing.is_empty() {
        complain(&format!("never happened: {}", missing.join(", ")));
    }
    Ok(sum.broken.is_empty() && missing.is_empty())
}

impl Arguments {
    fn missing(&self, sum: &Sum) -> Vec<String> {
        let mut missing = sum.missing();
        let without = sum.seeds_without(EVERYWHERE);
        if self.run.faults == Faults::PowerLossAll && without > 0 {
            missing.push(format!("{EVERYWHERE} in {without} seeds"));
        }
        missing
    }

    /// Whether a kind of fault that never hits in so many seeds is a failure.
    fn is_to_cover(&self, seeds: u64) -> bool {
        let Run { script, plant, only, .. } = &self.run;
        let random = script.is_none() && plant.is_none() && only.is_none();
        // Without expiry, or with fixed faults, some events cannot happen.
        let random =
            random && self.run.durability.is_none() && self.run.faults != Faults::EarlyAcks;
        let random = random && self.run.nodes.is_none();
        self.cover || (random && seeds >= COVERING_SEEDS && !self.no_cover)
    }

    fn one(&self, seed: u64) -> anyhow::Result<Report> {
        // `--only` may name only faults that the seed has.
        self.run.only.as_ref().map(|_| self.run.faults(seed)).transpose()?;
        if self.twice { twice(seed, &self.run) } else { in_a_process(seed, &self.run) }
    }
}

fn show(report: &Report, took: Duration, arguments: &Arguments) -> anyhow::Result<()> {
    if arguments.json {
        return say(&serde_json::to_string(report)?);
    }
    say(&line(report, took))?;
    if let Some(losses) = &report.losses {
        say(&format!("    {}", losses.to_string().replace('\n', "\n    ")))?;
    }
    for violation in levels::unexpected(report) {
        say(&format!("    {violation}"))?;
    }
    for story in report.stories.iter().filter(|_| levels::unexpected(report).next().is_some()) {
        say(&format!("      {}", story.join("\n        ")))?;
    }
    if !report.violations.is_empty() {
        let again = arguments.run.command(report.seed)?;
        // With `--twice` two runs would write to the same log.
        let how = if differs(report) { "--twice" } else { "--full --log run.log" };
        say(&format!("    again: {again} {how}"))?;
    }
    Ok(())
}

/// A seed in one line.
fn line(report: &Report, took: Duration) -> String {
    let count = |what| report.coverage.get(what).copied().unwrap_or_default();
    let word = match levels::unexpected(report).next() {
        Some(_) => "BROKEN",
        None if report.violations.is_empty() => "clean ",
        None => "LOST  ",
    };
    let seed = report.seed;
    let faults = report.faults();
    let shown = [
        ("acked_records", "acked"),
        ("unknown_records", "unknown"),
        ("restarts", "restarts"),
        ("terms", "terms"),
        ("elections", "elections"),
        ("torn_tails", "torn"),
        ("entries_repaired", "repaired"),
        ("trims", "trims"),
    ];
    let shown = shown.map(|(what, word)| format!("{} {word}", count(what))).join(", ");
    let simulated = report.simulated_ms as f64 / 1000.0;
    let took = took.as_secs_f64();
    format!(
        "seed {seed:<8} {word} {faults} faults, {shown}, {simulated:.1} simulated s in {took:.1} s"
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        arguments: Arguments,
    }

    fn arguments(line: &str) -> Arguments {
        Line::try_parse_from(line.split_whitespace()).unwrap().arguments
    }

    #[test]
    fn many_random_seeds_are_to_meet_everything() {
        let covers = |line: &str, seeds| arguments(line).is_to_cover(seeds);
        assert!(covers("simulate", 200));
        assert!(covers("simulate --faults power_loss_all --twice", 1000));
        assert!(covers("simulate --cover", 1));
        assert!(!covers("simulate", 199));
        assert!(!covers("simulate --no-cover", 10_000));
        for chosen in ["--plant no-crc", "--script file", "--only 1,2"] {
            assert!(!covers(&format!("simulate {chosen}"), 10_000), "{chosen}");
            assert!(covers(&format!("simulate --cover {chosen}"), 10_000), "{chosen}");
        }
        assert!(Line::try_parse_from(["simulate", "--cover", "--no-cover"]).is_err());
    }

    #[test]
    fn a_bug_alone_is_a_hunt() {
        let hunts = |line: &str| hunt::is_meant(&arguments(line));
        assert!(hunts("simulate --plant no-crc"));
        assert!(hunts("simulate --plant no-crc --seconds 5 --json --twice"));
        for more in
            ["--seed 4", "--seeds 7", "--script file", "--only 1", "--faults power_loss_all"]
        {
            assert!(!hunts(&format!("simulate --plant no-crc {more}")), "{more}");
        }
        assert!(!hunts("simulate --seeds 3"));
    }

    #[test]
    fn a_seed_fits_on_a_line() {
        let what = ["acked_records", "unknown_records", "restarts", "terms", "elections"];
        let what = what.into_iter().chain(["torn_tails", "entries_repaired", "trims"]);
        let report = Report {
            seed: 99_999_999,
            hash: String::new(),
            log_lines: 0,
            simulated_ms: 65_000,
            violations: vec![],
            stories: vec![],
            losses: None,
            coverage: what.map(|what| (what.to_owned(), 999)).collect(),
        };
        let line = line(&report, Duration::from_secs(99));
        assert!(line.len() <= 160, "{}: {line}", line.len());
        assert!(line.contains("999 elections, 999 torn, 999 repaired, 999 trims"), "{line}");
    }
}
