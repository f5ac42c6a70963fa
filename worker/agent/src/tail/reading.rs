//! Reads on from the place of a followed file, one window at a time.
//!
//! Invariant: a plain and a gzip file with the same content give the same records and places.

use std::io;

use tristream_cli::binary::Binary;

use super::holes::{data_start, written};
use super::offer::{Take, Taken, offer_all};
use super::patience::{Moment, OpenQuote, Patience, Rest};
use super::{Tail, WINDOW_BYTES_MIN};
use crate::cursor::Role;
use crate::gzip::{Member, Unpacked};
use crate::identity::{MARK_BYTES, Mark};
use crate::source::{Plain, Source};
use crate::split::{self, Encoding, Place, Splitter, Window};

const DETECT_BYTES: u64 = 4096;

/// How a read ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    /// Nothing is left.
    Drained,
    /// Nothing is left, and the last line was taken without a line ending.
    Unended,
    /// Some was read, and more may be left.
    Advanced,
    /// The last record is not complete yet.
    Incomplete,
    /// A record was not taken.
    Refused,
    /// The file no longer has the bytes that were read earlier.
    Truncated,
    /// The file has no lines, for this reason.
    Skipped(Binary),
}

/// What a read needs besides the file.
pub(crate) struct Reading<'a> {
    pub(crate) splitter: &'a Splitter,
    pub(crate) patience: &'a mut Patience,
    pub(crate) moment: Moment,
    pub(crate) take: Take<'a>,
}

impl Tail {
    /// Lets only the lines be read that begin after what was seen.
    pub(crate) fn pass_over(&mut self) -> io::Result<()> {
        if self.cursor.is_archive() {
            return self.pass_over_archive();
        }

        let mut content = self.content(Member::default())?;
        if let Ok((encoding, mark)) = self.detect(&mut *content)? {
            let place = Place::end(content.length(), encoding, mark);
            self.cursor.before = Mark::at(&mut *content, place.offset)?.before;
            self.cursor.place = place;
        }
        Ok(())
    }

    /// Offers the records of one window, up to the length that was seen.
    pub(crate) fn read(&mut self, reading: &mut Reading) -> io::Result<Read> {
        let cursor = &self.cursor;
        let length = cursor.seen.length();
        if cursor.place.offset >= length {
            self.unpacked = None;
            self.members = Vec::new();
            return Ok(Read::Drained);
        } else if !cursor.is_archive() {
            return self.read_window(&mut Plain { file: self.file()?, length }, reading);
        }

        let mut content = match self.unpacked.take() {
            Some(content) => content,
            None => {
                let damaged = cursor.damaged().to_vec();
                Box::new(Unpacked::new(self.file()?, Member::default(), length, damaged))
            }
        };
        let read = match self.read_window(&mut *content, reading) {
            Err(_) if !self.is_intact(self.file()?)? => Read::Truncated,
            read => read?,
        };
        if matches!(read, Read::Advanced | Read::Refused) {
            self.unpacked = Some(content);
        }
        Ok(read)
    }

    fn read_window(&mut self, content: &mut dyn Source, reading: &mut Reading) -> io::Result<Read> {
        let is_unfinished = self.writing.rest == Rest::Unfinished && !self.cursor.is_archive();
        if is_unfinished && !self.is_finished(reading.patience, reading.moment) {
            return Ok(Read::Incomplete);
        }
        self.writing.rest = Rest::Unknown;

        let (encoding, mark) = match self.detect(content)? {
            Ok(detected) => detected,
            Err(_) if !self.is_intact(self.file()?)? => return Ok(Read::Truncated),
            Err(why) => return Ok(Read::Skipped(why)),
        };
        self.cursor.role = Role::Text;

        let next_jump = self.cursor.jumps.first().copied();
        if let Some(jump) = next_jump.filter(|jump| jump.offset <= self.cursor.place.offset) {
            self.cursor.before = Mark::at(content, jump.to.offset)?.before;
            self.cursor.place = jump.to;
            self.cursor.jumps.remove(0);
            return Ok(Read::Advanced);
        }

        let file = self.file()?;
        let end = next_jump.map_or(content.length(), |jump| jump.offset);
        let offset = self.data_start(self.cursor.place.offset, end)?;
        let start = offset.saturating_sub(MARK_BYTES);
        let mut size = WINDOW_BYTES_MIN;
        loop {
            let window_end = end.min(offset + size);
            let bytes = content.read(start..window_end)?;
            if start + (bytes.len() as u64) < window_end || !self.is_intact(file.clone())? {
                return Ok(Read::Truncated);
            }

            let is_all = window_end == end;
            let is_ended = offset == end || bytes.ends_with(encoding.newline());
            let is_final = is_all && (next_jump.is_some() || self.is_over(is_ended, reading)?);

            let mut place = self.cursor.place;
            self.nuls += offset - place.offset;
            place.offset = offset.max(mark.min(end));

            let at = |offset: u64| (offset - start) as usize;
            let window = Window { bytes: &bytes[at(place.offset)..], encoding, is_final };
            let splitter = reading.splitter;
            let read_header = || self.header(splitter, encoding, mark).unwrap_or_default();
            let Taken { place, is_refused, nuls } =
                offer_all(splitter, window, place, &self.path, read_header, reading.take);

            self.nuls += nuls;
            self.cursor.before = Mark::after(place.offset, &bytes[..at(place.offset)]).before;
            self.cursor.place = place;

            if is_refused {
                return Ok(Read::Refused);
            } else if is_all && next_jump.is_some() {
                // Half a character of UTF-16 may be left.
                self.cursor.place.offset = end;
                return Ok(Read::Advanced);
            } else if place.offset > offset && place.is_unended() && is_final {
                return Ok(Read::Unended);
            } else if is_final || place.offset == end {
                return Ok(Read::Drained);
            } else if is_all {
                let has_line_ending = bytes[at(place.offset)..].contains(&b'\n');
                let is_in_quotes = splitter.joins_quotes() && has_line_ending;
                self.note_unfinished(!is_ended, is_in_quotes, reading.moment.now);
                return Ok(Read::Incomplete);
            } else if place.offset > offset {
                return Ok(Read::Advanced);
            }
            size *= 2;
        }
    }

    fn note_unfinished(&mut self, is_in_line: bool, is_in_quotes: bool, now: u64) {
        if is_in_line || is_in_quotes {
            self.writing.rest = Rest::Unfinished;
        }

        let offset = self.cursor.place.offset;
        if is_in_quotes && self.writing.open_quote.is_none_or(|quote| quote.offset != offset) {
            self.writing.open_quote = Some(OpenQuote { offset, since: Some(now) });
        }
    }

    /// Whether no more bytes are expected, so that the last record is complete.
    fn is_over(&mut self, is_ended: bool, reading: &mut Reading) -> io::Result<bool> {
        let moment = reading.moment;
        if self.cursor.is_archive() {
            // A member that is being written may continue the last line.
            return Ok(self.cursor.damaged().is_empty() || self.is_quiet(moment));
        }

        // A line ending within quotes ends no row.
        let may_be_unfinished = !is_ended || reading.splitter.joins_quotes();
        let is_due = if may_be_unfinished {
            self.is_finished(reading.patience, moment)
        } else {
            let has_set_wait = reading.patience.wait.is_some();
            self.is_quiet(moment) && (!has_set_wait || self.is_finished(reading.patience, moment))
        };

        // A writer may have added its last bytes and closed the file since it was observed.
        let file = self.file()?;
        let length = self.cursor.seen.length();
        Ok(is_due && written(&file, length..file.metadata()?.len())? == length)
    }

    /// The first offset from `start` on that is not in a hole.
    fn data_start(&self, start: u64, end: u64) -> io::Result<u64> {
        Ok(if self.cursor.is_archive() { start } else { data_start(&*self.file()?, start..end) })
    }

    fn detect(&self, content: &mut dyn Source) -> io::Result<split::Detected> {
        // After a hole, the data may begin at the very end of its first block.
        let start = self.data_start(0, content.length())?;
        let end = start + if start > 0 { 2 * DETECT_BYTES } else { DETECT_BYTES };
        let head = content.read(start.saturating_sub(1)..content.length().min(end))?;
        Ok(split::detect(&head, self.cursor.place.offset > 0))
    }

    /// The rows of the header. `mark` is the length of the byte-order mark.
    fn header(
        &self,
        splitter: &Splitter,
        encoding: Encoding,
        mark: u64,
    ) -> io::Result<Vec<String>> {
        if self.cursor.lacks_header() {
            return Ok(Vec::from_iter(self.cursor.header.iter().map(|it| it.trim_end().into())));
        }

        let mut content = self.content(Member::default())?;
        let start = self.data_start(mark, content.length())?;
        let bytes = content.read(start..content.length().min(start + WINDOW_BYTES_MIN))?;
        Ok(splitter.header(Window { bytes: &bytes, encoding, is_final: true }))
    }
}
