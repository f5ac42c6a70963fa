//! Replaces the checkpoints of an open or dormant replica that stay unreadable or are damaged.
//!
//! The state in memory replaces those above the purge point. The one at the purge point is needed
//! for replicas that lag, and may cover less than that state, so a peer supplies it. Invariant: a
//! bad checkpoint is given up only after its replacement has been synced and read back. Must not
//! know when this is due.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::Inner;
use crate::repair::checkpoint_recovery::Replay;
use crate::snapshot;

/// How long to wait for the group, which may itself be waiting for an entry.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

impl Inner {
    /// Returns whether no checkpoint is bad any more.
    ///
    /// # Errors
    /// The disk cannot read the replacement either, or the log has stopped.
    pub(crate) async fn replace_bad_checkpoints(&self) -> io::Result<bool> {
        let group = self.id;
        if let Err(error) = self.checkpoint_from_memory().await {
            tracing::debug!(%group, %error, "cannot take a checkpoint");
            return Ok(false);
        }

        self.log.settle().await?;
        let Some(newest) = self.log.state().checkpoint else { return Ok(false) };
        self.log.read_checkpoint(newest).await?;
        self.log.forget_bad_checkpoints(newest);

        if self.log.lacks_first_checkpoint() {
            if snapshot::choose(&self.log, self.shared.purgeable()).is_none() {
                self.checkpoint_from_peer().await?;
            }

            // A replacement that covers more becomes the first checkpoint by a purge.
            if let Err(error) = self.purge_trimmed(STEP_TIMEOUT).await {
                tracing::debug!(%group, %error, "cannot purge");
            }
        }

        let is_done = !self.log.lacks_first_checkpoint() && self.log.bad_checkpoints().is_empty();
        if is_done {
            tracing::info!(%group, "replaced a checkpoint that was unreadable or damaged");
        }
        Ok(is_done)
    }

    /// Does not wake a dormant replica, which would have to read its state from the disk.
    async fn checkpoint_from_memory(&self) -> io::Result<()> {
        if self.is_dormant() {
            self.shared.checkpoint_final_state(&self.log).await
        } else {
            timeout(STEP_TIMEOUT, self.checkpoint()).await?
        }
    }

    async fn checkpoint_from_peer(&self) -> io::Result<()> {
        let scratch = self.shared.machine.lock().initial();
        let replay = scratch.as_deref().map(Replay::of).transpose()?;
        let Some((at, state)) = self.repairing_log.copy_checkpoint(replay.as_ref()).await else {
            return Ok(());
        };

        let is_applied = *self.shared.applied.borrow() >= Some(at.index);
        let is_held = self.log.id(at.index).or(self.log.state().purged) == Some(at);
        if is_applied && is_held {
            self.log.checkpoint(at, state).await?;
            self.log.settle().await?;
            self.log.read_checkpoint(at).await?;
        }
        Ok(())
    }
}
