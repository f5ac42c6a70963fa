//! Retention of one shard: the leader trims the expired records by an entry in the shard's log,
//! then each replica purges its own log up to there.
//!
//! Invariant: a replica purges only what an applied entry has trimmed or evicted (marked as kept
//! only in the archive). Must not know how long records are kept, or what time it is.

use std::io;
use std::time::Duration;

use tokio::time::timeout;
use tristream_boxed::boxed;
use tristream_proto::domain::{SequenceNumber, Timestamp};

use super::Handle;
use crate::metadata::cluster_version;
use crate::shard::machine::{Outcome, ShardMachine};
use crate::shard::reader::Extent;
use crate::shard::{AppendError, ReadError, command, reader};

/// How long a trim searches the log for the last record that it removes. After that it proceeds
/// without the result, because a damaged entry must not keep records from expiring.
const LOOK_TIME: Duration = Duration::from_secs(1);

/// What a replica keeps of its shard, according to the entries that it has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retained {
    /// The records up to this entry are trimmed: readers do not see them.
    pub trimmed: Option<u64>,
    /// The log index and timestamp of the newest record, trimmed or not; `None` before the first.
    pub newest: Option<(u64, Timestamp)>,
    /// The index of the seal, if the shard is sealed. No record follows it.
    pub sealed: Option<u64>,
    /// The newest applied entry.
    pub applied: Option<u64>,
    /// The last entry that the newest checkpoint of this replica covers.
    pub checkpointed: Option<u64>,
    /// The last entry that this replica has purged.
    pub purged: Option<u64>,
}

impl Retained {
    /// Whether readers see no record.
    pub fn is_empty(&self) -> bool {
        self.newest.is_none_or(|(newest, _)| self.trimmed.is_some_and(|upto| newest <= upto))
    }

    /// The index of the newest entry whose age retention must track: the seal if the shard is
    /// sealed, and otherwise the entry with the newest record.
    pub fn last(&self) -> Option<u64> {
        self.sealed.or(self.newest.map(|(newest, _)| newest))
    }
}

impl Handle {
    /// What this replica keeps.
    pub fn retained(&self) -> Retained {
        let group = &self.inner.group;
        let checkpointed = group.checkpointed();
        let purged = group.purged();
        group.inspect(|machine| Retained {
            trimmed: machine.trimmed(),
            newest: machine.newest(),
            sealed: machine.sealed().map(|sealed| sealed.end),
            applied: machine.applied_index(),
            checkpointed,
            purged,
        })
    }

    /// Trims the records up to the entry `upto`. Returns the entry up to which the shard is then
    /// trimmed. May be repeated. Leader only.
    #[boxed]
    pub async fn trim(&self, upto: u64, deadline: Duration) -> Result<u64, AppendError> {
        self.expire(upto, cluster_version::FIRST, deadline).await
    }

    /// The newest record that is known to have expired.
    pub fn last_expired(&self) -> Option<SequenceNumber> {
        self.inner.group.inspect(ShardMachine::last_expired)
    }

    /// Like [`Handle::trim`]. If the cluster's `version` allows, the shard remembers the last
    /// record that expires.
    #[boxed]
    pub async fn expire(
        &self,
        upto: u64,
        version: u32,
        deadline: Duration,
    ) -> Result<u64, AppendError> {
        self.inner.appender.check_leads()?;
        let leadership = self.leadership();
        if !leadership.ready_here {
            return Err(AppendError::Unavailable("earlier terms are not applied yet".to_owned()));
        }

        let retained = self.retained();
        let is_last = retained.newest.is_some_and(|(newest, _)| newest <= upto);
        // If the newest record expires, also trim the entries after it, which hold no records.
        let upto = if is_last { retained.applied.unwrap_or(upto) } else { upto };

        let trim = async {
            let last = match self.last_sequence_number() {
                _ if version < cluster_version::AGREEMENT => None,
                Some(last) if last.position().index <= upto => Some(last),
                _ => {
                    let extent = self.extent();
                    let log = self.tiers();
                    let look = reader::last_upto(&log, &extent, upto);
                    timeout(LOOK_TIME, look).await.ok().and_then(Result::ok).flatten()
                }
            };

            let command = last.map_or_else(|| command::trim(upto), |it| command::expire(upto, it));
            let proposal = self.inner.group.propose(command, Some(leadership.term)).await?;
            let (_, reply) = proposal.await?;
            match reply.outcome {
                Outcome::Trimmed(upto) => Ok::<_, AppendError>(upto),
                Outcome::NoEffect(closed) => Err(closed.into()),
                // Any other reply is a bug.
                other => Err(AppendError::Unknown(format!("a trim returned {other:?}"))),
            }
        };

        let late = |_| Err(AppendError::Unknown("a trim timed out".to_owned()));
        timeout(deadline, trim).await.unwrap_or_else(late)
    }

    /// The log index and timestamp of the oldest record that readers see; `None` when there is
    /// none.
    pub(super) async fn oldest(&self) -> Result<Option<(u64, Timestamp)>, ReadError> {
        let log = &self.tiers();
        let look = |extent: Extent| async move { reader::oldest(log, &extent).await };
        self.within_horizon(look).await
    }

    /// Returns the entry up to which a trim would remove exactly the records that arrived before
    /// `time`, or `None` if no retained record is that old.
    #[boxed]
    pub async fn last_before(&self, time: Timestamp) -> Result<Option<u64>, ReadError> {
        let retained = self.retained();
        if retained.is_empty() {
            return Ok(None);
        }
        if let Some((newest, arrival)) = retained.newest
            && arrival < time
        {
            return Ok(Some(newest));
        }
        if self.oldest().await?.is_none_or(|(_, arrival)| arrival >= time) {
            return Ok(None);
        }
        let log = &self.tiers();
        let seek = |extent: Extent| async move { reader::seek_time(log, &extent, time).await };
        let kept = self.within_horizon(seek).await?;
        Ok(kept.index.checked_sub(1).filter(|&upto| Some(upto) > retained.trimmed))
    }

    /// Checkpoints the state into this replica's log, unless the newest checkpoint is up to date.
    #[boxed]
    pub async fn checkpoint(&self) -> io::Result<()> {
        self.inner.group.checkpoint().await
    }

    /// Purges this replica's log up to the newest checkpoint at or before the trim point. Returns
    /// the last purged entry; `None` when there is nothing to purge.
    #[boxed]
    pub async fn purge_trimmed(&self, deadline: Duration) -> io::Result<Option<u64>> {
        self.inner.group.purge_trimmed(deadline).await
    }
}
