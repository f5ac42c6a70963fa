//! Each rule of the verifier, with the exact text of its error.

use super::*;

const MISMATCH: &str = "The request signature we calculated does not match the signature you provided. Check your AWS \
    Secret Access Key and signing method. Consult the service documentation for details.";
const INCOMPLETE: (&str, &str) = ("IncompleteSignatureException", "IncompleteSignature");
const INVALID: (&str, &str) = ("InvalidSignatureException", "SignatureDoesNotMatch");
const DATED: &str = "host:node\nx-amz-date:20150830T123600Z";

#[track_caller]
fn assert_error(result: Result<(), Exception>, (name, code): (&str, &str), message: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.message, Some(("message", message.to_owned())));
    assert_eq!((error.name, error.query_code, error.status.as_u16()), (name, code, 400));
}

#[track_caller]
fn refused(text: &str, kind: (&str, &str), message: &str) {
    assert_error(outcome(text), kind, message);
}

#[test]
fn a_request_has_exactly_one_signature() {
    let missing = ("MissingAuthenticationTokenException", "MissingAuthenticationToken");
    for text in ["POST /", "POST /?X-Amz-Credential=a&X-Amz-Signature=b"] {
        refused(text, missing, "Missing Authentication Token");
    }
    for name in ["X-Amz-Algorithm", "X-Amz-Signature"] {
        let message = format!(
            "Found both '{name}' as a query-string param and 'Authorization' as HTTP header."
        );
        refused(&signed(&format!("/?{name}")), INVALID, &message);
    }
}

#[test]
fn missing_parts_are_listed_in_awss_order() {
    refused(
        "POST /\nauthorization:X",
        INCOMPLETE,
        "Authorization header requires 'Credential' parameter. Authorization header requires 'Signature' parameter. \
         Authorization header requires 'SignedHeaders' parameter. Authorization header requires existence of either \
         a 'X-Amz-Date' or a 'Date' header. Authorization=X",
    );
    for value in ["AWS4- Signature=b Credential=a", "AWS4- Signature=b,Credential=a"] {
        let message = format!(
            "Authorization header requires 'SignedHeaders' parameter. Authorization={value}"
        );
        refused(&format!("POST /\ndate:a\nauthorization:{value}"), INCOMPLETE, &message);
    }
    refused(
        "POST /?X-Amz-Algorithm=",
        INCOMPLETE,
        "AWS query-string parameters must include 'X-Amz-Algorithm'. AWS query-string parameters must include \
         'X-Amz-Credential'. AWS query-string parameters must include 'X-Amz-Signature'. AWS query-string parameters \
         must include 'X-Amz-SignedHeaders'. AWS query-string parameters must include 'X-Amz-Date'. Re-examine the \
         query-string parameters.",
    );
}

#[test]
fn parameters_are_separated_by_commas_or_blanks() {
    for separator in [", ", ",", " "] {
        assert_eq!(outcome(&signed("/").replace(", ", separator)), Ok(()));
    }
}

#[test]
fn a_wrong_key_or_body_is_refused() {
    let unknown = ("UnrecognizedClientException", "InvalidClientTokenId");
    let message = "The security token included in the request is invalid";
    for text in [signed("/"), presigned("")] {
        refused(&text.replace(KEY, "OTHER"), unknown, message);
        refused(&text.replace("{}", "{ }"), INVALID, MISMATCH);
    }
}

#[test]
fn a_prefix_of_the_signature_is_refused() {
    let text = signed("/");
    let end = text.find("\n\n").unwrap();
    for cut in 1..64 {
        refused(&[&text[..end - cut], &text[end..]].concat(), INVALID, MISMATCH);
    }
}

#[test]
fn the_clients_hash_of_the_body_is_not_trusted() {
    let credentials = Credentials { access_key_id: KEY.into(), secret_access_key: SECRET.into() };
    for claim in ["UNSIGNED-PAYLOAD", sigv4::NATIVE_PAYLOAD, &payload_hash(b"other")] {
        let text = format!("POST /\nhost:node\nx-amz-content-sha256:{claim}\n\n{{}}");
        let mut request = parse(text.as_bytes()).unwrap();
        sigv4::sign(&mut request.0, claim, &credentials, ("us-east-1", "kinesis"), NOW).unwrap();
        assert_error(authenticate(&request, ("kinesis", SECRET), NOW), INVALID, MISMATCH);
    }
}

#[test]
fn the_clock_may_differ_by_five_minutes() {
    for text in [signed("/"), signed("/?X-Amz-Expires=3600"), presigned("")] {
        let at = |millis| outcome_at(&text, Timestamp(NOW.0.strict_add_signed(millis)));
        assert_eq!([at(-300_000), at(300_999)], [Ok(()), Ok(())]);
        assert_error(
            at(301_000),
            INVALID,
            "Signature expired: 20150830T123600Z is now earlier than 20150830T123601Z (20150830T124101Z - 5 min.)",
        );
        assert_error(
            at(-300_001),
            INVALID,
            "Signature not yet current: 20150830T123600Z is still later than 20150830T123559Z \
             (20150830T123059Z + 5 min.)",
        );
    }
}

#[test]
fn a_presigned_query_expires_when_it_says() {
    for seconds in [1, 3600, EXPIRES_SECONDS_MAX] {
        let text = presigned(&format!("&X-Amz-Expires={seconds}"));
        let is_valid = |millis| outcome_at(&text, Timestamp(millis)).is_ok();
        assert!(is_valid(NOW.0 - 300_000));
        assert!(is_valid(NOW.0 + seconds * 1000));
        assert!(!is_valid(NOW.0 - 301_000));
        assert!(!is_valid(NOW.0 + seconds * 1000 + 1000));
    }
    for bad in ["", "0", "-1", "%2B1", "604801", "99999999999999999999"] {
        let message = "X-Amz-Expires must be between 1 and 604800 seconds.";
        refused(&presigned(&format!("&X-Amz-Expires={bad}")), INCOMPLETE, message);
    }
}

#[test]
fn a_query_cannot_hide_a_parameter() {
    let message =
        |name| format!("The query-string parameter '{name}' is repeated or its name is escaped.");
    for name in ["X-Amz-Expires", "X-Amz-Security-Token"] {
        let escaped = name.replace('X', "%58");
        refused(&presigned(&format!("&{escaped}=1")), INCOMPLETE, &message(name));
        refused(&presigned(&format!("&{name}=1&{name}=2")), INCOMPLETE, &message(name));
    }
}

#[test]
fn malformed_fields_and_wrong_scopes_are_refused() {
    let unsorted = "SignedHeaders must be lowercase, sorted and distinct.";
    let malformed = "The 'Credential' parameter is malformed.";
    #[rustfmt::skip]
    let cases = [
        ("/kinesis/", "/sts/", INVALID, "Credential should be scoped to correct service: 'kinesis'"),
        ("us-east-1", "us_east", INVALID, "Credential should be scoped to a valid region, not 'us_east'."),
        ("aws4_request", "x", INVALID, "Credential should be scoped with a valid terminator: 'aws4_request', not 'x'."),
        ("/20150830/", "/2015083/", INVALID,
            "Date in Credential scope does not match YYYYMMDD from ISO-8601 version of date from HTTP."),
        ("/us-east-1/kinesis", "", INCOMPLETE,
            "Credential must have exactly 5 slash-delimited elements, e.g. keyid/date/region/service/term, \
             got 'AKIDEXAMPLE/20150830/aws4_request'"),
        ("HMAC", "ECDSA-P256", INCOMPLETE,
            "Unsupported AWS 'algorithm': 'AWS4-ECDSA-P256-SHA256'. SigV4a is not supported. Use 'AWS4-HMAC-SHA256'."),
        ("T123600Z", "T126000Z", INCOMPLETE,
            "Date must be in ISO-8601 'basic format'. Got '20150830T126000Z'. See http://en.wikipedia.org/wiki/ISO_8601"),
        (";host", ";host;host", INCOMPLETE, unsorted),
        ("content-type;host", "host;content-type", INCOMPLETE, unsorted),
        ("=content-type", "=Content-Type", INCOMPLETE, unsorted),
        (KEY, "", INCOMPLETE, malformed),
        (KEY, "A%2Fb%2Fc%2Fsts", INCOMPLETE, malformed),
        (KEY, &"A".repeat(129), INCOMPLETE, malformed),
    ];
    for (from, to, kind, message) in cases {
        refused(&signed("/").replace(from, to), kind, message);
    }
    let twice = outcome(&signed("/").replace(", Sig", ", Credential=a/b/c/d/e, Sig")).unwrap_err();
    assert!(twice.text().unwrap().contains("unknown or repeated parameter"));
}

#[test]
fn host_date_and_target_must_be_signed_and_signed_headers_sent() {
    let headers = format!("{DATED}\nx-amz-target:K.Put");
    for (names, unsigned) in [
        ("x-amz-date;x-amz-target", "'Host' or ':authority'"),
        ("host;x-amz-target", "'X-Amz-Date'"),
        ("host;x-amz-date", "'X-Amz-Target'"),
    ] {
        let message = format!("{unsigned} must be a 'SignedHeader' in the AWS Authorization.");
        refused(&signed_with("/", &headers, names), INVALID, &message);
    }
    let absent = |name| format!("'{name}' is a 'SignedHeader' but is not in the request.");
    refused(&signed_with("/", DATED, "a;host;x-amz-date"), INVALID, &absent("a"));
    refused(&signed("/").replace("host:node:4567\n", ""), INVALID, &absent("host"));
}

#[test]
fn the_date_header_can_replace_x_amz_date() {
    for date in
        ["20150830T123600Z", "Sun, 30 Aug 2015 12:36:00 GMT", "Sun, 30 Aug 2015 12:36:00 -0000"]
    {
        let headers = format!("host:node\ndate:{date}");
        assert_eq!(outcome(&signed_with("/", &headers, "date;host")), Ok(()));
        let message = "'Date' must be a 'SignedHeader' in the AWS Authorization.";
        refused(&signed_with("/", &headers, "host"), INVALID, message);
    }
    assert_eq!(outcome(&signed_with("/", &format!("{DATED}\ndate:x"), "host;x-amz-date")), Ok(()));
}

#[test]
fn host_and_authority_stand_for_each_other() {
    for names in ["host;x-amz-date", ":authority;x-amz-date"] {
        let both = signed_with("http://node/", DATED, names);
        for text in [both.replace("http://node", ""), both.replace("host:node\n", ""), both.clone()]
        {
            assert_eq!(outcome(&text), Ok(()));
        }
        let other = both.replace("//node", "//other");
        refused(&other, INVALID, "'Host' and ':authority' must be equal.");
        refused(&other.replace("host:node\n", ""), INVALID, MISMATCH);
    }
}

#[test]
fn headers_that_the_server_reads_once_cannot_be_repeated() {
    for name in
        ["host", "authorization", "x-amz-target", "x-amz-date", "date", "x-amz-security-token"]
    {
        let text = signed("/").replace("\n\n", &format!("\n{name}:a\n{name}:a\n\n"));
        refused(&text, INCOMPLETE, &format!("The request has more than one '{name}' header."));
    }
}

#[test]
fn errors_repeat_a_bounded_part_of_the_request() {
    let long = "ü".repeat(100_000);
    for part in
        [ALGORITHM, "Credential", "/kinesis", "east", "aws4_request", "T12", ";x-amz-target"]
    {
        let error = outcome(&signed("/").replace(part, &format!("{part}/{long}"))).unwrap_err();
        assert!(error.text().unwrap().len() < echo(&long).len() + 200, "{part}");
        let error = outcome(&signed("/").replace(part, &format!("{part}{long}"))).unwrap_err();
        assert!(error.text().unwrap().len() < echo(&long).len() + 200, "{part}");
    }
}
