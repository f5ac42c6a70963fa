//! Decides which waiting log lines are dropped, and which are written next.
//!
//! Invariant: only the oldest lines are dropped, so a notice with their number stands exactly where
//! they are missing. Does no I/O.

use std::collections::VecDeque;

/// What an entry costs besides its text, so that a limit in bytes also bounds the number of
/// entries.
const ENTRY_BYTES: usize = 64;
/// A pipe does not mix a write of at most this size with the writes of other processes.
const BATCH_BYTES_MAX: usize = 4_096;

/// The entries that wait. An entry is usually one line.
pub(super) struct Backlog {
    entries: VecDeque<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    /// The dropped lines that no notice has reported yet.
    unreported: u64,
    /// Whether the last batch ended within a line.
    is_within_line: bool,
}

/// The text of one write.
pub(super) struct Batch {
    pub(super) text: Vec<u8>,
    lines: u64,
    /// The number in its notice.
    reported: u64,
}

impl Backlog {
    pub(super) const fn new() -> Backlog {
        let entries = VecDeque::new();
        Backlog { entries, bytes: 0, dropped: 0, unreported: 0, is_within_line: false }
    }

    /// The number of all lines that were dropped.
    pub(super) fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(super) fn push(&mut self, entry: Vec<u8>) {
        self.bytes += entry.len() + ENTRY_BYTES;
        self.entries.push_back(entry);
    }

    /// Drops the oldest entries until the rest fits into `bytes_max`. The newest one always stays.
    pub(super) fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.entries.len() > 1 {
            let lines = lines(&self.pop());
            self.dropped += lines;
            self.unreported += lines;
        }
    }

    /// The oldest entries, after a notice if lines are missing before them.
    pub(super) fn take(&mut self) -> Option<Batch> {
        self.entries.front()?;
        let reported = std::mem::take(&mut self.unreported);
        let mut batch = Batch { text: Vec::new(), lines: 0, reported };
        if reported > 0 {
            let notice = format!(
                "{}{}: dropped {reported} log lines here, because the output was blocked or failed\n",
                if self.is_within_line { "\n" } else { "" },
                crate::NAME
            );
            batch.text = notice.into_bytes();
        }
        while let Some(next) = self.entries.front()
            && (batch.lines == 0 || batch.text.len() + next.len() <= BATCH_BYTES_MAX)
        {
            let entry = self.pop();
            batch.lines += lines(&entry);
            batch.text.extend(entry);
        }
        self.is_within_line = !batch.text.ends_with(b"\n");
        Some(batch)
    }

    /// Counts a batch that could not be written. The next one reports it.
    pub(super) fn lose(&mut self, batch: &Batch) {
        self.dropped += batch.lines;
        self.unreported += batch.lines + batch.reported;
    }

    fn pop(&mut self) -> Vec<u8> {
        let entry = self.entries.pop_front();
        entry.inspect(|entry| self.bytes -= entry.len() + ENTRY_BYTES).unwrap_or_default()
    }
}

/// A part of a line counts as one.
fn lines(entry: &[u8]) -> u64 {
    entry.iter().filter(|byte| **byte == b'\n').count().max(1) as u64
}
