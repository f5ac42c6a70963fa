//! A fuzz target for policies (docs/internals/testing.md). Valid policies are damaged, the same way
//! for the same seed.

use std::panic::catch_unwind;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;

const WORDS: [&str; 16] = [
    "*",
    "?",
    ":",
    "/",
    "${",
    "${*}",
    "Not",
    "IfExists",
    "ForAnyValue:",
    "İ",
    "\\u0000",
    "9",
    "-",
    "[",
    "\"",
    "",
];

#[test]
fn policies_are_evaluated_or_refused() {
    let setting = |name, default| std::env::var(name).map_or(default, |n| n.parse().expect(name));
    let seed = setting("TRISTREAM_SEED", 1_u64);
    let rounds = setting("TRISTREAM_FUZZ_ROUNDS", 500);
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let mut below = |end: usize| random.next_u32() as usize % end;
    let corpus = corpus();
    assert!(corpus.iter().all(|text| target(text)));
    for _ in 0..rounds {
        let mut input = corpus[below(corpus.len())].clone().into_bytes();
        for _ in 0..[1, 1, 2, 4][below(4)] {
            let donor = corpus[below(corpus.len())].as_bytes();
            let insertion = match below(4) {
                0 => vec![below(256) as u8],
                1 => donor[below(donor.len())..].iter().copied().take(below(40)).collect(),
                _ => WORDS[below(WORDS.len())].into(),
            };
            let start = below(input.len());
            input.splice(start..input.len().min(start + [0, 0, 1, 8][below(4)]), insertion);
        }
        let text = String::from_utf8_lossy(&input);
        assert!(
            catch_unwind(|| target(&text)).is_ok(),
            "again with TRISTREAM_SEED={seed} TRISTREAM_FUZZ_ROUNDS={rounds}: {text:?}"
        );
    }
}

fn corpus() -> Vec<String> {
    let conditions = [
        json!({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "::ffff:10.0.0.0/104"]}}),
        json!({"DateLessThan": {"aws:CurrentTime": ["2031-01-01T00:00+01:00", 1_893_456_000]}}),
        json!({"ForAllValues:StringLike": {"aws:TagKeys": "a*${?}"}, "Null": {"aws:TagKeys": true}}),
        json!({"StringEqualsIgnoreCase": {"aws:ResourceTag/env": "prod"}}),
        json!({"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::*:user/*"}}),
    ];
    let mut corpus = conditions.map(|it| document(&[json!({"Condition": it})])).to_vec();
    corpus.push(producer(STREAM));
    corpus.push(document(&[
        json!({"Principal": {"AWS": [ANN, OTHER_ACCOUNT], "Service": "a"}, "Resource": STREAM}),
        json!({"Effect": "Deny", "NotPrincipal": {"AWS": ANN}, "Action": null, "NotAction": "a:b"}),
    ]));
    corpus
}

/// Returns whether the text is a policy of either kind.
fn target(text: &str) -> bool {
    let is_valid = [Identity, Resource].map(|kind| {
        let policy = Policy::parse_or_deny(text, kind);
        let is_valid = policy.statements.is_ok();
        let named = [("p", &policy)];
        let (identity, resource) =
            if kind == Identity { (&named[..], None) } else { (&[][..], Some(&policy)) };
        for request in [ANN, OTHER_ROOT].map(request) {
            let decision = Facts::default().decide(&request, identity, resource);
            assert!(is_valid || decision == ExplicitDeny(kind));
            assert_eq!(
                Facts::default().explain(&request, identity, resource)[0]
                    == "The request is allowed.",
                decision == Allow
            );
        }
        is_valid
    });
    assert_ne!(is_valid, [true, true]);
    is_valid.contains(&true)
}
