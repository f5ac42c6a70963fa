//! `tristream restore`: writes the data directory from which a new cluster begins, and reports what may be lost.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use tristream_base::clock::{Clock, SystemClock};
use tristream_cli::{screen, secrets};
use tristream_security::Secrets;

use super::security::UP_SECRETS;
use crate::restore::{self, Outcome, RestoredShard};

/// The zones of `tristream up`. The first one gets the restored directory.
const UP_ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];

/// What `--help` adds to the flags.
const HELP: &str = "\
The command works offline and does not change SOURCE. It writes the data directory of one node. Start
that node and two nodes with empty directories, and they found a new cluster with the restored data.

All records keep their sequence numbers. Every open shard is closed and continues in a new child, so
that no sequence number is used twice. A secured cluster can be restored only with its secret.

Records that were buffered at the backup may be delivered twice, and access keys that were revoked
since then are valid again.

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
    /// The secret of a secured cluster: its file, or the directory that holds the file `secret`.
    #[arg(long, env = "TRISTREAM_SECRET_FILE", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Restore the newest backup in SOURCE even if it is partial, instead of the last complete one.
    #[arg(long)]
    partial: bool,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let given = args.data_dir.unwrap_or_else(|| "tristream-data".into());
    let secrets = args.secret_file.as_deref().map(read_secrets).transpose()?;
    let up_secrets = args.az.is_none().then(|| given.join(UP_SECRETS));
    if let (Some(secrets), Some(dir)) = (&secrets, &up_secrets) {
        let is_free = !dir.join(secrets::SECRET).exists() || read_secrets(dir)? == *secrets;
        ensure!(is_free, "{} holds another secret: move it away", dir.display());
    }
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
    let now = SystemClock.now();
    let restoring =
        restore::run_newest(&args.source, args.partial, secrets.as_ref(), &dir, az, now);
    let outcome = Box::pin(restoring).await?;
    let Outcome { report, rewound_groups, warnings } = &outcome;
    if let (Some(_), Some(secrets), Some(dir)) = (&report.secret_id, &secrets, &up_secrets) {
        secrets::ensure_with(dir, secrets)?;
    }
    if args.json {
        screen::line(serde_json::to_string(&outcome).context("cannot encode the report")?)?;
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
    for group in rewound_groups {
        screen::say(format!(
            "WARNING: {group} had checkpoints beyond the restored records. They were moved back."
        ));
    }
    warnings.iter().for_each(|warning| screen::say(format!("WARNING: {warning}")));
    if let Some(id) = report.secret_id.as_ref().filter(|_| up_secrets.is_none()) {
        screen::say(format!("The cluster is secured: all three nodes need the secret {id}."));
    }
    screen::say(format!("The data begins a new cluster. {next}."));
    Ok(ExitCode::SUCCESS)
}

fn read_secrets(path: &Path) -> anyhow::Result<Secrets> {
    secrets::read(&if path.is_dir() { path.join(secrets::SECRET) } else { path.to_owned() })
}

fn describe(restored: &RestoredShard) -> String {
    let RestoredShard { stream, shard, last_sequence_number, continues_in, incomplete } = restored;
    let last =
        last_sequence_number.map_or("no records".to_owned(), |last| format!("ends at {last}"));
    let child = continues_in.as_ref().map(|child| format!(", continues in {child}"));
    let warning = incomplete.as_ref().map(|why| format!(", INCOMPLETE: {why}"));
    format!("{stream} {shard}: {last}{}{}", child.unwrap_or_default(), warning.unwrap_or_default())
}
