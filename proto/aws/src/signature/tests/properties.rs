//! Properties of the signer and the verifier over random requests.

use proptest::prelude::*;

use super::*;

proptest! {
    #![proptest_config(crate::testing::seeded())]

    #[test]
    fn a_signed_request_verifies_until_any_part_changes(
        path in "(/[a-z%:~ü]{0,4}){1,3}", query in "([a-c%+]{0,3}(=[a-z0-9%+=/]{0,4})?&){0,4}",
        value in "[ -~ü]{0,12}", body in "(?s).{0,40}", secret in ".{0,80}", region in "[a-zA-Z0-9-]{1,31}",
        now in (1_u64 << 20..1 << 42).prop_map(Timestamp),
    ) {
        let text = format!("POST {path}?{query}\n{HEADERS}\nx-amz-a:{value}\nx-amz-a:b\n\n{body}");
        let (mut parts, body) = parse(text.as_bytes()).unwrap();
        let credentials = Credentials { access_key_id: KEY.into(), secret_access_key: secret.clone() };
        sigv4::sign(&mut parts, &payload_hash(body), &credentials, (&region, "kinesis"), now).unwrap();
        let verifies = |parts: &Parts, body: &[u8], secret: &str| {
            authenticate(&(parts.clone(), body), ("kinesis", secret), now).is_ok()
        };
        prop_assert!(verifies(&parts, body, &secret));
        prop_assert_eq!(Signature::of(&parts).unwrap().time().seconds(), now.seconds());
        prop_assert!(!verifies(&parts, &[body, b" "].concat(), &secret));
        prop_assert!(!verifies(&parts, body, &(secret.clone() + "x")));

        let later = format_time(Timestamp(now.0 + 1000));
        let moved = parts.headers["authorization"].to_str().unwrap().replace("/kinesis/", "x/kinesis/");
        let set = |name: &'static str, value: &str| {
            let mut parts = parts.clone();
            parts.headers.insert(name, value.parse().unwrap());
            parts
        };
        let line = |method: &str, uri: String| {
            let mut parts = parts.clone();
            parts.method = method.parse().unwrap();
            parts.uri = uri.parse().unwrap();
            parts
        };
        for changed in [
            set("host", "node:4568"),
            set("content-type", "application/x-amz-cbor-1.1"),
            set("x-amz-target", "K.Delete"),
            set("x-amz-a", "b"),
            set("x-amz-date", &later),
            set("authorization", &moved),
            line("PUT", format!("{path}?{query}")),
            line("POST", format!("{path}x?{query}")),
            line("POST", format!("{path}?{query}x")),
        ] {
            prop_assert!(!verifies(&changed, body, &secret), "{:?}", changed);
        }
    }

    #[test]
    fn the_verifier_and_the_lenient_parser_find_the_same_credential(
        credential in "(A|A|A|A|%41|ü|\\+|A{129})((/|/|/|/|%2F|%2f)(a|b|c|d|%61|)){4}",
        before in "(|||Credential=B/a/b/c/d[, ]|x )", separator in "(, |,| |\t)", is_first: bool,
    ) {
        let mut parameters = [format!("Credential={credential}"), format!("SignedHeaders=host{separator}Signature=0")];
        parameters.rotate_left(usize::from(!is_first));
        let header = format!("authorization:{ALGORITHM} {before}{}", parameters.join(&separator));
        for text in [
            format!("POST /?X-Amz-Credential=B/a/b/c/d\nx-amz-date:20150830T123600Z\n{header}"),
            presigned("").replace(&format!("{KEY}/{SCOPE}").replace('/', "%2F"), &credential),
        ] {
            assert_parsers_agree(&parse(text.as_bytes()).unwrap().0);
        }
    }

    #[test]
    fn any_time_is_parsed_exactly_or_refused(
        text in "(19|20)[0-9]{2}[01][0-9][0-3+][0-9ü]T[0-2+][0-9][0-6][0-9][0-6][0-9]Z?", now: u64,
    ) {
        prop_assert!(basic_time(&text).is_none_or(|time| format_time(time) == text));
        prop_assert!(outcome_at(&signed("/").replace("20150830T123600Z", &text), Timestamp(now)).is_err());
    }
}
