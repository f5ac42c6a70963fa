//! Reads the files that have something unread, in the order of their ranks.

use std::io::ErrorKind;

use tristream_cli::binary::Binary;

use super::Files;
use crate::config::Position;
use crate::cursor::{Rank, Role};
use crate::split::Splitter;
use crate::tail::{self, Moment, Presence, Read, Reading, Take, Wait};
use crate::{metrics, notice};

/// How long newer files wait for the last record of a rotated one.
const ROTATED_WAIT_MILLIS: u64 = 3 * tail::ROTATED_QUIET_MILLIS;
/// Windows in one pass, so that a pass ends even if it yields no record.
const WINDOWS_MAX: usize = 128;

/// How a pass over the files ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    /// Every complete record has been taken.
    Done,
    /// A record was not taken.
    Full,
    /// Another pass can continue at once.
    More,
    /// Another pass can continue after a pause.
    Waiting,
}

/// Whether a file is read in its turn.
enum Turn {
    Now,
    /// It has nothing to send.
    Never,
    /// It waits, and newer files pass it.
    Later,
    /// It waits, and so do newer files.
    Held,
}

impl Files {
    /// Offers the unread records to `take`, in order.
    pub(crate) fn read(&mut self, splitter: &Splitter, moment: Moment, take: Take) -> Pass {
        if self.is_stale {
            return Pass::Waiting;
        } else if moment.is_last {
            self.report_damage(u64::MAX);
        }

        let mut from = 0;
        let mut windows = 0;
        let mut ending = Pass::Done;
        while let Some(&rank) = self.active.range(from..).next() {
            from = rank + 1;
            self.touched.insert(rank);
            match self.turn(rank, moment.now) {
                Turn::Now => self.begin_reading(rank),
                Turn::Never => {
                    self.active.remove(&rank);
                    continue;
                }
                Turn::Later => {
                    ending = Pass::Waiting;
                    continue;
                }
                Turn::Held => return Pass::Waiting,
            }

            let Some(tail) = self.tails.get_mut(&rank) else { continue };
            let just_rotated = tail.rotated.is_some_and(|at| moment.now < at + ROTATED_WAIT_MILLIS);
            let patience = &mut self.patience;
            let read = tail.read(&mut Reading { splitter, patience, moment, take });

            let nuls = std::mem::take(&mut tail.nuls);
            if nuls > 0 && self.metrics.skipped_nul_bytes.inc_by(nuls) == 0 {
                let path = tail.path.display();
                notice(format!("{path}: holes and NUL bytes between lines are skipped"));
            }
            if tail.has_waited_for_quote(moment.now) {
                let what = format!(
                    "a quote in the row at byte {} is not closed yet, so that row and all later \
                     ones wait",
                    tail.cursor.place.offset
                );
                metrics::report(&self.metrics.open_quotes, &tail.path, &what);
            }

            if matches!(read, Ok(Read::Drained | Read::Unended | Read::Skipped(_))) {
                self.active.remove(&rank);
            }
            match read {
                Ok(Read::Refused) => return Pass::Full,
                Ok(Read::Advanced) if windows == WINDOWS_MAX => return Pass::More,
                Ok(Read::Advanced) => {
                    from = rank;
                    windows += 1;
                }
                Ok(Read::Incomplete) if just_rotated => return Pass::Waiting,
                Ok(Read::Drained | Read::Incomplete) => {}
                Ok(Read::Unended) => {
                    let what = "the last line has no line ending, and is sent as it is";
                    metrics::report(&self.metrics.unended_lines, &tail.path, what);
                }
                Ok(Read::Truncated) => {
                    tail.presence = Presence::Truncated;
                    self.is_stale = true;
                    return Pass::More;
                }
                Ok(Read::Skipped(binary)) => self.skip(rank, binary),
                Err(error) => {
                    self.fail(rank, &error);
                    if error.kind() == ErrorKind::NotFound {
                        return Pass::Waiting;
                    }
                }
            }
        }
        ending
    }

    fn turn(&self, rank: Rank, now: u64) -> Turn {
        let Some(tail) = self.tails.get(&rank) else { return Turn::Never };
        let has_lines = matches!(tail.cursor.role, Role::Text | Role::Binary);
        if !has_lines || tail.cursor.needs_survey() {
            return Turn::Never;
        }

        match tail.wait {
            // The log of a rotated file goes on in a newer one.
            Wait::Content if tail.rotated.is_some() => Turn::Held,
            Wait::Content => Turn::Later,
            Wait::Original { .. } if !tail.may_grow(now) => Turn::Now,
            // Both were found at the same time. The copy must not hold back its original.
            Wait::Original { rank: original, .. } if original > rank => Turn::Later,
            Wait::Original { .. } => Turn::Held,
            Wait::Nothing => Turn::Now,
        }
    }

    /// Tells what is unusual about the beginning of a file.
    fn begin_reading(&mut self, rank: Rank) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        let is_first_read = !std::mem::replace(&mut tail.has_begun, true);
        tail.cursor.original = None;
        let wait = std::mem::replace(&mut tail.wait, Wait::Nothing);
        if matches!(wait, Wait::Original { shares_records: true, .. }) {
            let what = "it looks like a copy of a file that is still there, so it is sent whole";
            metrics::report(&self.metrics.repeated_files, &tail.path, what);
        }

        let is_outside =
            self.listing.files.get(&tail.cursor.inode).is_some_and(|it| it.log.is_some());
        if is_first_read && is_outside && tail.cursor.is_unread() && tail.cursor.unread() > 0 {
            let what = "it was rotated out of the pattern, and is read too";
            metrics::report(&self.metrics.rotated_files, &tail.path, what);
        }

        if tail.cursor.lacks_header() && tail.cursor.place.skip_no_header() {
            let what =
                "it does not begin with its header after a truncation, so no line is skipped";
            metrics::report(&self.metrics.doubtful_headers, &tail.path, what);
        }
    }

    /// Passes over a file that is not text, and notes whether lines may be lost with it.
    fn skip(&mut self, rank: Rank, binary: Binary) {
        let Some(tail) = self.tails.get_mut(&rank) else { return };
        let is_news = std::mem::replace(&mut tail.cursor.role, Role::Binary) != Role::Binary;
        let tail = &self.tails[&rank];
        let is_old = tail.cursor.stamp.modified_millis() <= self.terms.since;

        let is_archive = binary.command.is_some();
        let may_have_lines = if is_archive {
            is_news && !is_old && !self.is_made_from_known(&tail.path, tail.cursor.stamp)
        } else {
            !is_old || self.terms.position == Position::Start
        };

        let text = format!("{} is skipped: {binary}", tail.path.display());
        if is_news {
            self.metrics.skipped_files.inc();
            notice(&text);
        }
        if may_have_lines {
            self.faults.skipped.get_or_insert(text);
        }
    }
}
