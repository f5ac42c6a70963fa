//! `tristream restore`: writes the data directory from which a new cluster begins, and reports what may be lost.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context;
use tristream_cli::screen;

use crate::clock::{Clock, SystemClock};
use crate::restore::{self, RestoredShard};

/// The zones of `tristream up`. The first one gets the restored directory.
const UP_ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];

/// What `--help` adds to the flags.
const HELP: &str = "\
The command works offline and does not change SOURCE. It writes the data directory of one node. Start
that node and two nodes with empty directories, and they found a new cluster with the restored data.

All records keep their sequence numbers. Every open shard is closed and continues in a new child, so
that no sequence number is used twice.

Examples:
  tristream restore /mnt/backup && tristream up
  tristream restore /mnt/backup --az az-a --data-dir /var/lib/tristream
  tristream restore /mnt/surviving-disk --az az-b --data-dir /var/lib/tristream";

/// Arguments of `tristream restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// A directory that `tristream backup` wrote, or the data directory of one stopped node.
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// Availability zone of the node that gets the data. Without it, the command restores a cluster
    /// for `tristream up`.
    #[arg(long, env = "TRISTREAM_AZ", requires = "data_dir")]
    az: Option<String>,
    /// New or empty data directory: that of the node with --az, or else that of `tristream up`, by
    /// default tristream-data.
    #[arg(long, env = "TRISTREAM_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let given = args.data_dir.unwrap_or_else(|| "tristream-data".into());
    let (dir, az, next) = match args.az.as_deref() {
        Some(az) => {
            let next = format!(
                "Start the node in {az} on {}, and the other two nodes on empty data directories",
                given.display()
            );
            (given, az, next)
        }
        None => {
            restore::check_unused(&given)?;
            UP_ZONES.iter().try_for_each(|az| restore::check_unused(&given.join(az)))?;
            let next = format!("Start it with `tristream up --data-dir {}`", given.display());
            (given.join(UP_ZONES[0]), UP_ZONES[0], next)
        }
    };
    let report = Box::pin(restore::run(&args.source, &dir, az, SystemClock.now())).await?;
    if args.json {
        screen::line(serde_json::to_string(&report).context("cannot encode the report")?)?;
        return Ok(ExitCode::SUCCESS);
    }
    report.shards.iter().try_for_each(|shard| screen::line(describe(shard)))?;
    screen::say(format!("Restored {} shards. {}", report.shards.len(), report.may_be_lost));
    let incomplete = report.shards.iter().filter(|shard| shard.incomplete.is_some()).count();
    if incomplete > 0 {
        screen::say(format!("WARNING: {incomplete} of them are marked INCOMPLETE above."));
    }
    if let Some(why) = report.tables_incomplete {
        screen::say(format!("WARNING: the lease tables are INCOMPLETE: {why}."));
    }
    screen::say(format!("The data begins a new cluster. {next}."));
    Ok(ExitCode::SUCCESS)
}

fn describe(restored: &RestoredShard) -> String {
    let RestoredShard { stream, shard, last_sequence_number, continues_in, incomplete } = restored;
    let last =
        last_sequence_number.map_or("no records".to_owned(), |last| format!("ends at {last}"));
    let child = continues_in.as_ref().map(|child| format!(", continues in {child}"));
    let warning = incomplete.as_ref().map(|why| format!(", INCOMPLETE: {why}"));
    format!("{stream} {shard}: {last}{}{}", child.unwrap_or_default(), warning.unwrap_or_default())
}
