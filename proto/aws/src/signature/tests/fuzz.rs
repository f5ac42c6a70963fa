//! A fuzz target for the verifier (docs/internals/testing.md).
//!
//! Signed requests are damaged, the same way for the same seed. The verifier must not panic, and a
//! request that it still accepts must mean the same as one that was signed.

use std::panic::catch_unwind;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

#[rustfmt::skip]
const TOKENS: [&str; 20] = [
    " ", "\t", ",", ";", "/", "=", "&", "?", "+", "%", "%2F", "/..", "ü", "\n", "http://other", "\nhost:other",
    "\nx-amz-target:K.Delete", "&X-Amz-Expires=604800", "&X-Amz-Signature=0", ", Credential=A/b/c/d/e",
];

#[test]
fn a_damaged_request_is_refused_or_means_the_same() {
    let dated = format!("{HEADERS}\ndate:Sun, 30 Aug 2015 12:36:00 GMT");
    let corpus = [
        signed("/"),
        signed("/a/b%3Ac?x=1&y=a%20b&z"),
        signed("http://node:4567/"),
        signed_with("/", &dated, ":authority;content-type;date;x-amz-target"),
        presigned(""),
        presigned("&X-Amz-Expires=60&X-Amz-Security-Token=abc&Action=Put"),
    ];
    let meanings = corpus.each_ref().map(|text| meaning(text.as_bytes()).unwrap());

    let setting = |name, default| std::env::var(name).map_or(default, |n| n.parse().expect(name));
    let seed = setting("TRISTREAM_SEED", 1_u64);
    let rounds = setting("TRISTREAM_FUZZ_ROUNDS", 5000);
    let mut random = StdRng::seed_from_u64(seed);
    let mut accepted = 0;
    for _ in 0..rounds {
        let mut input = corpus.choose(&mut random).unwrap().clone().into_bytes();
        for _ in 0..*[1, 1, 2, 4].choose(&mut random).unwrap() {
            input = mutated(&input, corpus.choose(&mut random).unwrap().as_bytes(), &mut random);
        }
        let result = catch_unwind(|| meaning(&input));
        accepted += u64::from(matches!(result, Ok(Some(_))));
        assert!(
            result.is_ok_and(|found| found.is_none_or(|found| meanings.contains(&found))),
            "again with TRISTREAM_SEED={seed} TRISTREAM_FUZZ_ROUNDS={rounds}: b\"{}\"",
            input.escape_ascii()
        );
    }
    println!("{accepted} of {rounds} inputs were accepted");
    assert!(accepted >= rounds / 200);
}

/// What a server would do with a request, if it is accepted. This does not use the canonical
/// request.
fn meaning(input: &[u8]) -> Option<String> {
    let sent @ (parts, body) = &parse(input)?;
    assert_parsers_agree(parts);
    authenticate(sent, ("kinesis", SECRET), NOW).ok()?;
    let mut path = Vec::new();
    for segment in parts.uri.path().split('/').filter(|it| !["", "."].contains(it)) {
        if segment == ".." {
            path.truncate(path.len().saturating_sub(1))
        } else {
            path.push(segment)
        }
    }
    let query = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let mut query = Vec::from_iter(query.filter(|(name, _)| name != "X-Amz-Signature"));
    query.sort();
    let named = parts.uri.authority().map(|it| it.as_str().as_bytes());
    let mut hosts =
        Vec::from_iter(parts.headers.get_all(HOST).iter().map(|it| it.as_bytes()).chain(named));
    hosts.dedup();
    let signature = Signature::of(parts).unwrap();
    let call = (request::target(&parts.headers), request::content_type(&parts.headers), body);
    let caller = (Credential::of(parts), request::has_session_token(parts));
    let validity = (signature.time(), signature.lifetime);
    Some(format!("{:?}", (&parts.method, hosts, path, query, call, caller, validity)))
}

fn mutated(input: &[u8], other: &[u8], random: &mut StdRng) -> Vec<u8> {
    let (front, back) = input.split_at(random.random_range(0..=input.len()));
    let (piece, rest) = back.split_at(random.random_range(0..=back.len().min(16)));
    let token = TOKENS.choose(random).unwrap().as_bytes();
    match (random.random_range(0..8), back) {
        (0, [byte, rest @ ..]) => {
            [front, &[byte ^ (1 << random.random_range(0..8_u8))], rest].concat()
        }
        (1, [byte, rest @ ..]) => [front, format!("%{byte:02X}").as_bytes(), rest].concat(),
        (2, _) => [front, rest].concat(),
        (3, _) => [front, &other[random.random_range(0..=other.len())..]].concat(),
        (4, _) => [front, piece, back].concat(),
        (5, _) => [front, token, back].concat(),
        // A token after the end of a field is more likely to leave the request well formed.
        _ => {
            let end = back.iter().position(|byte| b"\n&,".contains(byte)).unwrap_or(0);
            [front, &back[..end], token, &back[end..]].concat()
        }
    }
}
