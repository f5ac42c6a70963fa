//! Fences a shard, and tells which data keys it needs.
//!
//! Invariant: the answers hold for the whole shard even if this replica lags, because a fence only rises. Must not know
//! where keys are stored.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::Handle;
use crate::shard::{AppendError, command};

impl Handle {
    /// Makes every later leader wait for the key of `epoch`, which this node must know. Encryption was last turned on
    /// with the epoch `since`, or is off if that is 0. Leader only.
    pub async fn fence(&self, epoch: u32, since: u32, time: Duration) -> Result<(), AppendError> {
        self.inner.appender.fence(command::fence(epoch, since), Instant::now() + time).await
    }

    /// Whether no further record will be stored by a leader that does not know `epoch`.
    pub fn is_fenced(&self, epoch: u32) -> bool {
        self.inner.group.inspect(|it| it.key_use().fence >= epoch || it.sealed().is_some())
    }

    /// Whether a retained or future record may need the key of `epoch`.
    pub fn needs_key(&self, epoch: u32) -> bool {
        // In this order: a batch that is applied in between counts in one of the two.
        !self.is_fenced(epoch + 1)
            || self.inner.group.inspect(|it| it.key_use().used.contains_key(&epoch))
    }

    /// Whether the entry `index` follows a fence of the epoch `since` or a later one.
    pub fn follows_fence(&self, since: u32, index: u64) -> bool {
        let group = &self.inner.group;
        group.inspect(|it| it.key_use().fence >= since && index > it.key_use().encrypted_from)
    }

    /// Loads the key for a put, because the appender cannot wait for it.
    pub(super) async fn load_key(&self, until: Instant) -> Result<(), AppendError> {
        let Some(epoch) = self.inner.keys.current() else { return Ok(()) };
        self.inner.appender.check_leads()?;
        let late = |_| AppendError::Unavailable("timed out waiting for the data key".to_owned());
        timeout_at(until, self.inner.keys.load(epoch)).await.map_err(late)??;
        Ok(())
    }
}
