//! openraft's log storage, on the node's shared log.
//!
//! Invariant: whatever is reported to openraft as durable is durable. Each read for a follower is
//! bounded in bytes, however long the requested range is. Entry ids come from memory, not from the
//! entries, so a group opens even if entries that its state covers are damaged. The peers may have
//! purged those, and then no replica could repair them. Must not know what a command means.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use openraft::OptionalSend;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use tristream_base::{invariant, planted};
use tristream_log::{Entry, EntryId, EntryKind, GroupLog};
use tristream_proto::domain::GroupId;
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;

use crate::repair::repairing_log::RepairingLog;
use crate::replication::ack_tracker::AckTracker;
use crate::types::{RaftEntry, RaftLogId, RaftVote, Types};
use crate::{convert, vote_floor};

/// One group's log as openraft sees it.
#[derive(Clone)]
pub(crate) struct LogStore {
    group: GroupId,
    log: GroupLog,
    ack_tracker: Arc<AckTracker>,
    repairing_log: RepairingLog,
    stamp_ms: fn(&Bytes) -> u64,
    /// While openraft starts, it uses only the id of single entries before this index. 0 once it
    /// has started.
    ids_before: Arc<AtomicU64>,
}

impl LogStore {
    /// `stamp_ms`: see `Machine::stamp_ms`. `applied`: the last entry that the machine's state
    /// covers.
    pub(crate) fn new(
        group: GroupId,
        repairing_log: RepairingLog,
        ack_tracker: Arc<AckTracker>,
        stamp_ms: fn(&Bytes) -> u64,
        applied: Option<u64>,
    ) -> LogStore {
        let ids_before = Arc::new(AtomicU64::new(applied.map_or(0, |applied| applied + 1)));
        let log = repairing_log.log().clone();
        LogStore { group, log, ack_tracker, repairing_log, stamp_ms, ids_before }
    }

    /// A blank entry with the id of the entry asked for, while openraft starts.
    ///
    /// openraft reads the first entry of the log for its id, and then calls `get_key_log_ids`. All
    /// other entries that it reads before that call lie after those that the state covers. So the
    /// blank entry is never applied, and never sent.
    fn id_only(&self, from: u64, to: u64) -> Option<RaftEntry> {
        let is_asked =
            from.checked_add(1) == Some(to) && to <= self.ids_before.load(Ordering::Acquire);
        let id = is_asked.then(|| self.log.id(from)).flatten()?;
        Some(RaftEntry::new_blank(convert::log_id(id)))
    }

    fn with_timestamp(&self, entry: RaftEntry) -> Entry {
        let entry = convert::to_log(entry);
        match entry.kind {
            EntryKind::Command => Entry { stamp_ms: (self.stamp_ms)(&entry.payload), ..entry },
            EntryKind::Blank | EntryKind::Membership => entry,
        }
    }

    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        if from >= to {
            return Ok(Vec::new());
        }
        let entries = self.repairing_log.read_for_consensus(from..to, bytes_max).await?;
        entries.into_iter().map(convert::from_log).collect()
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(&at) => at,
        Bound::Excluded(&at) => at.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(&at) => at.saturating_add(1),
        Bound::Excluded(&at) => at,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        // openraft asks for the entries of a few commits at a time, or for up to 64 when it starts.
        let (from, to) = bounds(&range);
        if let Some(entry) = self.id_only(from, to) {
            return Ok(vec![entry]);
        }
        let mut all = Vec::new();
        loop {
            let piece = self.read(from + all.len() as u64, to, REPLICATION_BYTES_TARGET).await?;
            if piece.is_empty() {
                return Ok(all);
            }
            all.extend(piece);
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        self.log.state().vote.map(|vote| convert::decode_vote(&vote)).transpose()
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        self.read(start, end, REPLICATION_BYTES_TARGET).await
    }

    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<RaftLogId>,
    ) -> io::Result<Vec<RaftLogId>> {
        self.ids_before.store(0, Ordering::Release);
        let first = range.start().index();
        let last = range.end().index();
        let missing = || convert::bad(format!("entries {first} to {last} are not all in the log"));
        let lasts: Vec<EntryId> = self.log.lasts(first, last).ok_or_else(missing)?;
        Ok(lasts.into_iter().map(convert::log_id).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(convert::log_id),
            last_log_id: state.last.map(convert::log_id),
        })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        let stored = || convert::decode_vote(&self.log.state().vote?).ok();
        invariant!(
            costly: stored().is_none_or(|old| old.leader_id() <= vote.leader_id()),
            "the vote of group {} goes back from {:?} to {vote:?}",
            self.group,
            stored()
        );
        let saved =
            self.log.save_vote(convert::encode_vote_above(vote, vote_floor::of(&self.log)?));
        if planted!(VoteNotFsynced) {
            return saved.now_or_never().unwrap_or(Ok(()));
        }
        saved.await
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        self.log.save_committed(committed.as_ref().map(convert::entry_id));
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.log.state().committed.map(convert::log_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().map(|entry| self.with_timestamp(entry)).collect();
        if planted!(AckBeforeFsync) {
            self.log.append(entries, Box::new(|_| {})).await?;
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let group = self.group;
        let own =
            self.ack_tracker.appended(group, &entries).map(|last| (last, self.ack_tracker.clone()));
        let flushed = Box::new(move |result: io::Result<()>| {
            if let (Ok(()), Some((last, ack_tracker))) = (&result, own) {
                ack_tracker.synced(group, last.node, last);
            }
            callback.io_completed(result);
        });
        self.log.append(entries, flushed).await
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        let last = last.map(|id| id.index());
        // `divergence` refuses such a leader, but cannot know the commits that are still on their
        // way to the log.
        if last < self.log.state().committed.map(|id| id.index) {
            return Err(convert::bad(crate::replication::divergence::REFUSAL));
        }
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, id: RaftLogId) -> io::Result<()> {
        self.log.purge(convert::entry_id(&id)).await
    }
}
