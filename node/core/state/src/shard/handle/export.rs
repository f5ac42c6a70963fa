//! Exports a shard's log for a backup, within the node's limit on concurrent disk reads. Must not
//! know who asks.

use std::io;

use tristream_boxed::boxed;
use tristream_proto::wire;

use super::Handle;

impl Handle {
    /// The checkpoint at the trim point, if it covers the entry `index`.
    #[boxed]
    pub async fn export_checkpoint(&self, index: u64) -> io::Result<Option<wire::GroupCheckpoint>> {
        let _turn = self.inner.responses.disk_read().await;
        self.inner.group.export_checkpoint(index).await
    }

    /// Applied entries from `from` on, only one if `is_single`. Fails if the first one is purged.
    #[boxed]
    pub async fn export_entries(
        &self,
        from: u64,
        is_single: bool,
    ) -> io::Result<Vec<wire::LogEntry>> {
        let _turn = self.inner.responses.disk_read().await;
        self.inner.group.export_entries(from, is_single).await
    }
}
