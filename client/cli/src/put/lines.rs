//! Reads an input as lines of bytes, and keeps at most the size of a record of each, so that a long
//! line cannot fill the memory.
//!
//! Invariant: no line is returned before the beginning of the input has shown that it consists of
//! lines.

use std::io;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tristream_proto::domain::limits::RECORD_DATA_BYTES_CEILING;

use super::encoding::{self, Encoding, NotLines};

/// Bytes that are read at once, and by which the encoding is told if no line ends in them.
const CHUNK: usize = 64 << 10;

pub(super) struct Lines {
    input: Box<dyn AsyncRead + Send + Unpin>,
    /// Whether the bytes between two `\n` are left alone.
    binary: bool,
    at_end: bool,
    /// `None` until enough was read to tell.
    encoding: Option<Encoding>,
    /// What was read and is not part of a line yet.
    text: BytesMut,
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
    NotLines(#[from] NotLines),
}

/// A line without its end: `\n` or, in text, `\r\n`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    bytes: Vec<u8>,
    /// Bytes that were left out because the line is too long.
    beyond: usize,
    /// Whether a `\r` was taken off its end.
    had_return: bool,
}

impl From<&str> for Line {
    fn from(text: &str) -> Line {
        let mut line = Line::default();
        line.extend(text.as_bytes());
        line.ended(true)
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

    /// The line end that was taken off.
    pub(super) fn end(&self) -> &'static [u8] {
        if self.had_return { b"\r\n" } else { b"\n" }
    }

    fn extend(&mut self, more: &[u8]) {
        // One byte over: the `\r` of a line end is taken off later.
        let room = (RECORD_DATA_BYTES_CEILING + 1).saturating_sub(self.bytes.len());
        let (kept, beyond) = more.split_at(room.min(more.len()));
        self.bytes.extend_from_slice(kept);
        self.beyond += beyond.len();
    }

    fn ended(mut self, binary: bool) -> Line {
        if !binary && self.beyond == 0 && self.bytes.last() == Some(&b'\r') {
            self.bytes.pop();
            self.had_return = true;
        }
        let beyond = self.bytes.len().saturating_sub(RECORD_DATA_BYTES_CEILING);
        self.bytes.truncate(RECORD_DATA_BYTES_CEILING);
        self.beyond += beyond;
        self
    }
}

impl Lines {
    /// The lines of an input: of text, or of `binary` data.
    pub(super) fn new(input: Box<dyn AsyncRead + Send + Unpin>, binary: bool) -> Lines {
        let encoding = binary.then_some(Encoding::Same);
        Lines { input, binary, at_end: false, encoding, text: BytesMut::new(), begun: None }
    }

    /// The next line; the last one needs no end. A call that is dropped before it returns loses
    /// nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Line>, Error> {
        loop {
            if !self.fill().await? {
                return Ok(self.begun.take().map(|line| line.ended(self.binary)));
            }
            let end = self.text.iter().position(|byte| *byte == b'\n');
            let line = self.begun.get_or_insert_default();
            line.extend(&self.text[..end.unwrap_or(self.text.len())]);
            self.text.advance(end.map_or(self.text.len(), |end| end + 1));
            if end.is_some() {
                return Ok(self.begun.take().map(|line| line.ended(self.binary)));
            }
        }
    }

    /// Reads until there is text. `false` at the end of the input.
    async fn fill(&mut self) -> Result<bool, Error> {
        while self.encoding.is_none() {
            // Waiting delays nobody, because no line has ended yet.
            self.read().await?;
            if self.at_end || self.text.len() >= CHUNK || self.text.contains(&b'\n') {
                self.begin()?;
            }
        }
        while self.text.is_empty() {
            self.read().await?;
            if self.at_end {
                if let Some(Encoding::Utf16(utf16)) = &self.encoding {
                    utf16.end()?;
                }
                return Ok(false);
            }
            self.decode()?;
        }
        Ok(true)
    }

    async fn read(&mut self) -> io::Result<()> {
        // A terminal would wait for another end.
        if !self.at_end {
            self.text.reserve(CHUNK);
            self.at_end = self.input.read_buf(&mut self.text).await? == 0;
        }
        Ok(())
    }

    /// Tells the encoding by what was read so far.
    fn begin(&mut self) -> Result<(), Error> {
        let (encoding, mark) = encoding::detect(&self.text)?;
        self.text.advance(mark);
        self.encoding = Some(encoding);
        Ok(self.decode()?)
    }

    /// Decodes what was read.
    fn decode(&mut self) -> io::Result<()> {
        if let Some(Encoding::Utf16(utf16)) = &mut self.encoding {
            let read = std::mem::take(&mut self.text);
            utf16.decode(&read, &mut self.text)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    async fn read(text: Vec<u8>) -> Vec<(usize, Option<Vec<u8>>)> {
        let mut lines = Lines::new(Box::new(io::Cursor::new(text)), false);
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
    async fn read_in_pieces(
        text: &[u8],
        size: usize,
        binary: bool,
    ) -> (Vec<String>, Option<Error>) {
        let (mut pieces, input) = tokio::io::duplex(size);
        let write = async move {
            // Fails when the lines are dropped before their end.
            let _ = pieces.write_all(text).await;
        };
        let read = async move {
            let mut lines = Lines::new(Box::new(input), binary);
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
                let (lines, error) = read_in_pieces(input, size, false).await;
                assert_eq!(lines, expected, "{input:?} in pieces of {size}: {error:?}");
                assert!(error.is_none(), "{error:?}");
            }
        }
    }

    #[tokio::test]
    async fn what_is_no_text_gives_no_line_unless_it_is_wanted() {
        let gzip = b"\x1f\x8b\x08\0\0\0\0\0\0\x03K\xe4J\xe2\n\x02\0";
        for size in [1, 1000] {
            let (lines, error) = read_in_pieces(gzip, size, false).await;
            assert!(lines.is_empty(), "{lines:?}");
            assert!(matches!(error, Some(Error::NotLines(_))), "{lines:?}");
        }
        let (lines, error) = read_in_pieces(gzip, 5, true).await;
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(error.is_none(), "{lines:?}");
        let (lines, _) = read_in_pieces(b"\xef\xbb\xbfa\r\nb\rc\r", 5, true).await;
        assert_eq!(lines, [r"\xef\xbb\xbfa\r", r"b\rc\r"]);
    }
}
