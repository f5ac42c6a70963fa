//! Requests that reach no operation, in the order of the checks (docs/reference/kinesis-api.md,
//! "Order of checks").

use super::*;

const CBOR: &str = cbor::TYPE;
/// Of an older protocol.
const PLAIN: &str = "application/json";
const LIST: &str = "Kinesis_20131202.ListStreams";
/// No such operation, and no such service.
const UNKNOWN: [&str; 2] = ["Kinesis_20131202.Nope", "a.b"];

const SERIALIZATION: &str = "SerializationException";
const UNKNOWN_OPERATION: &str = "UnknownOperationException";

/// Status, content type and body.
type Answer = (u16, Option<&'static str>, Vec<u8>);

/// An exception without a text.
fn bare(content_type: &'static str, name: &str) -> Answer {
    let Expected { status, in_json, in_cbor } = Expected::error(400, name, "");
    (status, Some(content_type), if content_type == CBOR { in_cbor } else { in_json })
}

/// The envelope of the older protocol.
fn plain(status: u16, name: &str) -> Answer {
    let body =
        format!(r#"{{"Output":{{"__type":"com.amazon.coral.service#{name}"}},"Version":"1.0"}}"#);
    (status, Some(PLAIN), body.into())
}

fn denied() -> Answer {
    let body = "<AccessDeniedException>\n  <Message>Unable to determine service/operation name to be \
                authorized</Message>\n</AccessDeniedException>\n";
    (403, None, body.into())
}

fn unknown_type() -> Answer {
    (404, None, "<UnknownOperationException/>\n".into())
}

/// A header that is empty is not sent.
fn request(method: &str, content_type: &str, target: &str, body: &[u8]) -> Request<Full<Bytes>> {
    let mut request = Request::builder().method(method).uri("http://localhost/any/path");
    for (name, value) in [("content-type", content_type), ("x-amz-target", target)] {
        if !value.is_empty() {
            request = request.header(name, value);
        }
    }
    request.body(Full::new(Bytes::copy_from_slice(body))).unwrap()
}

#[tokio::test]
async fn requests_that_reach_no_operation() {
    let mut rows: Vec<(&str, &str, &str, &[u8], Answer)> = vec![
        // 1: another method.
        ("GET", "", "", b"", denied()),
        ("PUT", JSON, LIST, b"{}", denied()),
        ("DELETE", CBOR, LIST, b"\xa0", denied()),
        ("OPTIONS", "", "", b"", denied()),
        // 2: no body. AWS answers in CBOR when it does not know the type.
        ("POST", JSON, LIST, b"", bare(JSON, SERIALIZATION)),
        ("POST", CBOR, LIST, b"", bare(CBOR, SERIALIZATION)),
        ("POST", "text/html", LIST, b"", bare(CBOR, SERIALIZATION)),
        ("POST", PLAIN, LIST, b"", bare(CBOR, SERIALIZATION)),
        ("POST", "", LIST, b"", bare(CBOR, SERIALIZATION)),
        ("POST", JSON, "x", b"", bare(JSON, UNKNOWN_OPERATION)),
        ("POST", CBOR, "x", b"", bare(CBOR, UNKNOWN_OPERATION)),
        ("POST", "text/html", "x", b"", bare(CBOR, UNKNOWN_OPERATION)),
        ("POST", "", "", b"", bare(CBOR, UNKNOWN_OPERATION)),
        // 3: an unknown content type.
        ("POST", "text/html", "x", b"{}", denied()),
        ("POST", "", "", b"{}", denied()),
        ("POST", "text/html", "a.b", b"{}", unknown_type()),
        ("POST", "text/html", LIST, b"{}", unknown_type()),
        ("POST", "", LIST, b"{}", unknown_type()),
        // 4: a body that is no object, before a look at the target.
        ("POST", JSON, "a.b", b"nil", bare(JSON, SERIALIZATION)),
        ("POST", JSON, LIST, b"true", bare(JSON, SERIALIZATION)),
        ("POST", JSON, LIST, b"null", bare(JSON, SERIALIZATION)),
        ("POST", JSON, LIST, b"\"x\"", bare(JSON, SERIALIZATION)),
        ("POST", CBOR, "a.b", b"{}", bare(CBOR, SERIALIZATION)),
        ("POST", CBOR, LIST, b"\xf5", bare(CBOR, SERIALIZATION)),
        ("POST", CBOR, LIST, b"\xf6", bare(CBOR, SERIALIZATION)),
        ("POST", CBOR, LIST, b"\x61x", bare(CBOR, SERIALIZATION)),
        ("POST", PLAIN, LIST, b"nil", plain(400, SERIALIZATION)),
        ("POST", PLAIN, "a.b", b"true", plain(400, SERIALIZATION)),
        // 5: the older protocol.
        ("POST", PLAIN, LIST, b"{}", plain(404, UNKNOWN_OPERATION)),
        ("POST", PLAIN, "a.b", b"{}", plain(404, UNKNOWN_OPERATION)),
    ];

    // 5: an unknown target.
    for target in UNKNOWN.into_iter().chain(["x", ""]) {
        rows.push(("POST", JSON, target, b"{}", bare(JSON, UNKNOWN_OPERATION)));
        rows.push(("POST", CBOR, target, b"\xbf\xff", bare(CBOR, UNKNOWN_OPERATION)));
    }

    let server = TestServer::new().await;
    for (method, content_type, target, body, (status, answered_in, answer)) in rows {
        let asked = format!("{method} {content_type:?} {target:?} {}", body.escape_ascii());
        let got = server.send(request(method, content_type, target, body)).await;
        assert_eq!(got.head(), head(status, answered_in, answer.len()), "{asked}");
        assert_eq!(got.body, answer, "{asked}");
    }
}

/// Pages of other origins may read the ids and the error.
#[tokio::test]
async fn errors_for_other_origins() {
    let server = TestServer::new().await;
    for content_type in [JSON, CBOR] {
        let mut request = request("POST", content_type, "a.b", b"");
        request.headers_mut().insert("origin", "https://example.com".parse().unwrap());
        let got = server.send(request).await;
        let (status, content_type, body) = bare(content_type, UNKNOWN_OPERATION);
        let exposed = "x-amzn-RequestId,x-amzn-ErrorType,x-amz-request-id,x-amz-id-2,x-amzn-ErrorMessage,Date";
        let head = head(status, content_type, body.len());
        let (status, rest) = head.split_once(' ').unwrap();
        let cors =
            format!("access-control-allow-origin: *, access-control-expose-headers: {exposed}");
        assert_eq!(got.head(), format!("{status} {cors}, {rest}"));
        assert_eq!(got.body, body);
    }
}
