//! The ledger of `tristream put`: counts, prints and records the outcome of every line.
//!
//! Invariant: if an outcome can no longer be printed or recorded, the command sends no more
//! records, but still waits for those that it sent.

use std::time::Duration;

use indicatif::ProgressBar;
use tristream_client::Error;
use tristream_proto::domain::{Record, SequenceNumber};

use super::tally::{self, Tally};
use crate::recording::Recording;
use crate::screen;

const GATHERED_BYTES_MAX: usize = 64 << 10;

/// The number of a line, its size in bytes, and the outcome of its record.
pub(super) type Outcome = (u64, usize, Result<SequenceNumber, Error>);

pub(super) struct Ledger {
    tally: Tally,
    bar: ProgressBar,
    recording: Option<Recording>,
    /// Why the recording is incomplete.
    failed: Option<anyhow::Error>,
}

impl Ledger {
    pub(super) fn new(tally: Tally, bar: ProgressBar, recording: Option<Recording>) -> Ledger {
        Ledger { tally, bar, recording, failed: None }
    }

    /// The user pressed Ctrl-C.
    pub(super) fn interrupted(&mut self) {
        self.tally.interrupted = true;
    }

    /// Prints a message about the input.
    pub(super) fn note(&self, note: &str) {
        self.bar.suspend(|| screen::say(format!("tristream: {note}")));
    }

    /// Enters a record that may be sent after the next [`Self::flush`].
    pub(super) fn invoke(&mut self, line: u64, record: &Record) {
        let recorded = self.recording.as_mut().map(|recording| recording.invoke(line, record));
        self.keep(recorded);
    }

    /// Whether lines of the recording wait to be written.
    pub(super) fn has_unwritten(&self) -> bool {
        self.recording.as_ref().is_some_and(|recording| recording.unwritten_bytes() > 0)
    }

    /// Whether it is worth waiting for more lines before those are written.
    pub(super) fn can_gather_more(&self) -> bool {
        self.recording.as_ref().is_some_and(|it| it.unwritten_bytes() < GATHERED_BYTES_MAX)
    }

    /// Writes the recording. `false` if no more records may be sent.
    pub(super) fn flush(&mut self) -> bool {
        let written = self.recording.as_mut().map(Recording::flush);
        self.keep(written);
        self.failed.is_none()
    }

    /// Enters a line that was not sent because it makes no valid record.
    pub(super) fn unsent(&mut self, line: u64, bytes: usize, reason: String) {
        self.tell((line, bytes, Err(Error::Invalid(reason))));
    }

    /// Enters the outcome of a record that was sent.
    pub(super) fn account(&mut self, outcome: Outcome) {
        let recorded =
            self.recording.as_mut().map(|recording| recording.outcome(outcome.0, &outcome.2));
        self.keep(recorded);

        // Printing can block until the command is killed, and what it has printed must be recorded.
        if self.tally.json {
            self.flush();
        }
        self.tell(outcome);
    }

    fn keep(&mut self, recorded: Option<anyhow::Result<()>>) {
        if let Some(Err(error)) = recorded {
            self.tally.interrupted = true;
            self.failed.get_or_insert(error);
        }
    }

    fn tell(&mut self, (line, bytes, outcome): Outcome) {
        if self.tally.json {
            let told = screen::line(tally::outcome(line, &outcome).to_string());
            // The reader of the output is gone: send no more.
            self.tally.interrupted |= told.is_err();
        }
        match outcome {
            Ok(_) => self.tally.acked(bytes),
            Err(error) => {
                self.tally.failed(&error);
                self.bar.suspend(|| screen::say(tally::failure(line, &error)));
            }
        }

        if !self.bar.is_hidden() {
            self.bar.inc(bytes as u64 + 1);
            self.bar.set_message(format!("{} acknowledged", self.tally.acked));
        }
    }

    /// Prints the totals. Fails if the recording is incomplete.
    pub(super) fn close(mut self, took: Duration) -> anyhow::Result<Tally> {
        self.flush();
        self.bar.finish_and_clear();
        self.tally.print(took)?;
        match self.failed {
            None => Ok(self.tally),
            Some(error) => Err(error),
        }
    }
}
