//! Reads the version and the validity period of an X.509 certificate (RFC 5280, section 4.1).
//!
//! Invariant: no input causes a panic. Must not verify anything: clients do that.

use chrono::{DateTime, NaiveDateTime};
use tristream_proto::domain::Timestamp;

const INTEGER: u8 = 0x02;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;
const SEQUENCE: u8 = 0x30;
/// The version field, which a certificate of version 1 omits.
const VERSION: u8 = 0xa0;

/// When a certificate is valid, in seconds since the Unix epoch. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Validity {
    pub(super) not_before: i64,
    pub(super) not_after: i64,
}

impl Validity {
    /// The validity of a DER certificate, and whether it has version 3. `None` if it is malformed.
    pub(super) fn of(mut der: &[u8]) -> Option<(Validity, bool)> {
        let mut fields = take(&mut take(&mut der, SEQUENCE)?, SEQUENCE)?;
        let is_version_3 = take(&mut fields, VERSION) == Some(&[INTEGER, 1, 2]);
        // The serial number, the signature algorithm and the issuer.
        for tag in [INTEGER, SEQUENCE, SEQUENCE] {
            take(&mut fields, tag)?;
        }
        let mut times = take(&mut fields, SEQUENCE)?;
        let not_before = take_time(&mut times)?;
        let not_after = take_time(&mut times)?;
        Some((Validity { not_before, not_after }, is_version_3))
    }

    /// The time during which both are valid.
    pub(super) fn and(self, other: Validity) -> Validity {
        Validity {
            not_before: self.not_before.max(other.not_before),
            not_after: self.not_after.min(other.not_after),
        }
    }

    pub(super) fn contains(self, now: Timestamp) -> bool {
        (self.not_before..=self.not_after).contains(&now.seconds().cast_signed())
    }
}

/// A time for messages.
pub(super) fn date(seconds: i64) -> String {
    DateTime::from_timestamp(seconds, 0).unwrap_or_default().to_string()
}

/// Removes the next element from `input` and returns its content, if it has this tag.
fn take<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (&first, rest) = input.strip_prefix(&[tag])?.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first - 0x80))?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    *input = rest;
    Some(content)
}

fn take_time(input: &mut &[u8]) -> Option<i64> {
    let (century, time) = match take(input, UTC_TIME) {
        Some(time) => (if *time.first()? < b'5' { "20" } else { "19" }, time),
        None => ("", take(input, GENERALIZED_TIME)?),
    };
    let text = format!("{century}{}", str::from_utf8(time).ok()?);
    Some(NaiveDateTime::parse_from_str(&text, "%Y%m%d%H%M%SZ").ok()?.and_utc().timestamp())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use proptest::test_runner::RngSeed;

    use super::super::tests::Made;
    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(12), ..Default::default() })]

        /// The range includes 2050, when the encoding changes.
        #[test]
        fn the_dates_are_read_and_damage_causes_no_panic(
            not_before in 0..4_000_000_000_u64,
            not_after in 0..250_000_000_000_u64,
            at: Index,
            byte: u8,
        ) {
            let mut der = Made::valid(not_before, not_after).der;
            let not_before = not_before.cast_signed();
            let not_after = not_after.cast_signed();
            prop_assert_eq!(Validity::of(&der), Some((Validity { not_before, not_after }, true)));
            prop_assert_eq!(Validity::of(&der[..at.index(der.len())]), None);
            *at.get_mut(&mut der) = byte;
            Validity::of(&der);
        }
    }
}
