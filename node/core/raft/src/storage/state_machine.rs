//! Applies committed entries to a group's `Machine`, on behalf of openraft.
//!
//! Owns the applied position, the membership as of that position, and the time at which the state
//! is checkpointed. Invariants: the machine sees each command once, in order, exactly up to
//! `applied`; a machine restored from a checkpoint has the same state as one that applied every
//! entry. Must not know what a command means.

mod restore;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::{Stream, StreamExt};
use openraft::entry::RaftEntry as _;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tristream_base::{invariant, planted};
use tristream_log::{EntryId, GroupLog};
use tristream_proto::observe;

use crate::any_machine::AnyMachine;
use crate::repair::repairing_log::RepairingLog;
use crate::snapshot::{SnapshotMetaOf, SnapshotOf, State};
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
    /// Where the `StateMachine` was when it ended.
    final_position: OnceLock<Box<Position>>,
    pub(crate) machine: Mutex<M>,
}

/// What a checkpoint says besides the machine's state.
struct Position {
    applied: Option<RaftLogId>,
    membership: RaftMembership,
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
            final_position: OnceLock::new(),
        })
    }
}

impl Shared {
    /// See `Machine::purgeable`. Includes the trims that this replica has only heard of.
    pub(crate) fn purgeable(&self) -> Option<u64> {
        let elsewhere = self.kept_elsewhere_from.load(Ordering::Relaxed).checked_sub(1);
        self.machine.lock().purgeable().max(elsewhere)
    }

    /// Checkpoints the state that a dormant replica keeps in memory.
    pub(crate) async fn checkpoint_final_state(&self, log: &GroupLog) -> io::Result<()> {
        let position = self.final_position.get();
        let position = position.ok_or_else(|| io::Error::other("consensus is still ending"))?;
        self.checkpoint(log, position.applied, &position.membership).await.map(drop)
    }

    /// Checkpoints the machine, which must be at `applied`. Returns `false` if the newest
    /// checkpoint is as new.
    async fn checkpoint(
        &self,
        log: &GroupLog,
        applied: Option<RaftLogId>,
        membership: &RaftMembership,
    ) -> io::Result<bool> {
        let Some(applied) = applied.as_ref().map(convert::entry_id) else { return Ok(false) };
        if log.state().checkpoint.is_some_and(|newest| newest.index >= applied.index) {
            return Ok(false);
        }

        let state = self.machine.lock().checkpoint().map_err(machine_error)?;
        log.checkpoint(applied, convert::encode_checkpoint(membership, &state)).await?;
        Ok(true)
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
}

impl Drop for StateMachine {
    fn drop(&mut self) {
        let membership = std::mem::take(&mut self.membership);
        let position = Position { applied: self.applied, membership };
        self.shared.final_position.get_or_init(|| Box::new(position));
        self.shared.ended.cancel();
    }
}

impl StateMachine {
    /// Restores the machine to its newest checkpoint in the log.
    pub(crate) async fn restore(
        shared: Arc<Shared>,
        repairing_log: &RepairingLog,
    ) -> io::Result<StateMachine> {
        let log = repairing_log.log().clone();
        let (applied, membership) = restore::run(&shared.machine, repairing_log).await?;
        let driver = StateMachine {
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
        if self.shared.checkpoint(&self.log, self.applied, &self.membership).await? {
            self.bytes_since_checkpoint = 0;
        }
        Ok(())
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

fn machine_error(error: MachineError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = State;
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

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Builder> {
        let snapshot = self.current_snapshot()?;
        Some(Builder(Some(snapshot)))
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(self.current_snapshot())
    }

    /// Replaces the state by the leader's snapshot. Durable when it returns, because openraft then
    /// reports everything up to there as durable.
    ///
    /// The log reports a checkpoint only if it has the last entry that the checkpoint covers, or is
    /// purged up to there. So the purge must be durable, too; openraft's own comes later and does
    /// nothing. The log queues the checkpoint before the purge, so no crash leaves a purge without
    /// its checkpoint.
    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf, data: State) -> io::Result<()> {
        let Some(last) = meta.last_log_id else { return Ok(()) };
        let data = data.read().await?;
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
        Ok(self.current_snapshot())
    }
}

impl StateMachine {
    fn current_snapshot(&self) -> Option<SnapshotOf> {
        snapshot::current(&self.log, self.shared.purgeable())
    }
}

/// "Builds" a snapshot for openraft, from a checkpoint that is already in the log.
pub(crate) struct Builder(Option<SnapshotOf>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = State;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf> {
        self.0.take().ok_or_else(|| convert::bad("the log has no checkpoint to start from"))
    }
}

#[cfg(test)]
mod tests;
