//! Purges a replica's log, once retention has trimmed its entries.
//!
//! Invariant: a log is purged only up to a checkpoint that has just been read. Must not know why
//! entries are trimmed.

use std::io;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftDataMetrics;
use tristream_proto::domain::NodeId;

use super::Inner;
use crate::types::Types;
use crate::{Status, snapshot};

impl Inner {
    /// See [`Group::purge_trimmed`](super::Group::purge_trimmed).
    pub(super) async fn purge_trimmed(&self, deadline: Duration) -> io::Result<Option<u64>> {
        let Inner { raft, log, shared, .. } = self;
        let Some(checkpoint) = snapshot::choose(log, shared.purgeable()) else { return Ok(None) };
        let upto = checkpoint.index;
        if log.state().purged.is_some_and(|purged| purged.index >= upto) {
            return Ok(None);
        }
        self.check_awake()?;

        // After the purge, a replica that lags can only begin at this checkpoint.
        if log.read_checkpoint(checkpoint).await?.is_none() {
            return Err(io::Error::other("the checkpoint is gone"));
        }

        // openraft purges only what a snapshot covers. The snapshot is this checkpoint, and not a
        // newer one, so that a replica that installs it still gets all retained entries.
        let is_built =
            |now: &RaftDataMetrics<Types>| now.snapshot.as_ref().map(|id| id.index()) >= Some(upto);
        if !is_built(&raft.data_metrics().borrow_watched()) {
            raft.trigger().snapshot().await.map_err(io::Error::other)?;
        }
        tokio::time::timeout(deadline, self.wait_until(is_built)).await??;
        raft.trigger().purge_log(upto).await.map_err(io::Error::other)?;

        // openraft purges nothing that it is sending, so a slow learner would fill this disk with
        // expired records.
        let Status { members, matched, .. } = self.status();
        let is_behind_purge =
            |(node, at): &(NodeId, _)| !members.contains(node) && *at < Some(upto);
        let expired = matched.into_iter().filter(is_behind_purge);
        for backlog in expired.filter_map(|(node, _)| self.transport.backlog(node)) {
            backlog.mark_expired(self.id);
        }
        Ok(Some(upto))
    }
}
