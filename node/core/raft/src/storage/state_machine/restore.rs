//! Restores a group's machine when the group opens: from the newest checkpoint that can be read,
//! or else from a peer's.
//!
//! Invariant: a failed read is repeated before an older checkpoint is used, so a disk that fails
//! for a while costs no long replay. Must not know what is in a state.

use std::io;

use parking_lot::Mutex;
use tristream_log::{EntryId, GroupLog};

use super::machine_error;
use crate::any_machine::AnyMachine;
use crate::repair::checkpoint_recovery::Replay;
use crate::repair::repairing_log::RepairingLog;
use crate::types::RaftMembership;
use crate::{convert, snapshot};

/// Returns the last entry that the restored state covers, and the membership as of that entry.
pub(super) async fn run(
    machine: &Mutex<dyn AnyMachine>,
    repairing_log: &RepairingLog,
) -> io::Result<(Option<EntryId>, RaftMembership)> {
    let log = repairing_log.log();
    let replay = Replay::of(machine)?;
    let mut patience = repairing_log.patience();
    loop {
        // The log does not list a checkpoint whose read has failed, so each attempt takes an older
        // one, unless the disk works again.
        log.read_bad_checkpoints().await;
        match restore_here(machine, log).await {
            Ok(restored) => return Ok(restored),
            Err(error) if is_lost(&error) => {
                if !repairing_log.replace_checkpoint(&replay).await? {
                    patience.wait(error).await?;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
            Err(error) => patience.wait(error).await?,
        }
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

/// Restores the machine from the newest checkpoint that is not damaged.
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
