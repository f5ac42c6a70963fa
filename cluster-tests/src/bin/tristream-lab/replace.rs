//! `replace`: options, progress and report of a run of `tristream_cluster_tests::runs::replace`.

use std::path::PathBuf;

use clap::Args;
use tokio::time::Instant;
use tristream_cluster_tests::runs::replace::{self, Figures, Replaced, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// How many nodes to replace, one after the other. By default 3, or 1 with --gigabytes.
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=3))]
    nodes: Option<u8>,
    /// Shards of the stream.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=5_000))]
    shards: u16,
    /// How many producers: every second one uses the native client, the others HTTP.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=64))]
    producers: u8,
    /// Store this much data first, such as 5 or 0.1, and measure the first replacement. The
    /// temporary directory needs room for three copies.
    #[arg(long, value_name = "N", value_parser = gigabytes, conflicts_with = "split")]
    gigabytes: Option<u64>,
    /// Split shards during each replacement.
    #[arg(long)]
    split: bool,
    /// Begin with this older `tristream`, and first upgrade the cluster node by node.
    #[arg(long, visible_alias = "from-binary", value_name = "BINARY")]
    from: Option<PathBuf>,
    /// First drain and restart each node.
    #[arg(long)]
    restart: bool,
    /// Run the nodes with the variables of docker-compose.yml, as plain processes.
    #[arg(long, conflicts_with = "from")]
    compose_settings: bool,
    /// Decides the records.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one JSON report instead of text; progress goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Gives bytes.
fn gigabytes(text: &str) -> Result<u64, String> {
    let number = text.parse::<f64>().ok().filter(|number| (0.001..=10_000.0).contains(number));
    let bytes = number.map(|number| (number * 1e9) as u64);
    bytes.ok_or_else(|| "expected a number from 0.001 to 10000".to_owned())
}

/// Runs it. Gives whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let nodes = arguments.nodes.unwrap_or(if arguments.gigabytes.is_some() { 1 } else { 3 });
    let settings = Settings {
        nodes: nodes.into(),
        shards: arguments.shards.into(),
        producers: arguments.producers.into(),
        split: arguments.split,
        from: arguments.from.clone(),
        restart: arguments.restart,
        compose: arguments.compose_settings,
        preload_bytes: arguments.gigabytes.unwrap_or(0),
        seed: arguments.seed,
    };
    let begun = Instant::now();
    let progress = |words: &str| {
        let seconds = begun.elapsed().as_secs_f64();
        super::simulate::complain(&format!("{seconds:>6.1} s  {words}"));
    };
    let report = tokio::runtime::Runtime::new()?.block_on(replace::run(&settings, &progress))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.is_clean())
}

fn in_words(report: &Report) -> String {
    let Report { restarts, drains, splits, acked, silence_ms, errors, .. } = report;
    let mut lines =
        vec![format!("{restarts} restarts, {drains} of them after a drain; {splits} splits")];
    lines.extend(report.replaced.iter().map(|Replaced { zone, node, join_ms, move_ms }| {
        format!("{zone}: node {node} joined after {join_ms} ms, and was whole {move_ms} ms later")
    }));
    if let Some(Figures { bytes, megabytes_per_second, before, during }) = &report.figures {
        lines.push(format!("moved {} MB at {megabytes_per_second:.0} MB/s", bytes / 1_000_000));
        for (name, period) in [("before the loss", before), ("during the move", during)] {
            let p99 = period.put_p99_ms;
            let puts = period.puts;
            let [a, b, c] = period.memory_mib;
            lines.push(format!(
                "{name}: put p99 {p99:.1} ms of {puts}; peak memory {a}, {b} and {c} MiB"
            ));
        }
    }
    lines.push(format!(
        "{acked} records acknowledged; longest pause {silence_ms} ms; {errors} calls failed"
    ));
    lines.extend(report.told.iter().map(|told| format!("    {told}")));
    lines.extend(report.promises.iter().flat_map(super::promise_in_words));
    lines.join("\n")
}
