//! Reads a replica from its newest record to its oldest, although a log reads only forwards.
//!
//! Invariant: every record comes once, and a step holds a megabyte or one entry at most. Must not
//! know what is looked for.

use tristream_proto::domain::{RecordPosition, StoredRecord};
use tristream_router::{Error, Replica};

/// Bounds of a step of several entries.
const STEP_BYTES_MAX: usize = 1 << 20;
const STEP_RECORDS_MAX: usize = 10_000;
const STEP_ENTRIES_MAX: u64 = 256;
/// Steps after which `take` is content with what it has.
const TAKE_STEPS_MAX: usize = 12;

pub(super) struct Backwards<'a> {
    replica: &'a Replica,
    /// Everything from here on was given out.
    end: RecordPosition,
    /// Entries of the next step.
    entries: u64,
}

impl<'a> Backwards<'a> {
    pub(super) fn from_tip(replica: &'a Replica) -> Self {
        let end = replica.summary.last_sequence_number().map(|last| last.position().next());
        Backwards { replica, end: end.unwrap_or_default(), entries: 1 }
    }

    /// Leaves out the records from `end` on.
    pub(super) fn before(self, end: RecordPosition) -> Self {
        Backwards { end: self.end.min(end), ..self }
    }

    /// Some more records, newest first, possibly none. `None` after the oldest.
    pub(super) async fn step(&mut self) -> Result<Option<Vec<StoredRecord>>, Error> {
        let after = self.end.index + u64::from(self.end.position > 0);
        if after <= self.replica.summary.0.kept_from {
            return Ok(None);
        }
        let from = RecordPosition { index: after.saturating_sub(self.entries), position: 0 };
        let (count_max, bytes_max) = match self.entries {
            1 => (usize::MAX, usize::MAX),
            _ => (STEP_RECORDS_MAX, STEP_BYTES_MAX),
        };
        let mut page = self.replica.peek(from, after - 1, count_max, bytes_max).await?;
        if !page.at_tip && self.entries > 1 {
            // These entries are larger than the newer ones were.
            self.entries = 1;
            return Ok(Some(vec![]));
        }
        if 4 * bytes(&page.records) < STEP_BYTES_MAX && 4 * page.records.len() < STEP_RECORDS_MAX {
            self.entries = (2 * self.entries).min(STEP_ENTRIES_MAX);
        }
        page.records.retain(|record| record.sequence_number.position() < self.end);
        page.records.reverse();
        self.end = from;
        Ok(Some(page.records))
    }

    /// The next `count` records; fewer if they are large or far apart.
    pub(super) async fn take(mut self, count: usize) -> Result<Vec<StoredRecord>, Error> {
        let mut records = vec![];
        for _ in 0..TAKE_STEPS_MAX {
            let Some(more) = self.step().await? else { break };
            records.extend(more);
            if records.len() >= count || bytes(&records) >= STEP_BYTES_MAX {
                break;
            }
        }
        records.truncate(count);
        Ok(records)
    }
}

fn bytes(records: &[StoredRecord]) -> usize {
    records.iter().map(|record| record.data.len()).sum()
}
