//! The AWS partition of a region: the second field of an ARN.
//!
//! The rules are those of botocore's `partitions.json`, including its fallback to `aws`. Must not
//! know the rest of an ARN.

/// The partitions other than `aws`, by the prefix of their regions. A region is
/// `PREFIX-WORD-NUMBER`.
const PARTITIONS: [(&str, &str); 7] = [
    ("cn", "aws-cn"),
    ("eusc-de", "aws-eusc"),
    ("us-iso", "aws-iso"),
    ("us-isob", "aws-iso-b"),
    ("eu-isoe", "aws-iso-e"),
    ("us-isof", "aws-iso-f"),
    ("us-gov", "aws-us-gov"),
];

/// The partition that has this region.
pub fn of(region: &str) -> &'static str {
    let mut parts = region.rsplitn(3, '-');
    let number = parts.next().unwrap_or_default();
    let word = parts.next().unwrap_or_default();
    let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
    let prefix = if is_number && !word.is_empty() { parts.next() } else { None };
    // Each partition also has a pseudo-region, such as `aws-cn-global`.
    let global = region.strip_suffix("-global");
    let found = PARTITIONS.iter().find(|(own, id)| prefix == Some(own) || global == Some(id));
    found.map_or("aws", |(_, id)| id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn regions_have_the_partitions_that_botocore_gives_them() {
        for (region, partition) in [
            ("us-east-1", "aws"),
            ("cn-northwest-1", "aws-cn"),
            ("aws-cn-global", "aws-cn"),
            ("eusc-de-east-1", "aws-eusc"),
            ("us-iso-west-1", "aws-iso"),
            ("us-isob-east-1", "aws-iso-b"),
            ("eu-isoe-west-1", "aws-iso-e"),
            ("us-isof-south-1", "aws-iso-f"),
            ("us-gov-east-1", "aws-us-gov"),
            ("us-gov-1", "aws"),
            ("cn-north", "aws"),
            ("cn--1", "aws"),
            ("local", "aws"),
            ("", "aws"),
        ] {
            assert_eq!(of(region), partition, "{region}");
        }
    }

    proptest! {
        #![proptest_config(crate::testing::seeded())]

        #[test]
        fn only_a_whole_match_selects_a_partition(
            (prefix, id) in proptest::sample::select(&PARTITIONS[..]),
            rest in "[a-z0-9]{1,9}-[0-9]{1,3}",
            extra in "[a-z]{1,3}",
        ) {
            prop_assert_eq!(of(&format!("{prefix}-{rest}")), id);
            prop_assert_eq!(of(&format!("{extra}{prefix}-{rest}")), "aws");
            prop_assert_eq!(of(&format!("{prefix}-{rest}{extra}")), "aws");
        }
    }
}
