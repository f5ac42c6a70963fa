//! Reads who sends a request, and which call it is an attempt of, from the headers of AWS's SDKs
//! (or a presigned query).
//!
//! The node does not check signatures: the access key id only distinguishes callers. Must not know
//! what the ids are used for (`api::Call`).
//!
//! Temporary credentials may be renewed between two attempts of a call. Then key, session token and
//! signature change, and what stays is the invocation id, a random number that no other caller has.

use bytes::Bytes;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use http::request::Parts;

use crate::services::kinesis::Call;

/// The same in all attempts that an SDK makes of one call (measured: boto3, JavaScript v3, Rust).
const INVOCATION: &str = "amz-sdk-invocation-id";
/// What the SDKs for PHP and Android call it.
const INVOCATION_ELSEWHERE: &str = "aws-sdk-invocation-id";
/// Comes with temporary credentials, and with no others.
const SESSION_TOKEN: &str = "x-amz-security-token";
/// Stands for every caller with temporary credentials. No access key id has a slash.
const TEMPORARY: &str = "/temporary";
/// AWS's access key ids have at most 128 characters. Longer ones are cut.
const CALLER_BYTES_MAX: usize = 128;

/// The call that a request is an attempt of.
pub(super) fn of(parts: &Parts, body: Bytes) -> Call {
    let headers = &parts.headers;
    let caller = match is_temporary(parts) {
        true => TEMPORARY,
        false => credential(parts).and_then(access_key).unwrap_or_default(),
    };
    let invocation = text(headers, INVOCATION).or_else(|| text(headers, INVOCATION_ELSEWHERE));
    Call { caller: caller.to_owned(), invocation: invocation.map(str::to_owned), body }
}

/// The account and the region that a request names, by its access key and the scope of its signature. `api::Api` knows
/// what an account looks like.
pub(super) fn scope(parts: &Parts) -> (Option<&str>, Option<&str>) {
    let Some(credential) = credential(parts) else { return (None, None) };
    // After the access key and the date; a query may escape the slashes.
    let region = match credential.contains("%2F") {
        true => credential.split("%2F").nth(2),
        false => credential.split('/').nth(2),
    };
    (access_key(credential), region)
}

/// `AKID/20261121/us-east-1/kinesis/aws4_request`, from the header or else the query.
fn credential(parts: &Parts) -> Option<&str> {
    let signed = text(&parts.headers, AUTHORIZATION.as_str()).and_then(in_header);
    signed.or_else(|| parts.uri.query().and_then(in_query))
}

/// Whether the request is signed with temporary credentials.
fn is_temporary(parts: &Parts) -> bool {
    let in_header = parts.headers.get(SESSION_TOKEN).is_some_and(|token| !token.is_empty());
    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
    let is_token =
        |pair: &str| pair.strip_prefix("X-Amz-Security-Token=").is_some_and(|t| !t.is_empty());
    in_header || pairs.any(is_token)
}

/// A header's value, when it is UTF-8.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
}

/// `AWS4-HMAC-SHA256 Credential=AKID/20261121/us-east-1/kinesis/aws4_request, SignedHeaders=...`
fn in_header(text: &str) -> Option<&str> {
    let (algorithm, parameters) = text.trim().split_once(' ')?;
    if !algorithm.starts_with("AWS4-") {
        return None;
    }
    let mut parameters = parameters.split(',').map(str::trim_start);
    let credential = parameters.find_map(|text| text.strip_prefix("Credential="))?;
    access_key(credential).map(|_| credential)
}

/// `...&X-Amz-Credential=AKID%2F20261121%2F...`
fn in_query(query: &str) -> Option<&str> {
    let mut pairs = query.split('&');
    let credential = pairs.find_map(|pair| pair.strip_prefix("X-Amz-Credential="))?;
    access_key(credential).map(|_| credential)
}

/// The text before the first slash, which a query may escape. Access key ids need no escape.
fn access_key(credential: &str) -> Option<&str> {
    let key = credential.split(['/', '%']).next().unwrap_or_default();
    let key = &key[..key.floor_char_boundary(CALLER_BYTES_MAX)];
    (!key.is_empty()).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    fn call(uri: &str, headers: &[(&str, &[u8])]) -> Call {
        let mut request = Request::builder().uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        of(&request.body(()).unwrap().into_parts().0, Bytes::from_static(b"{}"))
    }

    fn caller(header: &str) -> String {
        call("/", &[("authorization", header.as_bytes())]).caller
    }

    #[test]
    fn the_caller_is_the_access_key_of_the_signature() {
        let scope = "20261121/us-east-1/kinesis/aws4_request";
        for header in [
            format!("AWS4-HMAC-SHA256 Credential=AKID/{scope}, SignedHeaders=host, Signature=0"),
            format!("AWS4-HMAC-SHA256 SignedHeaders=host,Credential=AKID/{scope},Signature=0"),
            format!("  AWS4-ECDSA-P256-SHA256   Credential=AKID/{scope}"),
        ] {
            assert_eq!(caller(&header), "AKID", "{header}");
        }
        for none in ["", "Basic QUtJRA==", "AWS4-HMAC-SHA256", "AWS4-HMAC-SHA256 Credential=/x"] {
            assert_eq!(caller(none), "", "{none}");
        }
        let long = "K".repeat(1_000);
        let cut = caller(&format!("AWS4-HMAC-SHA256 Credential={long}/x"));
        assert_eq!(cut.len(), CALLER_BYTES_MAX);
    }

    #[test]
    fn a_presigned_request_names_its_caller_in_the_query() {
        let uri =
            "/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKID%2F2026%2Fus&X-Amz-Date=1";
        assert_eq!(call(uri, &[]).caller, "AKID");
        assert_eq!(call("/?X-Amz-Credential=AKID/2026", &[]).caller, "AKID");
        assert_eq!(call("/?Credential=AKID/2026", &[]).caller, "");
        let header: &[u8] = b"AWS4-HMAC-SHA256 Credential=OTHER/2026";
        assert_eq!(call(uri, &[("authorization", header)]).caller, "OTHER");
    }

    #[test]
    fn the_scope_of_the_signature_names_account_and_region() {
        let parts = |uri: &str, header: Option<&str>| {
            let request = Request::builder().uri(uri);
            let request = match header {
                Some(header) => request.header("authorization", header),
                None => request,
            };
            request.body(()).unwrap().into_parts().0
        };
        let signed = "AWS4-HMAC-SHA256 Credential=123456789012/20261121/eu-west-1/kinesis/aws4_request, Signature=0";
        assert_eq!(scope(&parts("/", Some(signed))), (Some("123456789012"), Some("eu-west-1")));
        let query =
            "/?X-Amz-Credential=AKID%2F20261121%2Feu-west-1%2Fkinesis%2Faws4_request&X-Amz-Date=1";
        assert_eq!(scope(&parts(query, None)), (Some("AKID"), Some("eu-west-1")));
        assert_eq!(
            scope(&parts("/", Some("AWS4-HMAC-SHA256 Credential=AKID"))),
            (Some("AKID"), None)
        );
        assert_eq!(scope(&parts("/", None)), (None, None));
    }

    #[test]
    fn callers_with_temporary_credentials_are_one_and_nobody_else() {
        let with = |token: &[u8]| {
            let signature: &[u8] = b"AWS4-HMAC-SHA256 Credential=ASIA/2026";
            call("/", &[("authorization", signature), (SESSION_TOKEN, token)]).caller
        };
        assert_eq!(with(b"token"), TEMPORARY);
        assert_eq!(with(b"\xff"), TEMPORARY);
        assert_eq!(with(b""), "ASIA", "an empty token is none");
        let query = |token: &str| {
            let uri = format!("/?X-Amz-Credential=ASIA%2F2026&X-Amz-Security-Token={token}");
            call(&uri, &[]).caller
        };
        assert_eq!([query("token"), query("")], [TEMPORARY, "ASIA"]);
        assert_eq!(caller(&format!("AWS4-HMAC-SHA256 Credential={TEMPORARY}/2026")), "");
    }

    #[test]
    fn an_invocation_is_any_text_and_nothing_else() {
        let invocation = |value: &[u8]| call("/", &[(INVOCATION, value)]).invocation;
        assert_eq!(invocation(b"7f-a b"), Some("7f-a b".to_owned()));
        assert_eq!(invocation("ü".as_bytes()), Some("ü".to_owned()));
        assert_eq!(invocation(b"\xff"), None);
        assert_eq!(call("/", &[]).invocation, None);
        let both: [(&str, &[u8]); 2] = [(INVOCATION_ELSEWHERE, b"b"), (INVOCATION, b"a")];
        assert_eq!(call("/", &both).invocation, Some("a".to_owned()));
        assert_eq!(call("/", &both[..1]).invocation, Some("b".to_owned()));
    }
}
