//! `tristream backup`: copies a running cluster into a directory, or verifies such a directory.
//!
//! | part | file |
//! |---|---|
//! | what a backup consists of; pure | `backup/manifest.rs` |
//! | its files: reading, writing, removing | `backup/directory.rs` |
//! | whether the cluster continues it; pure | `backup/history.rs` |
//! | which earlier backups stay; pure | `backup/kept.rs` |
//! | which storage keys it holds | `backup/keys.rs` |
//! | the calls to the cluster | `backup/take.rs` |
//!
//! `tristream restore` reads a backup through [`Backup`]. Must not know what an entry or a shard's
//! checkpoint holds.

mod directory;
mod history;
mod kept;
mod keys;
mod manifest;
mod point;
mod take;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{anyhow, ensure};
use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};
use serde_json::json;

use crate::endpoints::Endpoints;
use crate::{NAME, screen, when};
use directory::Writer;
use kept::Kept;
use keys::{Choice, KeyFlags};
use manifest::Manifest;

pub use directory::{Backup, Part, lock_for_reading};
pub use point::request_point;

/// What `--help` adds to the flags.
const HELP: &str = "\
The backup holds all streams with their settings, and every retained record that was acknowledged
before it began. Run the command again to update it: only new entries are copied, and expired
records are removed. A deleted stream stays restorable for 24 hours, with `tristream restore
--before`. An interrupted run leaves the previous backup usable.

If encrypted streams need a storage key that the cluster has generated, the backup holds that key.
If the key may exist only on the cluster's disks and is not in the backup, the command writes the
backup and fails, until --storage-key says what to do.

After `tristream recover` or a restore, use a new directory. The earlier backup may hold records that
the cluster has lost, so the command refuses to update it.

If shards, the lease tables or the metadata lack a majority, the command saves what it can as a
partial backup beside the last complete one, names the gaps, and fails.

Examples:
  tristream backup /mnt/backup
  tristream backup /mnt/backup --verify
  tristream restore /mnt/backup";

/// Arguments of `tristream backup`.
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Directory of the backup: a new or empty one, or an earlier backup of the same cluster. Omit
    /// it for a cluster with an archive, which then writes a restore point.
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Check every file of the backup against its checksum, without contacting the cluster.
    #[arg(long, requires = "dir")]
    verify: bool,
    /// Print the summary as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    keys: KeyFlags,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(super) async fn run(args: Args) -> anyhow::Result<ExitCode> {
    let Some(dir) = &args.dir else {
        point::run(&args.endpoints, args.keys.storage_key, args.json).await?;
        return Ok(ExitCode::SUCCESS);
    };

    let ((manifest, complete), added_bytes) = if args.verify {
        (verify(dir)?, None)
    } else {
        let endpoints = &args.endpoints;
        let access = args.endpoints.access()?;
        let (writer, previous) = Writer::open(dir)?;
        let earlier_keys = previous.as_ref().map_or(&[][..], |it| &it.storage_keys);
        let secrets_dir = endpoints.secrets_dir();
        let keys = |needs: &_| args.keys.gather(needs, earlier_keys, secrets_dir.as_deref());
        let taken = take::run(&endpoints.endpoints, access, &writer, previous.as_ref(), keys).await;
        let manifest = taken.map_err(|error| match error.downcast_ref() {
            Some(take::Denied(why)) => {
                anyhow!("access denied: {why} ({})", endpoints.access_advice())
            }
            None => error,
        })?;
        writer.commit(&manifest)?;
        let added_bytes = manifest.bytes_beyond(previous.as_ref());
        ((manifest, writer.complete), Some(added_bytes))
    };

    let dir = dir.display();
    let begun = when::show(manifest.begun);
    let bytes = manifest.bytes();
    let Manifest { cluster, shards, secret_id, storage_key_ids, kept, .. } = &manifest;
    let included_ids = Vec::from_iter(manifest.storage_keys.iter().map(|copy| copy.id.clone()));
    let is_key_kept = args.keys.storage_key == Some(Choice::Kept);
    let missing_ids = if is_key_kept { &[][..] } else { &manifest.missing_storage_key_ids };

    if args.json {
        let summary = json!({
            "cluster": cluster,
            "begun": begun,
            "manifest": manifest.name(),
            "secret_id": secret_id,
            "storage_key_ids": storage_key_ids,
            "included_storage_key_ids": included_ids,
            "missing_storage_key_ids": missing_ids,
            "kept": Vec::from_iter(kept.iter().map(|it| {
                json!({"begun": when::show(it.begun), "until": when::show(it.until), "streams": it.streams})
            })),
            "shards": shards.len(),
            "files": manifest.files().count(),
            "bytes": bytes,
            "added_bytes": added_bytes,
            "complete": !manifest.is_partial(),
            "gaps": manifest.named_gaps(),
        });
        screen::line(summary.to_string())?;
    } else {
        let outcome = match added_bytes {
            Some(added) => format!("of which {} are new", HumanBytes(added)),
            None => "all intact".to_owned(),
        };
        let shards = shards.len();
        let bytes = HumanBytes(bytes);
        let part = if manifest.is_partial() { "a PARTIAL backup of " } else { "" };
        screen::line(format!(
            "{dir} holds {part}cluster {cluster} as of {begun}: {shards} shards, {bytes}, {outcome}"
        ))?;
    }

    keys::remind(secret_id.as_deref(), storage_key_ids, &included_ids);
    for Kept { begun, until, streams, .. } in kept {
        screen::say(format!(
            "Deleted, and restorable until {}: {}. Use `tristream restore {dir} --before {}`.",
            when::show(*until),
            streams.join(", "),
            when::show(*begun)
        ));
    }
    for (name, why) in manifest.named_gaps() {
        screen::say(format!("INCOMPLETE {name}: {why}"));
    }

    let kept = complete.map_or("no complete backup".to_owned(), |it| {
        format!("the complete backup of {} too", when::show(it.begun))
    });
    ensure!(
        !manifest.is_partial(),
        "the backup is partial, and {dir} holds {kept}. Back up again when `tristream status` shows a leader for \
         every group (into a new directory after a recovery), or use this backup with `tristream restore --partial`"
    );

    let how = " and `--secrets DIR`, which must hold that key and any cluster secret";
    keys::check_none_missing(missing_ids, how)?;
    Ok(ExitCode::SUCCESS)
}

/// Names every damaged file on standard error. Returns the newest backup and, if that is partial,
/// the complete one.
fn verify(dir: &Path) -> anyhow::Result<(Manifest, Option<Manifest>)> {
    let backup = Backup::open_newest(dir, true)?;
    let earlier = backup.earlier()?;
    let manifests = earlier.iter().chain(&backup.complete).chain([&backup.manifest]);
    let files = manifests.flat_map(Manifest::files);
    let files: BTreeMap<_, _> = files.map(|file| (&file.name, file)).collect();
    let progress = Progress::new("files", files.len());
    let mut damaged = 0;
    for file in files.into_values() {
        if let Err(error) = backup.read(file) {
            progress.bar.suspend(|| screen::say(format!("{NAME}: {error:#}")));
            damaged += 1;
        }
        progress.add_bytes(file.bytes);
        progress.finish_one();
    }
    ensure!(
        damaged == 0,
        "the backup in {} cannot be restored. If the cluster still runs, delete the files named above and back up again",
        dir.display()
    );
    Ok((backup.manifest, backup.complete))
}

/// A line of progress on standard error, if that is a terminal. It disappears when this is dropped.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    done: AtomicUsize,
    of: String,
}

impl Progress {
    /// Begins work on `count` things, such as `shards`.
    pub fn new(things: &str, count: usize) -> Progress {
        let style = ProgressStyle::with_template("{spinner} {msg}, {bytes} at {bytes_per_sec}");
        let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        let bar = bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        let of = format!("of {count} {things}");
        bar.set_message(format!("0 {of}"));
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress { bar, done: 0.into(), of }
    }

    /// Counts bytes that were copied or checked.
    pub fn add_bytes(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    /// Counts one of the things as done.
    pub fn finish_one(&self) {
        let done = self.done.fetch_add(1, Ordering::Relaxed) + 1;
        self.bar.set_message(format!("{done} {}", self.of));
    }
}
