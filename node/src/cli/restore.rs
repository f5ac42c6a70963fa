//! `tristream restore`: writes the data directory from which a new cluster begins, and reports what
//! may be lost.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, ensure};
use serde_json::json;
use tristream_archive::Archive;
use tristream_base::clock::{Clock, SystemClock};
use tristream_base::tasks::Tasks;
use tristream_cli::storage_key::{self, KeyFile};
use tristream_cli::{screen, secrets, when};
use tristream_proto::domain::Timestamp;
use tristream_security::Secrets;

use super::archive::ArchiveFlags;
use super::security::UP_SECRETS;
use crate::restore::archived::{Point, is_archive};
use crate::restore::storage_keys::KeyChoice;
use crate::restore::verify::ProgressFile;
use crate::restore::{self, Outcome, PausedKey, RestoredShard};

/// The zones of `tristream up`. The first one gets the restored directory.
const UP_ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];

const UNCHECKED: &str = "the archived records were not read, which --verify does. Set --archive-history and \
    --archive-local again, or the new cluster uses their defaults";

/// What `--help` adds to the flags.
const HELP: &str = "\
The command works offline and does not change SOURCE. It writes the data directory of one node. Start
that node and two nodes with empty directories, and they found a new cluster with the restored data.

All records keep their sequence numbers. Every open shard is closed and continues in a new child, so
that no sequence number is used twice. A secured cluster can be restored only with its secret.

Deliveries, channels and mappings are paused until `tristream group resume`, and the access keys of
users until `tristream key resume`. Records that were buffered at the backup may be delivered twice.

Examples:
  tristream restore /mnt/backup && tristream up
  tristream restore s3://bucket/prefix --adopt && tristream up
  tristream restore /mnt/backup --az az-a --data-dir /var/lib/tristream
  tristream restore /mnt/surviving-disk --az az-b --data-dir /var/lib/tristream";

/// Arguments of `tristream restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub(super) struct Args {
    /// A directory that `tristream backup` wrote, an archive, or the data directory of one stopped
    /// node.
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
    /// The storage key of the encrypted streams of a cluster without a secret: its file, or the
    /// directory that holds the file `storage-key`. By default that of the new cluster's secrets
    /// directory, or else the one in SOURCE.
    #[arg(long, env = storage_key::VARIABLE, value_name = "FILE")]
    storage_key_file: Option<PathBuf>,
    /// Restore although the storage key is lost. The records that it has encrypted stay unreadable.
    #[arg(long)]
    without_storage_key: bool,
    /// With --az: the secrets directory of the new nodes, which gets the storage key, and the
    /// secret if it has none.
    #[arg(long, env = "TRISTREAM_SECRETS", value_name = "DIR")]
    secrets: Option<PathBuf>,
    /// Restore the newest backup in SOURCE even if it is partial, instead of the last complete one.
    #[arg(long)]
    partial: bool,
    /// Take the old cluster's archive over: that cluster stops writing to it, and the new one
    /// deletes what expires and what it has not restored. An archive needs this or --drill.
    #[arg(long)]
    adopt: bool,
    /// Leave the archive to the old cluster, which can delete records that the new one needs. For
    /// tests of a restore.
    #[arg(long, conflicts_with_all = ["adopt", "verify"])]
    drill: bool,
    /// Also replace this cluster, which has adopted the restore point, for example after a wrong
    /// restore. Stop it first. The new cluster deletes the records that only it has.
    #[arg(long, value_name = "ID", requires = "adopt", conflicts_with = "verify")]
    discard: Vec<String>,
    /// The cluster to restore, if the archive holds several.
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
    /// Use the last restore point or backup before this time, such as 2h or 2026-01-31T12:00.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before: Option<Timestamp>,
    /// Only read every object of the archive's restore point, and check it.
    #[arg(long, conflicts_with = "adopt")]
    verify: bool,
    /// How many objects --verify reads at once, from 1 to 256.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 8,
        requires = "verify",
        conflicts_with = "adopt"
    )]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// A file in which --verify notes the intact objects, so that the same command continues an
    /// interrupted or failed check. It is deleted when the check succeeds.
    #[arg(long, value_name = "FILE", requires = "verify", conflicts_with = "adopt")]
    progress_file: Option<PathBuf>,
    /// URL of the archive's S3 server. By default AWS_ENDPOINT_URL_S3, or else AWS.
    #[arg(long, env = "TRISTREAM_ARCHIVE_ENDPOINT", value_name = "URL")]
    archive_endpoint: Option<String>,
    /// Region of the archive's bucket. By default us-east-1.
    #[arg(long, env = "TRISTREAM_ARCHIVE_REGION", value_name = "REGION")]
    archive_region: Option<String>,
    /// Print the report as JSON.
    #[arg(long)]
    json: bool,
}

fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    when::parse(text, when::now()).ok_or("expected a time such as 2h or 2026-01-31T12:00")
}

/// The settings and the restore point, if the source is an archive.
async fn open_archive(args: &Args) -> anyhow::Result<Option<(ArchiveFlags, Point)>> {
    let url = args.source.to_string_lossy().into_owned();
    if !url.contains("://") && !is_archive(&args.source) && !args.source.join("marker").is_file() {
        let is_plain = args.cluster.is_none() && !args.verify;
        ensure!(is_plain, "{url} is not an archive, which --cluster and --verify need");
        ensure!(args.discard.is_empty(), "{url} is not an archive, which --discard needs");
        return Ok(None);
    }
    let flags =
        ArchiveFlags::at(url.clone(), args.archive_endpoint.clone(), args.archive_region.clone());
    let flags = flags.resolved(Path::new("."))?;
    let archive = Archive::new(flags.settings()?.context("SOURCE is empty")?, None, Tasks::new());
    let point = Point::choose(archive, args.cluster.clone(), args.before).await;
    let failed = || format!("cannot restore {url}");
    let mut point = point.with_context(failed)?;
    if args.adopt {
        point.take_over(&args.discard).await.with_context(failed)?;
    }
    Ok(Some((flags, point)))
}

async fn verify(point: &Point, args: &Args) -> anyhow::Result<ExitCode> {
    let mut location = point.archive.settings().url.clone();
    let server =
        args.archive_endpoint.clone().or_else(|| std::env::var("AWS_ENDPOINT_URL_S3").ok());
    let server = if location.starts_with("s3://") { server } else { None };
    location.extend(server.map(|server| format!(" at {server}")));
    let open = |path: &Path| {
        ProgressFile::open(path, &location)
            .with_context(|| format!("cannot use --progress-file {}", path.display()))
    };
    let file = args.progress_file.as_deref().map(open).transpose()?;
    let (objects, bytes) = point.verify(args.concurrency.into(), file).await?;
    let cluster = &point.prefix;
    let begun = point.begun();
    let storage_key_ids = point.view()?.storage_key_ids();
    let included_ids = Vec::from_iter(point.storage_keys()?.into_iter().map(|copy| copy.id));
    screen::line(if args.json {
        let summary = json!({
            "cluster": cluster,
            "begun": begun,
            "objects": objects,
            "bytes": bytes,
            "storage_key_ids": storage_key_ids,
            "included_storage_key_ids": included_ids,
        });
        summary.to_string()
    } else {
        format!(
            "cluster {cluster} as of {begun}: {objects} objects, {} MiB, all intact",
            bytes >> 20
        )
    })?;

    storage_key::remind_of(&storage_key_ids, &included_ids);
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let (archive, point) = open_archive(&args).await?.unzip();
    if let Some(point) = point.as_ref()
        && args.verify
    {
        return verify(point, &args).await;
    }

    let given = args.data_dir.unwrap_or_else(|| "tristream-data".into());
    let secrets = args.secret_file.as_deref().map(read_secrets).transpose()?;
    let up_secrets = args.az.is_none().then(|| given.join(UP_SECRETS));
    if let (Some(secrets), Some(dir)) = (&secrets, &up_secrets) {
        let is_free = !dir.join(secrets::SECRET).exists() || read_secrets(dir)? == *secrets;
        ensure!(is_free, "{} holds another secret: move it away", dir.display());
    }

    let secrets_dir = up_secrets.as_ref().or(args.secrets.as_ref());
    let given_keys = match &args.storage_key_file {
        Some(dir) if dir.is_dir() => Some(KeyFile::read(&dir.join(storage_key::NAME))?),
        Some(file) => Some(KeyFile::read(file)?),
        None => secrets_dir.map(|dir| storage_key::find(dir)).transpose()?.flatten(),
    };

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
    let choice = restore::Choice {
        point,
        accepts_partial: args.partial,
        adopts: args.adopt,
        is_drill: args.drill,
        before: args.before,
        keys: KeyChoice {
            given: given_keys,
            secrets_dir: secrets_dir.cloned(),
            accepts_unreadable: args.without_storage_key,
        },
    };
    let restoring = restore::run(&args.source, choice, secrets.as_ref(), &dir, az, now);
    let mut outcome = Box::pin(restoring).await?;
    outcome.warnings.extend(archive.as_ref().map(|_| UNCHECKED.to_owned()));
    if let Some(archive) = archive
        && args.az.is_none()
    {
        archive.save(&dir)?;
    }
    let Outcome { report, rewound_groups, warnings, storage_key_ids, paused_jobs, paused_keys } =
        &outcome;
    // The directory of a secret that the operator has mounted may be read-only.
    let empty_dir = args.secrets.as_ref().filter(|dir| !dir.join(secrets::SECRET).exists());
    let dir_for_secret = up_secrets.as_ref().or(empty_dir);
    if let (Some(_), Some(secrets), Some(dir)) = (&report.secret_id, &secrets, dir_for_secret) {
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
    if let Some(id) = report.secret_id.as_ref()
        && up_secrets.is_none()
    {
        screen::say(format!("The cluster is secured: all three nodes need the secret {id}."));
    }
    // The nodes of `up` share the directory that has just got the keys.
    if up_secrets.is_none() || args.without_storage_key {
        let place = secrets_dir.filter(|_| !args.without_storage_key);
        let place =
            place.map(|dir| format!(", which is in {}", dir.join(storage_key::NAME).display()));
        for id in storage_key_ids {
            screen::say(format!(
                "Some streams are encrypted: all nodes need the storage key {id}{}.",
                place.as_deref().unwrap_or_default()
            ));
        }
    }
    if !paused_jobs.is_empty() {
        screen::say(format!(
            "Paused jobs: {}. They would write to the old cluster's destinations, so resume them \
             with `tristream group resume` only if the new cluster replaces it.",
            paused_jobs.len()
        ));
    }
    say_paused(paused_keys);

    screen::say(format!("The data begins a new cluster. {next}."));
    Ok(ExitCode::SUCCESS)
}

fn say_paused(keys: &[PausedKey]) {
    if keys.is_empty() {
        return;
    }

    screen::say("Paused access keys, any of which may have been revoked since:");
    for PausedKey { access_key_id, user } in keys {
        screen::say(format!("  {access_key_id} of {user}"));
    }
    screen::say(
        "Once the cluster runs, resume them with `tristream key resume`, and leave out the revoked \
         ones with `--except ID`.",
    );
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
