//! What the head of a request says, in any protocol: the operation, the content type, who signed
//! it, and which call it is an attempt of. Also decompresses the body.
//!
//! Invariant: [`Credential`] is lenient and verifies nothing. [`crate::signature`] accepts a
//! request only if both find the same access key, region and service in it.

use std::borrow::Cow;
use std::io::Read;

use flate2::read::MultiGzDecoder;
use http::HeaderMap;
use http::header::{AUTHORIZATION, AsHeaderName, CONTENT_ENCODING, CONTENT_TYPE};
use http::request::Parts;

use crate::Exception;

/// AWS's access key IDs have at most 128 characters. Longer ones are truncated.
const ACCESS_KEY_BYTES_MAX: usize = 128;

/// The service's prefix and the operation in `X-Amz-Target`, if it has both.
pub fn target(headers: &HeaderMap) -> Option<(&str, &str)> {
    let (prefix, operation) = headers.get("x-amz-target")?.to_str().ok()?.split_once('.')?;
    (!prefix.is_empty() && !operation.is_empty()).then_some((prefix, operation))
}

/// The service's prefix and the operation in a path of RPC v2:
/// `/service/PREFIX/operation/OPERATION`.
pub fn rpc_target(path: &str) -> Option<(&str, &str)> {
    let (prefix, rest) = path.strip_prefix("/service/")?.split_once('/')?;
    Some((prefix, rest.strip_prefix("operation/").unwrap_or(rest)))
}

/// The content type without its parameters.
pub fn content_type(headers: &HeaderMap) -> &str {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
    value.split(';').next().unwrap_or("").trim()
}

/// The ID that an SDK sends with every attempt of one call (measured with boto3, JavaScript 3 and
/// Rust). The SDKs for PHP and Android use the second header.
pub fn invocation_id(headers: &HeaderMap) -> Option<&str> {
    text(headers, "amz-sdk-invocation-id").or_else(|| text(headers, "aws-sdk-invocation-id"))
}

/// Whether a request has a session token, which only temporary credentials have.
pub fn has_session_token(parts: &Parts) -> bool {
    let in_header = parts.headers.get("x-amz-security-token").is_some_and(|it| !it.is_empty());
    in_header || in_query(parts, "X-Amz-Security-Token=").any(|token| !token.is_empty())
}

/// The session token. One in a query is still escaped.
pub fn session_token(parts: &Parts) -> Option<&str> {
    let in_header = text(&parts.headers, "x-amz-security-token").into_iter();
    in_header.chain(in_query(parts, "X-Amz-Security-Token=")).find(|token| !token.is_empty())
}

/// The credential of a signature: `ACCESS_KEY/DATE/REGION/SERVICE/aws4_request`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credential<'a> {
    /// The access key ID, which is not empty and has no slash.
    pub access_key: &'a str,
    /// The region of the scope.
    pub region: Option<&'a str>,
    /// The signing name of the service.
    pub service: Option<&'a str>,
}

impl<'a> Credential<'a> {
    /// The credential in the `Authorization` header, or else in a presigned query.
    pub fn of(parts: &'a Parts) -> Option<Credential<'a>> {
        let signed = text(&parts.headers, AUTHORIZATION).and_then(Credential::in_header);
        signed.or_else(|| Credential::parse(in_query(parts, "X-Amz-Credential=").next()?))
    }

    fn in_header(text: &'a str) -> Option<Credential<'a>> {
        let (algorithm, mut parameters) = authorization(text);
        let credential = parameters.find_map(|text| text.strip_prefix("Credential="))?;
        if algorithm.starts_with("AWS4-") { Credential::parse(credential) } else { None }
    }

    /// A query may escape the slashes. Nothing else in a credential needs an escape.
    fn parse(text: &'a str) -> Option<Credential<'a>> {
        let key = text.split(['/', '%']).next().filter(|key| !key.is_empty())?;
        let access_key = &key[..key.floor_char_boundary(ACCESS_KEY_BYTES_MAX)];
        let mut scope = text.split(if text.contains("%2F") { "%2F" } else { "/" }).skip(2);
        Some(Credential { access_key, region: scope.next(), service: scope.next() })
    }
}

/// Splits `AWS4-HMAC-SHA256 Credential=..., SignedHeaders=...,
/// Signature=...` into the algorithm and the parameters.
pub(crate) fn authorization(text: &str) -> (&str, impl Iterator<Item = &str>) {
    let (algorithm, parameters) = text.trim().split_once(' ').unwrap_or((text, ""));
    (algorithm, parameters.split(',').map(str::trim_start))
}

/// The body without its `Content-Encoding`, if it then has at most `bytes_max` bytes. SDKs compress
/// large requests to some services.
pub fn decompressed<'a>(
    headers: &HeaderMap,
    body: &'a [u8],
    bytes_max: usize,
) -> Result<Cow<'a, [u8]>, Exception> {
    let plain = match headers.get(CONTENT_ENCODING).map_or(&b""[..], |value| value.as_bytes()) {
        b"" | b"identity" => Cow::Borrowed(body),
        b"gzip" => {
            let mut plain = Vec::new();
            // One byte more than the limit shows that it is exceeded.
            let read = MultiGzDecoder::new(body).take(bytes_max as u64 + 1).read_to_end(&mut plain);
            read.map_err(|error| Exception::serialization().with_message(error))?;
            Cow::Owned(plain)
        }
        _ => {
            return Err(Exception::serialization().with_message("the Content-Encoding is not gzip"));
        }
    };
    if plain.len() > bytes_max {
        return Err(Exception::too_large().with_message(format!("more than {bytes_max} bytes")));
    }
    Ok(plain)
}

/// A header's value, if it is UTF-8.
fn text(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| std::str::from_utf8(value.as_bytes()).ok())
}

/// The values of the query's parameters that start with `NAME=`, still escaped.
fn in_query<'a>(parts: &'a Parts, start: &'static str) -> impl Iterator<Item = &'a str> {
    parts.uri.query().unwrap_or_default().split('&').filter_map(move |it| it.strip_prefix(start))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;
    use http::Request;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::testing;

    fn parts(uri: &str, name: &str, value: &str) -> Parts {
        Request::post(uri).header(name, value.as_bytes()).body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_target_has_a_service_and_an_operation() {
        let headers = |text| parts("/", "x-amz-target", text).headers;
        assert_eq!(target(&headers("Service_2013.Get")), Some(("Service_2013", "Get")));
        for none in ["", "Service_2013", "Service_2013.", ".Get"] {
            assert_eq!(target(&headers(none)), None, "{none}");
        }
        assert_eq!(target(&HeaderMap::new()), None);
        assert_eq!(rpc_target("/service/S/operation/Get"), Some(("S", "Get")));
        assert_eq!([rpc_target("/service/S"), rpc_target("/S/operation/Get")], [None, None]);
    }

    proptest! {
        #![proptest_config(testing::seeded())]

        #[test]
        fn a_credential_is_the_same_in_a_header_and_in_a_query(
            key in "[A-Z0-9]{1,20}", region in "[a-z0-9-]{1,12}", service in "[a-z]{1,10}",
        ) {
            let text = format!("{key}/20261121/{region}/{service}/aws4_request");
            let header = format!("AWS4-HMAC-SHA256 SignedHeaders=host, Credential={text}, Signature=0");
            let query = format!("/?a=b&X-Amz-Credential={}&c=d", text.replace('/', "%2F"));
            let sent = Credential { access_key: &key, region: Some(&region), service: Some(&service) };
            for parts in [parts("/", "authorization", &header), parts(&query, "accept", "")] {
                prop_assert_eq!(Credential::of(&parts), Some(sent));
            }
        }

        #[test]
        fn any_access_key_is_short_and_has_no_slash(rest in "(%2F|[/%, =a]|ü{1,70}){0,8}") {
            let parts = parts("/", "authorization", &format!("AWS4-HMAC-SHA256 Credential={rest}"));
            if let Some(Credential { access_key: key, .. }) = Credential::of(&parts) {
                prop_assert!((1..=ACCESS_KEY_BYTES_MAX).contains(&key.len()));
                prop_assert!(!key.contains('/'));
            }
        }

        #[test]
        fn a_compressed_body_comes_back_if_it_fits(body in vec(0..3_u8, 0..64), bytes_max in 0..64_usize) {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
            encoder.write_all(&body).unwrap();
            let compressed = encoder.finish().unwrap();
            let headers = parts("/", "content-encoding", "gzip").headers;
            let read = |sent, max| {
                decompressed(&headers, sent, max).map(Cow::into_owned).map_err(|it| it.status.as_u16())
            };
            let expected = if body.len() <= bytes_max { Ok(body) } else { Err(413) };
            prop_assert_eq!(read(&compressed, bytes_max), expected);
            prop_assert_eq!(read(&compressed[..compressed.len() - 1], 64), Err(400));
        }
    }
}
