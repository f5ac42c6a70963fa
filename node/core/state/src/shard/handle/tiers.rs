//! Presents the local log and the archive as one log to readers.
//!
//! Invariant: a purged entry is presented as blank (without records) only if the archive, or the
//! checkpoint at the purge point (the last purged entry), proves that it held no retained record. A
//! read after the last purged record never asks the archive. A replica that was started from a
//! snapshot may not know yet why its log is purged.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tristream_archive::{Archive, Wait, archived_end, object};
use tristream_boxed::boxed;
use tristream_log::{Entry, EntryId, EntryKind};
use tristream_proto::domain::{RecordPosition, Timestamp};
use tristream_raft::Machine;

use super::Handle;
use crate::shard::ReadError;
use crate::shard::machine::ShardMachine;
use crate::shard::reader::Entries;

/// The archive omits entries without records. A read fills such a gap with at most this many blank
/// entries.
const BLANKS_MAX: u64 = 4_096;

/// The log of a shard across both storage tiers: the local disk and the archive.
pub(super) struct Tiers<'a> {
    shard: &'a Handle,
    /// Set only when reading a page of records. It becomes true with the page's first read. Later
    /// reads do not wait for the archive, so the page ends early instead.
    has_begun: Option<AtomicBool>,
}

fn unavailable(why: impl ToString) -> io::Error {
    io::Error::other(ReadError::Unavailable(why.to_string()))
}

fn entry(index: u64, kind: EntryKind, payload: Bytes) -> Entry {
    Entry { id: EntryId { index, ..EntryId::default() }, kind, stamp_ms: 0, payload }
}

fn blanks(from: u64, end: u64) -> impl Iterator<Item = Entry> {
    (from..end.min(from + BLANKS_MAX)).map(|index| entry(index, EntryKind::Blank, Bytes::new()))
}

impl Handle {
    pub(super) fn tiers(&self) -> Tiers<'_> {
        Tiers { shard: self, has_begun: None }
    }

    pub(super) fn tiers_for_page(&self) -> Tiers<'_> {
        Tiers { shard: self, has_begun: Some(AtomicBool::new(false)) }
    }

    /// The archive, if the local log lacks this entry.
    pub(super) fn archive_of(&self, index: u64) -> Option<&Archive> {
        let archive = self.inner.archive.as_ref()?;
        let is_purged = self.inner.group.purged() >= Some(index);
        is_purged.then_some(archive)
    }

    /// The first entry of the local log, and the entry and arrival time of the newest record before
    /// it.
    pub(super) async fn purge_point(&self) -> io::Result<super::PurgePoint> {
        Ok(self.purged_state().await?.0)
    }

    /// Returns the first local entry if `from` is in the purged part of the log, but after its last
    /// record.
    async fn local_after(&self, from: RecordPosition) -> Option<u64> {
        self.archive_of(from.index)?;
        let ((local_from, _), records_end) = self.purged_state().await.ok()?;
        (records_end <= from && from.index < local_from).then_some(local_from)
    }

    /// If `from` is just after the last purged record, moves it to the next entry, to avoid reading
    /// the archive.
    #[boxed]
    pub(super) async fn resumed(&self, from: RecordPosition) -> RecordPosition {
        if from.position > 0 && self.local_after(from).await.is_some() {
            RecordPosition { index: from.index + 1, position: 0 }
        } else {
            from
        }
    }

    async fn purged_state(&self) -> io::Result<(super::PurgePoint, RecordPosition)> {
        let group = &self.inner.group;
        let known = *self.inner.purge_point.lock();
        if group.purged().map_or(0, |purged| purged + 1) == known.0.0 {
            return Ok(known);
        }
        let (purged, state) = group.state_at_purge_point().await?;
        let mut machine = ShardMachine::new(self.shard());
        machine.restore(state).map_err(io::Error::other)?;
        let records_end = match machine.last_sequence_number() {
            Some(last) => last.position_after(),
            None if machine.records() == 0 => RecordPosition::default(),
            // A checkpoint of format 1 does not name its last record.
            None => RecordPosition { index: purged + 1, position: 0 },
        };
        let found = ((purged + 1, machine.newest()), records_end);
        *self.inner.purge_point.lock() = found;
        Ok(found)
    }

    /// Reads consecutive entries from the archive. They have real indexes and payloads, but no
    /// terms or timestamps.
    #[boxed]
    pub(super) async fn read_archived(
        &self,
        archive: &Archive,
        from: u64,
        bytes_max: usize,
        wait: Wait,
    ) -> io::Result<Vec<Entry>> {
        let (archived, trimmed) = self.inner.group.inspect(|it| (it.archived(), it.trimmed()));
        if trimmed >= Some(from) {
            return Err(unavailable("the records have just expired"));
        }
        if let Some(local) = self.local_after(RecordPosition { index: from, position: 0 }).await {
            return Ok(blanks(from, local).collect());
        }
        if from >= archived_end(&archived) {
            let (local_from, newest) = self.purge_point().await?;
            return if newest.is_some_and(|(newest, _)| newest >= from) {
                Err(unavailable(UNKNOWN_PLACE))
            } else {
                Ok(blanks(from, local_from).collect())
            };
        }
        let objects = archive.objects(self.shard().group, &archived, wait);
        let mut entries = Vec::new();
        for found in objects.read(from, bytes_max).await.map_err(unavailable)? {
            let index = object::index(&found);
            entries.extend(blanks(from + entries.len() as u64, index));
            if from + (entries.len() as u64) < index {
                break;
            }
            entries.push(entry(index, EntryKind::Command, found.payload));
        }
        if entries.is_empty() {
            entries.extend(blanks(from, archived_end(&archived)));
        }
        Ok(entries)
    }

    #[boxed]
    async fn find_in_tiers(&self, archive: &Archive, time: Timestamp) -> io::Result<Option<u64>> {
        // Search the local log before reading the purge point, so that a purge in between is
        // noticed.
        let local = self.inner.group.find_stamp(time.0).await?;
        let (_, newest) = self.purge_point().await?;
        let kept_from = self.kept_from();
        if newest.is_none_or(|(index, arrival)| index < kept_from || arrival < time) {
            return Ok(local);
        }
        let archived = self.inner.group.inspect(ShardMachine::archived);
        let found =
            archive.objects(self.shard().group, &archived, Wait::Yes).find(time.0, kept_from).await;
        found.map_err(unavailable)?.ok_or_else(|| unavailable(UNKNOWN_PLACE)).map(Some)
    }
}

const UNKNOWN_PLACE: &str = "this replica has not learned yet where the archive has these records";

impl Entries for Tiers<'_> {
    async fn read(&self, from: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let shard = self.shard;
        let group = &self.shard.inner.group;
        let has_begun = self.has_begun.as_ref().is_some_and(|it| it.swap(true, Ordering::Relaxed));
        let archive = match shard.archive_of(from) {
            Some(archive) => archive,
            // Fall back to the archive, because the entry may just have been purged, or be damaged
            // on all replicas.
            None => match (group.read(from, bytes_max).await, &shard.inner.archive) {
                (Err(_), Some(archive))
                    if from < archived_end(&group.inspect(ShardMachine::archived)) =>
                {
                    archive
                }
                (read, _) => return read,
            },
        };
        shard
            .read_archived(archive, from, bytes_max, if has_begun { Wait::No } else { Wait::Yes })
            .await
    }

    async fn find(&self, time: Timestamp) -> io::Result<Option<u64>> {
        match &self.shard.inner.archive {
            Some(archive) => self.shard.find_in_tiers(archive, time).await,
            None => self.shard.inner.group.find_stamp(time.0).await,
        }
    }
}
