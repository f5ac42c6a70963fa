//! Splits a PEM file into its sections, in the forms in which editors, shells and secret stores
//! save it.
//!
//! Byte-order marks, UTF-16, any line endings or none, and text around the sections are accepted.
//! Invariant: a damaged section is an error and is never skipped, since the result would be an
//! incomplete chain. Must not know what the sections hold.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
/// The tag of a DER sequence, with which binary certificates, keys and PKCS #12 files begin.
const DER_SEQUENCE: u8 = 0x30;

/// One section of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Section {
    /// Such as `CERTIFICATE`. A key with OpenSSL's encryption header is an `ENCRYPTED PRIVATE KEY`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
}

/// The sections of `file`, in order. An error is a predicate whose subject is the file.
pub fn sections(file: &[u8]) -> Result<Vec<Section>, String> {
    let text = text(file);
    let mut pieces = text.split(BEGIN);
    let mut outside = vec![pieces.next().unwrap_or_default()];
    let mut sections = Vec::new();
    for (number, piece) in (1..).zip(pieces) {
        let damaged = |what| format!("is damaged: section {number} {what}; copy the file again");
        let (label, rest) = piece.split_once(DASHES).ok_or_else(|| damaged("has no END line"))?;
        let end = format!("{END}{label}{DASHES}");
        let (body, after) = rest.split_once(&end).ok_or_else(|| damaged("has no END line"))?;
        outside.push(after);
        sections.push(if body.contains("Proc-Type:") {
            Section { label: "ENCRYPTED PRIVATE KEY".to_owned(), der: Vec::new() }
        } else {
            let der = STANDARD.decode(body.split_whitespace().collect::<String>());
            Section { label: label.to_owned(), der: der.map_err(|_| damaged("is not Base64"))? }
        });
    }
    if outside.iter().any(|text| text.contains(END)) {
        return Err("is damaged: a section has no BEGIN line; copy the file again".to_owned());
    }
    if sections.is_empty() && file.first() == Some(&DER_SEQUENCE) {
        return Err("is binary (DER or PKCS #12), not PEM: convert it with `openssl x509 -inform \
                    der`, `openssl pkey -inform der` or `openssl pkcs12 -nodes`"
            .to_owned());
    }
    Ok(sections)
}

/// The text of `file` without the lines that are commented out.
fn text(file: &[u8]) -> String {
    // PEM is ASCII, so dropping all other bytes also removes byte-order marks and decodes UTF-16.
    let ascii = file.iter().filter(|byte| (1..0x80).contains(*byte));
    let text: String = ascii.map(|byte| char::from(*byte)).collect();
    // Line breaks stay escaped when a value is copied out of JSON or an environment file.
    let text = text.replace(r"\r", "\n").replace(r"\n", "\n");
    let lines = text.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};
    use proptest::test_runner::RngSeed;

    use super::*;

    fn section(der: &[u8], line_break: &str) -> String {
        let body = STANDARD.encode(der);
        let lines = body.as_bytes().chunks(64).map(|line| str::from_utf8(line).unwrap());
        let body = lines.collect::<Vec<_>>().join(line_break);
        ["-----BEGIN CERTIFICATE-----", &body, "-----END CERTIFICATE-----"].join(line_break)
    }

    fn contents(file: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        Ok(sections(file)?.into_iter().map(|section| section.der).collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(13), ..Default::default() })]

        #[test]
        fn every_way_of_saving_gives_the_same_sections(
            ders in vec(vec(any::<u8>(), 1..150), 1..4),
            line_break in select(&["\n", "\r\n", "\r", " ", "", "  \n\t", r"\n", "\n\n"][..]),
            between in select(&["", "\n", "\u{feff}", "\nsubject=CN = Zoë\n", "\n# a note\n"][..]),
            encoding in 0..3,
        ) {
            let text: String =
                ders.iter().map(|der| between.to_owned() + &section(der, line_break)).collect();
            let file: Vec<u8> = match encoding {
                0 => text.into_bytes(),
                1 => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                _ => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            };
            prop_assert_eq!(contents(&file), Ok(ders));
        }

        #[test]
        fn a_damaged_byte_never_drops_a_section(
            ders in vec(vec(any::<u8>(), 1..20), 1..4),
            at: Index,
            byte: u8,
        ) {
            let text: String = ders.iter().map(|der| section(der, "\n") + "\n").collect();
            let mut file = text.into_bytes();
            *at.get_mut(&mut file) = byte;
            prop_assert_eq!(contents(&file).map_or(ders.len(), |read| read.len()), ders.len());
        }
    }
}
