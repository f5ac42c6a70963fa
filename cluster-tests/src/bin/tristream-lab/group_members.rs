//! `group-members`: options and report of a run of `tristream_cluster_tests::runs::group_members`.

use std::path::PathBuf;

use clap::Args;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};
use tristream_cluster_tests::runs::group_members::{self, Report, Settings};

#[derive(Args)]
pub(super) struct Arguments {
    /// How often a member is killed in a calm cluster, to measure the take-over.
    #[arg(long, default_value_t = 10)]
    takeovers: usize,
    /// Rounds of faults. In each, the stream is resharded, a node and a member are killed, and a
    /// member is paused.
    #[arg(long, default_value_t = 30)]
    rounds: usize,
    /// The `tristream` to run, such as a release build; by default the one of this build.
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Decides the victims, the moments and the shards.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print one JSON report instead of text.
    #[arg(long)]
    json: bool,
}

/// Runs it, and returns whether nothing is wrong.
pub(super) fn run(arguments: &Arguments) -> anyhow::Result<bool> {
    let Arguments { takeovers, rounds, seed, .. } = *arguments;
    let options = Options { binary: arguments.binary.clone(), ..Options::default() };
    let report = tokio::runtime::Runtime::new()?.block_on(Box::pin(async {
        let mut cluster = Cluster::start(options).await?;
        group_members::run(&mut cluster, Settings { takeovers, rounds, seed }).await
    }))?;
    super::print(arguments.json, &report, in_words)?;
    Ok(report.verdict.violations.is_empty())
}

fn in_words(Report { seed, rounds, kills, takeover_ms, verdict }: &Report) -> String {
    let mut lines = vec![format!(
        "{rounds} rounds of faults, {kills} members killed; {} records acknowledged, {} batches printed, {} of them \
         repeated, {} printings cut by a kill",
        verdict.acked, verdict.batches, verdict.repeated, verdict.cut
    )];
    let mut times = takeover_ms.clone();
    times.sort_unstable();
    if let Some((median, longest)) = times.get(times.len() / 2).zip(times.last()) {
        let count = times.len();
        lines.push(format!(
            "take-over after kill -9: median {median} ms, longest {longest} ms of {count}"
        ));
    }
    lines.extend(verdict.violations.iter().map(|violation| format!("BROKEN: {violation}")));
    lines.push(if verdict.violations.is_empty() {
        "every record was delivered, each key in order, with repeats only as whole batches"
            .to_owned()
    } else {
        format!("again: tristream-lab group-members --seed {seed}")
    });
    lines.join("\n")
}
