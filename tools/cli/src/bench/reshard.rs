//! `tristream bench reshard`: puts records with the native client while it splits and merges
//! shards.

use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tristream_client::{Client, StreamDescription, StreamStatus};
use tristream_proto::domain::{Shard, ShardId};

use super::ground::Ground;
use super::load::{Load, Shape};
use super::report::{Report, Step};
use super::tally::{Phase, Place, Tally};
use crate::endpoints::{Endpoints, explain};
use crate::screen::{self, colours_refused};

/// Pause after a step, in which the puts that it delayed are answered.
const SETTLE: Duration = Duration::from_millis(500);
/// Load before the measurement, which opens connections and fills caches.
const WARM_UP: Duration = Duration::from_secs(2);

/// What `--help` adds to the flags.
const HELP: &str = "\
The benchmark creates a stream and puts records at a steady rate. After --seconds it splits the
widest shard --splits times, and then merges the narrowest adjacent shards as many times. After
another --seconds it deletes the stream. The latency of a put is measured from its scheduled time. A
pause is the longest time that a key had a put pending without an acknowledgment. The exit code is 0
only if every put was acknowledged and every step completed.

Example:
  tristream bench reshard --shards 4 --rate 1000 --splits 2";

/// Arguments of `tristream bench reshard`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct Args {
    #[command(flatten)]
    endpoints: Endpoints,
    /// Initial number of shards.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    shards: u32,
    /// Total records per second, across all keys.
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Seconds before the first split, and after the last merge.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Number of splits, and then of merges.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=100))]
    splits: u32,
    /// Number of keys. Each puts one record at a time.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    keys: u32,
    /// Bytes of data per record.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    bytes: u32,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let putting = args.endpoints.client()?;
    let bench = async |ground: &Ground<'_>| {
        let bench = Bench { ground, putting: &putting, args: &args };
        bench.run().await
    };
    let report = Ground::with(&args.endpoints, "reshard", args.shards, bench).await?;
    if args.json {
        screen::line(report.as_json().to_string())?;
    } else {
        screen::line(report.show(screen::Colours::of_stdout()).join("\n"))?;
    }
    Ok(if report.is_good() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

struct Bench<'a> {
    ground: &'a Ground<'a>,
    putting: &'a Client,
    args: &'a Args,
}

impl Bench<'_> {
    async fn run(&self) -> anyhow::Result<Report> {
        let Args { rate, keys, bytes, splits, .. } = *self.args;
        let shape = Shape { rate, keys: keys.min(rate), bytes: bytes as usize };
        let warm_up = Arc::new(Mutex::new(Tally::new(0)));
        let load = Load::start(self.putting, &self.ground.stream, shape, &warm_up);
        sleep(WARM_UP).await;
        load.stop().await;
        let tally = Arc::new(Mutex::new(Tally::new(2 * splits as usize)));
        let load = Load::start(self.putting, &self.ground.stream, shape, &tally);
        let progress = Progress::new(tally.clone());
        let steps = self.phases(&tally, &progress).await;
        load.stop().await;
        progress.bar.finish_and_clear();
        drop(progress);
        let (steps, seconds) = steps?;
        let tally = Arc::into_inner(tally).context("the load has ended")?.into_inner();
        Ok(Report { shape, shards: self.args.shards, tally, steps, seconds })
    }

    /// Runs all phases. Returns the steps, and the seconds that each phase took.
    async fn phases(
        &self,
        tally: &Mutex<Tally>,
        progress: &Progress,
    ) -> anyhow::Result<(Vec<Step>, [f64; 4])> {
        let calm = Duration::from_secs(self.args.seconds.into());
        let mut steps = vec![];
        let mut seconds = [0.0; 4];
        for phase in Phase::ALL {
            let began = Instant::now();
            match phase {
                Phase::Before | Phase::After => {
                    tally.lock().place = Place { phase, step: steps.len() };
                    progress.say(phase.name());
                    sleep(calm).await;
                }
                Phase::Splits | Phase::Merges => {
                    for number in 1..=self.args.splits {
                        tally.lock().place = Place { phase, step: steps.len() };
                        progress.say(&format!("{} {number} of {}", phase.name(), self.args.splits));
                        let step = self.step(phase).await?;
                        sleep(SETTLE).await;
                        progress.tell(&step, tally.lock().pause(steps.len()));
                        steps.push(step);
                    }
                }
            }
            seconds[phase as usize] = began.elapsed().as_secs_f64();
        }
        Ok((steps, seconds))
    }

    async fn step(&self, phase: Phase) -> anyhow::Result<Step> {
        let explained = |error| explain(error, &self.args.endpoints);
        let now =
            self.ground.control.describe_stream(&self.ground.stream).await.map_err(explained)?;
        let open = by_range(&now);

        let began = Instant::now();
        let parents = match phase {
            Phase::Merges => {
                let pair = open.windows(2).min_by_key(|pair| width(&pair[0]) + width(&pair[1]));
                let Some([one, other]) = pair else {
                    bail!("no adjacent shards are left to merge")
                };
                let begun =
                    self.ground.control.merge_shards(&self.ground.stream, one.id, other.id).await;
                begun.map_err(explained)?;
                vec![one.id, other.id]
            }
            _ => {
                // If several are as wide, the first one.
                let widest = open.iter().rev().max_by_key(|shard| width(shard));
                let Some(shard) = widest else { bail!("the stream has no open shard") };
                let begun =
                    self.ground.control.split_shard(&self.ground.stream, shard.id, None).await;
                begun.map_err(explained)?;
                vec![shard.id]
            }
        };

        let is_open = |now: &StreamDescription, id| now.map.get(id).is_some_and(Shard::is_open);
        let done = |now: &StreamDescription| {
            now.status == StreamStatus::Active && !parents.iter().any(|&id| is_open(now, id))
        };
        let now = self.ground.wait(done).await?;
        let took = began.elapsed();

        let comes = |shard: &&Shard| shard.parents.iter().any(|parent| parents.contains(parent));
        let children: Vec<ShardId> = now.map.shards().iter().filter(comes).map(|s| s.id).collect();
        Ok(Step { phase, parents, children, took })
    }
}

/// Open shards by rising range.
fn by_range(stream: &StreamDescription) -> Vec<Shard> {
    let mut open: Vec<Shard> = stream.map.open().cloned().collect();
    open.sort_by_key(|shard| shard.range.first);
    open
}

/// Half of the width, so that the sum of two fits a `u128`.
fn width(shard: &Shard) -> u128 {
    (shard.range.last.0 - shard.range.first.0) / 2
}

/// Shows the progress: a line that changes on a terminal, and one line per step.
struct Progress {
    bar: ProgressBar,
    tally: Arc<Mutex<Tally>>,
}

impl Progress {
    fn new(tally: Arc<Mutex<Tally>>) -> Progress {
        let bar = if std::io::stderr().is_terminal() && !colours_refused() {
            ProgressBar::new_spinner()
        } else {
            ProgressBar::hidden()
        };
        if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed} {msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress { bar, tally }
    }

    fn say(&self, what: &str) {
        let (acked, failed) = {
            let tally = self.tally.lock();
            (tally.acked(), tally.failed())
        };
        self.bar.set_message(format!("{what}: {acked} acknowledged so far, {failed} failed"));
    }

    fn tell(&self, step: &Step, pause: Duration) {
        let line = format!(
            "{} in {:.2} s, longest pause of a key {:.1} ms",
            step.title(),
            step.took.as_secs_f64(),
            pause.as_secs_f64() * 1e3
        );
        self.bar.suspend(|| screen::say(line));
    }
}
