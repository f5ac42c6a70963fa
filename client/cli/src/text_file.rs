//! Reads a small text file as editors save it: UTF-8 or UTF-16, with or without a byte-order mark,
//! and with CRLF.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, ensure};

use crate::put::encoding::{Encoding, detect};

/// Far more than a policy or a credentials file has. It only keeps a wrong file out of memory.
const BYTES_MAX: u64 = 1 << 20;

/// The text of a file, or of standard input if the path is `-`, with LF as the end of a line.
pub fn read(path: &Path) -> anyhow::Result<String> {
    let text = if path == Path::new("-") {
        decode(io::stdin())
    } else {
        File::open(path).map_err(Into::into).and_then(decode)
    };
    text.with_context(|| format!("cannot read {}", path.display()))
}

fn decode(input: impl Read) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    ensure!(
        input.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 <= BYTES_MAX,
        "it is too large"
    );
    let (encoding, mark) = detect(&bytes)?;
    let mut text = Vec::new();
    match encoding {
        Encoding::Same => text.extend(&bytes[mark..]),
        Encoding::Utf16(mut utf16) => utf16.decode(&bytes[mark..], &mut text).and(utf16.end())?,
    }
    let text = String::from_utf8(text).ok().context("it is not Unicode text: save it as UTF-8")?;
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
            assert_eq!(decode(&bytes[..]).unwrap(), "{\n\"é\"}");
        }
        assert!(decode(&b"caf\xe9"[..]).is_err());
        assert!(decode(io::repeat(b'a')).is_err());
    }
}
