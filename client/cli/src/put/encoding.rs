//! Tells from the first bytes of an input how its text is encoded, or that it is no text.
//!
//! Invariant: nothing is guessed. Only a byte-order mark changes how an input is read; what is
//! certainly no lines of text is refused with the way to get at its lines. Text in an older
//! encoding, such as Latin-1, stays as it is.

use std::io;
use std::path::Path;

use bytes::BufMut;
use tristream_proto::domain::StreamName;

use Remedy::{Command, Nothing, Words};

/// How the bytes of an input become those of its lines.
pub(crate) enum Encoding {
    /// They are the same.
    Same,
    Utf16(Utf16),
}

/// Why an input is not split into lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it {what}")]
pub(crate) struct NotLines {
    /// Follows the name of the input.
    what: &'static str,
    remedy: Remedy,
}

/// How the user can convert the input into lines of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// With the name of a file after it, this command prints them.
    Command(&'static str),
    Words(&'static str),
    /// There are none.
    Nothing,
}

/// Formats by their first bytes.
const FORMATS: [(&[u8], &str, Remedy); 11] = [
    (b"\x1f\x8b", "is compressed with gzip", Command("gzip -dc")),
    (b"\x1f\x9d", "is compressed with compress", Command("gzip -dc")),
    (b"BZh91AY&SY", "is compressed with bzip2", Command("bzip2 -dc")),
    (b"\xfd7zXZ\0", "is compressed with xz", Command("xz -dc")),
    (b"\x28\xb5\x2f\xfd", "is compressed with zstd", Command("zstd -dc")),
    (b"\x04\x22\x4d\x18", "is compressed with lz4", Command("lz4 -dc")),
    (b"PK\x03\x04", "is a zip archive", Command("unzip -p")),
    (b"7z\xbc\xaf\x27\x1c", "is a 7z archive", Command("7z x -so")),
    (b"%PDF-", "is a PDF document", Words("save it as text")),
    // Before UTF-16, whose mark is the beginning of this one.
    (b"\xff\xfe\0\0", "is text in UTF-32", Command("iconv -f UTF-32 -t UTF-8")),
    (b"\0\0\xfe\xff", "is text in UTF-32", Command("iconv -f UTF-32 -t UTF-8")),
];

/// Names of the first file in a document of an office program, which is a zip archive.
const OFFICE: [&[u8]; 6] =
    [b"[Content_Types].xml", b"_rels/", b"docProps/", b"xl/", b"word/", b"mimetype"];

/// The encoding of an input that begins with `head`, and the length of its byte-order mark. `head`
/// ends after the first line end, if there is one near.
pub(crate) fn detect(head: &[u8]) -> Result<(Encoding, usize), NotLines> {
    if head.starts_with(b"PK\x03\x04")
        && head.get(30..).is_some_and(|name| OFFICE.iter().any(|known| name.starts_with(known)))
    {
        let remedy = Words("save it as text or CSV");
        return Err(NotLines { what: "is an office document", remedy });
    }
    if let Some(&(_, what, remedy)) = FORMATS.iter().find(|(magic, ..)| head.starts_with(magic)) {
        return Err(NotLines { what, remedy });
    }
    let mark = match head {
        [0xff, 0xfe, ..] => return Ok((Encoding::Utf16(Utf16::new(u16::from_le_bytes)), 2)),
        [0xfe, 0xff, ..] => return Ok((Encoding::Utf16(Utf16::new(u16::from_be_bytes)), 2)),
        [0xef, 0xbb, 0xbf, ..] => 3,
        _ => 0,
    };
    match not_lines(&head[mark..]) {
        Some((what, remedy)) => Err(NotLines { what, remedy }),
        None => Ok((Encoding::Same, mark)),
    }
}

/// Why an input without a known beginning is no lines of text.
fn not_lines(head: &[u8]) -> Option<(&'static str, Remedy)> {
    if !head.contains(&0) {
        let is_old_mac = !head.contains(&b'\n') && head.trim_ascii_end().contains(&b'\r');
        let what = "ends its lines with carriage returns, as old Macs did";
        return is_old_mac.then_some((what, Command(r"tr '\r' '\n' <")));
    }
    if head.get(257..262).is_some_and(|magic| magic == b"ustar") {
        return Some(("is a tar archive", Command("tar -xOf")));
    }
    for (newline, zero, command) in [
        ([b'\n', 0], 1, "iconv -f UTF-16LE -t UTF-8"),
        ([0, b'\n'], 0, "iconv -f UTF-16BE -t UTF-8"),
    ] {
        let units = || head.chunks_exact(2);
        let latin = units().filter(|unit| unit[zero] == 0 && unit[1 - zero] != 0).count();
        if units().any(|unit| unit == newline) && latin > units().count() / 4 * 3 {
            return Some(("looks like UTF-16 without a byte-order mark", Command(command)));
        }
    }
    // A text may hold a zero byte, as after a power loss, and `head` may end within a character.
    let is_utf8 = std::str::from_utf8(head).map_or_else(|e| e.error_len().is_none(), |_| true);
    let is_control = |byte: &u8| matches!(byte, 0x01..=0x06 | 0x0e..=0x19);
    (!is_utf8 || head.iter().any(is_control)).then_some(("is binary data", Nothing))
}

impl NotLines {
    /// The message for the user who puts the file `path` (`-` is standard input) into `stream`.
    pub(super) fn explain(&self, path: &Path, stream: &StreamName) -> String {
        let path = path.display().to_string();
        let (name, file) = match path.as_str() {
            "-" => ("standard input", "FILE".to_owned()),
            path => (path, quoted(path)),
        };
        let advice = match self.remedy {
            Command(command) => format!(
                "put its lines with `{command} {file} | tristream put {stream} -` \
                 and your other flags, or "
            ),
            Words(words) => format!("{words} first, or "),
            Nothing => String::new(),
        };
        let what = self.what;
        format!("{name} {what}: {advice}add --binary to store its bytes unchanged")
    }
}

/// A file name as a shell reads it.
fn quoted(path: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-+,:@%=".contains(c);
    if path.chars().all(is_plain) {
        path.to_owned()
    } else {
        format!("'{}'", path.replace('\'', r"'\''"))
    }
}

/// Decodes UTF-16 that comes in pieces.
pub(crate) struct Utf16 {
    unit: fn([u8; 2]) -> u16,
    /// The beginning of a character whose end has not come yet.
    rest: Vec<u8>,
    /// Bytes decoded before `rest`, with the byte-order mark.
    decoded: u64,
}

impl Utf16 {
    fn new(unit: fn([u8; 2]) -> u16) -> Utf16 {
        Utf16 { unit, rest: vec![], decoded: 2 }
    }

    /// Appends the text of the next piece to `text`, in UTF-8.
    pub(crate) fn decode(&mut self, piece: &[u8], text: &mut impl BufMut) -> io::Result<()> {
        self.rest.extend_from_slice(piece);
        let mut units: Vec<u16> =
            self.rest.chunks_exact(2).map(|pair| (self.unit)([pair[0], pair[1]])).collect();
        // The first half of a surrogate pair waits for the second.
        units.pop_if(|last| (0xd800..0xdc00).contains(last));
        self.rest.drain(..2 * units.len());
        for decoded in char::decode_utf16(units) {
            let Ok(character) = decoded else { return Err(self.damaged()) };
            text.put_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.decoded += 2 * character.len_utf16() as u64;
        }
        Ok(())
    }

    /// Fails if the input ends within a character.
    pub(crate) fn end(&self) -> io::Result<()> {
        if self.rest.is_empty() { Ok(()) } else { Err(self.damaged()) }
    }

    fn damaged(&self) -> io::Error {
        let text = format!("invalid UTF-16 at byte {}", self.decoded);
        io::Error::new(io::ErrorKind::InvalidData, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(head: &[u8]) -> Option<String> {
        let stream = "orders".parse().expect("a name");
        detect(head).err().map(|why| why.explain(Path::new("a b"), &stream))
    }

    #[test]
    fn a_refusal_names_the_format_and_the_command_that_helps() {
        let tar = [&[b'x'; 200][..], &[0; 57], b"ustar\x0000"].concat();
        let mut sheet = b"PK\x03\x04".to_vec();
        sheet.resize(30, 0);
        sheet.extend(b"[Content_Types].xml");
        for (head, format, command) in [
            (&b"\x1f\x8b\x08\0\n"[..], "gzip", "`gzip -dc 'a b' | tristream put orders -`"),
            (b"BZh91AY&SY\x01", "bzip2", "`bzip2 -dc "),
            (b"\xfd7zXZ\0\0\x04", "xz", "`xz -dc "),
            (b"\x28\xb5\x2f\xfd\x04", "zstd", "`zstd -dc "),
            (b"PK\x03\x04\x14\0", "zip", "`unzip -p "),
            (&sheet, "office", "CSV"),
            (&tar, "tar", "`tar -xOf "),
            (b"a\0b\0\r\0\n\0c\0", "UTF-16", "UTF-16LE"),
            (b"\0a\0b\0\r\0\n\0c", "UTF-16", "UTF-16BE"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32", "`iconv "),
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR", "binary", "--binary"),
            (b"SQLite format 3\0\x10\0\x01\x01", "binary", "--binary"),
            (b"%PDF-1.7\n", "PDF", "as text"),
            (b"a,b\rc,d\r", "carriage returns", r"`tr '\r' '\n' < 'a b' |"),
            (b"\xef\xbb\xbfa\rb", "carriage returns", "--binary"),
        ] {
            let text = refusal(head).unwrap_or_default();
            assert!(text.contains(format), "{format}: {text:?}");
            assert!(text.contains(command), "{format}: {text:?}");
        }
    }

    #[test]
    fn text_is_taken_as_it_is() {
        for head in [
            &b""[..],
            b"\n",
            b"PK is a key\n",
            b"BZh9 is a word\n",
            b"7z\n",
            b"Latin-1: \xe9\xff\n",
            b"a\0b\0\nc\0d\0\n",
            b"\0\0\0\0after a cut\n",
            b"a\0 and the beginning of \xc3",
            b"50 %\r100 %\r\n",
            b"one line\r",
        ] {
            assert!(matches!(detect(head), Ok((Encoding::Same, 0))), "{head:?}");
        }
    }

    #[test]
    fn damaged_utf16_is_an_error_that_names_the_place() {
        let decode = |bytes: &[u8]| {
            let mut utf16 = Utf16::new(u16::from_le_bytes);
            let mut text = vec![];
            let read = utf16.decode(bytes, &mut text).and_then(|()| utf16.end());
            read.map(|()| text).map_err(|error| error.to_string())
        };
        assert_eq!(decode(b"a\0\xac\x20"), Ok("a€".into()));
        for damaged in [&b"a\0b"[..], b"a\0\x00\xdcb\0", b"a\0\x3d\xd8", b"a\0\x3d\xd8b\0"] {
            let error = decode(damaged).expect_err("damaged");
            assert!(error.ends_with("at byte 4"), "{damaged:?}: {error}");
        }
    }
}
