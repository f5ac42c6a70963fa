//! `chaos`: options, progress and report of a run of `tristream_cluster_tests::runs::chaos`.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;
use tristream_checker::recording::{self, Story};
use tristream_client::domain::Durability;
use tristream_client::recording::{Note, Run};
use tristream_cluster_tests::command;
use tristream_cluster_tests::runs::chaos::{self, Report, Settings};

/// What `--help` adds to the flags.
const HELP: &str = "\
Starts a cluster of its own: three processes on free ports of the loopback, with a folder that \
is removed at the end. The exit status is 0 if every promise held, the cluster recovered and \
every kind of fault hit; 1 if not, also if a node does not serve again, a reader gets a wrong \
answer or the run is not over in time; 2 if the run failed before the first fault. The seed \
decides the order of the faults and the records, not the timing of the machine. A killed \
process leaves its page cache behind, so this command shows nothing about fsync: use `simulate` \
for that.";

#[derive(Args)]
#[command(after_help = HELP)]
pub(super) struct Arguments {
    /// How long faults come, in minutes; each kind comes at least once.
    #[arg(long, default_value_t = 1.0, value_parser = minutes)]
    minutes: f64,
    /// Decides the faults and the records; by default a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// Shards of the stream at the beginning.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    shards: u16,
    /// How many producers: every second one uses the native client, the others HTTP.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u8).range(1..=64))]
    producers: u8,
    /// The durability of the cluster: quorum-fsync, quorum-memory, leader-fsync or leader-memory. The report names what is
    /// lost.
    #[arg(long, value_name = "LEVEL", default_value_t)]
    durability: Durability,
    /// Write the history to this file, for `verify`; the history of a broken run is always kept.
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Write the page of the run to this file; by default beside the history, or among the temporary files.
    #[arg(long, short, value_name = "PAGE")]
    output: Option<PathBuf>,
    /// Print one JSON report instead of text.
    #[arg(long)]
    json: bool,
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes = text.parse::<f64>().ok().filter(|minutes| *minutes > 0.0 && *minutes <= 1440.0);
    minutes.ok_or_else(|| "a number of minutes, up to 1440".to_owned())
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let seed = arguments.seed.unwrap_or_else(|| rand::random::<u32>().into());
    // The page is made of the history, so there always is one.
    let history = arguments.history.clone().unwrap_or_else(|| chaos::temporary_history(seed));
    let settings = Settings {
        storm: Duration::from_secs_f64(arguments.minutes * 60.0),
        seed,
        shards: arguments.shards,
        producers: arguments.producers.into(),
        clients: chaos::CLIENTS,
        pace: chaos::PACE,
        durability: arguments.durability,
        history: Some(history.clone()),
    };
    super::simulate::complain(&format!("seed {}", settings.seed));
    let runtime = tokio::runtime::Runtime::new()?;
    let mut ran = runtime.block_on(watched(&settings));
    let page = ran.is_ok().then(|| page(arguments, seed, &history));
    if arguments.history.is_none() && ran.as_ref().map_or(true, Report::is_clean) {
        // It may never have been made.
        let _ = std::fs::remove_file(&history);
        ran = ran.map(|report| Report { history: None, ..report });
    }
    let report = ran?;
    let mut out = std::io::stdout();
    if arguments.json {
        let mut json = serde_json::to_value(&report)?;
        json["clean"] = report.is_clean().into();
        writeln!(out, "{json}")?;
    } else {
        writeln!(out, "{}", in_words(&report))?;
    }
    page.into_iter().for_each(super::report::mention);
    Ok(report.is_clean())
}

/// Notes in the history how to repeat the run, and writes its page.
fn page(arguments: &Arguments, seed: u64, history: &Path) -> anyhow::Result<PathBuf> {
    let Arguments { minutes, producers, output, durability, .. } = arguments;
    let level =
        if durability.is_full() { String::new() } else { format!(" --durability {durability}") };
    let head = Run {
        kind: "chaos".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        command: format!(
            "tristream-lab chaos --minutes {minutes} --seed {seed} --producers {producers}{level}"
        ),
        seed: Some(seed),
        all_puts: true,
        expires: false,
    };
    recording::append(history, [Note::Run(head)])?;
    super::report::of_own(history, output.as_deref())
}

/// Runs it with a progress bar. SIGINT and SIGTERM end the run and all of its processes.
async fn watched(settings: &Settings) -> anyhow::Result<Report> {
    let begun = Instant::now();
    let bar = bar(settings.storm);
    let progress = |words: &str| match bar.is_hidden() {
        true => {
            let seconds = begun.elapsed().as_secs_f64();
            super::simulate::complain(&format!("{seconds:>6.1} s  {words}"));
        }
        false => bar.set_message(words.to_owned()),
    };
    let ran = tokio::select! {
        ran = command::interruptible(Box::pin(chaos::run(settings, &progress))) => ran,
        () = tick(&bar, begun) => Err(anyhow::anyhow!("the clock ended")),
    };
    bar.finish_and_clear();
    ran
}

/// Moves the bar without end.
async fn tick(bar: &ProgressBar, begun: Instant) {
    loop {
        tokio::time::sleep(Duration::from_millis(250)).await;
        bar.set_position(begun.elapsed().as_secs());
    }
}

/// Shown on a terminal only.
fn bar(storm: Duration) -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(storm.as_secs());
    match ProgressStyle::with_template("{bar:24} {elapsed} {msg}") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

fn in_words(report: &Report) -> String {
    let mut lines = vec![
        format!(
            "{} records acked, {} outcomes unknown, {} errors seen, longest time without an ack \
             {} ms, {} reshards, {:.0} s of faults, seed {}",
            report.acked,
            report.unknown,
            report.errors,
            report.silence_ms,
            report.reshards,
            report.storm_ms as f64 / 1000.0,
            report.seed,
        ),
        String::new(),
    ];
    for (kind, count) in &report.faults {
        let name = serde_json::json!(kind);
        let name = name.as_str().unwrap_or_default().to_owned();
        lines.push(format!("{name:<10} {:>4} inflicted, {:>4} hit", count.inflicted, count.hit));
    }
    for kind in report.missing() {
        lines.push(format!("{kind:?} NEVER HIT: it was not tested"));
    }
    lines.push(String::new());
    for promise in &report.promises {
        let word = match (promise.holds, promise.checked) {
            (true, _) => "holds",
            (false, 0) => "NOT SHOWN",
            (false, _) => "BROKEN",
        };
        lines.push(format!("{:<24} {word}: {} checked", promise.promise, promise.checked));
        match report.stories.get(promise.promise) {
            _ if report.losses.explain(promise.promise) => {}
            Some(stories) => lines.extend(stories.iter().flat_map(story_in_words)),
            None => lines.extend(promise.told.iter().map(|told| format!("    {told}"))),
        }
    }
    match &report.not_healed {
        None => lines.push(format!("{:<24} holds", "heals_when_calm")),
        Some(why) => lines.push(format!("{:<24} BROKEN: {why}", "heals_when_calm")),
    }
    lines.extend(report.failures.iter().map(|failure| format!("FAILED: {failure}")));
    lines.push(format!("\n{}", report.losses));
    if let Some(path) = &report.history {
        lines.push(format!("history: {0} (tristream-lab verify --all-puts {0})", path.display()));
    }
    lines.join("\n")
}

/// A breach, with the lines about it.
pub(super) fn story_in_words(story: &Story) -> Vec<String> {
    let lines = story.lines.iter().map(|line| format!("        {line}"));
    std::iter::once(format!("    {}", story.what)).chain(lines).collect()
}
