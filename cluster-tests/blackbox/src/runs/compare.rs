//! Measures the same loads on Tristream and on NATS JetStream, with the same durability.
//!
//! Invariant: every measurement has a new cluster to itself, and the systems take turns within each
//! load, so that a change in the machine's speed affects them alike. This process generates no
//! load, so its own build does not matter.

mod chart;
mod commands;
mod go;
mod jobs;
mod nats;
mod small_pages;
mod timing;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::Value;
use tokio::process::Command;

pub use self::chart::chart;
pub use self::commands::{COMMANDS, Kind};
pub use self::jobs::{JOBS, Job};
use self::nats::Nats;
use crate::clusters::processes::{Cluster, Options, ZONES};
use crate::clusters::secured;
use crate::command;

/// The time that a load generator may take in addition to its measurement.
const SETUP_LIMIT: Duration = Duration::from_secs(300);

/// A load of puts, of reads or of receives from a queue, or a task.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Load {
    /// The name of its row.
    pub name: &'static str,
    /// Concurrent calls.
    pub calls: u32,
    /// Shards, or streams of NATS.
    pub shards: u32,
    batch: u32,
    bytes: u32,
    rate: Option<u32>,
    /// For a queue: how many times more records it holds than are received.
    backlog: Option<u32>,
    /// For readers: `drain` or `polls`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reads: Option<&'static str>,
    /// Set if a task is timed instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<Task>,
    /// The records or shards that the task handles.
    size: u32,
    http: bool,
    secured: bool,
    /// Whether the cluster has just taken [`BULK`] on another stream, which was then deleted.
    used: bool,
    /// Whether the latency is that of [`QUIET`], which writes to another stream meanwhile.
    beside_quiet: bool,
    #[serde(skip)]
    on_nats: bool,
}

/// Work that is timed as a whole.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// A command of `tristream`.
    Command(Kind),
    /// A job with a backlog.
    Job(Job),
    /// GetRecords with a small limit.
    SmallPages,
}

const PUT_RECORD: Load = Load {
    name: "put-record",
    calls: 256,
    shards: 4,
    batch: 1,
    bytes: 1_024,
    rate: None,
    backlog: None,
    reads: None,
    task: None,
    size: 0,
    http: true,
    secured: false,
    used: false,
    beside_quiet: false,
    on_nats: false,
};
const NATIVE: Load =
    Load { name: "native", calls: 1_024, http: false, on_nats: true, ..PUT_RECORD };
const PUT_RECORDS: Load = Load { name: "put-records", calls: 8, batch: 500, ..PUT_RECORD };
/// The load that a used cluster has taken, and for how many seconds.
const BULK: (Load, u32) = (Load { calls: 16, shards: 128, ..PUT_RECORDS }, 10);

/// The loads of the table. Batches come last, because the disk may stay busy after them.
pub const TABLE: [Load; 9] = [
    Load { name: "put-record-alone", calls: 1, on_nats: true, ..PUT_RECORD },
    Load { name: "put-record-steady", calls: 64, rate: Some(1_000), ..PUT_RECORD },
    Load { on_nats: true, ..PUT_RECORD },
    Load { name: "put-record-secured", secured: true, ..PUT_RECORD },
    Load { name: "put-record-128", shards: 128, on_nats: true, ..PUT_RECORD },
    NATIVE,
    PUT_RECORDS,
    Load { name: "put-records-128", shards: 128, ..PUT_RECORDS },
    Load { name: "put-record-used", shards: 128, used: true, ..PUT_RECORD },
];

const QUIET: Load = Load { name: "quiet", calls: 1, shards: 1, ..PUT_RECORD };
const BESIDE: Load = Load { name: "quiet-beside-4", calls: 16, beside_quiet: true, ..PUT_RECORDS };
const SMALL: Load = Load { name: "small", calls: 32, bytes: 100, http: false, ..PUT_RECORDS };
/// A busy stream runs for this many seconds before and after the quiet writer beside it.
const BUSY_MARGIN: u32 = 2;

/// The rest of the table: a quiet writer, and small records.
pub const QUIET_AND_SMALL: [Load; 5] = [
    QUIET,
    BESIDE,
    Load { name: "quiet-beside-128", shards: 128, ..BESIDE },
    SMALL,
    Load { name: "small-128", shards: 128, ..SMALL },
];

const QUEUE: Load =
    Load { name: "queue", calls: 64, batch: 10, backlog: Some(1), on_nats: true, ..PUT_RECORD };

/// The loads that receive and acknowledge the records of a queue.
pub const QUEUES: [Load; 2] = [QUEUE, Load { name: "queue-backlog", backlog: Some(10), ..QUEUE }];

const DRAIN: Load =
    Load { name: "drain", calls: 128, shards: 128, reads: Some("drain"), ..PUT_RECORD };

/// GetRecords at every shard: of a backlog beside a live writer, and of idle shards.
pub const READS: [Load; 3] = [
    DRAIN,
    Load { name: "drain-large", bytes: 10_240, ..DRAIN },
    Load { name: "idle-polls", calls: 500, shards: 500, reads: Some("polls"), ..PUT_RECORD },
];

/// The loads of the [`chart()`]. PutRecord stays within the usual limit of 1,024 open files.
pub fn chart_loads() -> Vec<Load> {
    let both = |calls| [Load { calls, ..PUT_RECORD }, Load { calls, ..NATIVE }];
    [1, 16, 64, 256].into_iter().flat_map(both).chain([NATIVE]).collect()
}

/// What to measure.
pub struct Settings {
    /// The `tristream` binaries. The first generates the load for all of them.
    pub binaries: Vec<PathBuf>,
    /// The `nats-server` to run; by default it is built.
    pub nats: Option<PathBuf>,
    /// The loads.
    pub loads: Vec<Load>,
    /// How often each is measured.
    pub runs: u32,
    /// The length of a measurement.
    pub seconds: u32,
}

/// The result of a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Figures {
    /// Acknowledged records per second.
    pub records_per_second: f64,
    /// The CPU time of all servers per record, in microseconds.
    pub cpu_us: f64,
    /// The median latency of a call, or the time of a task.
    pub p50_ms: f64,
    /// The resident memory of all servers at the end. It is measured only for queues, and is 0
    /// otherwise. For a task, it is the peak of its process.
    pub memory_mib: f64,
    /// The same 30 seconds later.
    pub rested_mib: f64,
    /// For small pages: the bytes that the nodes read from files for each that they return.
    pub read_per_returned: f64,
}

/// One load on one system.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The load.
    pub load: Load,
    /// The path of a `tristream`, or the version of NATS.
    pub system: String,
    /// The median of each figure.
    pub median: Figures,
    runs: Vec<Figures>,
    /// For each run of readers, the operations and bytes of the disk.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    disk: Vec<Value>,
    /// The index of the binary; none for NATS.
    #[serde(skip)]
    binary: Option<usize>,
}

/// Measures every load on every system, and calls `progress` after each measurement.
pub async fn run(settings: &Settings, progress: &dyn Fn(&str)) -> anyhow::Result<Vec<Row>> {
    let Settings { binaries, loads, runs, seconds, .. } = settings;
    for binary in binaries {
        ensure!(binary.is_file(), "{} is missing: run `cargo build --release`", binary.display());
    }

    let mut nats = Nats::default();
    if loads.iter().any(|load| load.on_nats) {
        progress("building NATS and its load generator, which takes a few minutes the first time");
        nats = Nats::install(settings.nats.as_deref()).await?;
    } else if loads.iter().any(|load| load.reads.is_some()) {
        progress("building the load generator");
        nats.generator = nats::build(None).await?.join("load");
    }

    let mut table: Vec<Vec<Row>> = Vec::new();
    for &load in loads {
        let row = |binary: Option<usize>| {
            let system =
                binary.map_or(nats.version.clone(), |at| binaries[at].display().to_string());
            Row {
                load,
                system,
                median: Figures::default(),
                runs: Vec::new(),
                disk: Vec::new(),
                binary,
            }
        };
        table.push(
            (0..binaries.len()).map(Some).chain(load.on_nats.then_some(None)).map(row).collect(),
        );
    }

    let total = table.iter().flatten().count() * *runs as usize;
    let mut done = 0;
    for rows in &mut table {
        let count = rows.len();
        for turn in 0..count * *runs as usize {
            // Each run begins with another system.
            let row = &mut rows[(turn + turn / count) % count];
            let what = format!("{} on {}", row.load.name, row.system);
            let figures = match row.binary {
                Some(at) if let Some(task) = row.load.task => {
                    time(&binaries[at], &row.load, task).await
                }
                Some(at) if row.load.backlog.is_some() || row.load.reads.is_some() => {
                    let report = consume(&binaries[at], &nats.generator, &row.load, *seconds).await;
                    report.and_then(|report| {
                        row.disk.extend(report.get("disk").cloned());
                        Figures::of(&report)
                    })
                }
                Some(at) => measure(&binaries[at], &binaries[0], &row.load, *seconds).await,
                None => nats.measure(&row.load, *seconds).await,
            };

            let figures = figures.with_context(|| format!("cannot measure {what}"))?;
            row.runs.push(figures);
            row.median = Figures::median(&row.runs);
            done += 1;
            let Figures { records_per_second: rate, cpu_us, p50_ms, .. } = figures;
            progress(&format!(
                "{done}/{total} {what}: {rate:.0}/s, {cpu_us:.0} µs, {p50_ms:.2} ms"
            ));
        }
    }
    Ok(table.into_iter().flatten().collect())
}

async fn start(binary: &Path, load: &Load) -> anyhow::Result<Cluster> {
    let variables = vec![("TRISTREAM_DURABILITY", "quorum-fsync"), ("TRISTREAM_QUOTAS", "off")];
    let mut options =
        Options { binary: Some(binary.into()), variables, ..secured::options(load.secured) };
    if let Some(Task::Job(_)) = load.task {
        options.up_arguments.push("--no-worker".into());
    }
    Cluster::start(options).await
}

/// Times a task.
async fn time(binary: &Path, load: &Load, task: Task) -> anyhow::Result<Figures> {
    let mut cluster = start(binary, load).await?;
    let timing = match task {
        Task::Command(kind) => kind.measure(&cluster, load.size, load.shards).await?,
        Task::Job(job) => job.measure(&cluster, load.size).await?,
        Task::SmallPages => return small_pages::measure(&mut cluster, load.size).await,
    };
    Ok(timing.figures(load.size))
}

/// Runs a load of readers or of a queue, and returns the generator's report.
async fn consume(
    binary: &Path,
    generator: &Path,
    load: &Load,
    seconds: u32,
) -> anyhow::Result<Value> {
    let cluster = start(binary, load).await?;
    if load.backlog.is_some() {
        command::stdout(
            &mut cluster.tristream("stream create work --mode on-demand --wait"),
            SETUP_LIMIT,
        )
        .await?;
    }

    let pids = ZONES.iter().map(|zone| Ok(cluster.pid(zone)?.as_raw_nonzero().to_string()));
    let pids = pids.collect::<anyhow::Result<Vec<_>>>()?.join(",");
    let mut generator = Command::new(generator);
    generator.args(["--kinesis", "--server", &cluster.addresses().join(","), "--pids", &pids]);
    if let Some(reads) = load.reads {
        generator.args(["--reads", reads, "--data-dir"]).arg(cluster.data_dir());
        generator.arg(format!("--record-bytes={}", load.bytes));
    }
    load.report(&mut generator, seconds).await
}

/// Measures a load of puts.
async fn measure(
    binary: &Path,
    generator: &Path,
    load: &Load,
    seconds: u32,
) -> anyhow::Result<Figures> {
    let mut cluster = start(binary, load).await?;
    cluster.use_binary(std::path::absolute(generator)?);
    let bench = async |load: &Load, seconds| {
        let mut bench = cluster.tristream(&format!("bench put --json --batch {}", load.batch));
        bench.arg(format!("--bytes={}", load.bytes)).args(load.http.then_some("--http"));
        bench.args(load.rate.map(|rate| format!("--rate={rate}")));
        bench.envs(secured::secrets_dir(&cluster).map(|dir| ("TRISTREAM_SECRETS", dir)));
        load.generate(&mut bench, seconds).await
    };

    if load.used {
        bench(&BULK.0, BULK.1).await.context("the bulk load before the measurement")?;
    }
    if !load.beside_quiet {
        return bench(load, seconds).await;
    }

    let quiet = async {
        tokio::time::sleep(Duration::from_secs(BUSY_MARGIN.into())).await;
        bench(&QUIET, seconds).await
    };
    let (busy, quiet) = tokio::try_join!(bench(load, seconds + 2 * BUSY_MARGIN), quiet)?;
    Ok(Figures { p50_ms: quiet.p50_ms, ..busy })
}

impl Load {
    const fn of_task(name: &'static str, task: Task, size: u32, shards: u32) -> Load {
        Load { name, calls: 1, shards, task: Some(task), size, ..PUT_RECORD }
    }

    async fn generate(&self, generator: &mut Command, seconds: u32) -> anyhow::Result<Figures> {
        Figures::of(&self.report(generator, seconds).await?)
    }

    /// Runs either load generator. They share these flags and the format of the report.
    async fn report(&self, generator: &mut Command, seconds: u32) -> anyhow::Result<Value> {
        let flags = [("calls", self.calls), ("shards", self.shards), ("seconds", seconds)];
        generator.args(flags.map(|(flag, value)| format!("--{flag}={value}")));
        generator.args(self.backlog.map(|times| format!("--backlog={times}")));
        let setup = SETUP_LIMIT * self.backlog.or(self.reads.map(|_| seconds)).unwrap_or(1);
        let output =
            command::output(generator, setup + Duration::from_secs(seconds.into())).await?;
        let [report, errors] =
            [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        ensure!(output.status.success(), "the load generator failed: {report}{errors}");
        Ok(serde_json::from_str(&report)?)
    }
}

impl Figures {
    fn of(report: &Value) -> anyhow::Result<Figures> {
        let figure = |path: &str| {
            let figure =
                report.pointer(path).and_then(Value::as_f64).filter(|figure| *figure > 0.0);
            figure.with_context(|| format!("{path} was not measured; try more --seconds: {report}"))
        };
        Ok(Figures {
            records_per_second: figure("/records_per_second")?,
            cpu_us: figure("/core_seconds_per_million/nodes")?,
            p50_ms: figure("/p50_ms")?,
            memory_mib: figure("/memory_mib").unwrap_or_default(),
            rested_mib: figure("/rested_mib").unwrap_or_default(),
            read_per_returned: 0.0,
        })
    }

    fn median(runs: &[Figures]) -> Figures {
        let median = |figure: fn(&Figures) -> f64| {
            let mut values: Vec<f64> = runs.iter().map(figure).collect();
            values.sort_by(f64::total_cmp);
            values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
        };
        Figures {
            records_per_second: median(|run| run.records_per_second),
            cpu_us: median(|run| run.cpu_us),
            p50_ms: median(|run| run.p50_ms),
            memory_mib: median(|run| run.memory_mib),
            rested_mib: median(|run| run.rested_mib),
            read_per_returned: median(|run| run.read_per_returned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures([records_per_second, cpu_us, p50_ms]: [f64; 3]) -> Figures {
        Figures { records_per_second, cpu_us, p50_ms, ..Figures::default() }
    }

    #[test]
    fn each_figure_has_its_own_median() {
        let runs = [[9.0, 20.0, 1.0], [1.0, 90.0, 3.0], [2.0, 10.0, 8.0]].map(figures);
        assert_eq!(Figures::median(&runs), figures([2.0, 20.0, 3.0]));
        assert_eq!(Figures::median(&runs[..2]), figures([5.0, 55.0, 2.0]));
    }

    #[tokio::test]
    async fn a_run_with_failed_puts_or_without_cpu_time_has_no_figures() {
        let generate = async |cpu: &str, status: u8| {
            let script = format!(
                r#"echo '{{"records_per_second":1,"p50_ms":3,"core_seconds_per_million":{{"nodes":{cpu}}}}}'; exit {status}"#
            );
            NATIVE.generate(Command::new("sh").args(["-c", &script]), 1).await.ok()
        };
        assert_eq!(generate("2", 0).await, Some(figures([1.0, 2.0, 3.0])));
        assert_eq!(generate("2", 1).await, None);
        assert_eq!(generate("null", 0).await, None);
    }
}
