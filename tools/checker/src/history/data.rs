//! What a history keeps of a record's data: enough to show them, and to tell them from others.

use std::borrow::Cow;
use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;

/// Data up to this length are kept as they are. Abridged data are no longer.
const WHOLE_BYTES_MAX: usize = 80;
const HEAD_BYTES: usize = 60;
const ELLIPSIS: &[u8] = "…".as_bytes();
const DIGEST_DIGITS: usize = 16;

/// Differs for different values, except by a chance of one in 2^64.
pub(crate) fn digest(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

/// Long data become their beginning, an ellipsis and a digest of all of them.
pub(crate) fn abridged(data: &[u8]) -> Cow<'_, [u8]> {
    if data.len() <= WHOLE_BYTES_MAX {
        return data.into();
    }

    // Text must stay text, so the cut lies between two characters.
    let begins_character = |end: &usize| data[*end] & 0xc0 != 0x80;
    let end = (HEAD_BYTES - 3..=HEAD_BYTES).rfind(begins_character).unwrap_or(HEAD_BYTES);

    let digest = digest(data);
    let digits =
        (0..DIGEST_DIGITS).map(|place| b"0123456789abcdef"[(digest >> (4 * place)) as usize % 16]);
    let mut short = Vec::with_capacity(WHOLE_BYTES_MAX);
    short.extend_from_slice(&data[..end]);
    short.extend_from_slice(ELLIPSIS);
    short.extend(digits);
    short.into()
}

/// The beginning of data for a message, without anything that abridging has added.
pub(crate) fn head(data: &[u8]) -> &[u8] {
    if data.len() <= HEAD_BYTES {
        return data;
    }

    let before_digest = &data[..data.len() - DIGEST_DIGITS];
    let own = before_digest.strip_suffix(ELLIPSIS).unwrap_or(data);
    &own[..own.len().min(HEAD_BYTES)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_any_bit_of_long_data_shows() {
        let data = vec![b'x'; 1_000];
        for bit in 0..8 * data.len() {
            let mut other = data.clone();
            other[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(abridged(&data), abridged(&other), "bit {bit}");
        }
        assert_ne!(abridged(&data), abridged(&data[1..]));
    }

    #[test]
    fn abridged_text_is_text_and_is_not_abridged_again() {
        for before in 0..100 {
            let text = "x".repeat(before) + &"😀".repeat(30);
            let short = abridged(text.as_bytes());
            assert!(str::from_utf8(&short).is_ok());
            assert_eq!(abridged(&short), short);
        }
    }
}
