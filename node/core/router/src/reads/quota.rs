//! Reads that count: against what a shard gives in a second, and in its metrics.
//!
//! The shard's leader counts for all nodes. The node that reads asks it once it has the page,
//! because only then it knows the bytes; after a refusal it asks nobody until the leader would say
//! yes again. Invariant: a read is never held up for want of a leader. Then each node counts by
//! itself. Must not know the protocol of the reader.

use std::time::Duration;

use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId, RecordPosition, Shard};
use tristream_state::shard::{self, Page};

use super::Local;
use super::remote_reads::ReadSize;
use crate::{Error, Reads};

/// How long the leader may take to respond.
const ASK_TIME: Duration = Duration::from_millis(500);

impl Reads {
    /// Like [`Reads::read`], for a reader who is to get the page.
    ///
    /// # Errors
    /// `Throttled` if readers have used up the shard's quota for this second.
    #[boxed]
    pub async fn read_counted(
        &self,
        shard: &Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Page, bool), Error> {
        self.read_anywhere(shard, from, ReadSize { count_max, bytes_max }, true).await
    }

    /// Reads a page from this node's replica, and counts it against the shard's read quota.
    pub(crate) async fn count_read(
        &self,
        replica: &shard::Handle,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Local, Error> {
        if replica.reads_are_closed() {
            replica.observe_refused_read();
            return Err(over_quota());
        }
        let local = self.read_here(replica.shard(), from, count_max, bytes_max).await?;
        if let Local::Page(page, is_stale) = &local {
            self.count_page(replica, page, *is_stale).await?;
        }
        Ok(local)
    }

    pub(crate) async fn count_page(
        &self,
        replica: &shard::Handle,
        page: &Page,
        is_stale: bool,
    ) -> Result<(), Error> {
        let records = page.records.iter();
        let bytes = records.map(|r| (r.data.len() + r.partition_key.as_str().len()) as u64).sum();
        if replica.limits_reads()
            && let Err(wait) = self.admit_read(replica.shard().group, bytes, is_stale).await
        {
            replica.close_reads(wait);
            replica.observe_refused_read();
            return Err(over_quota());
        }
        let age = match page.records.last() {
            Some(last) => Some(self.router.now().since(last.arrival).as_millis() as u64),
            None => page.at_tip.then_some(0),
        };
        replica.observe_read(page.records.len(), bytes, age);
        Ok(())
    }

    /// Counts a page against the quota at the leader, or here if there is none. A stale page means
    /// that no leader responds.
    async fn admit_read(&self, group: GroupId, bytes: u64, is_stale: bool) -> Result<(), Duration> {
        let leader = if is_stale { None } else { self.counter_of(group) };
        if let Some(node) = leader.filter(|node| *node != self.router.me())
            && let Ok(wait) = self
                .router
                .forward()
                .admit_read(node, group, bytes, self.router.with_round_trips(ASK_TIME))
                .await
        {
            return wait.map_or(Ok(()), Err);
        }
        self.admit_read_here(group, bytes)
    }

    /// The node that counts the reads of a shard: its leader, or for a closed shard the first
    /// replica that is alive.
    fn counter_of(&self, group: GroupId) -> Option<NodeId> {
        let shard = self.router.local_shard(group)?;
        if !shard.is_retired() {
            return shard.leadership().leader;
        }
        let me = self.router.me();
        let liveness = self.router.groups().liveness();
        let lives = |node: &NodeId| *node == me || liveness.has_called(*node, 2 * ASK_TIME);
        let view = self.router.view();
        view.replicas(group)?.iter().map(|node| view.in_place_of(*node)).find(lives)
    }

    /// Counts a page against the quota at this node. If the quota is used up, returns how long
    /// readers must wait.
    pub fn admit_read_here(&self, group: GroupId, bytes: u64) -> Result<(), Duration> {
        self.router.local_shard(group).map_or(Ok(()), |shard| shard.admit_read(bytes))
    }
}

fn over_quota() -> Error {
    Error::Throttled("the shard's read quota for this second is used up".to_owned())
}
