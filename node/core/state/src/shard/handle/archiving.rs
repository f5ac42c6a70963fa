//! The leader's work on the archive of one shard: it uploads records, and evicts them from the
//! replicas.
//!
//! Invariant: the shard's state lists an object only after the object store has it, and the object
//! has exactly the same records as the log. Committed entries are the same on all replicas, so an
//! object that a deposed leader uploaded is still valid. Must not know when work is due.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use tokio::time::timeout;
use tristream_archive::object::{self, Builder, Header};
use tristream_archive::{Archive, Error, Wait, archived_end};
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_proto::domain::{RecordPosition, Timestamp};
use tristream_proto::wire::{self, ArchivedShard, ArchivedSpan, LogEntry, ShardCut};

use super::Handle;
use crate::shard::command;
use crate::shard::machine::{Outcome, ShardMachine};

const RAFT_TIME: Duration = Duration::from_secs(5);

impl Handle {
    /// Which objects hold the shard's records.
    pub fn archived(&self) -> ArchivedShard {
        ArchivedShard::clone(&self.inner.group.inspect(ShardMachine::archived))
    }

    /// The last entry that replicas need not keep, because its records have expired or are only
    /// kept in the archive.
    pub fn dispensable(&self) -> Option<u64> {
        self.inner.group.inspect(ShardMachine::dispensable)
    }

    /// The range of entries whose records are retained but not yet archived.
    pub fn unarchived(&self) -> Range<u64> {
        self.inner
            .group
            .inspect(|it| it.unarchived_from()..it.newest().map_or(0, |(newest, _)| newest + 1))
    }

    /// The approximate size of the entries that are not yet archived.
    pub fn unarchived_bytes(&self) -> u64 {
        Some(self.unarchived())
            .filter(|it| !it.is_empty())
            .map_or(0, |it| self.inner.group.bytes_from(it.start))
    }

    /// When the oldest unarchived record arrived, as of the last [`Handle::measure_backlog`].
    pub fn unarchived_since(&self) -> Option<Timestamp> {
        let backlog = *self.inner.backlog.lock();
        let (_, arrival) = backlog?;
        (!self.unarchived().is_empty()).then_some(arrival)
    }

    /// Looks for the oldest record that the archive lacks. It reads the log once after each upload.
    #[boxed]
    pub async fn measure_backlog(&self) {
        let waiting = self.unarchived();
        let known = *self.inner.backlog.lock();
        if waiting.is_empty() {
            self.inner.backlog.lock().take();
        } else if known.is_none_or(|(index, _)| index != waiting.start)
            && let Ok(arrival) =
                self.arrival_from(RecordPosition { index: waiting.start, position: 0 }).await
        {
            *self.inner.backlog.lock() = arrival.map(|arrival| (waiting.start, arrival));
        }
    }

    /// Uploads the next object, if records are waiting. `former` is the prefix of object keys that
    /// the cluster used before a restore or a recovery.
    #[boxed]
    pub async fn upload(
        &self,
        archive: &Archive,
        prefix: &str,
        former: Option<&str>,
    ) -> anyhow::Result<()> {
        let _memory = archive.reserve_upload(self.unarchived_bytes()).await;
        let (local_from, purged) = self.purge_point().await?;
        let mut archived = self.archived();
        let mut waiting = self.unarchived();
        let group = self.shard().group;

        if waiting.is_empty() {
            return Ok(());
        }
        if let Some((newest, _)) = purged.filter(|(newest, _)| *newest >= waiting.start) {
            return self.find_purged(archive, archived, former, newest).await;
        }

        waiting.start = waiting.start.max(local_from);
        let span = last_span(&mut archived, prefix);
        let begin = waiting.start;
        let key = object::key(prefix, group, span.next);
        let mut builder = Builder::new(span, group, archive.settings().object_bytes);
        while !waiting.is_empty() && builder.add(self.appends(&mut waiting).await?).await? {}
        let (mut header, body) = builder.finish().await?;

        if planted!(ArchivedBeforePut) {
            header.extend(span);
            self.commit(archived).await?;
            return Ok(archive.create(&key, body).await.map(drop)?);
        }

        if !archive.create(&key, body).await? && !planted!(AdoptOwnEnd) {
            header = archive.header(&key).await?;
            ensure!(
                header.end() > span.end && self.matches(archive, &header, begin).await?,
                "the object {key} has other records than the shard, so a copy of this cluster has written it, or the disks \
                 were reset to an older state: see docs/operating/archive.md"
            );
        }

        header.extend(span);
        self.commit(archived).await
    }

    /// Reads some entries from the start of `range`, advances it past them, and returns those with
    /// records.
    async fn appends(&self, range: &mut Range<u64>) -> anyhow::Result<Vec<LogEntry>> {
        let mut entries = self.export_entries(range.start, false).await?;
        let is_whole =
            (range.start..).zip(&entries).all(|(index, entry)| object::index(entry) == index);
        ensure!(is_whole && !entries.is_empty(), "the log lacks entries from {}", range.start);
        entries.truncate((range.end - range.start) as usize);
        range.start += entries.len() as u64;
        entries.retain(|entry| {
            entry.kind() == wire::EntryKind::Command && command::is_append(&entry.payload)
        });
        entries.iter_mut().for_each(|entry| entry.stamp_ms = command::stamp_ms(&entry.payload));
        Ok(entries)
    }

    /// Whether an object has the same records as the log, from the entry `begin` to its own end.
    async fn matches(
        &self,
        archive: &Archive,
        header: &Header,
        begin: u64,
    ) -> anyhow::Result<bool> {
        self.catch_up().await?;
        if header.end() > self.unarchived().end {
            return Ok(false);
        }
        let mut range = begin.max(self.kept_from())..0;
        for at in 0..header.blocks() {
            let mut theirs = archive.block(header, at).await?;
            let mut own = Vec::new();
            theirs.retain(|entry| object::index(entry) >= range.start);
            range.end = theirs.last().map_or(0, |last| object::index(last) + 1);
            while !range.is_empty() && own.len() <= theirs.len() {
                own.extend(self.appends(&mut range).await?);
            }
            if own != theirs {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles records up to `newest` that are purged, although no entry says that they were
    /// archived or trimmed. That can follow a restore or a recovery. They are either found under
    /// the `former` prefix, or count as expired.
    async fn find_purged(
        &self,
        archive: &Archive,
        mut archived: ArchivedShard,
        former: Option<&str>,
        newest: u64,
    ) -> anyhow::Result<()> {
        self.catch_up().await?;
        if self.unarchived().start > newest {
            return Ok(());
        }
        if let Some(former) = former {
            let span = last_span(&mut archived, former);
            archive.follow(self.shard().group, span, newest + 1).await?;
            if span.end > newest {
                return self.commit(archived).await;
            }
        }
        tracing::warn!(group = %self.shard().group, newest, "purged records are not in the archive, and count as expired");
        Ok(self.trim(newest, RAFT_TIME).await.map(drop)?)
    }

    /// Lets the replicas purge the archived records that arrived before `time`, unless the archive
    /// has lost them.
    #[boxed]
    pub async fn evict(
        &self,
        archive: &Archive,
        prefix: &str,
        time: Timestamp,
    ) -> anyhow::Result<()> {
        let archived = self.archived();
        let records_end = self.unarchived().end;
        let end = if planted!(PurgePastArchive) { records_end } else { archived_end(&archived) };
        let local_from =
            self.inner.group.find_stamp(time.0).await?.map_or(end, |young| young.min(end));
        let retained_from = self.inner.group.inspect(ShardMachine::retained_from);
        let from = archived.local_from.max(retained_from);
        let checked =
            archive.objects(self.shard().group, &archived, Wait::Yes).check(from..local_from).await;
        if let Err(error @ Error::Missing(_)) = checked {
            archive.find_marker(prefix).await?;
            self.commit(rewound(archived, prefix, retained_from..from)).await?;
            bail!("{error}, so the records that the nodes still have are uploaded again");
        }
        checked?;
        if local_from <= archived.local_from {
            return Ok(());
        }
        self.commit(ArchivedShard { local_from, ..archived }).await
    }

    /// Removes the objects whose records have all expired from the shard's state, so that they can
    /// be deleted.
    #[boxed]
    pub async fn release_expired(&self, archive: &Archive) -> anyhow::Result<()> {
        let archived = self.archived();
        let objects = archive.objects(self.shard().group, &archived, Wait::Yes);
        self.commit(objects.without_expired(self.kept_from()).await?).await
    }

    /// Commits a new revision of the shard's archive state. Fails if another change came first.
    async fn commit(&self, mut archived: ArchivedShard) -> anyhow::Result<()> {
        archived.revision += 1;
        let command = command::archived(&archived);
        let term = self.leadership().term;
        let propose = async { self.inner.group.propose(command, Some(term)).await?.await };
        match timeout(RAFT_TIME, propose).await.context("no quorum responded in time")??.1.outcome {
            Outcome::Archived(true) => Ok(()),
            _ => bail!("the shard has changed meanwhile"),
        }
    }

    async fn catch_up(&self) -> anyhow::Result<()> {
        let barrier = self.read_barrier(RAFT_TIME).await?;
        ensure!(self.wait_applied(barrier, RAFT_TIME).await, "this replica is lagging");
        Ok(())
    }

    /// The shard's state for a restore point, with every record that was acknowledged before this
    /// call. It waits until these records are uploaded. Only for the leader, or for any replica of
    /// a closed shard.
    #[boxed]
    pub async fn cut(&self, archive: &Archive) -> anyhow::Result<ShardCut> {
        if !self.is_retired() {
            self.catch_up().await?;
        }
        let group = self.shard().group;
        let mut applied = self.watch_applied();
        let state = self.inner.group.inspect(ShardMachine::without_window);
        if let Some((newest, _)) =
            state.newest().filter(|(newest, _)| *newest >= state.unarchived_from())
        {
            archive.want(group, newest);
            while self.unarchived().start <= newest {
                ensure!(self.leadership().ready_here, "its leader has not uploaded it yet");
                applied.changed().await?;
            }
        }
        let cut = self.inner.group.inspect(|later| {
            let is_whole =
                state.newest().is_none_or(|(newest, _)| newest < later.unarchived_from());
            is_whole.then(|| state.cut(later))
        });
        Ok(ShardCut { group: group.0, ..cut.context("its records are being uploaded again")? })
    }
}

/// Resets the state so that only the entries `evicted` count as archived, and starts a new span for
/// later ones. A span is a series of consecutively numbered objects. The new one skips some
/// numbers, so that it cannot collide with a late upload or seem to continue the old span.
fn rewound(mut archived: ArchivedShard, prefix: &str, evicted: Range<u64>) -> ArchivedShard {
    let next = last_span(&mut archived, prefix).next + 2;
    let mut before = evicted.start;
    archived.spans.retain_mut(|span| {
        span.end = span.end.min(evicted.end);
        let is_needed = span.end > before;
        before = before.max(span.end);
        is_needed
    });
    archived.spans.push(ArchivedSpan {
        prefix: prefix.to_owned(),
        first: next,
        next,
        end: evicted.end,
        ..Default::default()
    });
    archived
}

/// The span to which the objects under `prefix` are added.
pub(in crate::shard) fn last_span<'a>(
    archived: &'a mut ArchivedShard,
    prefix: &str,
) -> &'a mut ArchivedSpan {
    if archived.spans.last().is_none_or(|span| span.prefix != prefix) {
        let end = archived_end(archived);
        archived.spans.push(ArchivedSpan { prefix: prefix.to_owned(), end, ..Default::default() });
    }
    let last = archived.spans.len() - 1;
    &mut archived.spans[last]
}
