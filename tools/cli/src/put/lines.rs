//! Reads an input as lines of bytes, and keeps at most the size of a record of each, so that a long
//! line cannot fill the memory.
//!
//! Invariant: no line is returned before the beginning of the input has shown that it is text, and
//! no line waits for the bytes after its end.

use std::io;

use bytes::{Buf, BytesMut};
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use tokio::io::{AsyncRead, AsyncReadExt};
use tristream_proto::domain::limits::RECORD_DATA_BYTES_CEILING;

use crate::binary::{self, Binary};

/// Bytes that are read at once, and by which the input is judged if no line ends in them.
const CHUNK: usize = 64 << 10;

/// How an input is divided into lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The bytes between two LF are left alone.
    Binary,
    /// A line ends with LF or CRLF.
    Text,
    /// A line also ends with CR.
    Csv,
}

pub(super) struct Lines {
    input: Box<dyn AsyncRead + Send + Unpin>,
    mode: Mode,
    at_end: bool,
    /// Whether the beginning of the input has been accepted.
    has_begun: bool,
    /// Present if the input has the byte-order mark of UTF-16.
    utf16: Option<Decoder>,
    /// What was read and is not part of a line yet.
    text: BytesMut,
    /// How many bytes of the input were read.
    read_bytes: usize,
    /// What has ended the last line.
    ending: &'static [u8],
    /// The part of the next line that was read. Kept here, so that a dropped call of `next` loses
    /// nothing.
    begun: Option<Line>,
}

/// Why there is no next line.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Binary(#[from] Binary),
}

/// A line without its ending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    bytes: Vec<u8>,
    /// Bytes that were left out because the line is too long.
    beyond: usize,
    /// The ending of the line before it, which a quoted field of CSV keeps.
    pub(super) previous_ending: &'static [u8],
}

impl From<&str> for Line {
    fn from(text: &str) -> Line {
        let mut line = Line::default();
        line.extend(text.as_bytes());
        line.ended(Mode::Binary)
    }
}

impl Line {
    /// Its length, including the bytes that were left out.
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.beyond
    }

    /// Its bytes, unless it is longer than a record may be.
    pub(super) fn complete(self) -> Option<Vec<u8>> {
        (self.beyond == 0).then_some(self.bytes)
    }

    /// Its bytes, up to the size of a record.
    pub(super) fn kept(&self) -> &[u8] {
        &self.bytes
    }

    fn extend(&mut self, more: &[u8]) {
        // One byte over: the `\r` of a line end is taken off later.
        let room = (RECORD_DATA_BYTES_CEILING + 1).saturating_sub(self.bytes.len());
        let (kept, beyond) = more.split_at(room.min(more.len()));
        self.bytes.extend_from_slice(kept);
        self.beyond += beyond.len();
    }

    fn ended(mut self, mode: Mode) -> Line {
        if mode == Mode::Text && self.beyond == 0 {
            self.bytes.pop_if(|last| *last == b'\r');
        }
        let beyond = self.bytes.len().saturating_sub(RECORD_DATA_BYTES_CEILING);
        self.bytes.truncate(RECORD_DATA_BYTES_CEILING);
        self.beyond += beyond;
        self
    }
}

impl Lines {
    pub(super) fn new(input: Box<dyn AsyncRead + Send + Unpin>, mode: Mode) -> Lines {
        Lines {
            input,
            mode,
            at_end: false,
            has_begun: mode == Mode::Binary,
            utf16: None,
            text: BytesMut::new(),
            read_bytes: 0,
            ending: b"",
            begun: None,
        }
    }

    /// The next line; the last one needs no end. A call that is dropped before it returns loses
    /// nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, Error> {
        if !self.has_begun {
            self.begin().await?;
        }

        loop {
            while self.text.is_empty() && !self.at_end {
                self.read().await?;
                self.decode()?;
            }
            if self.text.is_empty() {
                return Ok(self.begun.take().map(|line| line.ended(self.mode)));
            }

            let completes_crlf =
                self.begun.is_none() && self.ending == b"\r" && self.text[0] == b'\n';
            if completes_crlf {
                self.ending = b"\r\n";
                self.text.advance(1);
                continue;
            }

            let end = self.find_ending();
            let line = self.begun.get_or_insert_default();
            line.previous_ending = self.ending;
            line.extend(&self.text[..end.unwrap_or(self.text.len())]);
            let Some(end) = end else {
                self.text.clear();
                continue;
            };

            self.ending = if self.text[end] == b'\r' { b"\r" } else { b"\n" };
            self.text.advance(end + 1);
            return Ok(self.begun.take().map(|line| line.ended(self.mode)));
        }
    }

    fn find_ending(&self) -> Option<usize> {
        match self.mode {
            Mode::Csv => memchr::memchr2(b'\n', b'\r', &self.text),
            Mode::Binary | Mode::Text => memchr::memchr(b'\n', &self.text),
        }
    }

    /// Removes the byte-order mark, and refuses a binary input.
    async fn begin(&mut self) -> Result<(), Error> {
        // Waiting delays nobody, because no line has ended yet.
        while !self.at_end && self.text.len() < CHUNK && self.find_ending().is_none() {
            self.read().await?;
        }
        self.has_begun = true;

        if let Some((encoding, mark)) = Encoding::for_bom(&self.text) {
            self.text.advance(mark);
            if encoding != UTF_8 {
                self.utf16 = Some(encoding.new_decoder_without_bom_handling());
            }
        }
        self.decode()?;
        Ok(binary::check(&self.text)?)
    }

    async fn read(&mut self) -> io::Result<()> {
        self.text.reserve(CHUNK);
        let count = self.input.read_buf(&mut self.text).await?;
        self.read_bytes += count;
        self.at_end = count == 0;
        Ok(())
    }

    /// Converts what was just read from UTF-16.
    fn decode(&mut self) -> io::Result<()> {
        let Some(decoder) = &mut self.utf16 else { return Ok(()) };
        let room = decoder.max_utf8_buffer_length_without_replacement(self.text.len());
        let mut text = BytesMut::zeroed(room.unwrap_or_default());
        let (result, read, written) =
            decoder.decode_to_utf8_without_replacement(&self.text, &mut text, self.at_end);

        if let DecoderResult::Malformed(length, after) = result {
            let unread = self.text.len() - read;
            let at = self.read_bytes - unread - usize::from(length + after);
            let why = format!("invalid UTF-16 at byte {at}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        text.truncate(written);
        self.text = text;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn read(text: Vec<u8>) -> Vec<(usize, Option<Vec<u8>>)> {
        let mut lines = Lines::new(Box::new(io::Cursor::new(text)), Mode::Text);
        let mut out = vec![];
        while let Some(line) = lines.next().await.expect("memory can be read") {
            out.push((line.len(), line.complete()));
        }
        out
    }

    #[tokio::test]
    async fn lines_are_split_and_their_ends_taken_off() {
        let lines: Vec<_> = read(b"a\n\r\nbc\r\n\xff\r\rd\nlast".to_vec()).await;
        let lines: Vec<Vec<u8>> = lines.into_iter().filter_map(|(_, line)| line).collect();
        assert_eq!(lines, [&b"a"[..], b"", b"bc", b"\xff\r\rd", b"last"]);
        assert!(read(vec![]).await.is_empty());
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_is_counted_but_not_kept() {
        let max = RECORD_DATA_BYTES_CEILING;
        let mut text = vec![b'x'; max];
        text.extend(b"\r\n");
        text.extend(vec![b'y'; max + 1]);
        text.extend(b"\nz");
        let lines = read(text).await;
        let seen: Vec<_> = lines.iter().map(|(len, line)| (*len, line.is_some())).collect();
        assert_eq!(seen, [(max, true), (max + 1, false), (1, true)]);
    }

    /// The lines of an input that comes in pieces of this size, and why it ended.
    async fn read_in_pieces(text: &[u8], size: usize, mode: Mode) -> (Vec<String>, Option<Error>) {
        let (mut pieces, input) = tokio::io::duplex(size);
        let write = async move {
            // Fails when the lines are dropped before their end.
            let _ = pieces.write_all(text).await;
        };
        let read = async move {
            let mut lines = Lines::new(Box::new(input), mode);
            let mut out = vec![];
            loop {
                match lines.next().await {
                    Ok(Some(line)) => {
                        let bytes = line.complete().expect("short");
                        out.push(bytes.escape_ascii().to_string());
                    }
                    Ok(None) => return (out, None),
                    Err(error) => return (out, Some(error)),
                }
            }
        };
        tokio::join!(write, read).1
    }

    #[tokio::test]
    async fn a_byte_order_mark_says_how_to_read_and_is_no_part_of_a_line() {
        let text = "größe 1\r\n\n€ 😀\nਊ end";
        let expected: Vec<String> =
            text.lines().map(|line| line.as_bytes().escape_ascii().to_string()).collect();
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for input in [text.as_bytes(), marked.as_bytes(), &little, &big] {
            for size in [1, 2, 3, 7, 1000] {
                let (lines, error) = read_in_pieces(input, size, Mode::Text).await;
                assert_eq!(lines, expected, "{input:?} in pieces of {size}: {error:?}");
                assert!(error.is_none(), "{error:?}");
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_text_gives_no_line_unless_it_is_wanted() {
        let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03K\xe4J\xe2\n\x02\0";
        for size in [1, 1000] {
            let (lines, error) = read_in_pieces(gzip, size, Mode::Text).await;
            assert!(lines.is_empty(), "{lines:?}");
            assert!(matches!(error, Some(Error::Binary(_))), "{lines:?}");
        }
        let (lines, error) = read_in_pieces(gzip, 5, Mode::Binary).await;
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(error.is_none(), "{lines:?}");
        let (lines, _) = read_in_pieces(b"\xef\xbb\xbfa\r\nb\rc\r", 5, Mode::Binary).await;
        assert_eq!(lines, [r"\xef\xbb\xbfa\r", r"b\rc\r"]);
    }

    #[tokio::test]
    async fn damaged_utf16_is_an_error_that_names_the_place() {
        for damaged in [&b"a\0b"[..], b"a\0\x00\xdcb\0", b"a\0\x3d\xd8", b"a\0\x3d\xd8b\0"] {
            let input = [b"\xff\xfe", damaged].concat();
            let error = read_in_pieces(&input, 3, Mode::Text).await.1.expect("damaged");
            assert!(error.to_string().ends_with("at byte 4"), "{damaged:?}: {error}");
        }
    }

    #[tokio::test]
    async fn a_lone_carriage_return_ends_only_a_line_of_csv() {
        for size in [1, 2, 1000] {
            let input = b"a\rb\r\nc\n\r\rd\r";
            let (lines, _) = read_in_pieces(input, size, Mode::Csv).await;
            assert_eq!(lines, ["a", "b", "c", "", "", "d"]);
            let (lines, _) = read_in_pieces(input, size, Mode::Text).await;
            assert_eq!(lines, [r"a\rb", "c", r"\r\rd"]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_of_a_pipe_does_not_wait_for_the_next() {
        for (text, mode) in [("a\n", Mode::Text), ("a\r", Mode::Csv), ("a\r\n", Mode::Csv)] {
            let (mut pipe, input) = tokio::io::duplex(100);
            pipe.write_all(text.as_bytes()).await.unwrap();
            let mut lines = Lines::new(Box::new(input), mode);
            let line = tokio::time::timeout(std::time::Duration::from_secs(1), lines.next()).await;
            assert_eq!(line.unwrap().unwrap().unwrap().kept(), b"a");
        }
    }
}
