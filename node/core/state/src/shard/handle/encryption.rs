//! Proposes fences, which announce a data key in the shard's log, and loads the data key for a put.
//!
//! Must not know where keys are stored.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use tristream_boxed::boxed;

use super::Handle;
use crate::shard::{AppendError, command};

impl Handle {
    /// Makes every later leader wait for the key of `epoch`, which this node must know. Encryption
    /// was last turned on with the epoch `since`, or is off if that is 0. Leader only.
    #[boxed]
    pub async fn fence(&self, epoch: u32, since: u32, time: Duration) -> Result<(), AppendError> {
        self.inner.appender.fence(command::fence(epoch, since), Instant::now() + time).await
    }

    /// Loads the encryption key before a put is queued, because the appender's task cannot wait for
    /// a key to load.
    pub(super) async fn load_key(&self, until: Instant) -> Result<(), AppendError> {
        let Some(epoch) = self.inner.keys.current() else { return Ok(()) };
        self.inner.appender.check_leads()?;
        let late = |_| AppendError::Unavailable("timed out waiting for the data key".to_owned());
        timeout_at(until, self.inner.keys.load(epoch)).await.map_err(late)??;
        Ok(())
    }
}
