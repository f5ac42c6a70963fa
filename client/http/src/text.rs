//! Reads a small text file as editors and shells save it: UTF-8, or UTF-16 with a byte-order mark.
//!
//! Invariant: a character that cannot be decoded is an error, and is never replaced.

use std::io::Read;

use anyhow::ensure;

/// Far more than a policy or a credentials file has. It only keeps a wrong file out of memory.
const BYTES_MAX: u64 = 1 << 20;

/// The text without its byte-order mark, and with LF in the place of CRLF.
pub fn read(input: impl Read) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    let length = input.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(length as u64 <= BYTES_MAX, "it is too large");

    let (text, _, is_damaged) = encoding_rs::UTF_8.decode(&bytes);
    ensure!(!is_damaged && !text.contains('\0'), "it is not Unicode text: save it as UTF-8");
    Ok(text.replace("\r\n", "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        let saved = "\u{feff}{\r\n\"é\"}";
        let utf16 = |order: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(order).collect();
        for bytes in [saved.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(read(&bytes[..]).unwrap(), "{\n\"é\"}");
        }
    }

    #[test]
    fn what_is_not_unicode_is_refused() {
        for bytes in [&b"caf\xe9"[..], b"a\0b\0", b"\xff\xfea\0\x3d\xd8", b"\xff\xfea\0b"] {
            assert!(read(bytes).is_err(), "{bytes:?}");
        }
        assert!(read(std::io::repeat(b'a')).is_err());
    }
}
