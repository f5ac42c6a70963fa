//! `RepairingLog`: one group's log, whose reads wait for the repair of damaged entries. Consensus
//! also gets a peer's copy of an entry that the disk fails to read. Without it, a failed read would
//! make openraft stop the group.
//!
//! Owns how long each reader waits, and what happens to damage before the group opens. Invariants:
//! a damaged entry is dropped only if a peer's log proves that it was never committed, and only
//! before consensus starts. If the peers have purged a damaged entry, then, again only before
//! consensus starts, the group restarts from a peer's checkpoint (`checkpoint_recovery`). Must not
//! know how peers are asked (`repair`), nor what is in an entry.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tristream_base::backoff::Backoff;
use tristream_base::planted;
use tristream_boxed::boxed;
use tristream_log::{Entry, EntryId, Faulty, GroupLog, Unreadable};
use tristream_proto::domain::GroupId;
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;

use super::checkpoint_recovery::Replay;
use super::failed_reads::Borrowed;
use super::{ENTRIES_MAX, Repair};

/// The pause between two attempts of one read.
const PAUSE: Duration = Duration::from_millis(200);
/// While the disk keeps failing, that pause grows up to this one.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long consensus waits for a damaged entry. A failed read stops the group on this node, and a
/// node that restarts with damage may be the first one to be back.
const CONSENSUS_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the opening of a shard's group waits. Other groups wait for their turn meanwhile, and a
/// failed opening is repeated.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a consumer's read waits. The consumer can ask again.
pub(crate) const READER_TIMEOUT: Duration = Duration::from_secs(2);

/// One group's log, whose reads wait for the repair of damaged entries.
#[derive(Clone)]
pub(crate) struct RepairingLog {
    log: GroupLog,
    group: GroupId,
    repair: Arc<Repair>,
    /// Canceled when the group closes; ends all waits.
    closing: CancellationToken,
    is_open: Arc<AtomicBool>,
}

/// Paces the attempts of consensus to read from a disk that fails.
pub(crate) struct Patience {
    backoff: Backoff,
    until: Instant,
    closing: CancellationToken,
}

impl Patience {
    /// Waits until the next attempt is due. Fails with `error`, that of the last attempt, if the
    /// time is up or the group closes.
    pub(crate) async fn wait(&mut self, error: io::Error) -> io::Result<()> {
        if Instant::now() >= self.until {
            return Err(error);
        }
        let pause = sleep_until(self.backoff.failed());
        self.closing.run_until_cancelled(pause).await.ok_or(error)
    }
}

impl RepairingLog {
    pub(crate) fn new(
        group: GroupId,
        repair: Arc<Repair>,
        closing: CancellationToken,
    ) -> RepairingLog {
        let log = repair.log.group(group);
        let is_open = Arc::default();
        RepairingLog { log, group, repair, closing, is_open }
    }

    /// The damaged entries of this log are never repaired.
    #[cfg(test)]
    pub(crate) fn without_peers(log: tristream_log::Log, group: GroupId) -> RepairingLog {
        let transport = crate::replication::network::Transport::nowhere();
        let repair = Repair::new(log, Arc::new(transport));
        RepairingLog::new(group, Arc::new(repair), CancellationToken::new())
    }

    /// The log itself.
    pub(crate) fn log(&self) -> &GroupLog {
        &self.log
    }

    /// Records that the group is open: from now on only consensus may change the log, and a read
    /// that waits does not delay the opening of other groups. Must be called before a peer can
    /// reach the group.
    pub(crate) fn set_open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    /// `read` with the timeout of consensus. It reads from a peer what the disk fails to read.
    pub(crate) async fn read_for_consensus(
        &self,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        match self.log.read_from_memory(range.clone(), bytes_max) {
            Some(entries) => Ok(entries),
            None => self.read_or_borrow(range, bytes_max).await,
        }
    }

    #[boxed]
    async fn read_or_borrow(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let mut patience = self.patience();
        loop {
            let read = self.read_and_repair(range.clone(), bytes_max, self.consensus_timeout());
            let error = match read.await {
                Err(error) if Unreadable::of(&error).is_some() => error,
                read => return read,
            };

            let is_open = self.is_open.load(Ordering::Relaxed);
            let borrowed = self.repair.borrow(self.group, range.clone());
            match self.closing.run_until_cancelled(borrowed).await {
                None => return Err(error),
                Some(Borrowed::Entries(entries)) => return Ok(entries),
                // Stopping the group would not help, so it waits for as long as the disks fail.
                Some(Borrowed::Nothing) if is_open => patience.until = self.patience().until,
                Some(Borrowed::Purged) if !is_open => {
                    if self.repair.restart_from_checkpoint(self.group, range.start).await? {
                        return Err(error);
                    }
                }
                Some(Borrowed::Nothing | Borrowed::Purged) => {}
            }
            patience.wait(error).await?;
        }
    }

    /// Begins the time that consensus waits for the disk.
    pub(crate) fn patience(&self) -> Patience {
        Patience {
            backoff: Backoff::new(PAUSE, PAUSE_MAX),
            until: Instant::now() + self.consensus_timeout(),
            closing: self.closing.clone(),
        }
    }

    fn consensus_timeout(&self) -> Duration {
        // No other group waits while the metadata group opens, and the node can do nothing without
        // it.
        let waits_alone = self.is_open.load(Ordering::Relaxed) || self.group.is_meta();
        if waits_alone { CONSENSUS_TIMEOUT } else { OPEN_TIMEOUT }
    }

    /// Reads all entries that may be uncommitted. Repairs damaged ones, or drops them if they were
    /// never committed: in that case no peer may hold them, and no leader can replace them before
    /// the group is open here. If the peers have purged them, restarts the log from a peer's
    /// checkpoint. An unreadable entry is treated alike, unless a peer has it. Must be called
    /// before consensus starts.
    ///
    /// Reads the whole log of the metadata group, because the node stops if that group cannot open.
    pub(crate) async fn repair_uncommitted(&self) -> io::Result<()> {
        let until = Instant::now() + self.consensus_timeout();
        let state = self.log.state();
        let reads_all = self.group.is_meta() || planted!(TruncationAtRot);
        let known = if reads_all { None } else { state.committed };
        let mut next = known.max(state.purged).map_or(0, |id| id.index + 1);
        loop {
            let Err(error) = self.read_on(&mut next).await else { return Ok(()) };
            let Some(index) = blamed_entry(&error) else { return Err(error) };
            if planted!(TruncationAtRot) {
                return self.log.truncate_after(index.checked_sub(1)).await;
            }
            let damaged = self.damaged_from(index);
            let change = async {
                Ok::<_, io::Error>(
                    self.repair.repair_or_drop(self.group, damaged).await?
                        || self.repair.restart_from_checkpoint(self.group, index).await?,
                )
            };
            let changed = tokio::select! {
                changed = change => changed?,
                () = self.closing.cancelled() => return Err(error),
            };
            if !changed {
                sleep(PAUSE).await;
                if Instant::now() >= until {
                    return Err(error);
                }
            }
        }
    }

    /// Reads from `next` to the end of the log. Fails at an entry that is damaged, or unreadable
    /// here and at the peers; `next` is then an entry at or before it.
    async fn read_on(&self, next: &mut u64) -> io::Result<()> {
        loop {
            let purged = self.log.state().purged;
            *next = purged.map_or(0, |purged| purged.index + 1).max(*next);

            let entries = match self.log.read(*next..u64::MAX, REPLICATION_BYTES_TARGET).await {
                Err(error) if Unreadable::of(&error).is_some() => {
                    match self.repair.borrow(self.group, *next..u64::MAX).await {
                        Borrowed::Entries(entries) => entries,
                        Borrowed::Purged | Borrowed::Nothing => return Err(error),
                    }
                }
                read => read?,
            };
            let Some(last) = entries.last() else { return Ok(()) };
            *next = last.id.index + 1;
        }
    }

    /// Restarts the log from a peer's checkpoint, or from one that is rebuilt from a peer's log,
    /// because this log is purged and none of its checkpoints can be read. Returns whether a peer
    /// could help. Must be called before consensus starts.
    pub(crate) async fn replace_checkpoint(&self, replay: &Replay<'_>) -> io::Result<bool> {
        let Some(purged) = self.log.state().purged else { return Ok(false) };
        let restart = async {
            Ok(self.repair.restart_from_checkpoint(self.group, purged.index).await?
                || self.repair.rebuild_checkpoint(self.group, purged, replay).await?)
        };
        self.closing.run_until_cancelled(restart).await.unwrap_or(Ok(false))
    }

    /// A peer's replacement for the checkpoint at the purge point, and the last entry that it
    /// covers. Changes nothing.
    pub(crate) async fn copy_checkpoint(
        &self,
        replay: Option<&Replay<'_>>,
    ) -> Option<(EntryId, Bytes)> {
        let copy = self.repair.copy_checkpoint(self.group, self.log.state().purged?, replay);
        self.closing.run_until_cancelled(copy).await?
    }

    /// `GroupLog::read`, which first repairs damaged entries, if that takes no longer than
    /// `timeout`. It fails at once at an unreadable entry, so that the reader can turn to a peer.
    ///
    /// If the group is not open yet and the peers have purged a damaged entry, the log restarts
    /// from a peer's checkpoint. This read fails nevertheless, and the opening with it, because the
    /// log is another one now. The next opening reads the new log.
    pub(crate) async fn read(
        &self,
        range: Range<u64>,
        bytes_max: usize,
        timeout: Duration,
    ) -> io::Result<Vec<Entry>> {
        match self.log.read_from_memory(range.clone(), bytes_max) {
            Some(entries) => Ok(entries),
            // Boxed, or every read would carry its kilobytes of state.
            None => self.read_and_repair(range, bytes_max, timeout).await,
        }
    }

    #[boxed]
    async fn read_and_repair(
        &self,
        range: Range<u64>,
        bytes_max: usize,
        timeout: Duration,
    ) -> io::Result<Vec<Entry>> {
        let until = Instant::now() + timeout;
        loop {
            let error = match self.log.read(range.clone(), bytes_max).await {
                Ok(entries) => return Ok(entries),
                Err(error) => error,
            };
            let Some(Faulty { index, .. }) = Faulty::of(&error) else { return Err(error) };
            let repair = async {
                if self.repair.fetch(self.group, self.damaged_from(index)).await.repaired > 0 {
                    return Ok(false);
                }
                let is_open = self.is_open.load(Ordering::Relaxed);
                if !is_open && self.repair.restart_from_checkpoint(self.group, index).await? {
                    return Ok(true);
                }
                sleep(PAUSE).await;
                Ok::<_, io::Error>(false)
            };
            let is_restarted = tokio::select! {
                is_restarted = repair => is_restarted?,
                () = self.closing.cancelled() => return Err(error),
            };
            if is_restarted || Instant::now() >= until {
                return Err(error);
            }
        }
    }

    /// `index`, and the known damaged entries after it.
    fn damaged_from(&self, index: u64) -> Vec<u64> {
        let known = self.repair.damaged().remove(&self.group).unwrap_or_default();
        let behind = known.into_iter().filter(|&damaged| damaged > index);
        std::iter::once(index).chain(behind).take(ENTRIES_MAX).collect()
    }
}

/// The index of the damaged or unreadable entry that an error is about.
fn blamed_entry(error: &io::Error) -> Option<u64> {
    let damaged = Faulty::of(error).map(|faulty| faulty.index);
    damaged.or(Unreadable::of(error).map(|unreadable| unreadable.index))
}
