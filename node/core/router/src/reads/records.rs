//! Reads a *page* of records from this node's own replica, and asks the leader for a barrier if it
//! ends at the tip.
//!
//! Invariant: unless a page is marked stale, it reaches the tip only after every record that was
//! acknowledged before the read began. The position that `Latest` resolves to is also after all of
//! those records. A replica that is behind passes the read to another one, unless it has much to
//! return.
//! Must not know what the reader does with the records.

use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, ReadFrom, RecordPosition, Shard, Timestamp};
use tristream_proto::wire;
use tristream_state::shard::{self, Page, ReadError};

use super::Local;
use super::bad_disk::here_or_there;
use super::remote_reads::{ReadSize, is_worth_forwarding};
use crate::{Error, Reads};

/// How long a read waits for a quorum to confirm the tip. After that its answer is marked stale.
const CONFIRM_TIME: Duration = Duration::from_millis(500);
/// How long a read waits for this replica to reach a confirmed tip, before another replica serves
/// it.
const CATCH_UP_TIME: Duration = Duration::from_millis(150);
/// How long a seek to the tip waits for a quorum: longer than a takeover, but shorter than a
/// forwarded attempt.
const TIP_TIME: Duration = Duration::from_millis(1_500);
/// How long a read waits for a replica that is about to open.
const OPEN_TIME: Duration = Duration::from_millis(500);
/// The limit on concurrent reads. Reads may wait for memory, and must not take all request slots
/// from puts.
pub(crate) const READS_MAX: usize = 768;

impl Reads {
    /// Returns committed records from `from` on, and whether the answer may be stale. A quorum
    /// confirms a page that ends at the tip; without a quorum the page has what this replica knows,
    /// and may be stale. The end of a sealed shard needs no confirmation, because nothing follows
    /// it. Readers treat that end as the tip until the metadata shows the shard as closed.
    #[boxed]
    pub async fn read(
        &self,
        shard: &Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<(Page, bool), Error> {
        self.read_anywhere(shard, from, ReadSize { count_max, bytes_max }, false).await
    }

    /// Reads this node's replica, or another one if this one is missing, behind or on a bad disk.
    /// If no other one responds, a replica that is behind returns what it has.
    pub(crate) async fn read_anywhere(
        &self,
        shard: &Shard,
        from: RecordPosition,
        size: ReadSize,
        is_counted: bool,
    ) -> Result<(Page, bool), Error> {
        let mut lagging_replica = None;
        if self.has_replica(shard)
            && let Ok(replica) = self.replica(shard.group).await
        {
            let hangs = self.disk_hangs(|| replica.needs_disk(from));
            let here = async {
                if is_counted {
                    self.count_read(&replica, from, size.count_max, size.bytes_max).await
                } else {
                    self.read_here(shard, from, size.count_max, size.bytes_max).await
                }
            };
            let there = || async {
                let (page, is_stale) = self.forward_read(shard, from, size, is_counted).await?;
                Ok(Local::Page(page, is_stale))
            };
            let local = here_or_there(hangs, here, there).await?;
            match local {
                Local::Page(page, is_stale) => return Ok((page, is_stale)),
                Local::Behind => lagging_replica = Some(replica),
            }
        }

        let replica =
            match (self.forward_read(shard, from, size, is_counted).await, lagging_replica) {
                (Err(Error::Unavailable(_)), Some(replica)) => replica,
                (forwarded, _) => return forwarded,
            };

        // No other replica responds, and a stale page is better than none.
        let mut page = replica.read(from, size.count_max, size.bytes_max).await?;
        let is_stale = !is_certain(&mut page);
        if is_counted {
            self.count_page(&replica, &page, true).await?;
        }
        Ok((page, is_stale))
    }

    async fn forward_read(
        &self,
        shard: &Shard,
        from: RecordPosition,
        size: ReadSize,
        is_counted: bool,
    ) -> Result<(Page, bool), Error> {
        let _reading = self.inner.reads.try_acquire().map_err(|_| ReadError::Busy)?;
        let how = wire::ReadShardRequest { is_counted, ..Default::default() };
        let read = Box::pin(self.read_there(shard, from, size, how)).await?;
        Ok((read.page, read.is_stale))
    }

    /// Reads this node's replica, and has a quorum confirm a page that ends at its tip.
    pub(crate) async fn read_here(
        &self,
        shard: &Shard,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Local, Error> {
        let _reading = self.inner.reads.try_acquire().map_err(|_| ReadError::Busy)?;
        let replica = self.replica(shard.group).await?;
        let _reader = replica.reader();

        let mut page = replica.read(from, count_max, bytes_max).await?;
        if is_certain(&mut page) {
            return Ok(Local::Page(page, false));
        }

        // The page ends at this replica's tip, and only a quorum knows whether more is committed.
        let Some(confirmed) = self.confirm(shard).await else {
            return Ok(Local::Page(page, true));
        };
        if reaches(&page, confirmed) {
            return Ok(Local::Page(page, false));
        }

        // More is committed, so give this replica a moment to apply it, and read again.
        let has_caught_up = replica.wait_applied(confirmed, CATCH_UP_TIME).await;
        page = replica.read_instead(page, from, count_max, bytes_max).await?;

        let ends_too_early = !is_certain(&mut page) && !has_caught_up && !reaches(&page, confirmed);
        if ends_too_early {
            if is_worth_forwarding(&page) {
                return Ok(Local::Behind);
            }
            // The reader gets these records, and learns that more follow.
            page.at_tip = false;
        }
        Ok(Local::Page(page, false))
    }

    /// The position at which a read of `from` begins.
    ///
    /// # Errors
    /// Fails with `Unavailable` if the result would be the tip and no quorum confirms it, because a
    /// lagging replica would return too early a position. This applies to `Latest`, and to a time
    /// after this replica's newest record. The caller may retry at any node. (A time in the future
    /// resolves to the tip, so the read may return records that arrive before that time.)
    #[boxed]
    pub async fn seek(&self, shard: &Shard, from: ReadFrom) -> Result<RecordPosition, Error> {
        let time = match from {
            ReadFrom::TrimHorizon => return Ok(RecordPosition::default()),
            ReadFrom::At(position) => return Ok(position),
            ReadFrom::Latest => None,
            ReadFrom::Time(at) => Some(at),
        };

        if self.has_replica(shard) {
            // Only the search for a time reads the disk.
            let hangs = self.disk_hangs(|| time.is_some());
            let there = || async { self.seek_there(shard, time).await.map(Some) };
            if let Some(found) = here_or_there(hangs, self.seek_here(shard, time), there).await? {
                return Ok(found);
            }
        }
        self.seek_there(shard, time).await
    }

    /// The position of the first record at or after `time`, or else the tip. `None` if this replica
    /// is too far behind.
    pub(crate) async fn seek_here(
        &self,
        shard: &Shard,
        time: Option<Timestamp>,
    ) -> Result<Option<RecordPosition>, Error> {
        let until = Instant::now() + self.router.with_round_trips(CONFIRM_TIME);
        let Some(from) = time.map(ReadFrom::Time) else {
            // This replica need not have applied the confirmed index yet, because later reads wait
            // for it.
            let confirmed = self
                .confirmed_tip(shard, Instant::now() + self.router.with_round_trips(TIP_TIME))
                .await?;
            return Ok(Some(RecordPosition { index: confirmed.saturating_add(1), position: 0 }));
        };

        let replica = self.replica(shard.group).await?;
        // Read the applied index first, because the search may miss entries that are applied while
        // it runs.
        let applied = *replica.watch_applied().borrow();
        let found = replica.seek(from).await?;
        let is_before_tip = applied.is_some_and(|applied| found.index <= applied);
        if is_before_tip {
            return Ok(Some(found));
        }

        // The record may be in an entry that is committed, but not applied here yet.
        let confirmed = self.confirmed_tip(shard, until).await?;
        if !replica.wait_applied(confirmed, CATCH_UP_TIME).await {
            return Ok(None);
        }
        Ok(Some(replica.seek(from).await?))
    }

    /// Gets a barrier for a page, or `None` if that fails. It retries only if the measured
    /// round-trip time has grown enough meanwhile to lengthen the timeout by a quarter.
    async fn confirm(&self, shard: &Shard) -> Option<u64> {
        loop {
            let time = self.router.with_round_trips(CONFIRM_TIME);
            let confirmed =
                self.router.barrier(shard.group, &shard.replicas, Instant::now() + time).await;
            if let Ok(index) = confirmed {
                return Some(index);
            }

            let was_timeout_too_short = self.router.with_round_trips(CONFIRM_TIME) >= time * 5 / 4;
            if !was_timeout_too_short {
                return None;
            }
        }
    }

    async fn confirmed_tip(&self, shard: &Shard, until: Instant) -> Result<u64, Error> {
        let confirmed = self.router.barrier(shard.group, &shard.replicas, until).await;
        confirmed.map_err(|error| self.router.explained_in(shard.group, error, "read"))
    }

    /// This node's replica. Waits a moment if it is not open yet.
    pub async fn replica(&self, group: GroupId) -> Result<shard::Handle, Error> {
        let missing = || Error::Unavailable(format!("group {group} is not open here"));
        self.router.shards().wait_open(group, OPEN_TIME).await.ok_or_else(missing)
    }
}

/// Whether a page needs no confirmation by a quorum: it ends before this replica's tip, or at the
/// end of a sealed shard, which is then marked as the tip.
fn is_certain(page: &mut Page) -> bool {
    page.at_tip |= page.at_end;
    page.at_end || !page.at_tip
}

/// Whether a page includes the index that a quorum has confirmed, so that it lacks no acknowledged
/// record.
fn reaches(page: &Page, confirmed: u64) -> bool {
    confirmed < page.next.index
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tristream_proto::domain::{PartitionKey, StoredRecord};

    use super::*;

    #[test]
    fn a_page_at_the_tip_is_whole_only_when_the_confirmed_index_is_in_it() {
        let page = |records: usize, next: u64| Page {
            records: vec![
                StoredRecord {
                    sequence_number: "49674026002850188218576229259473476449429298564223254594"
                        .parse()
                        .expect("an AWS sequence number"),
                    arrival: Timestamp(1),
                    partition_key: PartitionKey::new("k").expect("a legal key"),
                    data: Bytes::new(),
                };
                records
            ],
            next: RecordPosition { index: next, position: 0 },
            at_tip: true,
            ..Page::default()
        };
        assert!(reaches(&page(0, 8), 7));
        assert!(reaches(&page(2, 8), 7));
        assert!(!reaches(&page(0, 8), 8));
        assert!(!reaches(&page(2, 8), 8));
        assert!(!reaches(&page(0, 0), 0));
    }

    #[test]
    fn the_end_of_a_sealed_shard_needs_no_quorum_and_is_a_tip() {
        let certain = |at_tip, at_end| {
            let mut page = Page { at_tip, at_end, ..Page::default() };
            (is_certain(&mut page), page.at_tip)
        };
        assert_eq!(certain(true, false), (false, true), "others may know more");
        assert_eq!(certain(false, false), (true, false));
        assert_eq!(certain(true, true), (true, true));
        assert_eq!(certain(false, true), (true, true));
    }
}
