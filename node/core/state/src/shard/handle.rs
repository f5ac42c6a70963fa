//! `Handle` is how higher layers use a shard on this node: for puts, reads, barriers and the steps
//! of a reshard.
//!
//! Owns no state of its own. Invariant: a read shows only applied records at or after the trim
//! point. Must not know how many shards there are, or where a request came from.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tristream_archive::Archive;
use tristream_base::memory::Responses;
use tristream_base::metrics::traffic::{Metric, Samples, Source};
use tristream_base::metrics::{Metrics, Refusal};
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_log::EntryId;
use tristream_proto::domain::{ReadFrom, Record, RecordPosition, SequenceNumber, Shard, Timestamp};
use tristream_raft::{Group, Leadership, Reader, Status};

use super::appender::Appender;
use super::keys::ShardKeys;
use super::load::{Load, Observed};
use super::machine::ShardMachine;
use super::reader::{self, Extent};
use super::tally::{Tally, Told};
use super::{
    AppendError, Coalesce, Inheritance, Inherited, ReadError, Sealed, WindowPart, handover,
};

pub(super) mod archiving;
mod declining;
mod encryption;
mod export;
pub(super) mod pages;
mod retirement;
mod summary;
mod tiers;
mod trimming;

pub use summary::Summary;
pub use trimming::Retained;

/// How many times a read is attempted if trims or purges keep removing the entries that it is
/// reading.
const HORIZON_MOVES_MAX: usize = 8;

/// See [`Handle::purge_point`].
type PurgePoint = (u64, Option<(u64, Timestamp)>);

/// A handle on one open shard of this node.
#[derive(Clone)]
pub struct Handle {
    inner: Arc<Inner>,
}

struct Inner {
    shard: Shard,
    group: Group<ShardMachine>,
    appender: Appender,
    keys: ShardKeys,
    leader: watch::Receiver<Leadership>,
    applied: watch::Receiver<Option<u64>>,
    barrier: Coalesce<u64>,
    load: Load,
    tally: Arc<Tally>,
    metrics: Arc<Metrics>,
    responses: Responses,
    tasks: Tasks,
    archive: Option<Archive>,
    /// The cached result of `purge_point`, and the position after the last purged record.
    purge_point: Mutex<(PurgePoint, RecordPosition)>,
    /// The first entry that is not archived, and the arrival time of the first record from there
    /// on.
    backlog: Mutex<Option<(u64, Timestamp)>>,
    /// Ends the appender's task.
    closing: CancellationToken,
}

impl Handle {
    #[expect(clippy::too_many_arguments, reason = "one for each part")]
    pub(super) fn new(
        shard: Shard,
        group: Group<ShardMachine>,
        appender: Appender,
        keys: ShardKeys,
        load: Load,
        tally: Arc<Tally>,
        metrics: Arc<Metrics>,
        responses: Responses,
        tasks: Tasks,
        archive: Option<Archive>,
        closing: CancellationToken,
    ) -> Handle {
        let leader = group.watch_leader();
        let applied = group.applied();
        let barrier = Coalesce::default();
        let inner = Inner {
            shard,
            group,
            appender,
            keys,
            leader,
            applied,
            barrier,
            load,
            tally,
            metrics,
            responses,
            tasks,
            archive,
            purge_point: Mutex::default(),
            backlog: Mutex::default(),
            closing,
        };
        Handle { inner: Arc::new(inner) }
    }

    /// The shard as the metadata described it when it was opened here. For a child shard, it may
    /// lack the creation second (the leading field of sequence numbers), so use
    /// [`Handle::creation_second`].
    pub fn shard(&self) -> &Shard {
        &self.inner.shard
    }

    /// Stores `records` in one entry, in this order, except those that were stored before
    /// (deduplication). Returns the sequence number of each record once all are durable on a
    /// majority, or earlier if a lower durability level is configured. An error says whether the
    /// records may have been stored anyway. Leader only.
    pub async fn append(
        &self,
        records: Vec<Record>,
        deadline: Duration,
    ) -> Result<Vec<SequenceNumber>, AppendError> {
        self.store(records, false, deadline).await
    }

    /// Like `append`, but when the shard's quota has no room for all records, the first ones are
    /// stored. The result then has sequence numbers only for these; the remaining records were not
    /// stored.
    pub async fn append_some(
        &self,
        records: Vec<Record>,
        deadline: Duration,
    ) -> Result<Vec<SequenceNumber>, AppendError> {
        self.store(records, true, deadline).await
    }

    /// If a [`read_barrier`](Self::read_barrier) succeeds here afterward, no record with an earlier
    /// arrival time can follow its index, unless a leader's clock is set back or lags behind `now`.
    pub fn settled_time(&self, now: impl FnOnce() -> Timestamp) -> Timestamp {
        self.inner.appender.settled_time(now)
    }

    /// Throttles a put, unless an earlier attempt is stored or pending. Leader only.
    pub fn throttle_if_new(&self, records: &[Record]) -> Result<(), AppendError> {
        if self.inner.appender.is_new(records)? { Err(AppendError::OverQuota) } else { Ok(()) }
    }

    async fn store(
        &self,
        records: Vec<Record>,
        takes_part: bool,
        deadline: Duration,
    ) -> Result<Vec<SequenceNumber>, AppendError> {
        let begun = Instant::now();
        let sizes: Vec<usize> = records.iter().map(Record::bytes).collect();
        let Inner { metrics, load, tally, .. } = &*self.inner;
        let glance = load.glance(begun, &records);

        let result = match self.load_key(begun + deadline).await {
            Ok(()) => self.inner.appender.append(records, takes_part, begun + deadline).await,
            Err(error) => self.inner.appender.refuse_if_new(&records, error),
        };
        if let Err(AppendError::NotLeader { .. }) = result {
            self.inner.group.want_leader();
        }

        let count = result.as_ref().map_or(sizes.len(), Vec::len);
        if let Ok(_) | Err(AppendError::Unknown(_)) = result {
            let bytes = sizes[..count].iter().sum();
            metrics.observe_put(count, bytes);
            tally.stored(count, bytes);
            load.count(self.leadership().term, glance.map(|glance| glance.cut(count, bytes)));
        }

        match &result {
            Ok(_) if count < sizes.len() => {
                tally.refused(sizes.len() - count);
                metrics.observe_refusal(Refusal::Throttled);
            }
            Err(AppendError::OverQuota) => tally.refused(count),
            _ => {}
        }

        let throttled = match result {
            Err(AppendError::OverQuota | AppendError::Throttled { .. }) => count,
            _ => sizes.len() - count,
        };
        if throttled > 0 {
            let samples = [(Metric::WriteThrottled, Samples::one(throttled as u64))];
            metrics.traffic().count(Source::Shard(self.inner.shard.group), &samples);
        }

        match &result {
            Ok(_) => metrics.observe_ack(count, begun.elapsed()),
            Err(error) => {
                if let Some(reason) = reason(error) {
                    metrics.observe_refusal(reason);
                }
            }
        }
        result
    }

    /// The part of the dedupe window that entries after `after` added, as far as they are applied
    /// here. The part is bounded in bytes; `more` says that another one follows. Leader only.
    #[boxed]
    pub async fn window(&self, after: u64) -> Result<WindowPart, AppendError> {
        self.inner.appender.check_leads()?;
        Ok(self.inner.group.inspect(|machine| machine.window(after)))
    }

    /// Seals the shard: proposes an entry after which it accepts no records. Does nothing if it is
    /// sealed. Also returns the part of the dedupe window that entries after `after` added. Leader
    /// only.
    #[boxed]
    pub async fn seal(
        &self,
        after: u64,
        deadline: Duration,
    ) -> Result<(Sealed, WindowPart), AppendError> {
        let sealed = self.inner.appender.seal(Instant::now() + deadline).await?;
        Ok((sealed, self.inner.group.inspect(|machine| machine.window(after))))
    }

    /// Gives a child what it inherits from its parents, and returns its progress. Parts that it
    /// already has are skipped, and an empty inheritance just queries the progress. Leader only.
    #[boxed]
    pub async fn inherit(
        &self,
        inheritance: Inheritance,
        deadline: Duration,
    ) -> Result<Inherited, AppendError> {
        let until = Instant::now() + deadline;
        let Inner { appender, group, .. } = &*self.inner;
        appender.check_leads()?;
        let mut inherited = group.inspect(ShardMachine::inherited);
        for step in handover::steps(inheritance)? {
            if step.brings_news(&inherited) {
                inherited = appender.inherit(step.command()?, until).await?;
            }
        }
        Ok(inherited)
    }

    pub(super) fn window_bytes(&self) -> usize {
        self.inner.group.inspect(ShardMachine::window_bytes)
    }

    /// Shrinks this replica's dedupe window toward `bytes`, but keeps the calls of entries after
    /// `upto`.
    pub(super) fn shrink_window(&self, bytes: usize, upto: u64) {
        let forgotten = self.inner.group.amend(|machine| machine.shrink_window(bytes, upto));
        self.inner.metrics.observe_forgotten(forgotten);
    }

    /// Drops the calls of entries up to `upto` from this replica's dedupe window, because they are
    /// too old to be kept.
    pub(super) fn expire_window(&self, upto: u64) {
        self.inner.group.amend(|machine| machine.shrink_window(0, upto));
    }

    /// The leading field of the shard's sequence numbers, according to its own log; `None` while a
    /// child is not open.
    pub fn creation_second(&self) -> Option<u64> {
        let opened = self.inner.group.inspect(ShardMachine::opened);
        opened.map(|opened| opened.creation_second)
    }

    /// Records stored since the shard's beginning, as far as applied here.
    pub fn records(&self) -> u64 {
        self.inner.group.inspect(ShardMachine::records)
    }

    /// The id of an entry of this replica's log.
    pub fn entry_id(&self, index: u64) -> Option<EntryId> {
        self.inner.group.entry_id(index)
    }

    /// The sequence number of the newest record applied here; `None` before the first.
    pub fn last_sequence_number(&self) -> Option<SequenceNumber> {
        self.inner.group.inspect(ShardMachine::last_sequence_number)
    }

    /// Charges a response of `bytes` to the shard's read quota, or returns how long to wait if that
    /// is used up. The quota is tracked only on the leader, whichever node sends the response.
    pub fn admit_read(&self, bytes: u64) -> Result<(), Duration> {
        self.inner.tally.admit_read(bytes)
    }

    /// Whether the shard has a read quota.
    pub fn limits_reads(&self) -> bool {
        self.inner.tally.limits_reads()
    }

    /// Makes this node refuse reads for `time`, because the leader has reported that the read quota
    /// is used up.
    pub fn close_reads(&self, time: Duration) {
        self.inner.tally.close_reads(time);
    }

    /// Whether the leader would refuse a read, as far as this node was told.
    pub fn reads_are_closed(&self) -> bool {
        self.inner.tally.reads_are_closed()
    }

    /// Counts a read that this node has served. `age_ms` is the age of its last record.
    pub fn observe_read(&self, records: usize, bytes: u64, age_ms: Option<u64>) {
        self.inner.tally.read(records, bytes, age_ms);
    }

    /// Counts a read that this node has refused because the read quota was used up.
    pub fn observe_refused_read(&self) {
        self.inner.tally.read_refused();
    }

    pub(super) fn tally(&self) -> Arc<Tally> {
        self.inner.tally.clone()
    }

    /// The shard's traffic counters on this node.
    pub fn told(&self) -> Told {
        self.inner.tally.told()
    }

    /// The position at which a read from `from` begins, according to the entries applied here. For
    /// `TrimHorizon` this is the very first position, and the read skips what is trimmed by then.
    #[boxed]
    pub async fn seek(&self, from: ReadFrom) -> Result<RecordPosition, ReadError> {
        match from {
            ReadFrom::TrimHorizon => Ok(RecordPosition::default()),
            ReadFrom::At(position) => Ok(position),
            ReadFrom::Latest => Ok(RecordPosition { index: self.extent().end(), position: 0 }),
            ReadFrom::Time(time) => {
                let log = &self.tiers();
                let seek =
                    |extent: Extent| async move { reader::seek_time(log, &extent, time).await };
                self.within_horizon(seek).await
            }
        }
    }

    /// The read barrier: the log index that a replica must have applied for a linearizable read.
    /// Concurrent calls share one round trip to the quorum. Leader only.
    #[boxed]
    pub async fn read_barrier(&self, deadline: Duration) -> Result<u64, ReadError> {
        let group = &self.inner.group;
        let ask = async { group.read_barrier(deadline).await.map_err(ReadError::from) };
        timeout(deadline, self.inner.barrier.join(ask)).await.unwrap_or_else(|_| {
            Err(ReadError::Unavailable("no quorum responded in time".to_owned()))
        })
    }

    /// Waits until this replica has applied `index`; `false` when the deadline passed first.
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> bool {
        let _reader = self.reader();
        let mut applied = self.watch_applied();
        let reached = applied.wait_for(|applied| *applied >= Some(index));
        matches!(timeout(deadline, reached).await, Ok(Ok(_)))
    }

    /// Registers a reader, which makes the leader report each commit to this replica immediately.
    /// This lasts while the returned guard exists, and for a while after it is dropped.
    pub fn reader(&self) -> Reader {
        self.inner.group.reader()
    }

    /// Index of the newest applied entry. Without a [`Handle::reader`], a follower may apply
    /// records a moment late.
    pub fn watch_applied(&self) -> watch::Receiver<Option<u64>> {
        self.inner.applied.clone()
    }

    /// Which node leads the shard, as far as this replica knows.
    pub fn leadership(&self) -> Leadership {
        *self.inner.leader.borrow()
    }

    /// Watches who leads the shard.
    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leader.clone()
    }

    /// Whether this node knows a leader that has a majority, or needs no leader because the replica
    /// is retired. If neither is true, newer records may exist elsewhere.
    pub fn is_led(&self) -> bool {
        self.inner.group.led_by().is_some() || self.is_retired()
    }

    /// The load of the shard, measured since this method was first called in the current term.
    /// Returns `None` unless this node is the leader and has applied all entries of earlier terms.
    pub fn load(&self) -> Option<Observed> {
        let leadership = self.leadership();
        if !leadership.ready_here {
            self.inner.load.forget();
            return None;
        }
        Some(self.inner.load.observed(leadership.term, Instant::now()))
    }

    /// Whether this replica is still being moved here, and may lack any part of the shard.
    pub fn is_learner(&self) -> bool {
        self.inner.group.is_learner()
    }

    /// See [`tristream_raft::Group::lacks_history`].
    pub fn lacks_history(&self) -> bool {
        self.inner.group.lacks_history()
    }

    /// The state of the shard's Raft group, as this node sees it.
    pub fn status(&self) -> Status {
        self.inner.group.status()
    }

    /// Why the shard's group has stopped on this node. `None` while the group runs, and also after
    /// it was closed.
    pub fn stopped(&self) -> Option<String> {
        self.inner.group.stopped()
    }

    /// Refuses all further puts. Those in flight fail with an unknown outcome.
    pub(super) fn close(&self) {
        self.inner.closing.cancel();
    }

    /// Waits until this handle is closed and applies nothing more. The shard may be reopened with a
    /// new handle.
    pub async fn closed(&self) {
        self.inner.closing.cancelled().await;
    }

    /// Proposes arbitrary bytes, for tests. A command that is too large for the log stops the
    /// group, but is not stored. An unknown command is stored, and so stops the group permanently.
    pub async fn propose_raw(&self, command: bytes::Bytes) {
        let proposal = self.inner.group.propose(command, None).await.expect("taken");
        assert!(proposal.await.is_err());
    }

    /// Repeats a failed `read` if records were trimmed, or purged after being archived, while it
    /// ran. The read may have failed only because its entries were removed.
    async fn within_horizon<T, F: Future<Output = Result<T, ReadError>>>(
        &self,
        read: impl Fn(Extent) -> F,
    ) -> Result<T, ReadError> {
        let mut extent = self.extent();
        let mut purged = self.purged_to_archive();
        for _ in 0..HORIZON_MOVES_MAX {
            let answer = read(extent).await;
            // Damaged entries cannot be repaired once the handle is closed, so report the shard as
            // unavailable instead of returning the read's error.
            if answer.is_err() && self.inner.closing.is_cancelled() {
                return Err(ReadError::Unavailable("the shard closed on this node".to_owned()));
            }
            let now = self.extent();
            let purged_now = self.purged_to_archive();
            if answer.is_ok() || now.kept_from <= extent.kept_from && purged_now == purged {
                return answer;
            }
            extent = now;
            purged = purged_now;
        }
        Err(ReadError::Unavailable("the shard is trimmed faster than it is read".to_owned()))
    }

    fn purged_to_archive(&self) -> Option<u64> {
        self.inner.archive.as_ref().and_then(|_| self.inner.group.purged())
    }

    fn extent(&self) -> Extent {
        // Read the applied index before the machine's state. The state then includes any seal up to
        // `applied`, so readers never see an append that follows the seal.
        let applied = *self.inner.applied.borrow();
        let look = |machine: &ShardMachine| (machine.opened(), machine.sealed(), machine.trimmed());
        let (opened, sealed, trimmed) = self.inner.group.inspect(look);
        // Purged entries count as trimmed, because a replica that was restored from a checkpoint
        // may have purged them before it applies the trim. With an archive, however, a purge does
        // not mean that records have expired.
        let purged = self.inner.group.purged();
        let gone = if self.inner.archive.is_none() { trimmed.max(purged) } else { trimmed };

        let creation_second = opened.map_or(0, |opened| opened.creation_second);
        Extent {
            first: SequenceNumber::start_of(self.inner.shard.id, creation_second),
            begin: opened.map(|opened| opened.index),
            kept_from: gone.map_or(0, |gone| gone + 1),
            applied,
            seal: sealed.map(|sealed| sealed.end),
        }
    }
}

fn reason(error: &AppendError) -> Option<Refusal> {
    match error {
        AppendError::NotLeader { .. } => Some(Refusal::NotLeader),
        AppendError::Throttled { .. } | AppendError::OverQuota => Some(Refusal::Throttled),
        AppendError::StorageFull(_) => Some(Refusal::StorageFull),
        AppendError::Unavailable(_) | AppendError::KeyRefused(_) => Some(Refusal::Unavailable),
        AppendError::Unknown(_) => Some(Refusal::Unknown),
        AppendError::Invalid(_) | AppendError::Sealed => None,
    }
}

#[cfg(test)]
mod tests;
