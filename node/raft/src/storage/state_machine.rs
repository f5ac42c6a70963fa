//! Applies committed entries to a group's `Machine`, on behalf of openraft.
//!
//! Owns the applied position, the membership as of that position, and the time at which the state
//! is checkpointed. Invariants: the machine sees each command once, in order, exactly up to
//! `applied`; a machine restored from a checkpoint has the same state as one that applied every
//! entry. Must not know what a command means.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::entry::RaftEntry as _;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};
use tristream_base::{invariant, planted};
use tristream_log::{EntryId, GroupLog};
use tristream_proto::observe;

use crate::any_machine::AnyMachine;
use crate::repair::checkpoint_recovery::Replay;
use crate::repair::repairing_log::RepairingLog;
use crate::snapshot::{SnapshotMetaOf, SnapshotOf};
use crate::types::{RaftLogId, RaftMembership, Reply, Types};
use crate::{MachineError, convert, snapshot};

/// How many bytes of commands per group a stopping node may leave for its next start to apply.
const RESTART_BYTES_MAX: u64 = 256 << 10;

/// The part of the state that the group's handles read.
pub(crate) struct Shared<M: ?Sized = dyn AnyMachine> {
    /// Index of the newest applied entry.
    pub(crate) applied: watch::Sender<Option<u64>>,
    /// The leader that created the newest applied entry: (term, node). A new leader is ready once
    /// this is itself.
    pub(crate) applied_leader: watch::Sender<Option<(u64, u64)>>,
    /// Set from the moment that this replica declines records until it has caught up (`full_disk`).
    pub(crate) has_declined: AtomicBool,
    /// Another replica has applied a trim of the entries before this one.
    pub(crate) kept_elsewhere_from: AtomicU64,
    /// Set when nobody waits for further entries to be applied.
    is_abandoned: AtomicBool,
    /// Canceled when the `StateMachine` is gone. Until then it may write checkpoints.
    ended: CancellationToken,
    pub(crate) machine: Mutex<M>,
}

impl<M> Shared<M> {
    pub(crate) fn new(machine: M) -> Arc<Shared<M>> {
        Arc::new(Shared {
            machine: Mutex::new(machine),
            applied: watch::channel(None).0,
            applied_leader: watch::channel(None).0,
            has_declined: AtomicBool::new(false),
            kept_elsewhere_from: AtomicU64::new(0),
            is_abandoned: AtomicBool::new(false),
            ended: CancellationToken::new(),
        })
    }
}

impl Shared {
    /// See `Machine::purgeable`. Includes the trims that this replica has only heard of.
    pub(crate) fn purgeable(&self) -> Option<u64> {
        let elsewhere = self.kept_elsewhere_from.load(Ordering::Relaxed).checked_sub(1);
        self.machine.lock().purgeable().max(elsewhere)
    }
}

impl<M: ?Sized> Shared<M> {
    /// Makes the `StateMachine` end at the next entry, and waits until it is gone. openraft must
    /// have stopped: it does not wait for the task in which it applies entries.
    pub(crate) async fn end(&self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
        self.ended.cancelled().await;
    }
}

/// openraft's state machine: feeds committed entries to `Shared::machine`.
pub(crate) struct StateMachine {
    shared: Arc<Shared>,
    log: GroupLog,
    applied: Option<RaftLogId>,
    membership: RaftMembership,
    bytes_since_checkpoint: u64,
    /// Cancels `Shared::ended`.
    _ending: DropGuard,
}

impl StateMachine {
    /// Restores the machine to its newest checkpoint in the log.
    pub(crate) async fn restore(
        shared: Arc<Shared>,
        repairing_log: &RepairingLog,
    ) -> io::Result<StateMachine> {
        let log = repairing_log.log().clone();
        let initial = shared.machine.lock().checkpoint().map_err(machine_error)?;
        let replay = Replay { machine: &shared.machine, initial };
        let (applied, membership) = loop {
            match restore_here(&shared.machine, &log).await {
                Ok(restored) => break restored,
                Err(error) if is_lost(&error) => {
                    repairing_log.replace_checkpoint(error, &replay).await?;
                }
                Err(error) => return Err(error),
            }
        };
        let driver = StateMachine {
            _ending: shared.ended.clone().drop_guard(),
            shared,
            log,
            applied: applied.map(convert::log_id),
            membership,
            bytes_since_checkpoint: 0,
        };
        if let Some(at) = applied {
            driver.publish_applied(at);
        }
        Ok(driver)
    }

    async fn checkpoint_if_due(&mut self) -> io::Result<()> {
        if self.bytes_since_checkpoint == 0 {
            return Ok(());
        }
        let is_due = {
            let machine = self.shared.machine.lock();
            self.bytes_since_checkpoint >= machine.checkpoint_every_bytes()
        };
        if is_due { self.checkpoint_now().await } else { Ok(()) }
    }

    /// Checkpoints if the next opening would have much to apply.
    pub(crate) async fn checkpoint_for_restart(&mut self) -> io::Result<()> {
        if self.bytes_since_checkpoint < RESTART_BYTES_MAX {
            return Ok(());
        }
        self.checkpoint_now().await
    }

    /// Checkpoints the state as of `applied`, unless the newest checkpoint is as new.
    pub(crate) async fn checkpoint_now(&mut self) -> io::Result<()> {
        let Some(applied) = self.applied.as_ref().map(convert::entry_id) else { return Ok(()) };
        if self.log.state().checkpoint.is_some_and(|newest| newest.index >= applied.index) {
            return Ok(());
        }
        let state = self.shared.machine.lock().checkpoint().map_err(machine_error)?;
        self.bytes_since_checkpoint = 0;
        let checkpoint = convert::encode_checkpoint(&self.membership, &state);
        self.log.checkpoint(applied, checkpoint).await
    }

    /// Asserts that `at` is the next entry to apply. That depends on this replica alone, and not on
    /// any command.
    fn check_order(&self, at: EntryId) {
        let group = self.log.group();
        let next = self.applied.map_or(0, |last| last.index() + 1);
        assert!(at.index >= next, "group {group} applies {at:?} again");
        invariant!(at.index == next, "group {group} skips from entry {next} to {at:?}");
        invariant!(
            costly: self.log.id(at.index).is_none_or(|stored| stored == at),
            "group {group} applies {at:?}, but its log has another entry there"
        );
    }

    fn publish_applied(&self, at: EntryId) {
        self.shared.applied.send_replace(Some(at.index));
        let leader = Some((at.term, at.node.0));
        self.shared.applied_leader.send_if_modified(|now| std::mem::replace(now, leader) != leader);
    }
}

/// The log is purged, and none of its checkpoints can be read: the group can only continue from a
/// peer's.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the log was purged and no checkpoint can be read")]
struct Lost;

fn lost() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, Lost)
}

fn is_lost(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Lost>())
}

/// Restores the machine from this node's own log.
async fn restore_here(
    machine: &Mutex<dyn AnyMachine>,
    log: &GroupLog,
) -> io::Result<(Option<EntryId>, RaftMembership)> {
    let restored = restore_checkpoint(machine, log).await?;
    // The machine may have used a newer checkpoint; openraft needs one for replicas that lag.
    let is_purged = log.state().purged.is_some();
    let purgeable = machine.lock().purgeable();
    if is_purged && !snapshot::is_readable(log, purgeable).await? {
        return Err(lost());
    }
    Ok(restored)
}

/// Restores the machine from the newest checkpoint that can be read. The log forgets damaged ones.
async fn restore_checkpoint(
    machine: &Mutex<dyn AnyMachine>,
    log: &GroupLog,
) -> io::Result<(Option<EntryId>, RaftMembership)> {
    let (applied, bytes) = loop {
        let state = log.state();
        let Some(applied) = state.checkpoint else {
            return match state.purged {
                None => Ok((None, RaftMembership::default())),
                Some(_) => Err(lost()),
            };
        };
        match log.read_checkpoint(applied).await {
            Ok(Some(bytes)) => break (applied, bytes),
            Ok(None) => {}
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "a checkpoint is damaged: trying an older one");
            }
            Err(error) => return Err(error),
        }
    };
    let (membership, state) = convert::decode_checkpoint(bytes)?;
    machine.lock().restore(state).map_err(machine_error)?;
    Ok((Some(applied), membership))
}

fn machine_error(error: MachineError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, RaftMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            if self.shared.is_abandoned.load(Ordering::Relaxed) {
                return Err(io::Error::other("the group is closed"));
            }

            let (entry, responder) = next?;
            let log_id = entry.log_id();
            let at = convert::entry_id(&log_id);
            self.check_order(at);

            let reply = match entry.payload {
                EntryPayload::Normal(_)
                    if planted!(SkippedApply) && responder.is_none() && at.index % 16 == 11 =>
                {
                    self.shared.machine.lock().advance(at);
                    None
                }
                EntryPayload::Normal(command) => {
                    self.bytes_since_checkpoint += command.0.len() as u64;
                    let reply = self.shared.machine.lock().apply(at, &command.0);
                    let reply = reply.map_err(machine_error)?;
                    observe!((self.log.group(), at, command.0.clone()), *reply);
                    Some(reply)
                }
                EntryPayload::Blank => {
                    self.shared.machine.lock().advance(at);
                    None
                }
                EntryPayload::Membership(config) => {
                    self.membership = RaftMembership::new(Some(log_id), config);
                    self.shared.machine.lock().advance(at);
                    None
                }
            };
            if reply.is_none() {
                observe!((self.log.group(), at));
            }

            self.applied = Some(log_id);
            self.publish_applied(at);
            if let Some(responder) = responder {
                responder.send(Reply::new(reply));
            }
        }

        self.checkpoint_if_due().await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        let purgeable = self.shared.purgeable();
        let is_possible = snapshot::choose(&self.log, purgeable).is_some();
        (force || is_possible).then(|| self.builder())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.builder()
    }

    /// Replaces the state by the leader's snapshot. Durable when it returns, because openraft then
    /// reports everything up to there as durable.
    ///
    /// The log reports a checkpoint only if it has the last entry that the checkpoint covers, or is
    /// purged up to there. So the purge must be durable, too; openraft's own comes later and does
    /// nothing. The log queues the checkpoint before the purge, so no crash leaves a purge without
    /// its checkpoint.
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf, data: Bytes) -> io::Result<()> {
        let Some(last) = meta.last_log_id else { return Ok(()) };
        let (membership, state) = convert::decode_checkpoint(data.clone())?;
        self.shared.machine.lock().restore(state).map_err(machine_error)?;
        let at = convert::entry_id(&last);
        self.log.checkpoint(at, data).await?;
        self.log.purge(at).await?;
        tracing::info!(group = %self.log.group(), ?at, "installed a snapshot from the leader");
        self.membership = membership;
        self.applied = Some(last);
        self.bytes_since_checkpoint = 0;
        self.publish_applied(at);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf>> {
        let purgeable = self.shared.purgeable();
        snapshot::read(&self.log, purgeable).await
    }
}

impl StateMachine {
    fn builder(&self) -> Builder {
        Builder { log: self.log.clone(), shared: self.shared.clone() }
    }
}

/// "Builds" a snapshot for openraft by choosing a checkpoint that is already in the log.
pub(crate) struct Builder {
    log: GroupLog,
    shared: Arc<Shared>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        let purgeable = self.shared.purgeable();
        let missing = || convert::bad("the log was purged and has no checkpoint to start from");
        snapshot::read(&self.log, purgeable).await?.ok_or_else(missing)
    }
}

#[cfg(test)]
mod tests;
