//! Decides when the last line of a file is taken although it has no line ending.
//!
//! Invariant: unless the user has set a wait, no line is taken while its file has a visible writer.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::Tail;
use crate::writers::{self, Writers};

/// A last record without an end is sent when its file has no writer and has not grown for this
/// time.
pub(crate) const QUIET_MILLIS: u64 = 5_000;
/// The same for a file that was rotated.
pub(crate) const ROTATED_QUIET_MILLIS: u64 = 1_000;
/// The same for an unfinished line in a file that seems to have a writer which is not visible.
const UNSEEN_QUIET_MILLIS: u64 = 300_000;
/// Buffered writers flush multiples of this size.
const BLOCK_BYTES: u64 = 4096;

/// When a pass over the files takes place.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) now: u64,
    /// The run ends after a pass that is done.
    pub(crate) is_last: bool,
}

/// What is known of the writer of a file, and of its last line.
#[derive(Default)]
pub(super) struct Writing {
    pub(super) rest: Rest,
    /// A row of CSV that has a line ending within an open quote.
    pub(super) open_quote: Option<OpenQuote>,
    /// The descriptor of the last writer that was seen.
    writer: Option<PathBuf>,
    /// A search since the last change found no writer.
    is_closed: bool,
}

#[derive(Clone, Copy)]
pub(super) struct OpenQuote {
    pub(super) offset: u64,
    /// Since when the row has waited. `None` once that has been reported.
    pub(super) since: Option<u64>,
}

/// What is left to read of a file.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Rest {
    #[default]
    Unknown,
    /// None of it can be taken before its last line is finished.
    Unfinished,
}

impl Writing {
    /// The file has changed.
    pub(super) fn reopen(&mut self) {
        self.rest = Rest::Unknown;
        self.is_closed = false;
    }
}

pub(crate) struct Patience {
    /// The user's setting in milliseconds, which replaces all other rules.
    pub(crate) wait: Option<u64>,
    pub(crate) writers: Writers,
    /// The agent's user. The processes of others may be invisible.
    pub(crate) user: u32,
}

impl Patience {
    pub(crate) fn new(wait: Option<u64>) -> Patience {
        Patience { wait, writers: Writers::new(), user: rustix::process::geteuid().as_raw() }
    }
}

impl Tail {
    /// Whether a visible process has the file open for writing.
    pub(crate) fn has_writer(&mut self, writers: &mut Writers, now: u64) -> bool {
        let is_open = |it: &PathBuf| writers::writes(it, self.cursor.inode);
        if !self.writing.is_closed && !self.writing.writer.as_ref().is_some_and(is_open) {
            match self.file().ok().and_then(|file| writers.find(&file, &self.path, now)) {
                None => self.writing.is_closed = true,
                writer => self.writing.writer = writer,
            }
        }
        !self.writing.is_closed
    }

    /// Whether it is time to say that an open quote holds back the file. That is so once for a row.
    pub(crate) fn has_waited_for_quote(&mut self, now: u64) -> bool {
        let offset = self.cursor.place.offset;
        let quote = self.writing.open_quote.as_mut().filter(|quote| quote.offset == offset);
        quote.and_then(|it| it.since.take_if(|since| now >= *since + QUIET_MILLIS)).is_some()
    }

    pub(super) fn is_quiet(&self, Moment { now, is_last }: Moment) -> bool {
        let quiet = if self.rotated.is_some() { ROTATED_QUIET_MILLIS } else { QUIET_MILLIS };
        is_last || now.saturating_sub(self.changed) >= quiet
    }

    /// Whether nobody is expected to continue the last line.
    pub(super) fn is_finished(&mut self, patience: &mut Patience, moment: Moment) -> bool {
        let Moment { now, is_last } = moment;
        let quiet = now.saturating_sub(self.changed);
        if let Some(wait) = patience.wait {
            return quiet >= wait;
        }
        if !self.is_quiet(moment) || self.has_writer(&mut patience.writers, now) {
            return false;
        }

        let writer_has_closed = self.writing.writer.is_some();
        let may_have_unseen_writer = if is_last {
            let file = self.file().and_then(|file| file.metadata());
            file.is_ok_and(|file| file.uid() != patience.user)
        } else {
            self.cursor.seen.length().is_multiple_of(BLOCK_BYTES)
                || (self.cursor.has_grown && self.rotated.is_none())
        };
        writer_has_closed || !may_have_unseen_writer || quiet >= UNSEEN_QUIET_MILLIS
    }
}
