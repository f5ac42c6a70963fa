//! Decides when the last line of a file is taken although it has no line ending.
//!
//! Invariant: unless the user has set a wait, no line is taken while its file has a visible writer.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::{BLOCK_BYTES, Tail};
use crate::writers::{self, Writers};

/// A last record without an end is sent when its file has no writer and has not grown for this
/// time.
pub(crate) const QUIET_MILLIS: u64 = 5_000;
/// The same for a file that was rotated.
pub(crate) const ROTATED_QUIET_MILLIS: u64 = 1_000;
/// The same for an unfinished line in a file that seems to have a writer which is not visible.
const UNSEEN_QUIET_MILLIS: u64 = 300_000;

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
        let is_open = |it: &PathBuf| writers::writes(it, self.cursor.identity);
        if !self.is_closed && !self.writer.as_ref().is_some_and(is_open) {
            match self.file().ok().and_then(|file| writers.find(&file, &self.path, now)) {
                None => self.is_closed = true,
                writer => self.writer = writer,
            }
        }
        !self.is_closed
    }

    pub(super) fn is_quiet(&self, (now, is_last): (u64, bool)) -> bool {
        let quiet = if self.rotated.is_some() { ROTATED_QUIET_MILLIS } else { QUIET_MILLIS };
        is_last || now.saturating_sub(self.changed) >= quiet
    }

    /// Whether nobody is expected to continue the last line.
    pub(super) fn is_finished(&mut self, patience: &mut Patience, time: (u64, bool)) -> bool {
        let (now, is_last) = time;
        let quiet = now.saturating_sub(self.changed);
        if let Some(wait) = patience.wait {
            return quiet >= wait;
        }
        if !self.is_quiet(time) || self.has_writer(&mut patience.writers, now) {
            return false;
        }

        let writer_has_closed = self.writer.is_some();
        let may_have_unseen_writer = if is_last {
            let file = self.file().and_then(|file| file.metadata());
            file.is_ok_and(|file| file.uid() != patience.user)
        } else {
            self.cursor.length.is_multiple_of(BLOCK_BYTES)
                || (self.cursor.has_grown && self.rotated.is_none())
        };
        writer_has_closed || !may_have_unseen_writer || quiet >= UNSEEN_QUIET_MILLIS
    }
}
