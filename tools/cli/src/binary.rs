//! Tells a binary file from lines of text by its first bytes, for `put` and the agent. Pure.
//!
//! Invariant: bytes without a NUL or a known signature are text, whatever their encoding and their
//! line endings.

/// What an input is, if it is not lines of text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is {what}")]
pub struct Binary {
    /// Completes "it is".
    pub what: &'static str,
    /// Prints the lines of the file whose name follows it.
    pub command: Option<&'static str>,
}

/// The signatures of formats: their offset and their bytes, what they mean, and their command.
const FORMATS: [(usize, &[u8], &str, Option<&str>); 11] = [
    (0, b"\x1f\x8b", "compressed with gzip", Some("gzip -dc")),
    (0, b"\x1f\x9d", "compressed with compress", Some("gzip -dc")),
    (4, b"1AY&SY", "compressed with bzip2", Some("bzip2 -dc")),
    (0, b"\xfd7zXZ\0", "compressed with xz", Some("xz -dc")),
    (0, b"\x28\xb5\x2f\xfd", "compressed with zstd", Some("zstd -dc")),
    (0, b"\x04\x22\x4d\x18", "compressed with lz4", Some("lz4 -dc")),
    (
        0,
        b"PK\x03\x04",
        "a zip archive, or a spreadsheet that is not saved as CSV",
        Some("unzip -p"),
    ),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", Some("7z x -so")),
    (257, b"ustar\0", "a tar archive", Some("tar -xOf")),
    (257, b"ustar  \0", "a tar archive", Some("tar -xOf")),
    (0, b"%PDF-", "a PDF document", None),
];

/// Refuses an input that begins with these bytes, unless it is text.
pub fn check(head: &[u8]) -> Result<(), Binary> {
    for (offset, signature, what, command) in FORMATS {
        if head.get(offset..).is_some_and(|rest| rest.starts_with(signature)) {
            return Err(Binary { what, command });
        }
    }

    // A hole at the start is not part of the content.
    let head = &head[head.iter().take_while(|byte| **byte == 0).count()..];

    // A log can have NULs after a power loss, or control characters between its fields, but it
    // rarely has both.
    let has_controls = head.iter().any(|byte| matches!(byte, 0x01..=0x06 | 0x0e..=0x19));
    if head.contains(&0) && has_controls {
        return Err(Binary { what: "binary data", command: None });
    }

    let nul_runs = head.windows(2).filter(|pair| pair[0] != 0 && pair[1] == 0).count();
    if nul_runs > 1 && 5 * nul_runs > head.len() {
        let what = "binary data, UTF-32, or UTF-16 without a byte-order mark (see iconv)";
        return Err(Binary { what, command: None });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_the_format() {
        let tar = [&[b'x'; 200][..], &[0; 57], b"ustar\x0000"].concat();
        for (head, format) in [
            (&b"\x1f\x8b\x08\0\n"[..], "gzip"),
            (b"BZh11AY&SY\x01", "bzip2"),
            (b"\xfd7zXZ\0\0\x04", "xz"),
            (b"\x28\xb5\x2f\xfd\x04", "zstd"),
            (b"PK\x03\x04\x14\0", "spreadsheet"),
            (&tar, "tar"),
            (b"a\0b\0\r\0\n\0c\0", "UTF-16"),
            (b"\0a\0b\0\r\0\n\0c", "UTF-16"),
            (b"\0\0\xfe\xff\0\0\0a\0\0\0b\0\0\0\n\0\0\0c", "UTF-32"),
            (b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\x01", "binary"),
            (b"SQLite format 3\0\x10\0\x01\x01", "binary"),
            (b"%PDF-1.7\n", "PDF"),
        ] {
            assert!(check(head).unwrap_err().what.contains(format), "{head:?}");
        }
    }

    #[test]
    fn odd_text_is_text() {
        for head in [
            &b""[..],
            b"\n",
            b"PK is a key\n",
            b"BZh9 is a word\n",
            b"Latin-1: \xe9\xff\n",
            b"8=FIX.4.2\x019=12\x01\n",
            b"a line in C\n\0and another\n\0",
            b"\0\0\0\0after a cut\n",
            b"x\0\0\0",
            b"50 %\r100 %\r",
        ] {
            assert_eq!(check(head), Ok(()), "{head:?}");
        }
    }
}
