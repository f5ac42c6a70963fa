//! AWS Signature Version 4: the canonical request and its signature, for those who sign and for the
//! node's verifier.
//!
//! Native gRPC calls are signed too, for the service [`NATIVE_SERVICE`] and with [`NATIVE_PAYLOAD`]
//! in place of the hash of the body, which TLS protects. Must not know who has a key, or read a
//! clock.

use std::fmt;

use hmac::{Hmac, KeyInit, Mac};
use http::header::{AUTHORIZATION, HOST, InvalidHeaderValue};
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use sha2::{Digest, Sha256};

use crate::domain::Timestamp;

/// All but the unreserved characters of a URI.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The only algorithm.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";
/// The service in the scope of native calls, and of requests for a node's own pages.
pub const NATIVE_SERVICE: &str = "tristream";
/// Stands for the hash of a native call's body. No body has this hash, so the signature is useless
/// on an HTTP port.
pub const NATIVE_PAYLOAD: &str = "TRISTREAM-TLS-PAYLOAD";
/// The name that a client expects in the certificate of any node's peer port, and must send with
/// SNI.
pub const NATIVE_SERVER_NAME: &str = "cluster.tristream.internal";
/// Stands for the cluster's own region in a scope. No real region has an underscore.
pub const OWN_REGION: &str = "own_region";
/// The header that names the account in which the root key acts. It must be signed.
pub const ACCOUNT_HEADER: &str = "x-amz-tristream-account";
/// The header that names the role with which a key acts. It must be signed.
pub const ROLE_HEADER: &str = "x-amz-tristream-role";

/// An access key.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// Its ID.
    pub access_key_id: String,
    /// Its secret.
    pub secret_access_key: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({})", self.access_key_id)
    }
}

/// The day, region and service for which a signing key is valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scope<'a> {
    /// `YYYYMMDD`.
    pub date: &'a str,
    /// The region.
    pub region: &'a str,
    /// The signing name of the service.
    pub service: &'a str,
}

impl fmt::Display for Scope<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}/aws4_request", self.date, self.region, self.service)
    }
}

/// The key of one secret for one [`Scope`].
#[derive(Clone)]
pub struct SigningKey([u8; 32]);

impl SigningKey {
    /// Derives it.
    pub fn new(secret_access_key: &str, scope: Scope<'_>) -> SigningKey {
        let first = mac(format!("AWS4{secret_access_key}").as_bytes(), scope.date);
        let rest = [scope.region, scope.service, "aws4_request"];
        SigningKey(rest.iter().fold(first, |key, part| mac(&key, part)))
    }

    /// The signature of a [`string_to_sign`].
    pub fn sign(&self, string_to_sign: &str) -> [u8; 32] {
        mac(&self.0, string_to_sign)
    }

    /// Whether `signature` is that of a [`string_to_sign`]. The time does not depend on where they
    /// differ.
    pub fn verify(&self, string_to_sign: &str, signature: &[u8]) -> bool {
        keyed(&self.0).chain_update(string_to_sign).verify_slice(signature).is_ok()
    }
}

/// Adds `X-Amz-Date` and `Authorization` to a request. It signs the host, the content type and all
/// `x-amz-` headers. `payload` is the [`payload_hash`] of the body, or [`NATIVE_PAYLOAD`].
///
/// # Errors
/// The access key ID or the region has characters that a header cannot hold.
pub fn sign(
    parts: &mut Parts,
    payload: &str,
    credentials: &Credentials,
    (region, service): (&str, &str),
    now: Timestamp,
) -> Result<(), InvalidHeaderValue> {
    let time = format_time(now);
    parts.headers.insert("x-amz-date", HeaderValue::from_str(&time)?);
    let is_signed = |name: &&str| name.starts_with("x-amz-") || *name == "content-type";
    let others = parts.headers.keys().map(HeaderName::as_str).filter(is_signed);
    let mut names: Vec<&str> = others.chain(["host"]).collect();
    names.sort_unstable();
    let names = names.join(";");
    let scope = Scope { date: time.split('T').next().unwrap_or_default(), region, service };
    let path = parts.uri.path();
    let path = if service == "s3" { path.to_owned() } else { canonical_path(path) };
    let text = string_to_sign(&time, scope, &canonical_with_path(parts, &path, &names, payload));
    let signature = hex::encode(SigningKey::new(&credentials.secret_access_key, scope).sign(&text));
    let id = &credentials.access_key_id;
    let mut value = HeaderValue::from_str(&format!(
        "{ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
    ))?;
    value.set_sensitive(true);
    parts.headers.insert(AUTHORIZATION, value);
    Ok(())
}

/// `YYYYMMDDTHHMMSSZ`.
pub fn format_time(time: Timestamp) -> String {
    let time = i64::try_from(time.0).ok().and_then(chrono::DateTime::from_timestamp_millis);
    time.unwrap_or_default().format("%Y%m%dT%H%M%SZ").to_string()
}

/// The SHA-256 of a body, in hexadecimal.
pub fn payload_hash(body: &[u8]) -> String {
    hex::encode(Sha256::digest(body))
}

/// The text that is signed. `time` is the value of `X-Amz-Date`.
pub fn string_to_sign(time: &str, scope: Scope<'_>, canonical_request: &[u8]) -> String {
    format!("{ALGORITHM}\n{time}\n{scope}\n{}", payload_hash(canonical_request))
}

/// The canonical form of a request. `signed_headers` are lowercase names with semicolons between
/// them. HTTP/2's `:authority` and `Host` stand for each other, and the query's `X-Amz-Signature`
/// is left out.
pub fn canonical_request(parts: &Parts, signed_headers: &str, payload: &str) -> Vec<u8> {
    canonical_with_path(parts, &canonical_path(parts.uri.path()), signed_headers, payload)
}

fn canonical_with_path(parts: &Parts, path: &str, signed_headers: &str, payload: &str) -> Vec<u8> {
    let query = parts.uri.query().unwrap_or_default();
    let head = format!("{}\n{path}\n{}\n", parts.method, canonical_query(query));
    let mut out = head.into_bytes();
    out.reserve(512);
    for name in signed_headers.split(';') {
        out.extend_from_slice(name.as_bytes());
        out.push(b':');
        if name == "host" || name == ":authority" {
            out.extend_from_slice(host(parts).unwrap_or_default());
        } else {
            for (at, value) in parts.headers.get_all(name).iter().enumerate() {
                out.extend((at > 0).then_some(b','));
                push_trimmed(&mut out, value.as_bytes());
            }
        }
        out.push(b'\n');
    }
    for part in ["\n", signed_headers, "\n", payload] {
        out.extend_from_slice(part.as_bytes());
    }
    out
}

/// The host that a request names.
pub fn host(parts: &Parts) -> Option<&[u8]> {
    let header = parts.headers.get(HOST).map(HeaderValue::as_bytes);
    header.or_else(|| Some(parts.uri.authority()?.as_str().as_bytes()))
}

/// Decodes the escapes of a query's name or value. A plus is a space, and a `%` that begins no
/// escape stands for itself.
pub fn unescape(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

/// Appends a header's value with each run of blanks reduced to one space.
fn push_trimmed(out: &mut Vec<u8>, value: &[u8]) {
    let words = value.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
    for (at, word) in words.enumerate() {
        out.extend((at > 0).then_some(b' '));
        out.extend_from_slice(word);
    }
}

/// The path as it was sent, normalized and escaped a second time, as all services but S3 have it.
fn canonical_path(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(escape(segment.as_bytes())),
        }
    }
    let end = if path.ends_with('/') && !segments.is_empty() { "/" } else { "" };
    format!("/{}{end}", segments.join("/"))
}

fn canonical_query(query: &str) -> String {
    let pair = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (escape(&unescape(name)), escape(&unescape(value)))
    };
    let pairs = query.split('&').filter(|pair| !pair.is_empty()).map(pair);
    let mut pairs: Vec<_> = pairs.filter(|(name, _)| name != "X-Amz-Signature").collect();
    pairs.sort_unstable();
    pairs.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join("&")
}

/// Escapes everything but the unreserved characters of a URI.
pub fn escape(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).collect()
}

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    match Hmac::new_from_slice(key) {
        Ok(mac) => mac,
        Err(_) => unreachable!("HMAC takes keys of any length"),
    }
}

fn mac(key: &[u8], text: &str) -> [u8; 32] {
    keyed(key).chain_update(text).finalize().into_bytes().into()
}
