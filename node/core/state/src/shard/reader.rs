//! Reads the applied part of a shard's log: pages of records, and the positions where reads begin.
//!
//! Invariant: a page contains only applied records between the shard's opening and its seal that
//! are not trimmed, in order, and its `next` directly follows the last one. A page ends before a
//! batch whose encryption key is missing. Positions come from clients, so they may have any value.
//! Must not know who leads.

use std::io;

use tristream_log::{Entry, EntryKind};
use tristream_proto::domain::{
    Batch, Record, RecordPosition, SequenceNumber, StoredRecord, Timestamp,
};

use super::command::{self, Outline};
use super::keys::ShardKeys;
use super::{Page, ReadError};

/// Bytes of log that are read at a time. Reads grow beyond the first limit only gradually.
const FIRST_READ_BYTES_MAX: usize = 256 << 10;
const READ_BYTES_MAX: usize = 4 << 20;
/// What the log may store for a record besides its key and data.
const RECORD_OVERHEAD_BYTES: usize = 128;
/// How many reads of the log one page may take, so that entries without records cannot delay a
/// reader forever.
const READS_PER_PAGE_MAX: usize = 64;
/// Bytes of log that are read to find the first append after an index: one entry, sometimes a few.
const PROBE_BYTES: usize = 4 << 10;

/// The applied part of a group's log.
pub(super) trait Entries: Sync {
    /// Reads about `bytes_max` bytes of applied entries from `from` on, and at least one entry if
    /// any exists.
    fn read(
        &self,
        from: u64,
        bytes_max: usize,
    ) -> impl Future<Output = io::Result<Vec<Entry>>> + Send;

    /// The first entry whose timestamp is not before `time`, or an entry without a timestamp
    /// directly before it; `None` when all timestamps are before `time`.
    fn find(&self, time: Timestamp) -> impl Future<Output = io::Result<Option<u64>>> + Send;
}

/// The part of a log that holds the shard's records, according to the applied entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// The shard's starting sequence number. Its records' numbers differ from it only in counter
    /// and second.
    pub(super) first: SequenceNumber,
    /// The entry that opened the shard; appends before it stored nothing. `None`: the shard is not
    /// open.
    pub(super) begin: Option<u64>,
    /// The first entry that is not trimmed. A read from an earlier position skips ahead to this
    /// entry.
    pub(super) kept_from: u64,
    /// The newest applied entry.
    pub(super) applied: Option<u64>,
    /// The entry that sealed the shard; appends after it stored nothing.
    pub(super) seal: Option<u64>,
}

impl Extent {
    /// Index after the last entry that may be read.
    pub(super) fn end(&self) -> u64 {
        let applied = self.applied.map_or(0, |applied| applied + 1);
        applied.min(self.seal.unwrap_or(u64::MAX))
    }

    /// The arrival time of the records that an entry stored; `None` if it stored none.
    fn stored(&self, entry: &Entry) -> Result<Option<Timestamp>, ReadError> {
        if entry.kind != EntryKind::Command {
            return Ok(None);
        }
        match command::outline(&entry.payload).map_err(|e| damaged(entry, e))? {
            Outline::Append { arrival, .. } => {
                let was_open = self.begin.is_some_and(|begin| entry.id.index >= begin);
                Ok(was_open.then_some(arrival))
            }
            Outline::Seal { .. }
            | Outline::Inherit
            | Outline::Trim { .. }
            | Outline::Fence { .. }
            | Outline::Archived(_)
            | Outline::Claim(_) => Ok(None),
        }
    }
}

/// Records of `extent` from `from` on: at most `count_max` and about `bytes_max` bytes of data and
/// keys, but at least one record if any exists.
pub(super) async fn page(
    log: &impl Entries,
    keys: &ShardKeys,
    extent: &Extent,
    from: RecordPosition,
    count_max: usize,
    bytes_max: usize,
) -> Result<Page, ReadError> {
    // A read from before the trim point skips ahead to the first entry that is kept.
    let start = from.max(RecordPosition { index: extent.kept_from, position: 0 });
    let end = extent.end();
    let page = Page { next: start, ..Page::default() };
    let mut builder =
        PageBuilder { extent, page, bytes: 0, count_max: count_max.max(1), bytes_max };

    // The size of the records is not known yet, so the first read expects the smallest.
    let least_bytes = count_max.saturating_mul(RECORD_OVERHEAD_BYTES);
    let mut read_bytes = least_bytes.clamp(PROBE_BYTES, FIRST_READ_BYTES_MAX);
    'reads: for _ in 0..READS_PER_PAGE_MAX {
        let begin = builder.page.next.index;
        if begin >= end {
            break;
        }

        let has_advanced = builder.page.next > start;
        let entries = match read_from(log, begin, read_bytes).await {
            // Return the page so far. The next read begins here, and waits for the archive or
            // reports its error.
            Err(ReadError::Unavailable(_)) if has_advanced => break,
            entries => entries?,
        };

        for entry in entries {
            // The log may have grown, and the shard been sealed, since the extent was looked up.
            if entry.id.index >= end {
                break;
            }
            let has_room = builder.take(&entry, keys).await?;
            if !has_room {
                break 'reads;
            }
        }

        // Read what the page still lacks. That is only an estimate, so the size grows gradually.
        let grown_bytes = (read_bytes * 4).clamp(FIRST_READ_BYTES_MAX, READ_BYTES_MAX);
        read_bytes = builder.missing_bytes().clamp(PROBE_BYTES, grown_bytes);
    }

    let mut page = builder.page;
    page.at_tip = page.next.index >= end;
    page.at_end = extent.seal.is_some_and(|seal| page.next.index >= seal);
    Ok(page)
}

/// Finds the first record that arrived at or after `time`, or the tip if there is none.
///
/// The log finds it by the timestamps of its entries, which never decrease across the entries that
/// stored records. Appends from before the shard was opened stored nothing and may have later
/// timestamps, so the search then skips forward to the first matching record.
pub(super) async fn seek_time(
    log: &impl Entries,
    extent: &Extent,
    time: Timestamp,
) -> Result<RecordPosition, ReadError> {
    let end = extent.end();
    let found = log.find(time).await;
    let found = found.map_err(|e| unreadable(e, format!("looking for {}", time.0)))?;

    let mut index = found.map_or(end, |index| index.clamp(extent.kept_from.min(end), end));
    while let Some((append, arrival)) = first_append(log, extent, index, end).await? {
        if arrival >= time {
            return Ok(RecordPosition { index: append, position: 0 });
        }
        index = append + 1;
    }
    Ok(RecordPosition { index: end, position: 0 })
}

/// The log index and timestamp of the oldest record that was not trimmed; `None` when there is
/// none.
pub(super) async fn oldest(
    log: &impl Entries,
    extent: &Extent,
) -> Result<Option<(u64, Timestamp)>, ReadError> {
    first_append(log, extent, extent.kept_from, extent.end()).await
}

/// The timestamp of the first record at or after `from` that was not trimmed; `None` when there is
/// none. It decodes no records.
pub(super) async fn arrival_from(
    log: &impl Entries,
    extent: &Extent,
    from: RecordPosition,
) -> Result<Option<Timestamp>, ReadError> {
    let mut index = from.index.max(extent.kept_from);
    let end = extent.end();

    // A position within an entry may lie after that entry's last record.
    let is_within_entry = index == from.index && from.position > 0 && index < end;
    if is_within_entry {
        let entry = &read_from(log, index, 1).await?[0];
        if extent.stored(entry)?.is_some()
            && let Ok(Outline::Append { arrival, count }) = command::outline(&entry.payload)
            && from.position < count
        {
            return Ok(Some(arrival));
        }
        index += 1;
    }

    Ok(first_append(log, extent, index, end).await?.map(|(_, arrival)| arrival))
}

/// The last record up to the entry `upto` that was not trimmed. It decodes no records.
pub(super) async fn last_upto(
    log: &impl Entries,
    extent: &Extent,
    upto: u64,
) -> Result<Option<SequenceNumber>, ReadError> {
    for index in (extent.kept_from..extent.end().min(upto.saturating_add(1))).rev() {
        let entry = &read_from(log, index, 1).await?[0];
        if extent.stored(entry)?.is_some()
            && let Ok(Outline::Append { arrival, count }) = command::outline(&entry.payload)
        {
            let counter = RecordPosition { index, position: count - 1 }.counter();
            return Ok(Some(SequenceNumber {
                counter,
                record_second: arrival.seconds(),
                ..extent.first
            }));
        }
    }
    Ok(None)
}

/// The log index and arrival time of the first append in `from..end`.
async fn first_append(
    log: &impl Entries,
    extent: &Extent,
    mut from: u64,
    end: u64,
) -> Result<Option<(u64, Timestamp)>, ReadError> {
    while from < end {
        for entry in read_from(log, from, PROBE_BYTES).await? {
            if entry.id.index >= end {
                return Ok(None);
            }
            if let Some(arrival) = extent.stored(&entry)? {
                return Ok(Some((entry.id.index, arrival)));
            }
            from = entry.id.index + 1;
        }
    }
    Ok(None)
}

/// Reads consecutive entries from `begin` on. Fails if there are none, or if they have a gap.
async fn read_from(
    log: &impl Entries,
    begin: u64,
    bytes_max: usize,
) -> Result<Vec<Entry>, ReadError> {
    let entries = log
        .read(begin, bytes_max)
        .await
        .map_err(|e| unreadable(e, format!("reading entries from {begin}")))?;

    let are_consecutive = (begin..).zip(&entries).all(|(index, entry)| entry.id.index == index);
    if entries.is_empty() || !are_consecutive {
        return Err(ReadError::Damaged(format!("entries from {begin} are missing")));
    }
    Ok(entries)
}

/// Converts an I/O error to the [`ReadError`] that it wraps, or otherwise to `Damaged`.
pub(super) fn unreadable(error: io::Error, doing: String) -> ReadError {
    error.downcast().unwrap_or_else(|error| ReadError::Damaged(format!("{doing}: {error}")))
}

fn damaged(entry: &Entry, error: impl std::fmt::Display) -> ReadError {
    ReadError::Damaged(format!("entry {}: {error}", entry.id.index))
}

/// Decrypts an entry. A failure is not reported as damage, because the log has verified the entry's
/// checksum.
async fn decrypt(entry: &Entry, epoch: u32, keys: &ShardKeys) -> Result<Batch, ReadError> {
    let key = keys.load(epoch).await?;
    command::decrypt(&entry.payload, &key, keys.shard).ok_or_else(|| {
        let index = entry.id.index;
        ReadError::Unavailable(format!("entry {index} does not decrypt with data key {epoch}"))
    })
}

/// A page under construction.
struct PageBuilder<'a> {
    extent: &'a Extent,
    page: Page,
    bytes: usize,
    count_max: usize,
    bytes_max: usize,
}

impl PageBuilder<'_> {
    /// Adds the records of the entry at `next`, as many as fit. Returns `false` when the page is
    /// full.
    async fn take(&mut self, entry: &Entry, keys: &ShardKeys) -> Result<bool, ReadError> {
        let begin = self.page.next;
        assert_eq!(begin.index, entry.id.index, "entries come without holes");

        let has_records = self.extent.stored(entry)?.is_some();
        if has_records {
            let epoch = command::key_epoch(&entry.payload).map_err(|e| damaged(entry, e))?;
            let batch = match epoch {
                None => command::batch(&entry.payload).map_err(|e| damaged(entry, e))?,
                // Do not load a key and decrypt for a page that is already full.
                Some(_) if self.page.records.len() >= self.count_max => return Ok(false),
                Some(epoch) => match decrypt(entry, epoch, keys).await {
                    // Return the page so far. The next read begins here, and reports the error.
                    Err(_) if !self.page.records.is_empty() => return Ok(false),
                    batch => batch?,
                },
            };

            for (position, record) in (0u32..).zip(batch.records).skip(begin.position as usize) {
                self.page.next.position = position;
                if self.is_full_for(&record) {
                    return Ok(false);
                }

                // The flags are filled in only up to the last encrypted record.
                if epoch.is_some() {
                    self.page.encrypted.resize(self.page.records.len(), false);
                    self.page.encrypted.push(true);
                }
                self.push(record, batch.arrival);
            }
        }

        self.page.next = RecordPosition { index: entry.id.index + 1, position: 0 };
        Ok(true)
    }

    /// About how many more bytes of log fill the page, if its further records are like those so
    /// far.
    fn missing_bytes(&self) -> usize {
        let taken = self.page.records.len();
        let Some(bytes_per_record) = self.bytes.checked_div(taken) else { return usize::MAX };

        let records_by_count = self.count_max - taken;
        let records_by_bytes = self.bytes_max.saturating_sub(self.bytes) / bytes_per_record.max(1);
        let records = records_by_count.min(records_by_bytes);
        records.saturating_mul(bytes_per_record + RECORD_OVERHEAD_BYTES)
    }

    fn is_full_for(&self, record: &Record) -> bool {
        let taken = self.page.records.len();
        if taken >= self.count_max {
            return true;
        }

        // The first record fits whatever its size, or a reader could never get past it.
        taken > 0 && self.bytes + record.bytes() > self.bytes_max
    }

    /// Adds the record at `next`. The log does not store sequence numbers, so this derives the
    /// number from the position, as the state machine did.
    fn push(&mut self, record: Record, arrival: Timestamp) {
        self.bytes += record.bytes();
        self.page.records.push(StoredRecord {
            sequence_number: SequenceNumber {
                counter: self.page.next.counter(),
                record_second: arrival.seconds(),
                ..self.extent.first
            },
            arrival,
            partition_key: record.partition_key,
            data: record.data,
        });
    }
}

#[cfg(test)]
mod tests;
