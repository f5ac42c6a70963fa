//! What the tests of the verifier share. A request is the text of an HTTP/1 message, so that a test
//! can edit any part.

mod fuzz;
mod properties;
mod refusals;
mod vectors;

use http::Request;
use tristream_proto::sigv4::{Credentials, payload_hash};

use super::*;
use crate::request;

const KEY: &str = "AKIDEXAMPLE";
const SECRET: &str = "secret";
/// 20150830T123600Z.
const NOW: Timestamp = Timestamp(1_440_938_160_000);
const SCOPE: Scope = Scope { date: "20150830", region: "us-east-1", service: "kinesis" };
const HEADERS: &str = "content-type:application/x-amz-json-1.1\nhost:node:4567\nx-amz-target:K.Put";

/// The head and the body, unless the `http` crate refuses the request.
fn parse(text: &[u8]) -> Option<(Parts, &[u8])> {
    let end = text.windows(2).position(|pair| pair == b"\n\n");
    let (head, body) = end.map_or((text, &[][..]), |end| (&text[..end], &text[end + 2..]));
    let mut lines = head.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let (method, uri) = str::from_utf8(lines.next()?).ok()?.split_once(' ')?;
    let mut request = Request::builder().method(method).uri(uri.trim_end_matches(" HTTP/1.1"));
    for line in lines {
        let colon = line.iter().position(|byte| *byte == b':')?;
        request = request.header(&line[..colon], line[colon + 1..].trim_ascii());
    }
    Some((request.body(()).ok()?.into_parts().0, body))
}

/// Does what the server does, with [`KEY`] as the only key.
fn authenticate(
    (parts, body): &(Parts, &[u8]),
    (service, secret): (&str, &str),
    now: Timestamp,
) -> Result<(), Exception> {
    let signature = Signature::of(parts)?;
    signature.check(service, now)?;
    if signature.access_key() != KEY {
        return Err(unknown_key());
    }
    signature.verify(&payload_hash(body), &SigningKey::new(secret, signature.scope()))
}

fn outcome_at(text: &str, now: Timestamp) -> Result<(), Exception> {
    authenticate(&parse(text.as_bytes()).unwrap(), ("kinesis", SECRET), now)
}

fn outcome(text: &str) -> Result<(), Exception> {
    outcome_at(text, NOW)
}

/// Replaces `SIGNATURE` in a request with its signature at [`NOW`].
fn completed(text: &str, names: &str) -> String {
    let (parts, body) = parse(text.as_bytes()).unwrap();
    let request = sigv4::canonical_request(&parts, names, &payload_hash(body));
    let signed = sigv4::string_to_sign(&format_time(NOW), SCOPE, &request);
    text.replace("SIGNATURE", &hex::encode(SigningKey::new(SECRET, SCOPE).sign(&signed)))
}

/// A request with the body `{}` in which the headers `names` are signed.
fn signed_with(uri: &str, headers: &str, names: &str) -> String {
    let value =
        format!("{ALGORITHM} Credential={KEY}/{SCOPE}, SignedHeaders={names}, Signature=SIGNATURE");
    completed(&format!("POST {uri}\n{headers}\nauthorization:{value}\n\n{{}}"), names)
}

fn signed(uri: &str) -> String {
    let headers = format!("{HEADERS}\nx-amz-date:20150830T123600Z");
    signed_with(uri, &headers, "content-type;host;x-amz-date;x-amz-target")
}

/// `more` is appended to the query before it is signed.
fn presigned(more: &str) -> String {
    let names = "content-type;host;x-amz-target";
    let query = format!(
        "X-Amz-Algorithm={ALGORITHM}&X-Amz-Credential={KEY}/{SCOPE}&X-Amz-Date=20150830T123600Z&\
         X-Amz-SignedHeaders={names}&X-Amz-Signature=SIGNATURE{more}"
    );
    let query = query.replace('/', "%2F").replace(';', "%3B");
    completed(&format!("POST /?{query}\n{HEADERS}\n\n{{}}"), names)
}

/// Asserts that the lenient parser finds the credential that the verifier does, if the verifier
/// finds one.
fn assert_parsers_agree(parts: &Parts) {
    if let Ok(signature) = Signature::of(parts) {
        let lenient = Credential::of(parts).unwrap();
        let scope = signature.scope();
        assert_eq!(
            (lenient.access_key, lenient.region, lenient.service),
            (signature.access_key(), Some(scope.region), Some(scope.service))
        );
    }
}
