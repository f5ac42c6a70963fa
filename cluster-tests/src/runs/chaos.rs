//! Chaos on real processes: producers (the native client and HTTP), a reader (the AWS SDK) and reshards, while nodes are
//! killed, wiped, paused, cut off and slowed by a schedule from a seed.
//!
//! Owns the faults, the time limit and the report; `scenario.rs` does the rest. Invariants: a run ends within
//! [`Settings::limit`] and leaves no process behind; from the first fault on, every failure stands in the report. Must
//! not know what a fault does to a node.
//!
//! Not covered: a killed process leaves its page cache, so nothing is shown about fsync. There are no streams that are
//! created and deleted, no records that expire, no pushed subscriptions, and `tips_are_fresh` is not judged: the
//! simulation has all of these.
//!
//! | part | file |
//! |---|---|
//! | which fault comes when, from a seed | `chaos/schedule.rs` |
//! | inflicts faults, and sees whether they hit | `chaos/inflict.rs` |
//! | when each fault began and ended | `chaos/fault_log.rs` |
//! | changes the number of shards | `chaos/reshards.rs` |
//! | leaders, faults and the end, for the page | `chaos/notes.rs` |
//! | the report | `chaos/report.rs` |
//! | another run: how soon every shard is led after each of a fixed list of faults | `chaos/calm.rs` |

pub mod calm;
mod fault_log;
mod inflict;
mod notes;
mod report;
mod reshards;
mod schedule;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tristream_base::clock::{Clock, SystemClock};
use tristream_checker::history::{Shared, with};
use tristream_checker::losses::{self, Losses};
use tristream_checker::promises;
use tristream_checker::recording::{self, Case};
use tristream_client::domain::Durability;
use tristream_client::recording::Note;

use crate::clients;
use crate::clients::producers::Pace;
use crate::clusters::processes::{Cluster, Options, ZONES};
use crate::runs::scenario::{Load, Run};

use fault_log::FaultLog;

pub use report::{Count, Report};
pub use schedule::Kind;

/// For everything but the faults: start, recovery, reading back, end.
const AROUND_LIMIT: Duration = Duration::from_secs(420);
/// Breaches of a promise that are told with what was recorded about them.
const STORIES_MAX: usize = 3;

/// The clients of `tristream-lab chaos`.
pub const CLIENTS: [clients::Kind; 2] = [clients::Kind::Native, clients::Kind::Http];
/// Their pace.
pub const PACE: Pace = Pace { batch_max: 10, pause: Duration::from_millis(10), again: false };

/// Settings of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// How long faults come; each kind comes at least once.
    pub storm: Duration,
    /// Decides the faults and the records.
    pub seed: u64,
    /// How many producers write.
    pub producers: usize,
    /// The clients of the even and of the odd producers.
    pub clients: [clients::Kind; 2],
    /// How fast they write.
    pub pace: Pace,
    /// Shards of the stream at the beginning.
    pub shards: u16,
    /// The level of the cluster.
    pub durability: Durability,
    /// The file for the history, for `verify`. Without it only the history of a broken run is kept.
    pub history: Option<PathBuf>,
}

impl Settings {
    /// The time limit of a run. A run that exceeds it has failed.
    pub fn limit(&self) -> Duration {
        2 * self.storm + AROUND_LIMIT
    }
}

/// The faults so far.
struct Storm {
    faults: BTreeMap<Kind, Count>,
    lasted: Duration,
    log: FaultLog,
}

/// Runs it all, telling `progress` what happens. An error means that it could not be tried: no fault came.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Report> {
    let until = Instant::now() + settings.limit();
    if let Some(path) = &settings.history {
        // A path that cannot be written fails before the run, not after it.
        std::fs::File::create(path).with_context(|| path.display().to_string())?;
    }
    let up_arguments =
        ["--enable-faults", "--quotas", "off", "--durability", settings.durability.name()];
    let up_arguments = up_arguments.map(str::to_owned).to_vec();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    progress("three nodes serve");
    let load = Load {
        stream: "chaos",
        shards: settings.shards.into(),
        producers: settings.producers,
        clients: settings.clients,
        pace: settings.pace,
        seed: settings.seed,
    };
    let started = timeout_at(until, Run::start(cluster, &load)).await;
    let mut run = started.context("the time was over before any fault")??;
    let mut watch = JoinSet::new();
    watch.spawn(notes::watch(run.cluster.peers(), run.stream, run.history.clone()));
    let log = FaultLog::new(&run.history);
    let mut storm = Storm { faults: BTreeMap::new(), lasted: Duration::ZERO, log };
    let finished = run.finish(progress, async |run| storm.rage(run, settings, progress).await);
    let cut_short = timeout_at(until, finished).await.is_err();
    watch.shutdown().await;
    if cut_short {
        let limit = settings.limit().as_secs();
        run.failures.push(format!("the run was not over after {limit} s"));
        run.not_healed.get_or_insert_with(|| "not seen, the run was cut short".to_owned());
    }
    judge(&run, &storm, settings, cut_short, progress)
}

impl Storm {
    /// Faults, and changes of the number of shards until the last fault is over. No fault is left at a node.
    async fn rage(
        &mut self,
        run: &mut Run,
        settings: &Settings,
        progress: &dyn Fn(&str),
    ) -> anyhow::Result<()> {
        let (over, ended) = watch::channel(false);
        let Run { cluster, addresses, stream, producers, .. } = run;
        let faults = async {
            let came = self.inflict(cluster, settings, progress, || producers.acks()).await;
            over.send_replace(true);
            came
        };
        let (mut came, ()) = tokio::join!(
            faults,
            reshards::run(addresses, stream, settings.shards, settings.seed, ended)
        );
        for zone in ZONES {
            came = came.and(inflict::heal(cluster, zone).await);
        }
        came
    }

    /// One fault after the other, until the time is over and each kind has come. A fault that does not end, such as a
    /// node that does not serve again, is an error.
    async fn inflict(
        &mut self,
        cluster: &mut Cluster,
        settings: &Settings,
        progress: &dyn Fn(&str),
        acks: impl Fn() -> usize,
    ) -> anyhow::Result<()> {
        let mut schedule = schedule::Schedule::new(settings.seed);
        let begun = Instant::now();
        while begun.elapsed() < settings.storm
            || !Kind::ALL.iter().all(|kind| self.faults.contains_key(kind))
        {
            let step = schedule.next();
            tokio::time::sleep(step.calm).await;
            progress(&format!("{step}; {} acked", acks()));
            let hits = inflict::step(cluster, &step, &mut self.log).await;
            self.lasted = begun.elapsed();
            for (kind, hit) in hits.with_context(|| step.to_string())? {
                let count = self.faults.entry(kind).or_default();
                count.inflicted += 1;
                count.hit += u64::from(hit);
            }
        }
        Ok(())
    }
}

fn judge(
    run: &Run,
    storm: &Storm,
    settings: &Settings,
    cut_short: bool,
    progress: &dyn Fn(&str),
) -> anyhow::Result<Report> {
    let (promises, losses) = with(&run.history, |history| {
        let verdicts = losses::verdicts(history, settings.durability, promises::judge);
        let losses = Losses::of(history, settings.durability);
        losses.notes().for_each(|note| history.note(note));
        for verdict in verdicts.iter().filter(|_| losses.lost > 0 && !cut_short) {
            history.note(Note::Judged(verdict.finding(|id| history.name(id))));
        }
        (verdicts.into_iter().map(Into::into).collect(), losses)
    });
    let mut report = with(&run.history, |history| Report {
        seed: settings.seed,
        storm_ms: storm.lasted.as_millis(),
        faults: storm.faults.clone(),
        reshards: reshards::done(history),
        acked: history.acked(),
        unknown: history.unknown(),
        errors: run.producers.complaints().len(),
        silence_ms: history.longest_silence(None).as_millis(),
        not_healed: run.not_healed.clone(),
        failures: run.failures.clone(),
        promises,
        losses,
        stories: BTreeMap::new(),
        history: None,
    });
    if !report.has_only_lost() && !report.is_clean() {
        progress(&run.cluster.last_words());
    }
    match keep(&run.history, run.stream, &report, settings, &storm.log) {
        Ok(path) => report.history = path,
        Err(error) if report.is_clean() => return Err(error),
        // What was found matters more.
        Err(error) => progress(&format!("no history is kept: {error:#}")),
    }
    let cases = as_recorded(&report);
    if cut_short {
        // Records that nobody had the time to read are not lost: a recording knows how far its readers came.
        report.promises = cases.iter().map(Report::promise).collect();
    }
    let holds = |name| report.promises.iter().any(|it| it.promise == name && it.holds);
    let told = cases.into_iter().filter(|case| !case.stories.is_empty() && !holds(case.promise));
    let first = |case: Case| (case.promise, case.stories.into_iter().take(STORIES_MAX).collect());
    report.stories = told.map(first).collect();
    Ok(report)
}

/// Writes the history, with the faults, to the file that the settings name; that of a broken run to a file of its own if
/// they name none.
fn keep(
    history: &Shared,
    stream: &str,
    report: &Report,
    settings: &Settings,
    log: &FaultLog,
) -> anyhow::Result<Option<PathBuf>> {
    let path = match &settings.history {
        Some(path) => path.clone(),
        None if report.is_clean() => return Ok(None),
        None => temporary_history(report.seed),
    };
    let file = std::fs::File::create(&path).with_context(|| path.display().to_string())?;
    let mut file = std::io::BufWriter::new(file);
    with(history, |history| {
        notes::of_the_end(report).for_each(|note| history.note(note));
        let begun_ms = SystemClock.now().0 - u64::try_from(history.age().as_millis())?;
        recording::write_with_faults(history, log.notes(), stream, begun_ms, &mut file)
    })?;
    std::io::Write::flush(&mut file)?;
    Ok(Some(path))
}

/// Where the history of a run goes if nobody names a file.
pub fn temporary_history(seed: u64) -> PathBuf {
    std::env::temp_dir().join(format!("tristream-chaos-{seed}.jsonl"))
}

/// What `verify` says of the history that was kept; nothing of a clean run.
fn as_recorded(report: &Report) -> Vec<Case> {
    let path = report.history.iter().filter(|_| !report.is_clean()).cloned();
    let settings = recording::Settings { all_puts: true, ..recording::Settings::default() };
    let judged = recording::judge(&path.collect::<Vec<_>>(), &settings);
    judged.map(|judged| judged.promises).unwrap_or_default()
}
