//! Restores a lost cluster offline: writes one data directory, which founds a new cluster with two
//! empty nodes.
//!
//! Invariants: every record keeps its sequence number, and none is given out again (`plan`); the
//! source is not changed (`source`); no node starts on a directory whose restore has not finished,
//! because its log gets its name last. Must not know Raft's formats or those of a backup.
//!
//! ```text
//!  source --view--> plan --------------------------------> metadata::offline --.
//!     |----rows---> clamp --------------------------> table_group::offline ----+
//!     '----logs---> shard::rebuild: old shards, sealed, and their children ----+--> log
//! ```

pub(crate) mod archived;
mod overlay;
mod plan;
mod retry;
mod search;
mod source;
pub(crate) mod storage_keys;
mod takeover;
#[cfg(test)]
mod tests;
pub(crate) mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use serde::Serialize;
use tristream_base::disk::{Disk, RealDisk};
use tristream_base::entropy::OsEntropy;
use tristream_base::identity::{FILE as IDENTITY, FORMAT_JOINED, Identity, LockedDirectory};
use tristream_base::metrics::Metrics;
use tristream_base::tasks::Tasks;
use tristream_cli::backup::Progress;
use tristream_log::ages::{Aged, Ages};
use tristream_log::{self as log, Log};
use tristream_proto::domain::{GroupId, NodeId, SequenceNumber, Shard, StreamName, Timestamp};
use tristream_raft::Piece;
use tristream_security::Secrets;
use tristream_services::consumer_groups::jobs;
use tristream_services::consumer_groups::lag::clamp::{self, Ends};
use tristream_services::table_group;
use tristream_state::metadata::{Stream, StreamStatus, Tables, View, offline};
use tristream_state::shard::rebuild::{self, Copied};

use source::Source;
use storage_keys::KeyChoice;

const LOG: &str = "log";
/// The name of the log while it is being written.
const LOG_DRAFT: &str = "log.restoring";

/// What was restored.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// What a restore from this source can lose, in a sentence.
    pub(crate) may_be_lost: String,
    /// The shards of the lost cluster.
    pub(crate) shards: Vec<RestoredShard>,
    /// Why the lease tables may lack checkpoints.
    pub(crate) tables_incomplete: Option<&'static str>,
    /// The ID of the secret that the new nodes need, if the cluster is secured.
    pub(crate) secret_id: Option<String>,
}

/// A [`Report`], with all else that the command prints.
#[derive(Debug, Serialize)]
pub(crate) struct Outcome {
    #[serde(flatten)]
    pub(crate) report: Report,
    /// The groups whose checkpoints were moved back, each as `GROUP on STREAM`.
    pub(crate) rewound_groups: BTreeSet<String>,
    pub(crate) warnings: Vec<String>,
    /// The IDs of the storage keys that the new nodes need.
    pub(crate) storage_key_ids: Vec<String>,
    /// The ARNs of the jobs, which no worker runs until they are resumed.
    pub(crate) paused_jobs: Vec<String>,
    /// The users' access keys, which no node accepts until they are resumed.
    pub(crate) paused_keys: Vec<PausedKey>,
}

/// An access key of the lost cluster.
#[derive(Debug, Serialize)]
pub(crate) struct PausedKey {
    pub(crate) access_key_id: String,
    pub(crate) user: String,
}

/// One shard of the lost cluster.
#[derive(Debug, Serialize)]
pub(crate) struct RestoredShard {
    /// Its stream.
    pub(crate) stream: StreamName,
    /// Its id.
    pub(crate) shard: String,
    /// The number of its last record, if it has one.
    pub(crate) last_sequence_number: Option<SequenceNumber>,
    /// The new shard that takes its keys, if it was open.
    pub(crate) continues_in: Option<String>,
    /// Why it lacks records, or may lack more than [`Report::may_be_lost`] says.
    pub(crate) incomplete: Option<String>,
}

/// What the operator has chosen beside the source.
#[derive(Default)]
pub(crate) struct Choice {
    /// The restore point, if the source is an archive.
    pub(crate) point: Option<archived::Point>,
    /// Whether a newer partial backup is preferred.
    pub(crate) accepts_partial: bool,
    /// Whether the new cluster takes the old one's archive over.
    pub(crate) adopts: bool,
    /// Whether the new cluster may depend on an archive that it does not own.
    pub(crate) is_drill: bool,
    /// The latest time at which the backup in a directory may have begun.
    pub(crate) before: Option<Timestamp>,
    /// Where the storage keys come from, and where they go.
    pub(crate) keys: KeyChoice,
}

/// Writes the data directory `dir` for the node in `az` from `source`, which is a backup or a data
/// directory. `secrets` must hold the cluster's secret, if it has one.
pub(crate) async fn run(
    source: &Path,
    mut choice: Choice,
    secrets: Option<&Secrets>,
    dir: &Path,
    az: &str,
    now: Timestamp,
) -> anyhow::Result<Outcome> {
    let existing = std::path::absolute(dir)?.ancestors().find_map(|it| it.canonicalize().ok());
    let is_inside = existing.zip(source.canonicalize().ok()).is_some_and(|(a, b)| a.starts_with(b));
    ensure!(!is_inside, "{} lies within the source: choose another --data-dir", dir.display());
    let tasks = Tasks::new();
    let opened = match (choice.point.take(), choice.before) {
        (Some(point), _) => Source::Archive(Box::new(point)),
        (None, None) => Source::open(source, choice.accepts_partial, &tasks).await?,
        (None, Some(time)) => {
            Source::open(source, choice.accepts_partial, &tasks).await?.last_before(time)?
        }
    };
    let report = write_directory(&opened, &choice, secrets, dir, az, now, &tasks).await;
    opened.close().await;
    tasks.shutdown().await;
    report.with_context(|| format!("cannot restore {}", source.display()))
}

/// The metadata in the directory of a stopped node, if it can be read.
pub(crate) async fn stored_view(dir: &Path) -> Option<Arc<View>> {
    let tasks = Tasks::new();
    let mut stored = None;
    if let Ok(source) = Source::open(dir, false, &tasks).await {
        stored = source.view().await.ok();
        source.close().await;
    }
    tasks.shutdown().await;
    stored
}

/// Refuses a directory that holds a log or belongs to a cluster. One whose restore was interrupted
/// does neither.
pub(crate) fn check_unused(dir: &Path) -> anyhow::Result<()> {
    let unreadable = || format!("cannot read {}", dir.display());
    let identity = unless_missing(std::fs::read_to_string(dir.join(IDENTITY)));
    let identity = identity.with_context(unreadable)?;
    let identity = identity.map(|text| tristream_base::identity::parse(&text, dir)).transpose()?;

    let log_files = unless_missing(RealDisk.list(&dir.join(LOG))).with_context(unreadable)?;
    let has_log = log_files.is_some_and(|names| !names.is_empty());
    if has_log || identity.is_some_and(|identity| identity.founding.is_some()) {
        bail!(
            "{} already holds a node's data: move it away, or choose another --data-dir",
            dir.display()
        );
    }
    Ok(())
}

/// The result of a call, or `None` if its file does not exist.
fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

async fn write_directory(
    source: &Source,
    choice: &Choice,
    secrets: Option<&Secrets>,
    dir: &Path,
    az: &str,
    now: Timestamp,
    tasks: &Tasks,
) -> anyhow::Result<Outcome> {
    let adopts = choice.adopts;
    let mut old = source.view().await?;
    let mut warnings = source.warnings(&old);
    ensure!(!adopts || old.archive.is_some(), "its cluster has no archive, so omit --adopt");
    ensure!(
        adopts || choice.is_drill || old.archive.is_none(),
        "its old records stay in the archive, from which the old cluster can delete them. Pass \
         --adopt if the new cluster replaces that one, or --drill if it is only a test"
    );
    if let Some(state) = &mut Arc::make_mut(&mut old).archive {
        let mut next = state.succeeded(adopts);
        next.adopted.extend(source.takeover().into_iter().flat_map(|it| it.discarded.clone()));
        *state = Arc::new(next);
        let owner = if adopts {
            "Once the new cluster has started, the old one can no longer write to it. After --archive-history, the new \
                 one deletes the old restore points, and all archived records that it has not restored."
        } else {
            "In a drill, the old cluster still owns them, and whatever it deletes is lost here too."
        };
        warnings.push(format!(
            "Old records stay in the archive, so every new node needs --archive. {owner}"
        ));
    }

    check_secret(&old, secrets)?;
    let storage_key_ids = old.storage_key_ids();
    let keyring = old.security.keyring(secrets).ok();
    let storage_keys =
        choice.keys.find(&storage_key_ids, &source.storage_keys()?, keyring.as_ref())?;
    if old.shared.is_none() {
        tracing::warn!(
            "the source does not record its cluster's `account`, `region` and `retention_override_seconds`: if \
             they were set, give the new nodes the same values at their first start"
        );
    }
    let (rows, tables_incomplete) =
        source.tables(&old).await.context("cannot read the lease tables")?;

    // The jobs would otherwise write to the destinations of a cluster that may still be running.
    let jobs = rows.clone().map(jobs::in_rows).transpose().context("cannot read the jobs")?;
    let paused = jobs.into_iter().flatten().map(|job| (job.arn, job.created));
    Arc::make_mut(&mut old).paused_jobs = Arc::new(paused.collect());

    // Any of the keys may have been revoked since.
    Arc::make_mut(&mut Arc::make_mut(&mut old).security).directory.pause_keys();

    let voters = plan::voters(&old);
    let disk = Arc::new(RealDisk);
    check_unused(dir)?;
    let (directory, _) = LockedDirectory::open(disk.clone(), &OsEntropy, dir, az).await?;
    // Again, now that no node or other restore can run on it.
    check_unused(dir)?;
    let identity = Identity {
        format: FORMAT_JOINED,
        log_created: true,
        restored_ids_from: Some(voters[0]),
        ..Identity::new(az, &OsEntropy)
    };
    directory.save(&identity).await?;
    choice.keys.install(&storage_keys)?;

    let draft = dir.join(LOG_DRAFT);
    let unwritable = || format!("cannot write {}", draft.display());
    unless_missing(std::fs::remove_dir_all(&draft)).with_context(unwritable)?;

    // An interrupted restore may have left the ages of another source.
    let ages_path = dir.join("ages");
    let removed = unless_missing(disk.remove(&ages_path));
    removed.with_context(|| format!("cannot remove {}", ages_path.display()))?;
    let ages = Ages::open(disk.clone(), dir).await;
    let log = open_log(draft.clone(), disk.clone(), tasks).await.with_context(unwritable)?;

    let streams = old.streams.values().filter(|stream| stream.status != StreamStatus::Deleting);
    let streams: Vec<&Stream> = streams.map(|stream| &**stream).collect();
    let progress = Progress::new("shards", streams.iter().flat_map(|it| it.all_shards()).count());
    let restore = Restore { source, log, ages, voters, now, progress };
    let shards = restore.cluster(&old, &streams, rows).await;
    let closed = restore.log.close().await.with_context(unwritable);
    let shards = shards.and_then(|shards| closed.map(|()| shards));
    let (shards, rewound_groups) = shards.inspect_err(|_| drop(std::fs::remove_dir_all(&draft)))?;

    restore.ages.begin().await.context("cannot write the ages of records")?;
    disk.rename(&draft, &dir.join(LOG)).with_context(unwritable)?;
    disk.sync_dir(dir).await.with_context(unwritable)?;

    let secret_id = old.security.secret_id().map(str::to_owned);
    let report = Report { may_be_lost: source.may_be_lost(), shards, tables_incomplete, secret_id };
    let paused_jobs = old.paused_jobs.keys().cloned().collect();
    let keys = old.security.directory.keys.iter();
    let paused_keys =
        keys.map(|(id, key)| PausedKey { access_key_id: id.clone(), user: key.user.clone() });
    let paused_keys = paused_keys.collect();
    Ok(Outcome { report, rewound_groups, warnings, storage_key_ids, paused_jobs, paused_keys })
}

/// Refuses to restore a secured cluster whose keys could not be decrypted.
fn check_secret(view: &View, secrets: Option<&Secrets>) -> anyhow::Result<()> {
    let Some(id) = view.security.secret_id() else { return Ok(()) };
    ensure!(secrets.is_some(), "its cluster is secured: pass the secret {id} with --secret-file");
    ensure!(
        view.security.keyring(secrets).is_ok(),
        "--secret-file does not hold the secret {id}, which its cluster had at that time"
    );
    Ok(())
}

/// Opens a log that does no work in the background.
async fn open_log(dir: PathBuf, disk: Arc<dyn Disk>, tasks: &Tasks) -> io::Result<Log> {
    let config = log::Config {
        rewrite_bytes_per_second: 0,
        scrub_bytes_per_second: 0,
        ..log::Config::new(dir)
    };
    Log::open(config, disk, Arc::new(OsEntropy), tasks.clone(), Arc::new(Metrics::new())).await
}

struct Restore<'a> {
    source: &'a Source,
    log: Log,
    ages: Ages,
    voters: [NodeId; 3],
    now: Timestamp,
    progress: Progress,
}

impl Restore<'_> {
    async fn cluster(
        &self,
        old: &View,
        streams: &[&Stream],
        rows: Option<Bytes>,
    ) -> anyhow::Result<(Vec<RestoredShard>, BTreeSet<String>)> {
        let mut view = View {
            streams: BTreeMap::new(),
            successors: Default::default(),
            layout: Default::default(),
            tables: None,
            ..old.clone()
        };
        let mut shards = Vec::new();
        let mut ends = Ends::new();
        let mut rewound = BTreeSet::new();
        for stream in streams {
            let restored = self.stream(stream, &mut view, &mut ends).await;
            shards.extend(restored.with_context(|| format!("stream {}", stream.name))?);
        }
        std::sync::Arc::make_mut(&mut view.queues)
            .retain(|_, queue| view.streams.contains_key(&queue.stream));
        if let Some(mut rows) = rows {
            if !ends.is_empty() {
                (rows, rewound) =
                    clamp::rows(rows, &view, &ends).context("cannot move checkpoints back")?;
            }
            table_group::offline::from_backup(rows, self.log.group(GroupId::TABLES), self.voters)
                .await?;
            view.tables = Some(Tables { founders: Vec::new(), replicas: self.voters.to_vec() });
        }
        offline::write(view, self.log.group(GroupId::META), self.voters).await?;
        Ok((shards, rewound))
    }

    /// Writes the shards of a stream, and adds it to `view`. Those that may end before a checkpoint
    /// are added to `short`.
    async fn stream(
        &self,
        old: &Stream,
        view: &mut View,
        short: &mut Ends,
    ) -> anyhow::Result<Vec<RestoredShard>> {
        let mut opened = BTreeMap::new();
        for child in old.reshards.iter().flat_map(|reshard| &reshard.children) {
            let second = rebuild::creation_second(child, self.source.pieces(child.group)).await?;
            opened.extend(second.map(|second| (child.id, second)));
        }
        let mut stream = plan::settle(old, &opened)?;

        let mut shards = BTreeMap::new();
        let mut ends = BTreeMap::new();
        for shard in stream.map.shards() {
            let copied = self.copy(shard, old).await.with_context(|| shard.id.to_string())?;
            let is_new = old.status == StreamStatus::Creating
                && copied.last_index.is_none()
                && self.source.doubt(shard).is_none();
            let restored = RestoredShard {
                stream: stream.name.clone(),
                shard: shard.id.to_string(),
                last_sequence_number: copied.last_number,
                continues_in: None,
                incomplete: if is_new { None } else { self.incomplete(shard, &copied) },
            };
            if restored.incomplete.is_some() || !self.source.is_confirmed() {
                short.insert(shard.group, copied.last_number);
            }
            shards.insert(shard.id, restored);
            ends.insert(shard.id, copied.sealed);
        }

        let used = self.source.takeover().and_then(|it| it.used.get(&stream.name).copied());
        let takeover::Used { next_shard, creation_second } = used.unwrap_or_default();
        stream.next_shard = stream.next_shard.max(next_shard);
        let seconds = ends.values().map(|end| end.closed_second).chain([creation_second]);
        let second = plan::creation_second(seconds, self.now);
        plan::continue_in_children(&mut stream, second, self.voters, view)?;

        for child in stream.map.open() {
            let parent = child.parents[0];
            let log = self.log.group(child.group);
            rebuild::begin(child, ends[&parent].last_arrival, log, self.voters).await?;
            shards.entry(parent).and_modify(|it| it.continues_in = Some(child.id.to_string()));
        }

        view.streams.insert(stream.name.clone(), Arc::new(stream));
        Ok(shards.into_values().collect())
    }

    async fn copy(&self, shard: &Shard, stream: &Stream) -> io::Result<Copied> {
        let progress = &self.progress;
        let old = self.source.pieces(shard.group).inspect_ok(|piece| {
            if let Piece::Entries(entries) = piece {
                progress.add_bytes(entries.iter().map(|entry| entry.payload.len() as u64).sum());
            }
        });
        let log = self.log.group(shard.group);
        let epoch = stream.settings.data_keys.newest();
        let copied = rebuild::copy(shard, old.boxed(), epoch, log, self.voters, self.now).await?;
        // An age that the source learned from its peers must not apply to the entries that the
        // restore has added.
        let within = |aged: Aged| Some(Aged { index: aged.index.min(copied.last_index?), ..aged });
        let ages: Vec<Aged> =
            self.source.ages(shard.group).into_iter().filter_map(within).collect();
        // A longer retention would thin them out.
        self.ages.believe(shard.group, &ages, Duration::ZERO);
        progress.finish_one();
        Ok(copied)
    }

    fn incomplete(&self, shard: &Shard, copied: &Copied) -> Option<String> {
        let lacks_end = copied.last_index.is_none() || (!shard.is_open() && !copied.was_sealed);
        let end = lacks_end.then_some("the source had not received its end");
        let key =
            copied.lacks_key.then_some("the source had not received the key of its last records");
        let doubt = self.source.doubt(shard).or(key).or(end).map(str::to_owned);
        let damage = (copied.damaged > 0).then(|| {
            format!("its log has damaged entries, which were left out: {}", copied.damaged)
        });
        doubt.into_iter().chain(damage).reduce(|first, second| format!("{first}, and {second}"))
    }
}
