//! What a restore reads from: a backup, an archive, or the data directory of one stopped node.
//!
//! Invariant: none is changed. A directory gives all of its entries, because an uncommitted one may
//! have been acknowledged by the other nodes. Must not know what becomes of them.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use futures::{StreamExt, stream};
use tristream_archive::points;
use tristream_base::identity::{self, Identity};
use tristream_base::tasks::Tasks;
use tristream_cli::backup::{Backup, Part, lock_for_reading};
use tristream_log::ages::{Aged, Ages};
use tristream_log::{Faulty, GroupLog, Log, Unreadable};
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;
use tristream_proto::domain::{GroupId, Shard, Timestamp};
use tristream_raft::{Piece, Pieces};
use tristream_security::KeyCopy;
use tristream_services::table_group;
use tristream_state::metadata::{View, offline};

use super::archived::Point;
use super::overlay::Overlay;
use super::takeover::Takeover;
use super::{IDENTITY, LOG, open_log};

/// What to do if the disk of a node's directory fails to read an entry.
const READ_ADVICE: &str = "Try again. If the error lasts, copy the files with a tool that skips bad \
    sectors, such as ddrescue, and restore the copy";

/// An open source.
pub(super) enum Source {
    Backup(Box<Backup>),
    Archive(Box<Point>),
    Directory(Box<Directory>),
}

/// A surviving data directory.
pub(super) struct Directory {
    identity: Identity,
    log: Log,
    ages: Ages,
    _lock: Option<fs::File>,
}

impl Source {
    pub(super) async fn open(
        dir: &Path,
        accepts_partial: bool,
        tasks: &Tasks,
    ) -> anyhow::Result<Source> {
        let shown = dir.display();
        let path = dir.join(IDENTITY);
        if !is_data_directory(dir) {
            if let Some(inner) = data_directory_in(dir) {
                bail!("{shown} is not a data directory: name one, such as {}", inner.display());
            }
            return Ok(Source::Backup(Box::new(Backup::open_newest(dir, accepts_partial)?)));
        }
        let advice =
            "stop that node first, or use `tristream backup` while its cluster has a majority";
        let lock = lock_for_reading(&dir.join("LOCK"), advice)?;
        let identity = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Identity::default(),
            text => identity::parse(
                &text.with_context(|| format!("cannot read {}", path.display()))?,
                dir,
            )?,
        };
        let disk = Arc::new(Overlay::default());
        let log_dir = dir.join(LOG);
        let unreadable = || format!("cannot read the log in {}", log_dir.display());
        disk.show(dir).and_then(|()| disk.show(&log_dir)).with_context(unreadable)?;
        let ages = Ages::open(disk.clone(), dir).await;
        let log = open_log(log_dir.clone(), disk, tasks).await.with_context(unreadable)?;
        Ok(Source::Directory(Box::new(Directory { identity, log, ages, _lock: lock })))
    }

    /// The last backup in this directory that began no later than `time`.
    pub(super) fn last_before(self, time: Timestamp) -> anyhow::Result<Source> {
        let Source::Backup(backup) = self else {
            bail!("--before needs a backup or an archive, not the directory of a node");
        };
        Ok(Source::Backup(Box::new(backup.last_before(time)?)))
    }

    pub(super) async fn close(&self) {
        if let Source::Directory(directory) = self {
            // Its writes only went to memory.
            let _ = directory.log.close().await;
        }
    }

    pub(super) async fn view(&self) -> anyhow::Result<Arc<View>> {
        let unreadable = "cannot read the metadata";
        if let Source::Archive(point) = self {
            return point.view();
        }
        let Source::Backup(backup) = self else {
            let view = offline::replay(self.pieces(GroupId::META)).await.context(unreadable)?;
            return view.context(
                "this node has not received the metadata yet. Restore from a backup or from another directory, \
                 such as the subdirectory set-aside that --rejoin has left",
            );
        };
        offline::decode(backup.metadata()?).context(unreadable)
    }

    /// The copies of storage keys that the source holds.
    pub(super) fn storage_keys(&self) -> anyhow::Result<Vec<KeyCopy>> {
        match self {
            Source::Backup(backup) => Ok(backup.storage_keys().to_vec()),
            Source::Archive(point) => point.storage_keys(),
            Source::Directory(_) => Ok(Vec::new()),
        }
    }

    pub(super) fn takeover(&self) -> Option<&Takeover> {
        let Source::Archive(point) = self else { return None };
        Some(&point.takeover)
    }

    /// The rows of the lease tables, if the source has any, and why they may be older than its
    /// records.
    pub(super) async fn tables(
        &self,
        view: &View,
    ) -> anyhow::Result<(Option<Bytes>, Option<&'static str>)> {
        let (directory, placed) = match (self, &view.tables) {
            (Source::Backup(backup), _) => {
                let why = "the backup is partial, so checkpoints, deliveries and mappings may be old or missing";
                return Ok((backup.tables()?, backup.gap(GroupId::TABLES).map(|_| why)));
            }
            (Source::Archive(point), _) => return Ok((point.content.tables.clone(), None)),
            (Source::Directory(_), None) => return Ok((None, None)),
            (Source::Directory(directory), Some(placed)) => (directory, placed),
        };
        let (rows, doubt) = table_group::offline::replay(self.pieces(GroupId::TABLES)).await?;
        let learner = directory.identity.node().filter(|node| !placed.replicas.contains(node));
        Ok((Some(rows), learner.map(|_| "this node held no complete replica of them").or(doubt)))
    }

    /// The log of a group, which is empty if the source lacks it.
    pub(super) fn pieces(&self, group: GroupId) -> Pieces<'_> {
        let piece = |part: anyhow::Result<Part>| match part {
            Ok(Part::Checkpoint(checkpoint)) => checkpoint.try_into(),
            Ok(Part::Entries(entries)) => entries.try_into(),
            Err(error) => Err(io::Error::other(format!("{error:#}"))),
        };
        match self {
            Source::Archive(point) => {
                stream::iter(points::shard(&point.content, group).map(Piece::try_from)).boxed()
            }
            Source::Backup(backup) => stream::iter(backup.parts(group).map(piece)).boxed(),
            Source::Directory(directory) => {
                let log = directory.log.group(group);
                stream::try_unfold((log, 0), read).boxed()
            }
        }
    }

    pub(super) fn ages(&self, group: GroupId) -> Vec<Aged> {
        let aged = |&(index, ms): &(u64, u64)| Aged { index, age: Duration::from_millis(ms) };
        match self {
            Source::Archive(point) => {
                let ages = points::shard(&point.content, group)
                    .and_then(|cut| cut.ages.clone())
                    .unwrap_or_default();
                ages.indexes.into_iter().zip(ages.ages_ms).map(|pair| aged(&pair)).collect()
            }
            Source::Backup(backup) => backup.ages(group).iter().map(aged).collect(),
            Source::Directory(directory) => directory.ages.tell(group),
        }
    }

    /// Why the source may lack any part of this shard, if it knows of a reason.
    pub(super) fn doubt(&self, shard: &Shard) -> Option<&str> {
        match self {
            Source::Archive(point) => (points::shard(&point.content, shard.group).is_none())
                .then_some("it expired or was deleted while the restore point was written"),
            Source::Backup(backup) => (backup.is_gone(shard.group))
                .then_some("it expired or was deleted while the backup ran").or(backup.gap(shard.group)),
            Source::Directory(directory) => {
                (directory.identity.node()).filter(|node| !shard.replicas.contains(node)).map(
                    |_| "this node held no complete replica of it, so another directory may hold more",
                )
            }
        }
    }

    /// Whether a quorum confirmed the metadata after the tables were copied. A shard without a
    /// known gap then has every record that a checkpoint names.
    pub(super) fn is_confirmed(&self) -> bool {
        matches!(self, Source::Archive(_))
            || matches!(self, Source::Backup(backup) if backup.gap(GroupId::META).is_none())
    }

    /// What the operator must know beside the gaps of shards and tables, in sentences.
    pub(super) fn warnings(&self, view: &View) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut time = "this node's last contact with its cluster".to_owned();
        if let Source::Archive(point) = self {
            time = point.begun();
            warnings.extend(point.takeover.discarded.iter().map(|prefix| format!(
                "The cluster {prefix} is discarded, and its records are deleted after --archive-history. It must not \
                 run, because it could delete records that the new cluster needs."
            )));
            warnings.extend(
                point
                    .skipped
                    .iter()
                    .map(|why| format!("A newer restore point was passed over: {why}.")),
            );
        }

        if let Source::Backup(backup) = self {
            time = match backup.gap(GroupId::META).or(backup.gap(GroupId::TABLES)) {
                Some(_) => "the last change that this backup holds".to_owned(),
                None => backup.begun(),
            };
            warnings.extend(backup.gap(GroupId::META).map(|why| {
                format!(
                    "The metadata is INCOMPLETE, so whole streams and shards may be missing: {why}."
                )
            }));
            warnings.extend(backup.has_newer_partial().then(|| {
                "This is the last complete backup. The directory also holds a newer partial one, which --partial \
                 restores.".to_owned()
            }));
        }

        warnings.push(format!(
            "Deliveries, mappings and consumers continue from their checkpoints as of {time}. Records that were \
             buffered or unread then may be delivered twice, also under new object names and batch ids."
        ));
        warnings.extend(view.security.secret_id().map(|_| format!(
            "Users and permissions that were revoked after {time} are valid again. Revoke them again \
             before you resume the users' keys."
        )));
        warnings.push(
            "Streams, deliveries and mappings that were deleted or disabled since then are active again.".to_owned(),
        );
        warnings
    }

    /// What a restore from this source can lose, in a sentence.
    pub(super) fn may_be_lost(&self) -> String {
        match self {
            Source::Archive(point) => format!(
                "Records and changes of streams that cluster {} acknowledged after {} may be lost.",
                point.prefix,
                point.begun()
            ),
            Source::Backup(backup) => format!(
                "Records and changes of streams that cluster {} acknowledged after {} may be lost.",
                backup.cluster(),
                backup.begun()
            ),
            Source::Directory(directory) if directory.identity.founding.is_none() => {
                "The directory has no identity in a cluster, so it may be stale or hold only some of the shards. \
                 Whatever other nodes acknowledged without it is lost."
                    .to_owned()
            }
            Source::Directory(directory) if directory.identity.successors.iter().any(|it| it.replaces.is_none()) => {
                "The cluster had several nodes in a zone, so all shards that this node did not hold are lost, and so is \
                 whatever other nodes acknowledged without it. Restore a backup if you have one."
                    .to_owned()
            }
            Source::Directory(directory) => format!(
                "Records and changes of streams that the other two nodes acknowledged without {} are lost{}. The last \
                 records of a shard may never have been acknowledged.",
                directory.identity.az,
                if directory.identity.is_stale { ", and this directory is stale" } else { "" }
            ),
        }
    }
}

/// A node's directory within `dir`, as `tristream up` makes them.
fn data_directory_in(dir: &Path) -> Option<PathBuf> {
    let paths = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    paths.filter(|path| is_data_directory(path)).min()
}

fn is_data_directory(dir: &Path) -> bool {
    dir.join(IDENTITY).exists()
        || identity::has_log(&tristream_base::disk::RealDisk, dir).unwrap_or(false)
}

/// The piece of a log that begins at index `next`, and the index after it.
async fn read((log, next): (GroupLog, u64)) -> io::Result<Option<(Piece, (GroupLog, u64))>> {
    if let Some(purged) = log.state().purged.filter(|purged| next <= purged.index) {
        let checkpoint = log.read_checkpoint(purged).await?;
        let missing = || io::Error::other("the checkpoint at which its log begins is damaged");
        let piece = Piece::Checkpoint(purged, checkpoint.ok_or_else(missing)?);
        return Ok(Some((piece, (log, purged.index + 1))));
    }
    let (piece, count) = match log.read(next..u64::MAX, REPLICATION_BYTES_TARGET).await {
        Ok(entries) if entries.is_empty() => return Ok(None),
        Ok(entries) => {
            let count = entries.len() as u64;
            (Piece::Entries(entries), count)
        }
        Err(error) if Unreadable::of(&error).is_some() => {
            return Err(io::Error::other(format!("{error}. {READ_ADVICE}")));
        }
        Err(error) => (Piece::Damaged(Faulty::of(&error).and(log.id(next)).ok_or(error)?), 1),
    };
    Ok(Some((piece, (log, next + count))))
}
