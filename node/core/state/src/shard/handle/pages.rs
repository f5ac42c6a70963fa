//! Reads pages of records within the node's memory budget for responses.
//!
//! Invariant: a page counts against the budget for as long as its first record is in memory, and
//! its cost includes the encoded response. Must not know who gets the page.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::poll;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tristream_archive::Wait;
use tristream_base::memory::{Responses, Share};
use tristream_base::tasks::{Kind, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::{GET_RECORDS_BYTES_MAX, GET_RECORDS_COUNT_MAX};
use tristream_proto::domain::{PartitionKey, RecordPosition, StoredRecord, Timestamp};

use super::Handle;
use crate::shard::machine::ShardMachine;
use crate::shard::reader::{self, Extent};
use crate::shard::{Page, ReadError};

/// How long a read waits for a disk read permit (the node limits concurrent disk reads) and for
/// room in the memory budget.
const ROOM_WAIT: Duration = Duration::from_secs(10);
/// A read that takes longer than this, for example because a damaged entry is being repaired,
/// releases its turn and its disk read permit, and continues without them.
const DISK_TURN: Duration = Duration::from_secs(1);
/// A page within either bound needs no turn, because waiting a whole round for so little would
/// starve its reader.
const SMALL_BYTES_MAX: usize = 256 << 10;
const SMALL_RECORDS_MAX: usize = 256;
/// The memory that a record takes besides its key and data, in the page and in the encoded
/// response.
const RECORD_COST_BYTES: usize = 512;
/// The records of a page smaller than this are copied if they were read from the disk or decrypted,
/// so that they do not keep the buffers of whole entries in memory.
const COPY_BYTES_MAX: usize = 4 << 20;

/// The bounds of a page.
#[derive(Clone, Copy)]
pub struct Size {
    /// The maximum number of records.
    pub count_max: usize,
    /// The approximate maximum number of bytes.
    pub bytes_max: usize,
    /// Whether the page may be smaller while memory is short, or other readers wait for their
    /// turns.
    pub may_shrink: bool,
}

impl Size {
    /// Returns the page's current limits on records and on bytes, and the memory to reserve for it.
    fn within(self, budget: &Responses) -> (usize, usize, usize) {
        let Size { count_max, bytes_max, may_shrink } = self;
        let bytes = if may_shrink { budget.page_bytes(bytes_max) } else { bytes_max };
        let count =
            if bytes < bytes_max { count_max.min(bytes / RECORD_COST_BYTES) } else { count_max };
        (count, bytes, cost(0, budget.page_bytes(bytes)))
    }
}

/// The memory of a page and of its encoding in Base64.
fn cost(records: usize, bytes: usize) -> usize {
    records * RECORD_COST_BYTES + bytes * 7 / 3
}

impl Handle {
    /// Committed records from `from` on, as far as this replica knows them: at most `count_max`
    /// records and about `bytes_max` bytes, and fewer while memory is short. The first record is
    /// returned even if it exceeds the limit.
    ///
    /// # Errors
    /// `Busy` if the budget for responses has no room in time.
    #[boxed]
    pub async fn read(
        &self,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        self.read_instead(Page::default(), from, count_max, bytes_max).await
    }

    /// Like [`Handle::read`], in place of a `shorter` page from the same position, which the
    /// metrics have counted.
    #[boxed]
    pub async fn read_instead(
        &self,
        shorter: Page,
        from: RecordPosition,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        let counted = shorter.records.len();
        // A page must not be kept while another one waits for memory.
        drop(shorter);
        // No page is larger than one GetRecords response may be.
        let count_max = count_max.min(GET_RECORDS_COUNT_MAX);
        let bytes_max = bytes_max.min(GET_RECORDS_BYTES_MAX);
        let mut page =
            self.page(from, u64::MAX, Size { count_max, bytes_max, may_shrink: true }).await?;
        page.newest_arrival = self.inner.group.inspect(ShardMachine::newest_arrival);
        let new = page.records.get(counted..).unwrap_or_default();
        self.inner
            .metrics
            .observe_read(new.len(), new.iter().map(|record| record.data.len()).sum());
        Ok(page)
    }

    /// Like [`Handle::read`], but reads no further than the entry `last`. It is for inspecting a
    /// shard, so it counts in no metric, and waits for memory instead of returning a smaller page.
    #[boxed]
    pub async fn peek(
        &self,
        from: RecordPosition,
        last: u64,
        count_max: usize,
        bytes_max: usize,
    ) -> Result<Page, ReadError> {
        self.page(from, last, Size { count_max, bytes_max, may_shrink: false }).await
    }

    /// Whether a read from `from` would find a record. It needs neither memory nor the disk.
    pub fn has_records_from(&self, from: RecordPosition) -> bool {
        let last = self.last_sequence_number().map(|last| last.position());
        last.is_some_and(|last| last >= from && last.index >= self.kept_from())
    }

    /// Whether a read from `from` begins on this node's disk, and not in memory or in the archive.
    pub fn needs_disk(&self, from: RecordPosition) -> bool {
        let extent = self.extent();
        let first = from.index.max(extent.kept_from);
        let is_in_log = first < extent.end() && self.archive_of(first).is_none();
        is_in_log && !self.inner.group.is_in_memory(first)
    }

    /// The arrival time of the first retained record at or after `from`. It usually reads two
    /// entries at most.
    #[boxed]
    pub async fn arrival_from(&self, from: RecordPosition) -> Result<Option<Timestamp>, ReadError> {
        let log = &self.tiers();
        let from = self.resumed(from).await;
        let look = |extent: Extent| async move { reader::arrival_from(log, &extent, from).await };
        self.within_horizon(look).await
    }

    /// The first entry that has not expired.
    pub fn kept_from(&self) -> u64 {
        self.extent().kept_from
    }

    async fn page(&self, from: RecordPosition, last: u64, size: Size) -> Result<Page, ReadError> {
        let extent = self.extent();
        let first = from.index.max(extent.kept_from);
        if first >= extent.end() {
            return reader::page(&self.tiers(), &self.inner.keys, &extent, from, 1, 0).await;
        }
        let handle = self.clone();
        unattended(&self.inner.tasks, async move { handle.fill(from, last, size).await }).await?
    }

    /// Fetches the first block from the archive in advance, so that the read holds neither a disk
    /// read permit nor reserved memory while it waits for the archive.
    #[boxed]
    async fn fetch_first_block(&self, from: RecordPosition, wait: Wait) -> Result<(), ReadError> {
        self.within_horizon(|extent: Extent| async move {
            let first = from.index.max(extent.kept_from);
            let Some(archive) = self.archive_of(first) else { return Ok(()) };
            let read = self.read_archived(archive, first, 1, wait).await;
            read.map(drop)
                .map_err(|error| reader::unreadable(error, format!("reading entry {first}")))
        })
        .await
    }

    /// Whether a page from the disk is large enough to wait for a turn. This loads its key, so that
    /// no turn waits for a KMS.
    async fn needs_turn(&self, from: RecordPosition, size: Size) -> bool {
        let group = &self.inner.group;
        let is_large = size.count_max > SMALL_RECORDS_MAX
            && size.bytes_max > SMALL_BYTES_MAX
            && group.bytes_from(from.index) > SMALL_BYTES_MAX as u64;
        if !is_large || !size.may_shrink {
            return false;
        }
        let epoch = group.inspect(|machine| {
            machine.key_use().used.iter().find(|(_, last)| **last >= from.index).map(|it| *it.0)
        });
        match epoch {
            Some(epoch) => self.inner.keys.load(epoch).await.is_ok(),
            None => true,
        }
    }

    async fn fill(
        &self,
        mut from: RecordPosition,
        last: u64,
        size: Size,
    ) -> Result<Page, ReadError> {
        let group = &self.inner.group;
        let budget = &self.inner.responses;
        let archive = self.archive_of(from.index.max(self.kept_from()));
        let is_archived = archive.is_some();
        if is_archived {
            from = self.resumed(from).await;
            self.fetch_first_block(
                from,
                if size.may_shrink { Wait::AndPrefetch } else { Wait::Yes },
            )
            .await?;
        }

        // If a page turns out larger than its reservation, the next round reserves this much.
        let mut needed = 0;
        let is_on_disk = || !group.is_in_memory(from.index.max(self.kept_from()));
        loop {
            let is_cold = is_on_disk();
            let is_far = is_cold && !is_archived && self.needs_turn(from, size).await;

            let room = async {
                let turn = if is_far { Some(budget.backlog_turn().await) } else { None };
                let bytes_max =
                    turn.as_ref().map_or(usize::MAX, |it| it.page_bytes()).min(size.bytes_max);
                let permit = if is_cold { budget.disk_read().await } else { None };
                let (count, bytes, expected) = Size { bytes_max, ..size }.within(budget);
                ((turn, permit), count, bytes, budget.reserve(expected.max(needed)).await)
            };
            let (turn, count, bytes, mut share) =
                timeout(ROOM_WAIT, room).await.map_err(|_| ReadError::Busy)?;

            // The entry may have left memory during the wait.
            if !is_cold && is_on_disk() {
                continue;
            }

            let mut read = pin!(self.within_horizon(|extent: Extent| async move {
                let extent = Extent { applied: extent.applied.min(Some(last)), ..extent };
                reader::page(&self.tiers_for_page(), &self.inner.keys, &extent, from, count, bytes)
                    .await
            }));
            let mut page = match timeout(DISK_TURN, &mut read).await {
                Ok(page) => page?,
                Err(_) => {
                    drop(turn);
                    read.await?
                }
            };

            let bytes = page.records.iter().map(key_and_data_bytes).sum();
            needed = cost(page.records.len(), bytes);
            if !share.try_resize(needed) {
                continue;
            }

            let is_from_disk_or_decrypted = is_cold || !page.encrypted.is_empty();
            if is_archived || (is_from_disk_or_decrypted && bytes < COPY_BYTES_MAX) {
                page.records.iter_mut().for_each(detach);
            }
            if let Some(archive) = archive {
                archive.passed(self.shard().group, from.index..page.next.index);
            }
            attach(share, &mut page);
            return Ok(page);
        }
    }
}

/// Gets a page from another node within this node's budget. `read` is given the page's bounds, and
/// is called again if the page turns out larger than the budget allows. If the read `waits` for new
/// records, no memory is reserved for its first attempt.
pub(in crate::shard) async fn fetch<
    T,
    E: From<ReadError>,
    F: Future<Output = Result<(Page, T), E>>,
>(
    budget: &Responses,
    size: Size,
    waits: bool,
    read: impl Fn(usize, usize) -> F,
) -> Result<(Page, T), E> {
    let mut needed = 0;
    loop {
        let (count, bytes, expected) = size.within(budget);
        let room = budget.reserve(if waits { needed } else { expected.max(needed) });
        let mut share = timeout(ROOM_WAIT, room).await.map_err(|_| ReadError::Busy)?;
        let (mut page, rest) = read(count, bytes).await?;
        needed = cost(page.records.len(), page.records.iter().map(key_and_data_bytes).sum());
        if share.try_resize(needed) {
            attach(share, &mut page);
            return Ok((page, rest));
        }
    }
}

/// Finishes a read in a task of its own if it has to wait. The caller's future is not polled while
/// its client is stalled, so a read inside it would block the reads that are queued behind it for
/// the disk or for memory.
pub(in crate::shard) async fn unattended<T: Send + 'static>(
    tasks: &Tasks,
    read: impl Future<Output = T> + Send + 'static,
) -> Result<T, ReadError> {
    let mut read = Box::pin(read);
    if let Poll::Ready(result) = poll!(&mut read) {
        return Ok(result);
    }
    let (mut sender, result) = oneshot::channel();
    tasks.spawn(Kind::Connection, async move {
        tokio::select! {
            result = read => drop(sender.send(result)),
            () = sender.closed() => {}
        }
    });
    result.await.map_err(|_| ReadError::Unavailable("the node is stopping".to_owned()))
}

fn attach(share: Share, page: &mut Page) {
    if let Some(first) = page.records.first_mut() {
        first.data = share.attach(std::mem::take(&mut first.data));
    }
}

fn key_and_data_bytes(record: &StoredRecord) -> usize {
    record.partition_key.as_str().len() + record.data.len()
}

/// Copies a record's key and data, so that it does not keep the buffer of its whole entry in
/// memory.
fn detach(record: &mut StoredRecord) {
    record.data = Bytes::copy_from_slice(&record.data);
    if let Some(key) = PartitionKey::or_absent(record.partition_key.as_str()) {
        record.partition_key = key;
    }
}
