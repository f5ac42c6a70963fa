//! `tristream durability`: measures what each level of durability costs in latency, and what it
//! loses.
//!
//! Invariant: it uses only clusters of its own, one at a time, and removes them after an error or a
//! signal too.

mod chart;
mod measure;

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use serde::Serialize;
use serde_json::json;
use tristream_cli::screen;
use tristream_cli::stop_signals::StopSignals;
use tristream_client::domain::Durability;

use crate::temporary::Temporary;

const HELP: &str = "\
For each level and delay, the command starts a temporary cluster on free ports, times single puts,
and counts the acknowledged records that a power loss and an isolated leader lose. Each cluster
takes about 25 seconds. No other cluster is touched.

The exit status is 0 after a complete run, 1 if quorum-fsync lost a record, 2 after an error, and
130 after Ctrl-C. An incomplete run still shows what it has measured.

Examples:
  tristream durability
  tristream durability --levels quorum-fsync,leader-memory --delays-ms 10";

/// Arguments of `tristream durability`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Arguments {
    /// The levels to compare, separated by commas.
    #[arg(long, value_name = "LEVEL", value_delimiter = ',', default_values_t = Durability::ALL)]
    levels: Vec<Durability>,
    /// The one-way delays between zones, from 0 to 50, separated by commas.
    #[arg(
        long,
        value_name = "MS",
        value_delimiter = ',',
        default_value = "0,1,30",
        value_parser = clap::value_parser!(u64).range(..=50)
    )]
    delays_ms: Vec<u64>,
    /// Where to keep the temporary clusters. Its disk determines the cost of a sync.
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
    /// Write the SVG chart to this file.
    #[arg(long, short, value_name = "FILE", default_value = "durability.svg")]
    output: PathBuf,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

/// The measurements of one cluster.
#[derive(Serialize)]
struct Row {
    durability: Durability,
    zone_delay_ms: u64,
    median_ms: f64,
    p99_ms: f64,
    power_loss: Loss,
    isolated_leader: Loss,
}

/// The records of one experiment.
#[derive(Serialize)]
struct Loss {
    acked: usize,
    lost: usize,
}

impl Row {
    fn lost(&self) -> usize {
        self.power_loss.lost + self.isolated_leader.lost
    }
}

pub(crate) async fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let Arguments { output, json, .. } = arguments;
    let cause = || format!("cannot write {} (see --output)", output.display());
    let is_new = output.symlink_metadata().is_err();
    File::options().append(true).create(true).open(output).with_context(cause)?;
    if is_new {
        fs::remove_file(output)?;
    }
    let mut rows = Vec::new();
    let ended = measure_all(arguments, &mut rows).await;
    if !rows.is_empty() {
        let drawn = fs::write(output, chart::svg(&rows));
        screen::line(if *json { json!({"results": rows}).to_string() } else { table(&rows) })?;
        drawn.with_context(cause)?;
        screen::say(format!("chart: {}", output.display()));
    }
    if rows.iter().any(|row| row.durability.is_full() && row.lost() > 0) {
        screen::say("FAILED: quorum-fsync lost acknowledged records");
        return ended.and(Ok(ExitCode::FAILURE));
    }
    ended
}

async fn measure_all(arguments: &Arguments, rows: &mut Vec<Row>) -> anyhow::Result<ExitCode> {
    let Arguments { levels, delays_ms, dir, .. } = arguments;
    let mut signals = StopSignals::listen()?;
    let count = levels.len() * delays_ms.len();
    for &delay_ms in delays_ms {
        for &level in levels {
            let name = format!("{level}, zones {delay_ms} ms apart");
            screen::say(format!("[{}/{count}] {name}", rows.len() + 1));
            let flags = [format!("--durability={level}"), format!("--zone-delay-ms={delay_ms}")];
            let mut cluster = Temporary::start(dir, &flags).context("see --dir")?;
            let peers = cluster.peers.clone();
            let row = tokio::select! {
                biased;
                () = signals.next() => None,
                error = cluster.failure() => Some(Err(error)),
                row = Box::pin(measure::row(&peers, level, delay_ms)) => Some(row),
            };
            cluster.stop().await;
            let Some(row) = row else { return Ok(130.into()) };
            rows.push(row.with_context(|| format!("cannot measure {name}"))?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn table(rows: &[Row]) -> String {
    let mut text =
        "\nDELAY  LEVEL             MEDIAN        P99  LOST: POWER LOSS  ISOLATED LEADER"
            .to_owned();
    for Row { durability, zone_delay_ms, median_ms, p99_ms, power_loss, isolated_leader } in rows {
        text += &format!(
            "\n{zone_delay_ms:>2} ms  {:<13}  {median_ms:>6.2} ms  {p99_ms:>6.2} ms  {:>16}  {:>15}",
            durability.name(),
            power_loss.lost,
            isolated_leader.lost
        );
    }
    text
}
