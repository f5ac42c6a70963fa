//! Gives a backup the checkpoint and the committed entries of a group, in their wire form.
//!
//! Invariant: the checkpoint is the one that a lagging replica would get, so no retained entry
//! precedes it. Neither call wakes a dormant group. Must not know what a command means.

use std::io;

use bytes::Bytes;
use tristream_proto::domain::limits::REPLICATION_BYTES_TARGET;
use tristream_proto::wire;

use crate::group::Group;
use crate::repair::checkpoint_recovery;
use crate::{Machine, convert};

impl<M: Machine> Group<M> {
    /// The checkpoint at the trim point, if it covers the entry `index`.
    pub async fn export_checkpoint(&self, index: u64) -> io::Result<Option<wire::GroupCheckpoint>> {
        let purgeable = self.inspect(M::purgeable);
        let found = checkpoint_recovery::serve(&self.inner.log, purgeable, index).await?;
        Ok(found.last.is_some().then_some(found))
    }

    /// The last purged entry, and the machine's checkpoint as of it.
    pub async fn state_at_purge_point(&self) -> io::Result<(u64, Bytes)> {
        let found = checkpoint_recovery::serve(&self.inner.log, None, 0).await?;
        let last = found.last.ok_or_else(|| convert::bad("the purge point has no checkpoint"))?;
        Ok((last.index, convert::decode_checkpoint(found.state)?.1))
    }

    /// About how many bytes the entries from `index` on have.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.inner.log.bytes_from(index)
    }

    /// Applied entries from `from` on: one if `is_single`, or else about as many as fit a
    /// replication message.
    pub async fn export_entries(
        &self,
        from: u64,
        is_single: bool,
    ) -> io::Result<Vec<wire::LogEntry>> {
        let entries = self.read(from, if is_single { 1 } else { REPLICATION_BYTES_TARGET }).await?;
        Ok(entries.into_iter().map(convert::to_wire_log_entry).collect())
    }
}
