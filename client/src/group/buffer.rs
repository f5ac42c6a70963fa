//! The records of a shard that have been read but not yet handed out, and the rule that divides
//! them into batches.
//!
//! Pure: time is an argument. Invariant: the size limits apply only when a batch is fixed, that is,
//! when its bounds are chosen and stored. A batch that another member fixed keeps its bounds. Must
//! not know where records come from.

use std::collections::VecDeque;

use tokio::time::Instant;
use tristream_proto::domain::{SequenceNumber, StoredRecord, Timestamp};

use super::GroupOptions;
use crate::subscription::Event;

#[derive(Default)]
pub(super) struct Buffer {
    /// The records, each with the time at which it was read.
    records: VecDeque<(StoredRecord, Instant)>,
    bytes: usize,
    /// Every record whose sequence number has a lower `counter` than this has been read, or has
    /// expired.
    read_to: u64,
    /// Whether the shard has no more records.
    pub(super) is_at_end: bool,
}

impl Buffer {
    pub(super) fn add(&mut self, event: Event, now: Instant) {
        let after_last = event.records.last().map(|record| record.sequence_number.counter + 1);
        let next = event.next.map(|next| next.counter).max(after_last);
        self.read_to = self.read_to.max(next.unwrap_or(0));
        self.is_at_end |= event.end.is_some();
        self.bytes += event.records.iter().map(size).sum::<usize>();
        self.records.extend(event.records.into_iter().map(|record| (record, now)));
    }

    /// Lets the waiting records count as read at their arrival. `wall` is the time of day at `now`.
    pub(super) fn backdate(&mut self, now: Instant, wall: Timestamp) {
        for (record, read) in &mut self.records {
            *read = now.checked_sub(wall.since(record.arrival)).map_or(*read, |it| it.min(*read));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Whether every unexpired record up to and including `upto` has been read.
    pub(super) fn covers(&self, upto: SequenceNumber) -> bool {
        self.is_at_end || self.read_to > upto.counter
    }

    /// Removes the records up to and including `upto`.
    pub(super) fn take(&mut self, upto: SequenceNumber) -> Vec<StoredRecord> {
        let is_in =
            |(record, _): &(StoredRecord, _)| record.sequence_number.counter <= upto.counter;
        let count = self.records.partition_point(is_in);
        let records: Vec<_> = self.records.drain(..count).map(|(record, _)| record).collect();
        self.bytes -= records.iter().map(size).sum::<usize>();
        records
    }

    /// Whether the next batch cannot grow, because the buffer has reached a limit of a batch or the
    /// shard has ended.
    pub(super) fn is_full(&self, options: &GroupOptions) -> bool {
        self.is_at_end
            || self.records.len() >= options.batch_records_max
            || self.bytes >= options.batch_bytes_max
    }

    /// The time at which the oldest record has waited for `batch_window`, or `None` if the buffer
    /// is empty.
    pub(super) fn due_at(&self, options: &GroupOptions) -> Option<Instant> {
        self.records.front().map(|(_, read)| *read + options.batch_window)
    }

    /// The last sequence number and the record count of the next batch, if it is full or its window
    /// has passed.
    pub(super) fn next_batch(
        &self,
        options: &GroupOptions,
        now: Instant,
    ) -> Option<(SequenceNumber, u32)> {
        if self.due_at(options)? > now && !self.is_full(options) {
            return None;
        }
        let mut bytes = 0;
        let records = self.records.iter().map(|(record, _)| record).zip(1..=u32::MAX);
        let fitting = records.take(options.batch_records_max).take_while(|(record, count)| {
            bytes += size(record);
            *count == 1 || bytes <= options.batch_bytes_max
        });
        fitting.last().map(|(record, count)| (record.sequence_number, count))
    }
}

fn size(record: &StoredRecord) -> usize {
    record.partition_key.as_str().len() + record.data.len()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tristream_proto::domain::{PartitionKey, ShardId};

    use super::*;

    fn number(counter: u64) -> SequenceNumber {
        SequenceNumber { counter, ..SequenceNumber::start_of(ShardId::from(0), 1_790_000_000) }
    }

    /// An event with records of ten bytes.
    fn event(counters: &[u64], next: u64) -> Event {
        let record = |&counter: &u64| StoredRecord {
            sequence_number: number(counter),
            arrival: Timestamp(1),
            partition_key: PartitionKey::new("k").expect("a key"),
            data: "123456789".into(),
        };
        Event {
            shard: ShardId::from(0),
            records: counters.iter().map(record).collect(),
            millis_behind: 0,
            stale: false,
            next: Some(number(next)),
            end: None,
            time: Default::default(),
        }
    }

    #[test]
    fn a_batch_closes_at_its_count_its_bytes_its_window_or_the_end_of_the_shard() {
        let now = Instant::now();
        let window = Duration::from_secs(5);
        let options = |batch_records_max, batch_bytes_max| GroupOptions {
            batch_records_max,
            batch_bytes_max,
            batch_window: window,
            ..GroupOptions::default()
        };
        let mut buffer = Buffer::default();
        assert_eq!(buffer.next_batch(&options(1, 1), now), None);
        buffer.add(event(&[1, 2, 5], 6), now);
        assert_eq!(buffer.next_batch(&options(2, 100), now), Some((number(2), 2)));
        assert_eq!(buffer.next_batch(&options(9, 29), now), Some((number(2), 2)));
        assert_eq!(buffer.next_batch(&options(9, 1), now), Some((number(1), 1)), "one always fits");
        assert_eq!(buffer.next_batch(&options(9, 100), now), None);
        assert_eq!(buffer.next_batch(&options(9, 100), now + window), Some((number(5), 3)));
        assert_eq!(buffer.take(number(2)).len(), 2);
        assert_eq!(buffer.next_batch(&options(9, 20), now), None, "taken bytes do not count");
        buffer.is_at_end = true;
        assert_eq!(buffer.next_batch(&options(9, 100), now), Some((number(5), 1)));
    }

    #[test]
    fn a_fixed_batch_is_complete_once_the_reader_has_passed_it_even_if_its_records_expired() {
        let mut buffer = Buffer::default();
        buffer.add(event(&[3], 4), Instant::now());
        assert!(buffer.covers(number(3)));
        assert!(!buffer.covers(number(4)));
        let mut buffer = Buffer::default();
        buffer.add(event(&[9], 10), Instant::now());
        assert!(buffer.covers(number(4)));
        assert_eq!(buffer.take(number(4)), []);
    }
}
