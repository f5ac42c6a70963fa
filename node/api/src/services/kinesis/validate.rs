//! The constraints of the Kinesis model that several operations share
//! (docs/reference/kinesis-api.md, "Constraints").
//!
//! Each operation checks its members in the order in which AWS was seen to list violations: the
//! name of the stream mostly comes last. The patterns are spelled as AWS's errors quote them.

use tristream_aws::validate::Pattern;
pub(super) use tristream_aws::validate::{Checks, Text};

static NAME_PATTERN: Pattern = Pattern::new("[a-zA-Z0-9_.-]+");
static SEQUENCE_NUMBER_PATTERN: Pattern = Pattern::new(r"^(0|([1-9]\d{0,128}))$");
static HASH_KEY_PATTERN: Pattern = Pattern::new(r"0|([1-9]\d{0,38})");
static STREAM_ARN_PATTERN: Pattern = Pattern::new(r"arn:aws.*:kinesis:.*:\d{12}:stream/\S+");
static CONSUMER_ARN_PATTERN: Pattern = Pattern::new(
    r"^(arn):aws.*:kinesis:.*:\d{12}:.*stream\/[a-zA-Z0-9_.-]+\/consumer\/[a-zA-Z0-9_.-]+:[0-9]+",
);
static RESOURCE_ARN_PATTERN: Pattern =
    Pattern::new(r"arn:aws.*:kinesis:.*:\d{12}:.*(stream|channel|queue)/\S+");

/// Names of streams, and IDs of shards.
pub(super) static NAME: Text = Text::new(1, 128).matching(&NAME_PATTERN);
/// ARNs of streams.
pub(super) static STREAM_ARN: Text = Text::new(1, 2048).matching(&STREAM_ARN_PATTERN);
/// ARNs of consumers.
pub(super) static CONSUMER_ARN: Text = Text::new(1, 2048).matching(&CONSUMER_ARN_PATTERN);
/// ARNs of streams and consumers.
pub(super) static RESOURCE_ARN: Text = Text::new(1, 2048).matching(&RESOURCE_ARN_PATTERN);
/// Sequence numbers. The pattern bounds the length.
pub(super) static SEQUENCE_NUMBER: Text =
    Text::new(0, usize::MAX).matching(&SEQUENCE_NUMBER_PATTERN);
/// Hash keys. The pattern bounds the length.
pub(super) static HASH_KEY: Text = Text::new(0, usize::MAX).matching(&HASH_KEY_PATTERN);
/// Pagination tokens.
pub(super) static NEXT_TOKEN: Text = Text::new(1, 1_048_576);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_what_their_text_says() {
        let nines = |n: usize| "9".repeat(n);
        for (pattern, good, bad) in [
            (&NAME_PATTERN, vec!["a-Z_0.9".to_owned()], vec!["a b".to_owned(), "ä".to_owned()]),
            (
                &SEQUENCE_NUMBER_PATTERN,
                vec!["0".into(), "10".into(), nines(129)],
                vec!["".into(), "00".into(), "1x".into(), nines(130)],
            ),
            (&HASH_KEY_PATTERN, vec!["0".into(), nines(39)], vec!["01".into(), nines(40)]),
            (
                &STREAM_ARN_PATTERN,
                vec![
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a".into(),
                    "arn:aws-cn:kinesis::000000000000:stream/:stream/b".into(),
                ],
                vec![
                    "arn:aws:kinesis:us-east-1:00000000000:stream/a".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a b".into(),
                    "arn:aws:kinesis:000000000000:stream/a".into(),
                    "arn:aws:sqs:us-east-1:000000000000:stream/a".into(),
                    "a".into(),
                ],
            ),
            (
                &CONSUMER_ARN_PATTERN,
                vec!["arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/b-c:17".into()],
                vec![
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/b".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/b:x".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/:1".into(),
                    "arn:aws:kinesis:us-east-1:0:stream/a/consumer/b:1".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a b/consumer/b:1".into(),
                ],
            ),
            (
                &RESOURCE_ARN_PATTERN,
                vec![
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:queue/a".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:stream/a/consumer/b:17".into(),
                ],
                vec![
                    "arn:aws:kinesis:us-east-1:000000000000:stream/".into(),
                    "arn:aws:kinesis:us-east-1:000000000000:table/a".into(),
                    "arn:aws:kinesis:us-east-1:stream/a".into(),
                    "stream/a".into(),
                ],
            ),
        ] {
            assert!(good.iter().all(|text| pattern.matches(text)), "{good:?}");
            for text in &bad {
                assert!(!pattern.matches(text), "{text}");
            }
        }
    }
}
