//! Types for everything that has an identity, so that no bare number passes for another.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::limits::{REGION_CHARS_MAX, STREAM_NAME_CHARS_MAX};

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident, $repr:ty) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $repr);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

number_id!(
    /// A node of the cluster. Given out by the metadata group, never used again.
    NodeId,
    u64
);
number_id!(
    /// A Raft group. Group 0 is the metadata group; shard groups count from 1 and are never used
    /// again.
    GroupId,
    u64
);
number_id!(
    /// Version of one stream's shard map. Rises with every change, across delete and re-create too.
    MapVersion,
    u64
);
number_id!(
    /// Distinguishes a stream from an earlier one of the same name.
    Incarnation,
    u64
);
number_id!(
    /// Index of a shard within its stream: the number in `shardId-000000000007`.
    ShardIndex,
    u32
);

impl GroupId {
    /// The metadata group.
    pub const META: GroupId = GroupId(0);

    /// The group of the lease tables. No shard's id comes near it.
    pub const TABLES: GroupId = GroupId(1_000_000_000_000);

    /// Whether this is the metadata group.
    pub fn is_meta(self) -> bool {
        self == GroupId::META
    }

    /// Whether this is the group of a shard.
    pub fn is_shard(self) -> bool {
        self != GroupId::META && self != GroupId::TABLES
    }
}

/// A shard as AWS names it: `shardId-` and twelve digits.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ShardId(pub ShardIndex);

impl ShardId {
    /// The shard's index within its stream.
    pub fn index(self) -> u32 {
        self.0.0
    }

    /// Reads an id as leniently as AWS does: the text after the first `-`, or all of it, must be
    /// digits in 0..=2147483647 (docs/reference/kinesis-api.md, "Shard ids"). `None` when it is
    /// not.
    pub fn parse_lenient(text: &str) -> Option<ShardId> {
        let digits = text.split_once('-').map_or(text, |(_, rest)| rest);
        if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let significant = digits.trim_start_matches('0');
        if significant.len() > 10 {
            return None;
        }
        let index = if significant.is_empty() { 0 } else { significant.parse::<u64>().ok()? };
        (index <= i32::MAX as u64).then_some(ShardId(ShardIndex(index as u32)))
    }
}

impl From<u32> for ShardId {
    fn from(index: u32) -> Self {
        ShardId(ShardIndex(index))
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = *b"shardId-000000000000";
        write_digits(&mut text[8..], u64::from(self.0.0));
        f.write_str(std::str::from_utf8(&text).map_err(|_| fmt::Error)?)
    }
}

/// Fills `digits` with the last decimal digits of `number`. `write!` takes five times as long, and
/// every record of a put is answered with 68 digits.
#[inline]
pub(super) fn write_digits(digits: &mut [u8], mut number: u64) {
    const PAIRS: [[u8; 2]; 100] = {
        let mut pairs = [[0; 2]; 100];
        let mut at = 0;
        while at < 100 {
            pairs[at] = [b'0' + at as u8 / 10, b'0' + at as u8 % 10];
            at += 1;
        }
        pairs
    };
    let (first, pairs) = digits.as_rchunks_mut::<2>();
    for pair in pairs.iter_mut().rev() {
        *pair = PAIRS[(number % 100) as usize];
        number /= 100;
    }
    first.fill(b'0' + (number % 10) as u8);
}

/// The name of a stream, unique in the cluster: 1 to 128 characters of `[a-zA-Z0-9_.-]`.
///
/// A stream of another account or region than the cluster's own has both in its name:
/// `123456789012/eu-west-1/orders`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StreamName(String);

/// The text is not a stream name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a stream name has 1 to 128 characters of a-z A-Z 0-9 _ . -, not {0:?}")]
pub struct InvalidName(pub String);

impl StreamName {
    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name as its owner calls it, without account and region.
    pub fn plain(&self) -> &str {
        self.0.rsplit('/').next().unwrap_or_default()
    }

    /// Account and region, if they are not the cluster's own.
    pub fn scope(&self) -> Option<(&str, &str)> {
        let (scope, _) = self.0.rsplit_once('/')?;
        scope.split_once('/')
    }

    /// The stream of the same plain name in the cluster's own account and region.
    pub fn at_home(&self) -> StreamName {
        StreamName(self.plain().to_owned())
    }

    /// The stream of the same plain name in another account and region. `None` unless the account
    /// has 12 digits and the region 1 to 32 characters of `[a-zA-Z0-9-]`.
    pub fn within(&self, account: &str, region: &str) -> Option<StreamName> {
        let legal = is_account(account) && is_region(region);
        legal.then(|| StreamName(format!("{account}/{region}/{}", self.plain())))
    }
}

/// The hidden stream of a DirectPut delivery has this before the name of the delivery.
pub const DIRECT_PUT_PREFIX: &str = "tristream.firehose.";

/// Whether a consumer group has the kind of name that the groups of jobs have.
pub fn is_job_group(name: &str) -> bool {
    ["firehose.", "lambda.", "channel."].iter().any(|prefix| name.starts_with(prefix))
}

/// Whether the text is an account id: 12 digits.
pub fn is_account(text: &str) -> bool {
    text.len() == 12 && text.bytes().all(|b| b.is_ascii_digit())
}

/// Whether the text may name a region: 1 to 32 characters of `[a-zA-Z0-9-]`.
pub fn is_region(text: &str) -> bool {
    let legal = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
    (1..=REGION_CHARS_MAX).contains(&text.len()) && text.bytes().all(legal)
}

impl TryFrom<String> for StreamName {
    type Error = InvalidName;

    fn try_from(text: String) -> Result<Self, InvalidName> {
        let legal = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
        let is_plain = |name: &str| {
            !name.is_empty() && name.len() <= STREAM_NAME_CHARS_MAX && name.bytes().all(legal)
        };
        let mut parts = text.splitn(3, '/');
        let is_legal = match (parts.next(), parts.next(), parts.next()) {
            (Some(name), None, _) => is_plain(name),
            (Some(account), Some(region), Some(name)) => {
                is_account(account) && is_region(region) && is_plain(name)
            }
            _ => false,
        };
        if is_legal { Ok(StreamName(text)) } else { Err(InvalidName(text)) }
    }
}

impl FromStr for StreamName {
    type Err = InvalidName;

    fn from_str(text: &str) -> Result<Self, InvalidName> {
        StreamName::try_from(text.to_owned())
    }
}

impl From<StreamName> for String {
    fn from(name: StreamName) -> String {
        name.0
    }
}

impl fmt::Display for StreamName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_ids_parse_as_leniently_as_aws() {
        for (text, index) in [
            ("shardId-000000000000", 0),
            ("shardId-0", 0),
            ("shard-0", 0),
            ("0", 0),
            ("-0", 0),
            ("anything-000", 0),
            ("a-00002147483647", 2147483647),
        ] {
            assert_eq!(ShardId::parse_lenient(text), Some(ShardId::from(index)), "{text}");
        }
        for text in ["ABKLFD8", "2.14E4", "2147483648", "shardId-002147483648", "", "-", "a-1b"] {
            assert_eq!(ShardId::parse_lenient(text), None, "{text}");
        }
        assert_eq!(ShardId::from(7).to_string(), "shardId-000000000007");
    }

    #[test]
    fn stream_names_are_checked() {
        assert!("a.b_C-9".parse::<StreamName>().is_ok());
        for bad in ["", "a b", "ü", &"x".repeat(129)] {
            assert!(bad.parse::<StreamName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn streams_of_other_accounts_and_regions_have_both_in_their_names() {
        let name: StreamName = "orders".parse().expect("a name");
        assert_eq!((name.plain(), name.scope()), ("orders", None));
        let there = name.within("123456789012", "eu-west-1").expect("a name");
        assert_eq!(there.as_str(), "123456789012/eu-west-1/orders");
        assert_eq!(there.as_str().parse::<StreamName>().as_ref(), Ok(&there));
        assert_eq!((there.plain(), there.scope()), ("orders", Some(("123456789012", "eu-west-1"))));
        assert_eq!(there.at_home(), name);
        assert_eq!(name.within("1", "eu-west-1"), None);
        assert_eq!(name.within("123456789012", "eu/west"), None);
        for bad in
            ["a/b", "/", "//a", "123456789012/eu-west-1/", "123456789012/eu-west-1/a/b", "12/eu/a"]
        {
            assert!(bad.parse::<StreamName>().is_err(), "{bad}");
        }
    }
}
