//! Properties of wildcards and decisions, on generated cases.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::policy::pattern::{ArnPattern, Pattern};

/// The definition of wildcards. In an ARN, only a `*` at the end of a segment matches a colon.
fn naive(pattern: &[char], text: &[char], is_arn: bool) -> bool {
    let is_ordinary = |found: &char| !is_arn || *found != ':';
    match (pattern, text) {
        (['*', rest @ ..], _) if naive(rest, text, is_arn) => true,
        (['*', rest @ ..], [found, more @ ..]) => {
            (is_ordinary(found) || matches!(rest, [] | [':', ..])) && naive(pattern, more, is_arn)
        }
        ([wanted, rest @ ..], [found, more @ ..]) => {
            (wanted == found || *wanted == '?' && is_ordinary(found)) && naive(rest, more, is_arn)
        }
        _ => pattern.is_empty() && text.is_empty(),
    }
}

fn statements(kind: Kind) -> impl Strategy<Value = Vec<Value>> {
    let conditions = [true, true, false].map(|it| json!({"Bool": {"aws:SecureTransport": it}}));
    let parts = (
        select(&["Allow", "Allow", "Allow", "Deny"][..]),
        select(&["*", "kinesis:Put*", "kinesis:Get*"][..]),
        select(&["*", STREAM, "arn:aws:dynamodb:*"][..]),
        select(&["*", ANN, BOB, ACCOUNT, OTHER_ROOT][..]),
        select(conditions.to_vec()),
    );
    let statement = parts.prop_map(move |(effect, action, resource, who, condition)| {
        let who = (kind == Resource).then(|| json!({"AWS": who}));
        json!({"Effect": effect, "Action": action, "Resource": resource, "Principal": who, "Condition": condition})
    });
    vec(statement, 0..6)
}

fn cases() -> impl Strategy<Value = (&'static str, Vec<Value>, Vec<Value>)> {
    (select(&[ANN, BOB, ROOT, OTHER_ROOT][..]), statements(Identity), statements(Resource))
}

#[test]
fn many_wildcards_do_not_take_exponential_time() {
    assert!(!Pattern::parse(&("*a".repeat(200) + "b")).unwrap().matches(&"a".repeat(1000)));
    let pattern = ArnPattern::parse(&format!("arn:{}b", "*:".repeat(200))).unwrap();
    assert!(!pattern.matches(&format!("arn{}", ":a".repeat(1000))));
}

proptest! {
    #![proptest_config(crate::seeded())]

    #[test]
    fn wildcards_match_as_defined(
        pattern in vec(select(&['a', 'é', ':', '*', '*', '?'][..]), 0..7),
        texts in vec(vec(select(&['a', 'é', ':'][..]), 0..8), 40),
    ) {
        let source = String::from_iter(&pattern);
        let plain = Pattern::parse(&source).unwrap();
        let arn = ArnPattern::parse(&format!("arn:aws:s:r:1:{source}")).unwrap();
        for text in texts {
            let string = String::from_iter(&text);
            prop_assert_eq!(plain.matches(&string), naive(&pattern, &text, false));
            let string = format!("arn:aws:s:r:1:{string}");
            prop_assert_eq!(arn.matches(&string), naive(&pattern, &text, true));
        }
    }

    #[test]
    fn adding_a_deny_never_allows_more((who, mut identity, mut resource) in cases(), more in cases()) {
        let before = decision(&request(who), &identity, &resource);
        identity.extend(more.1.into_iter().filter(|it| it["Effect"] == "Deny"));
        resource.extend(more.2.into_iter().filter(|it| it["Effect"] == "Deny"));
        let after = decision(&request(who), &identity, &resource);
        prop_assert!(after == before || matches!(after, ExplicitDeny(_)));
    }

    #[test]
    fn order_and_grouping_are_irrelevant((who, identity, mut resource) in cases()) {
        let before = decision(&request(who), &identity, &resource);
        let single: Vec<_> = identity.chunks(1).rev().map(|it| policy(Identity, it)).collect();
        let named: Vec<_> = single.iter().map(|it| ("p", it)).collect();
        resource.reverse();
        prop_assert_eq!(Facts::default().decide(&request(who), &named, Some(&policy(Resource, &resource))), before);
    }

    #[test]
    fn explanations_agree_with_decisions((who, identity, resource) in cases()) {
        let decision = decision(&request(who), &identity, &resource);
        let identity = policy(Identity, &identity);
        let resource = policy(Resource, &resource);
        let text = Facts::default().explain(&request(who), &[("p", &identity)], Some(&resource)).join(" ");
        prop_assert_eq!(text.starts_with("The request is allowed."), decision == Allow);
        prop_assert_eq!(text.contains("denies the request"), matches!(decision, ExplicitDeny(_)));
        prop_assert!(decision != Allow || text.contains("allows the request") || who == ROOT);
    }
}
