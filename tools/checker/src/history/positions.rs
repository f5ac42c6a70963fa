//! Where a record is: its shard and its sequence number.

use std::fmt;

use tristream_client::domain::{self, RecordPosition, U192};

use super::Name;

/// A sequence number of any layout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SequenceNumber(U192);

impl SequenceNumber {
    /// From its decimal form; none if `text` is not one, or has more than 192 bits.
    pub fn parse(text: &str) -> Option<SequenceNumber> {
        let has_leading_zero = text != "0" && text.starts_with('0');
        if has_leading_zero {
            return None;
        }
        U192::parse(text).map(SequenceNumber)
    }

    /// Its fields; none if it is no number of ours.
    pub(crate) fn fields(self) -> Option<domain::SequenceNumber> {
        domain::SequenceNumber::decode(self.0)
    }

    /// The place in the shard's log that the number names; none if it is no number of ours.
    pub fn place(self) -> Option<RecordPosition> {
        Some(self.fields()?.position())
    }
}

impl From<domain::SequenceNumber> for SequenceNumber {
    fn from(number: domain::SequenceNumber) -> SequenceNumber {
        SequenceNumber(number.encode())
    }
}

impl fmt::Display for SequenceNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Where a record is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Position {
    /// `shardId-…`.
    pub shard: Name,
    /// Its number there.
    pub number: SequenceNumber,
}

impl From<domain::SequenceNumber> for Position {
    fn from(number: domain::SequenceNumber) -> Position {
        Position { shard: number.shard.to_string().into(), number: number.into() }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.shard, self.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_ordered_as_numbers() {
        let number = |text| SequenceNumber::parse(text).unwrap();
        assert!(number("9") < number("10"));
        assert!(number("100") < number("101"));
        assert_eq!(SequenceNumber::parse("12a"), None);
        assert_eq!(SequenceNumber::parse("012"), None);
        assert_eq!(SequenceNumber::parse(""), None);
    }
}
