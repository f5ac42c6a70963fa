//! The shared segmented log: one per node, for all Raft groups.
//!
//! Owns durability. Invariant: an append, vote or truncation that was reported as durable survives
//! any crash. Opening the log cuts off a torn tail, and rewrites and syncs the blocks that it
//! cannot prove durable. Must not know Raft's rules or what a payload means. In this crate,
//! a *mark* is a frame that is not an entry, such as a vote, and a *stamp* is the arrival time of
//! an entry's records.
//!
//! ```text
//!  append, save_vote, ..  change the index and the queue under one lock   (changes, state, group)
//!          |  bounded queue
//!      committer          group commit: everything queued becomes one
//!          |              block with one fsync, then callbacks are called (committer, segment_writer)
//!          |
//!  0000000001.seg 0000000002.seg ..      files from the pool              (pool, open_files)
//!          |
//!      footer writer      writes footers of full segments                 (footer_writer)
//!      compaction         drops or rewrites segments that are mostly dead (compaction)
//!      scrubber           searches sealed segments for corruption         (scrub, repair)
//!          |
//!   read, find            from memory, or by the footer from the file     (read, find, fetch)
//!
//!   open                  reads footers, then the newest segment's blocks (recovery, scan)
//! ```
//!
//! Disk space is freed only by `compaction`. When records expire, `control/src/retention/` purges
//! their entries, which makes them dead; `ages` tells it how old they are. `recovery/tail.rs`
//! distinguishes a torn tail from corruption, and `watermark` detects a log that has lost its end.
//!
//! Memory use besides the hot cache is about 60 bytes per group in each sealed segment that has
//! entries of that group (a hundred-thousandth of the data), and about 120 bytes for each entry of
//! the newest segment.
//!
//! A read that fails changes nothing that is stored (`read/failed.rs`). Only bytes that were read
//! and fail their check are damage.
//!
//! A write or sync of the committer that fails stops the log: every pending and every later call
//! gets an error, and the log tries nothing again. Only the next `open` shows which of the failed
//! writes are on disk.

pub mod ages;
mod changes;
mod committer;
mod compaction;
mod dropped_batches;
mod fetch;
mod find;
mod footer_writer;
mod frame;
mod group;
mod hot_cache;
mod open_files;
mod pace;
mod pool;
mod read;
mod recovery;
mod repair;
mod scan;
mod scrub;
mod segment;
mod segment_writer;
mod state;
mod term_index;
#[cfg(test)]
mod tests;
mod watermark;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tristream_base::disk::{Disk, FileId};
use tristream_base::entropy::Entropy;
use tristream_base::metrics::Metrics;
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};

pub use frame::PAYLOAD_BYTES_MAX;
pub use read::failed::Unreadable;
pub use watermark::{Shortened, Watermark};

use committer::Committer;
use group::Group;
use open_files::Files;
use pool::Pool;
use state::{Done, Stage, State, Stop};

/// Identity of an entry: Raft's log id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// Term of the leader that made the entry.
    pub term: u64,
    /// The node id of the leader that made the entry.
    pub node: NodeId,
    /// Position in the group's log, from 0.
    pub index: u64,
}

/// What an entry is. The log stores it and does not use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EntryKind {
    /// A leader's first entry.
    Blank = 1,
    /// A command for the group's state machine.
    Command = 2,
    /// The group's members.
    Membership = 3,
}

/// One entry of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Term, leader, index.
    pub id: EntryId,
    /// Its kind.
    pub kind: EntryKind,
    /// When its records arrived, in milliseconds since 1970, or 0 if it has no timestamp. Callers
    /// must ensure that the timestamps of a group never decrease.
    pub stamp_ms: u64,
    /// Its content.
    pub payload: Bytes,
}

/// What the log knows of a group when it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Everything up to here was purged.
    pub purged: Option<EntryId>,
    /// The last entry (or `purged` when none is left).
    pub last: Option<EntryId>,
    /// The saved vote. The log does not interpret these bytes.
    pub vote: Option<Bytes>,
    /// The newest committed id that was saved, never beyond `last`.
    pub committed: Option<EntryId>,
    /// The last entry that the newest checkpoint covers; never beyond `last`.
    pub checkpoint: Option<EntryId>,
}

/// An entry that was appended is damaged on this disk; replicas that hold it can repair it. It is
/// wrapped in an `io::Error` of kind `InvalidData`. A read succeeds again once the entry is
/// repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: entry {index} is damaged on disk")]
pub struct Faulty {
    /// Its group.
    pub group: GroupId,
    /// Its index.
    pub index: u64,
}

impl Faulty {
    /// The damaged entry, if that is what the error is about.
    pub fn of(error: &io::Error) -> Option<Faulty> {
        error.get_ref()?.downcast_ref::<Faulty>().copied()
    }

    fn error(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }
}

/// Called once when a write is durable, or failed.
pub type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Settings of the log.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory that holds the segments.
    pub dir: PathBuf,
    /// The size of a segment's file. A file that holds a block larger than this is longer.
    pub segment_bytes: u64,
    /// Bytes of recent payloads kept in memory for replication, apply and readers.
    pub tail_bytes: usize,
    /// Bytes that may wait for the committer; an append beyond them waits until there is room.
    pub queue_bytes: usize,
    /// How fast compaction rewrites segments, to free space and to store a group's entries next to
    /// each other. 0 turns rewriting off.
    pub rewrite_bytes_per_second: u64,
    /// How fast the scrubber reads sealed segments, to find corruption while peers can still repair
    /// it. 0 turns the scrubber off.
    pub scrub_bytes_per_second: u64,
    /// Whether large blocks bypass the page cache.
    pub direct_writes: bool,
}

impl Config {
    /// The default settings, with segments in `dir`.
    pub fn new(dir: PathBuf) -> Config {
        Config {
            dir,
            segment_bytes: 256 << 20,
            tail_bytes: 64 << 20,
            queue_bytes: 64 << 20,
            rewrite_bytes_per_second: 64 << 20,
            scrub_bytes_per_second: 8 << 20,
            direct_writes: true,
        }
    }
}

/// The log of a node. Clones are handles.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
}

/// One group's part of the log. Clones are handles.
#[derive(Clone)]
pub struct GroupLog {
    shared: Arc<Shared>,
    group: GroupId,
}

/// What the handles and the log's tasks share.
struct Shared {
    config: Config,
    disk: Arc<dyn Disk>,
    entropy: Arc<dyn Entropy>,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    /// The random id of this log, which is written into each of its segments.
    log: u64,
    files: Files,
    read_ahead: Mutex<read::ahead::ReadAhead>,
    read_health: Arc<read::watched::Health>,
    pool: Pool,
    marker: Option<watermark::Marker>,
    state: Mutex<State>,
    /// Free bytes of the committer's queue.
    room: Arc<Semaphore>,
    room_bytes: usize,
    /// Wakes the committer.
    work: Notify,
    /// Wakes the footer writer.
    footer_writer: Notify,
    /// Wakes compaction.
    compaction: Notify,
    /// Held while a damaged footer is checked and written again.
    footer_repair: Semaphore,
    /// When the committer began its current write, or `None` while it is idle.
    writing_since: Mutex<Option<tokio::time::Instant>>,
    /// See [`Log::durable_block`].
    durable_block: AtomicU64,
    /// Fires when the committer has ended.
    ended: CancellationToken,
}

impl Shared {
    /// Refuses every later write, and fails all queued writes. If the log has already stopped, the
    /// earlier reason is kept.
    fn stop(&self, reason: Stop) {
        let queue = {
            let mut state = self.state.lock();
            state.stop.get_or_insert(reason);
            state.queued_bytes = 0;
            std::mem::take(&mut state.queue)
        };
        self.room.close();
        for done in queue.into_iter().filter_map(|write| write.done) {
            done.call(Err(self.stopped()));
        }
    }

    /// The error of a log that stopped.
    fn stopped(&self) -> io::Error {
        self.state.lock().stop.as_ref().unwrap_or(&Stop::Closed).error()
    }
}

impl Log {
    /// Opens or creates the log: reads the footers, scans the newest segment, cuts a torn tail, and
    /// makes durable what it read and cannot prove durable.
    ///
    /// # Errors
    /// `InvalidData`: damage that is neither a torn tail nor limited to single entries.
    /// `Unsupported`: written by another version. In both cases nothing was changed. Any other
    /// error comes from the disk, and can be retried.
    #[boxed]
    pub async fn open(
        config: Config,
        disk: Arc<dyn Disk>,
        entropy: Arc<dyn Entropy>,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> io::Result<Log> {
        Log::open_with(config, None, disk, entropy, tasks, metrics).await
    }

    /// Like [`Log::open`]. With a `watermark`, it also refuses a log that was [`Shortened`].
    #[boxed]
    pub async fn open_with(
        config: Config,
        watermark: Option<Watermark>,
        disk: Arc<dyn Disk>,
        entropy: Arc<dyn Entropy>,
        tasks: Tasks,
        metrics: Arc<Metrics>,
    ) -> io::Result<Log> {
        let began = tokio::time::Instant::now();
        recovery::names::finish_renames(&config.dir, &*disk)?;
        let survey = recovery::survey(&config.dir, &disk, watermark.as_ref()).await?;

        let segment_bytes = config.segment_bytes;
        let pool_metrics = Arc::clone(&metrics);
        let pool_disk = Arc::clone(&disk);
        let dir = config.dir.clone();
        let pool = Pool::open(pool_disk, dir, segment_bytes, &tasks, pool_metrics).await?;

        let recovered = survey.recover(&config.dir, &disk, &*entropy, &pool, &metrics).await?;
        let mark = watermark::Mark { log: recovered.log, block: recovered.next_batch - 1 };
        let marker = match watermark {
            Some(watermark) => Some(watermark.open(&*disk, mark).await?),
            None => None,
        };
        metrics.set_log_open(began.elapsed());

        let room_bytes = config.queue_bytes.clamp(1, (u32::MAX >> 4) as usize);
        let shared = Arc::new(Shared {
            writing_since: Mutex::default(),
            durable_block: AtomicU64::new(recovered.next_batch - 1),
            config,
            disk,
            entropy,
            tasks: tasks.clone(),
            metrics,
            log: recovered.log,
            files: recovered.files,
            pool,
            marker,
            state: Mutex::new(recovered.state),
            room: Arc::new(Semaphore::new(room_bytes)),
            room_bytes,
            work: Notify::new(),
            footer_writer: Notify::new(),
            compaction: Notify::new(),
            read_ahead: Mutex::default(),
            read_health: Arc::default(),
            footer_repair: Semaphore::new(1),
            ended: CancellationToken::new(),
        });

        let committer = Committer::new(Arc::clone(&shared), recovered.active, recovered.next_batch);
        tasks.spawn_to_end(Kind::Committer, committer.run());
        tasks.spawn(Kind::LogMaintenance, footer_writer::run(Arc::clone(&shared)));
        tasks.spawn(Kind::LogMaintenance, compaction::run(Arc::clone(&shared)));
        tasks.spawn(Kind::LogMaintenance, hot_cache::run(Arc::clone(&shared)));
        tasks.spawn(Kind::LogMaintenance, scrub::run(Arc::clone(&shared)));
        tasks.spawn(Kind::LogMaintenance, read::watched::run(Arc::clone(&shared)));
        tasks.spawn(Kind::LogMaintenance, watermark::run(Arc::clone(&shared)));

        shared.footer_writer.notify_one();
        shared.compaction.notify_one();
        Ok(Log { shared })
    }

    /// The groups that have anything in the log and were not removed.
    pub fn groups(&self) -> Vec<GroupId> {
        let state = self.shared.state.lock();
        let known = state.groups.iter().filter(|(_, group)| !group.is_empty());
        known.map(|(id, _)| *id).collect()
    }

    /// The number of the newest block that is known to be durable. It never falls, not even after a
    /// crash.
    pub fn durable_block(&self) -> u64 {
        self.shared.durable_block.load(Ordering::Relaxed)
    }

    /// A handle on `group`, which may be new.
    pub fn group(&self, group: GroupId) -> GroupLog {
        GroupLog { shared: Arc::clone(&self.shared), group }
    }

    /// Removes a group for good: durable when it returns; compaction frees its space later. Callers
    /// never use a removed id again. Removing a group twice, or one that never existed, does
    /// nothing.
    #[boxed]
    pub async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.shared.remove(group).await
    }

    /// The entries known to be damaged, which the caller fetches from peers and gives to
    /// `GroupLog::repair`. In a segment with a footer, a read or the scrubber has to find the
    /// damage first.
    pub fn faulty(&self) -> Vec<(GroupId, u64)> {
        self.shared.state.lock().faulty()
    }

    /// Waits until a read of the disk has taken 2 s while `is_affected` holds. It returns at once
    /// if reads have not worked since such a read.
    pub async fn reads_hang(&self, is_affected: impl Fn() -> bool) {
        self.shared.read_health.hangs(is_affected).await;
    }

    /// The numbers of at most `count` segments, from the number `first` on.
    pub fn segments_from(&self, first: u64, count: usize) -> Vec<u64> {
        let state = self.shared.state.lock();
        state.segments.range(first..).map(|(sequence, _)| *sequence).take(count).collect()
    }

    /// The number of the newest segment without a footer, which receives the appends.
    pub fn unsealed_segment(&self) -> Option<u64> {
        let state = self.shared.state.lock();
        let newest = state.segments.iter().rfind(|(_, segment)| segment.trailer().is_none());
        newest.map(|(sequence, _)| *sequence)
    }

    /// The file of a segment, unless the log has dropped that segment or is dropping it.
    pub fn path_if_live(&self, sequence: u64) -> Option<PathBuf> {
        let state = self.shared.state.lock();
        let is_live = state.segments.contains_key(&sequence) && !state.dropping.contains(&sequence);
        is_live.then(|| segment::path(&self.shared.config.dir, sequence))
    }

    /// The file to which the committer appends, if that is this segment's and the disk can tell.
    pub fn open_file_of(&self, sequence: u64) -> Option<FileId> {
        let state = self.shared.state.lock();
        state.segments.get(&sequence).filter(|segment| segment.stage == Stage::Active)?.file
    }

    /// Makes everything accepted so far durable and closes the segment. The node is stopping.
    #[boxed]
    pub async fn close(&self) -> io::Result<()> {
        self.shared.state.lock().stop.get_or_insert(Stop::Closed);
        self.shared.work.notify_one();
        self.shared.ended.cancelled().await;
        match self.shared.state.lock().stop.clone() {
            Some(stop @ Stop::Failed(_)) => Err(stop.error()),
            _ => Ok(()),
        }
    }
}

impl GroupLog {
    /// The group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The current state of the group.
    pub fn state(&self) -> GroupState {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).map(Group::state).unwrap_or_default()
    }

    /// The id of the entry at `index`, damaged or not; `None` when it is purged or not there yet.
    pub fn id(&self, index: u64) -> Option<EntryId> {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).and_then(|group| group.id(index))
    }

    /// About how many bytes the entries from `index` on have.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.shared.state.lock().groups.get(&self.group).map_or(0, |group| group.bytes_from(index))
    }

    /// Whether the entry at `index` can be read without disk I/O. If so, the same is usually true
    /// of later entries.
    pub fn is_in_memory(&self, index: u64) -> bool {
        let state = self.shared.state.lock();
        let slot = state.groups.get(&self.group).and_then(|group| group.slot(index));
        slot.is_some_and(|slot| slot.payload.is_some())
    }

    /// Returns the id of the last entry that each leader made within `first..=last`, in index
    /// order, including damaged entries. Returns `None` if any entry of the range is purged or not
    /// appended yet.
    pub fn lasts(&self, first: u64, last: u64) -> Option<Vec<EntryId>> {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).and_then(|group| group.lasts(first, last))
    }

    /// Appends consecutive entries after the last one. They are readable when this returns, and
    /// durable when `flushed` is called with `Ok`. Waits only for room in the queue.
    ///
    /// `flushed` is called exactly once, also when this returns an error. Callbacks run on the
    /// committer's task, in the order of the calls: they must not block.
    ///
    /// # Errors
    /// `InvalidInput`: the entries are not consecutive or larger than the format allows; none was
    /// appended. `NotFound`: the group was removed. Others: the log stopped.
    pub async fn append(&self, entries: Vec<Entry>, flushed: Flushed) -> io::Result<()> {
        self.shared.append(self.group, entries, Done::new(flushed)).await
    }

    /// Removes the entries after `last` (all when `None`); durable when it returns. Checkpoints
    /// that cover a removed entry go too.
    #[boxed]
    pub async fn truncate_after(&self, last: Option<u64>) -> io::Result<()> {
        self.shared.truncate_after(self.group, last).await
    }

    /// Removes all entries, and asks compaction to free their space. The vote, the purge point and
    /// its checkpoint stay, so that the group can get entries again.
    #[boxed]
    pub async fn clear(&self) -> io::Result<()> {
        self.save_committed(self.state().purged);
        self.truncate_after(None).await?;
        self.shared.reclaim();
        Ok(())
    }

    /// Removes the entries up to `upto`; durable when it returns. If `upto` lies beyond the last
    /// entry, the group's log continues after `upto`. Purging below the purge point does nothing.
    #[boxed]
    pub async fn purge(&self, upto: EntryId) -> io::Result<()> {
        self.shared.purge(self.group, upto).await
    }

    /// Saves the vote; durable when it returns.
    #[boxed]
    pub async fn save_vote(&self, vote: Bytes) -> io::Result<()> {
        self.shared.save_vote(self.group, vote).await
    }

    /// Saves the committed id with the next batch, without a sync of its own.
    pub fn save_committed(&self, committed: Option<EntryId>) {
        self.shared.save_committed(self.group, committed);
    }

    /// Stores a checkpoint: the state machine's state after the entry `applied`. It becomes durable
    /// with the next sync, after the entries that it covers. Waits only for room in the queue.
    ///
    /// The log keeps all checkpoints above the purge point, and the newest at or below it. If the
    /// log lacks the entry `applied`, the checkpoint is stored, but `checkpoints` does not list it
    /// yet. That is the case for a snapshot from the leader, until `purge` is called with
    /// `applied`.
    #[boxed]
    pub async fn checkpoint(&self, applied: EntryId, state: Bytes) -> io::Result<()> {
        self.shared.checkpoint(self.group, applied, state).await
    }

    /// Lists the checkpoints at or above the purge point in index order, each as the id of the last
    /// entry that it covers. It leaves out the [bad ones](GroupLog::bad_checkpoints).
    pub fn checkpoints(&self) -> Vec<EntryId> {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).map(|group| group.checkpoints().collect()).unwrap_or_default()
    }

    /// The newest of [`GroupLog::checkpoints`] that covers no entry after `index`.
    pub fn checkpoint_upto(&self, index: u64) -> Option<EntryId> {
        self.shared.state.lock().groups.get(&self.group)?.checkpoint_upto(index)
    }

    /// Returns the index of the first entry whose stamp is at least `stamp_ms`, or `None` if there
    /// is none. If entries without a stamp directly precede that entry, the result may be one of
    /// them.
    ///
    /// # Errors
    /// Fails if the disk cannot be read. Retrying is safe.
    #[boxed]
    pub async fn find_stamp(&self, stamp_ms: u64) -> io::Result<Option<u64>> {
        self.shared.find_stamp(self.group, stamp_ms).await
    }

    /// Repairs an entry that is damaged or unreadable here with `entry`, the copy of a replica.
    /// Durable when it returns. Does nothing if the entry is not known to be either.
    ///
    /// # Errors
    /// `InvalidInput`: `entry` is not the one that was damaged. Others: the log stopped. In both
    /// cases nothing changed.
    #[boxed]
    pub async fn repair(&self, entry: Entry) -> io::Result<()> {
        self.shared.repair(self.group, entry).await
    }

    /// Whether the group has entries that are known to be damaged and not yet repaired.
    pub fn is_damaged(&self) -> bool {
        let state = self.shared.state.lock();
        state.groups.get(&self.group).is_some_and(|group| !group.faulty.is_empty())
    }

    /// The first entries of `range`, about `bytes_max` bytes of them, at least one when there is
    /// one. Ends early at the end of the log, and before a damaged or unreadable entry.
    ///
    /// # Errors
    /// `InvalidInput`: `range` begins below the purge point. `InvalidData` with `Faulty` inside:
    /// the first entry is damaged on disk. With `Unreadable` inside: the disk has failed to read
    /// it, and retrying is safe.
    pub async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        self.shared.read(self.group, range, bytes_max).await
    }

    /// Like `read`, but returns `None` unless all of `range` is in memory and fits into one read.
    pub fn read_from_memory(&self, range: Range<u64>, bytes_max: usize) -> Option<Vec<Entry>> {
        self.shared.read_from_memory(self.group, range, bytes_max)
    }

    /// Waits until everything that the log accepted before this call is durable: entries, votes and
    /// all other changes. If the log has no segment yet, this also creates the first one.
    ///
    /// # Errors
    /// The log stopped.
    #[boxed]
    pub async fn settle(&self) -> io::Result<()> {
        self.shared.settle().await
    }

    /// Index of the last durable entry, or of the purge point.
    pub fn durable(&self) -> Option<u64> {
        self.shared.state.lock().groups.get(&self.group).and_then(Group::durable)
    }
}
