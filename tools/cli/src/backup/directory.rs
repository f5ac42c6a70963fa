//! The directory of a backup: reads, writes and removes its files.
//!
//! Invariants: a manifest appears only after all of its files are durable, and files disappear only
//! after a manifest without them is durable, so the newest manifest is complete whenever a run is
//! interrupted. Nothing is read without checking its checksum. Files with foreign names are never
//! removed. Only a complete backup replaces a complete one. Must not know where the content comes
//! from.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use prost::Message;
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_proto::wire;
use tristream_security::KeyCopy;

use super::manifest::{self, CHECKPOINT, DataFile, Manifest, ShardLog};
use crate::durable::{self, DRAFT};
use crate::when;

const LOCK: &str = "backup.lock";

/// A backup. No run changes its directory while this exists.
#[derive(Debug)]
pub struct Backup {
    dir: PathBuf,
    pub(super) manifest: Manifest,
    /// The complete backup that precedes this one, if this one is partial.
    pub(super) complete: Option<Manifest>,
    has_partial: bool,
    _lock: Option<File>,
}

/// The content of one file of a shard.
#[derive(Clone, Debug)]
pub enum Part {
    /// The checkpoint at which the log begins.
    Checkpoint(wire::GroupCheckpoint),
    /// Consecutive entries. The checkpoint may cover the first ones.
    Entries(wire::GroupEntries),
}

impl Backup {
    /// Reads the newest complete manifest in `dir`, and changes nothing there.
    pub fn open(dir: &Path) -> anyhow::Result<Backup> {
        Backup::open_newest(dir, false)
    }

    /// Like [`Backup::open`], but prefers a newer partial backup if `accepts_partial`.
    pub fn open_newest(dir: &Path, accepts_partial: bool) -> anyhow::Result<Backup> {
        let lock = lock_for_reading(&dir.join(LOCK), "wait until `tristream backup` has finished")?;
        let names = list(dir)?;
        let mut complete = newest_manifest(dir, &names)?;
        let partial = manifest::partial_name(next_run(complete.as_ref()));
        let has_partial = names.contains(&partial);
        let partial = (has_partial && accepts_partial).then(|| read_manifest(dir, &partial));
        let Some(manifest) = partial.transpose()?.or_else(|| complete.take()) else {
            ensure!(
                !has_partial,
                "{} holds only a partial backup: add --partial to restore it with its gaps",
                dir.display()
            );
            ensure!(names.iter().any(|name| is_ours(name)), "{} holds no backup", dir.display());
            bail!(
                "the backup is unfinished: {} is missing, and no later manifest exists. Run `tristream backup` again",
                dir.join(manifest::manifest_name(1)).display()
            );
        };
        Ok(Backup { dir: dir.to_owned(), manifest, complete, has_partial, _lock: lock })
    }

    /// The last backup in this directory that began no later than `time`: this one, or one that is
    /// kept for its deleted streams.
    pub fn last_before(mut self, time: Timestamp) -> anyhow::Result<Backup> {
        let mut all = self.earlier()?;
        all.extend(self.complete.take());
        all.push(self.manifest.clone());

        let times = Vec::from_iter(all.iter().map(|it| when::show(it.begun))).join(", ");
        let chosen = all.into_iter().rfind(|manifest| manifest.begun <= time);
        let manifest = chosen.with_context(|| {
            let dir = self.dir.display();
            let time = when::show(time);
            format!("{dir} holds no backup from before {time}, only those of {times}")
        })?;
        let has_partial = self.has_partial && manifest == self.manifest;
        Ok(Backup { manifest, has_partial, ..self })
    }

    /// The earlier backups that this one keeps for their deleted streams.
    pub(super) fn earlier(&self) -> anyhow::Result<Vec<Manifest>> {
        kept_manifests(&self.dir, &self.manifest)
    }

    /// Whether the directory holds a partial backup that is newer than this one.
    pub fn has_newer_partial(&self) -> bool {
        self.has_partial && !self.manifest.is_partial()
    }

    /// Why a partial backup may lack acknowledged writes of this group.
    pub fn gap(&self, group: GroupId) -> Option<&str> {
        self.manifest.gaps.get(&group).map(String::as_str)
    }

    /// The name of the cluster.
    pub fn cluster(&self) -> &str {
        &self.manifest.cluster
    }

    /// When the backup began, as text.
    pub fn begun(&self) -> String {
        when::show(self.manifest.begun)
    }

    /// The copies of storage keys that it holds.
    pub fn storage_keys(&self) -> &[KeyCopy] {
        &self.manifest.storage_keys
    }

    /// The checkpoint of the metadata.
    pub fn metadata(&self) -> anyhow::Result<Bytes> {
        self.read(&self.manifest.metadata)
    }

    /// The rows of the lease tables, if the cluster had any.
    pub fn tables(&self) -> anyhow::Result<Option<Bytes>> {
        self.manifest.tables.as_ref().map(|file| self.read(file)).transpose()
    }

    /// Whether the shard expired or was deleted while the backup ran.
    pub fn is_gone(&self, group: GroupId) -> bool {
        self.manifest.shards.get(&group).is_some_and(|log| log.is_gone)
    }

    /// Indexes of the shard's entries, each with its least age in milliseconds.
    pub fn ages(&self, group: GroupId) -> &[(u64, u64)] {
        self.manifest.shards.get(&group).map_or(&[], |log| &log.ages)
    }

    /// Reads the log of a shard, one file at a time. It is empty for a shard that was not copied.
    pub fn parts(&self, group: GroupId) -> impl Iterator<Item = anyhow::Result<Part>> + Send {
        self.manifest.shards.get(&group).into_iter().flat_map(ShardLog::files).map(|file| {
            let content = self.read(file)?;
            let part = if file.name.ends_with(CHECKPOINT) {
                Message::decode(content).map(Part::Checkpoint)
            } else {
                Message::decode(content).map(Part::Entries)
            };
            part.with_context(|| format!("{} is damaged", self.dir.join(&file.name).display()))
        })
    }

    pub(super) fn read(&self, file: &DataFile) -> anyhow::Result<Bytes> {
        read(&self.dir, file)
    }
}

fn read(dir: &Path, file: &DataFile) -> anyhow::Result<Bytes> {
    let path = dir.join(&file.name);
    let shown = path.display();
    let expected = file.bytes;
    let unreadable = || format!("cannot read {shown}");
    let bytes = fs::metadata(&path).with_context(unreadable)?.len();
    ensure!(bytes == expected, "{shown} is damaged: it has {bytes} bytes, not {expected}");
    let content = fs::read(&path).with_context(unreadable)?;
    let is_intact = manifest::sha256(&content) == file.sha256;
    ensure!(is_intact, "{shown} is damaged: its checksum is wrong");
    Ok(content.into())
}

/// Whether `read` has failed without showing that the file is missing or damaged.
fn is_failed_read(error: &anyhow::Error) -> bool {
    let cause = error.downcast_ref::<io::Error>();
    cause.is_some_and(|cause| cause.kind() != io::ErrorKind::NotFound)
}

/// Keeps writers out by a shared lock on `path`, if that file exists. `advice` says what to do if
/// one is at work.
pub fn lock_for_reading(path: &Path, advice: &str) -> anyhow::Result<Option<File>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.with_context(|| format!("cannot open {}", path.display()))?,
    };
    file.try_lock_shared().map_err(|error| not_locked(error, path, advice))?;
    Ok(Some(file))
}

fn not_locked(error: TryLockError, path: &Path, advice: &str) -> anyhow::Error {
    let path = path.display();
    match error {
        TryLockError::WouldBlock => anyhow!("{path} is locked by another process: {advice}"),
        TryLockError::Error(error) => anyhow!("cannot lock {path}: {error}"),
    }
}

/// A directory that one run has locked.
pub(super) struct Writer {
    pub(super) dir: PathBuf,
    /// The last complete backup before this run.
    pub(super) complete: Option<Manifest>,
    _lock: File,
}

impl Writer {
    /// Creates or locks the directory, and removes what an interrupted run has left. Returns the
    /// previous backup.
    pub(super) fn open(dir: &Path) -> anyhow::Result<(Writer, Option<Manifest>)> {
        let shown = dir.display();
        let path = dir.join(LOCK);
        let created = durable::create_dir_all(dir, 0o700);
        created.with_context(|| format!("cannot create {shown}"))?;
        let names = list(dir)?;
        let is_empty = names.iter().all(|name| name.starts_with('.') || name == "lost+found");
        ensure!(
            is_empty || names.iter().any(|name| is_ours(name)),
            "{shown} holds other files and no backup: choose a new or empty directory"
        );
        let lock = File::options().append(true).create(true).open(&path);
        let lock = lock.with_context(|| format!("cannot open {}", path.display()))?;
        let advice = "wait until the other backup or restore has finished";
        lock.try_lock().map_err(|error| not_locked(error, &path, advice))?;

        let names = list(dir)?;
        let complete = newest_manifest(dir, &names)?;
        let partial = manifest::partial_name(next_run(complete.as_ref()));
        let partial = names.contains(&partial).then(|| read_manifest(dir, &partial));
        let previous = partial.transpose()?.or_else(|| complete.clone());
        let writer = Writer { dir: dir.to_owned(), complete, _lock: lock };
        writer.remove_all_but(previous.as_ref())?;
        Ok((writer, previous))
    }

    /// Whether the file is still there with its size.
    fn has(&self, file: &DataFile) -> anyhow::Result<bool> {
        let path = self.dir.join(&file.name);
        match fs::metadata(&path) {
            Ok(found) => Ok(found.len() == file.bytes),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// Whether all these files are still there with their sizes.
    pub(super) fn has_all<'a>(
        &self,
        files: impl Iterator<Item = &'a DataFile>,
    ) -> anyhow::Result<bool> {
        for file in files {
            if !self.has(file)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The content of a file of an earlier run, or `None` if it is missing or damaged.
    pub(super) fn read_if_intact(&self, file: &DataFile) -> anyhow::Result<Option<Bytes>> {
        match self.read(file) {
            Err(error) if is_failed_read(&error) => Err(error),
            read => Ok(read.ok()),
        }
    }

    /// The content of a file of an earlier run.
    pub(super) fn read(&self, file: &DataFile) -> anyhow::Result<Bytes> {
        read(&self.dir, file)
    }

    /// Writes a data file. `end` is the index after the last entry that it holds or covers.
    pub(super) async fn add(
        &self,
        group: GroupId,
        end: u64,
        extension: &'static str,
        content: Bytes,
    ) -> anyhow::Result<DataFile> {
        let dir = self.dir.clone();
        let write = move || {
            let file = DataFile::of(group, end, extension, &content);
            write(&dir, &file.name, &content).map(|()| file)
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Makes `manifest` the backup of this directory, and removes the files that it does not need.
    pub(super) fn commit(&self, manifest: &Manifest) -> anyhow::Result<()> {
        self.sync()?;
        write(&self.dir, &manifest.name(), manifest.encode()?.as_bytes())?;
        self.remove_all_but(Some(manifest))
    }

    fn remove_all_but(&self, manifest: Option<&Manifest>) -> anyhow::Result<()> {
        // The name of the manifest must be durable first, also if an interrupted run wrote it.
        self.sync()?;
        let complete = self.complete.iter().filter(|_| manifest.is_some_and(Manifest::is_partial));
        let earlier = manifest.map(|it| kept_manifests(&self.dir, it)).transpose()?;
        let mut kept = BTreeSet::new();
        for manifest in complete.chain(manifest).chain(earlier.iter().flatten()) {
            kept.extend(manifest.files().map(|file| file.name.clone()).chain([manifest.name()]));
        }
        let mut names = list(&self.dir)?;
        names.retain(|name| is_ours(name) && name != LOCK && !kept.contains(name));
        // Older manifests go first, so that none names a missing file.
        names.sort_by_key(|name| !manifest::is_manifest(name));
        for path in names.iter().map(|name| self.dir.join(name)) {
            fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))?;
        }
        Ok(())
    }

    fn sync(&self) -> anyhow::Result<()> {
        let synced = File::open(&self.dir).and_then(|dir| dir.sync_all());
        synced.with_context(|| format!("cannot sync {}", self.dir.display()))
    }
}

/// The file gets its name only when its content is durable.
fn write(dir: &Path, name: &str, content: &[u8]) -> anyhow::Result<()> {
    durable::write(&dir.join(name), content, 0o600)
}

fn is_ours(name: &str) -> bool {
    let name = name.strip_suffix(DRAFT).unwrap_or(name);
    name == LOCK || manifest::is_manifest(name) || manifest::is_data_file(name)
}

fn list(dir: &Path) -> anyhow::Result<Vec<String>> {
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
    let names = fs::read_dir(dir).and_then(|entries| entries.map(name).collect());
    names.with_context(|| format!("cannot list {}", dir.display()))
}

fn newest_manifest(dir: &Path, names: &[String]) -> anyhow::Result<Option<Manifest>> {
    let run = names.iter().filter_map(|name| manifest::run_of(name)).max();
    run.map(|run| read_manifest(dir, &manifest::manifest_name(run))).transpose()
}

/// The earlier backups that `manifest` keeps, apart from those whose manifests were deleted.
fn kept_manifests(dir: &Path, manifest: &Manifest) -> anyhow::Result<Vec<Manifest>> {
    let names = list(dir)?;
    let kept = manifest.kept.iter().map(|kept| manifest::manifest_name(kept.run));
    kept.filter(|name| names.contains(name)).map(|name| read_manifest(dir, &name)).collect()
}

/// The number of the backup that follows a complete one.
pub(super) fn next_run(complete: Option<&Manifest>) -> u64 {
    complete.map_or(0, |complete| complete.run) + 1
}

fn read_manifest(dir: &Path, name: &str) -> anyhow::Result<Manifest> {
    let path = dir.join(name);
    let content = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let manifest = Manifest::decode(&content).map_err(|why| anyhow!("{} {why}", path.display()))?;
    let written_as = manifest.name();
    ensure!(written_as == name, "{} was renamed: name it {written_as} again", path.display());
    Ok(manifest)
}
