//! Answers: bodies, content types, and the headers that every answer carries
//! (docs/reference/kinesis-api.md, "Requests").

use std::convert::Infallible;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{FutureExt, stream};
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, ORIGIN};
use http::{Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Body;
use tokio_util::sync::CancellationToken;
use tristream_base::entropy::Entropy;
use tristream_base::memory::{Outlet, Responses};

/// An answer: complete in memory, or an event stream.
pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// A response of a service that is complete in memory.
pub(super) fn complete(response: Response<Bytes>) -> Answer {
    response.map(|body| Full::new(body).boxed_unsync())
}

/// An answer with a body of some type.
pub(super) fn answer(
    status: StatusCode,
    content_type: Option<&'static str>,
    body: impl Into<Bytes>,
) -> Answer {
    let mut response = Response::new(Full::new(body.into()).boxed_unsync());
    *response.status_mut() = status;
    if let Some(content_type) = content_type {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    response
}

/// Replaces a body of known length, which is complete in memory, as one frame.
pub(super) fn map_complete(response: Answer, map: impl FnOnce(Bytes) -> Bytes) -> Answer {
    response.map(|mut body| {
        let frame = body.frame().now_or_never().flatten().and_then(Result::ok);
        let data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        Full::new(map(data)).boxed_unsync()
    })
}

/// Makes a response count against the budget until it is sent. An event stream counts event by
/// event, and does not make the next event while the client has not taken the earlier ones.
/// `stalled` closes the connection.
pub(super) fn counted(response: Answer, budget: &Responses, stalled: &CancellationToken) -> Answer {
    /// The socket takes a smaller response at once.
    const COUNTED_BYTES_MIN: u64 = 4 << 10;
    let outlet = || {
        let stalled = stalled.clone();
        Outlet::new(budget, move || stalled.cancel())
    };
    match response.body().size_hint().exact() {
        Some(..COUNTED_BYTES_MIN) => response,
        Some(_) => map_complete(response, |data| outlet().send(data)),
        None => response.map(|body| {
            let frames = stream::unfold((body, outlet()), async |(mut body, outlet)| {
                outlet.ready().await;
                let frame = body.frame().await?.map(|it| it.map_data(|data| outlet.send(data)));
                Some((frame, (body, outlet)))
            });
            StreamBody::new(frames).boxed_unsync()
        }),
    }
}

/// The answer to a CORS preflight: `OPTIONS` with an `Origin`.
pub(super) fn preflight(request: &HeaderMap) -> Answer {
    let mut response = answer(StatusCode::OK, None, Bytes::new());
    let headers = response.headers_mut();
    headers.insert("access-control-allow-origin", HeaderValue::from_static("*"));
    headers.insert("access-control-max-age", HeaderValue::from_static("172800"));
    for (asked, allowed) in [
        ("access-control-request-headers", "access-control-allow-headers"),
        ("access-control-request-method", "access-control-allow-methods"),
    ] {
        if let Some(value) = request.get(asked) {
            headers.insert(HeaderName::from_static(allowed), value.clone());
        }
    }
    response
}

/// Whether an AWS service has responded, and not one of the node's own pages.
pub(super) fn is_of_service(response: &Answer) -> bool {
    response.headers().contains_key("x-amz-id-2")
}

/// Asks the client to wait for 1 to 1.5 s after a 5xx. By themselves, SDKs use up their attempts
/// before a failover has ended, and they add no jitter to this value.
pub(super) fn ask_to_wait(response: &mut Answer, entropy: &dyn Entropy) {
    if response.status().is_server_error() {
        response.headers_mut().insert("x-amz-retry-after", (1_000 + entropy.u64() % 500).into());
    }
}

/// Adds `x-amz-id-2`, the pause before a retry, and the CORS headers if a web page asks.
pub(super) fn finish(response: &mut Answer, request: &HeaderMap, entropy: &dyn Entropy) {
    let mut random = [0; 72];
    entropy.fill(&mut random);
    ask_to_wait(response, entropy);
    let headers = response.headers_mut();
    if let Ok(id) = HeaderValue::from_str(&STANDARD.encode(random)) {
        headers.insert("x-amz-id-2", id);
    }
    if request.contains_key(ORIGIN) {
        headers.insert("access-control-allow-origin", HeaderValue::from_static("*"));
        headers.insert(
            "access-control-expose-headers",
            HeaderValue::from_static(
                "x-amzn-RequestId,x-amzn-ErrorType,x-amz-request-id,x-amz-id-2,\
                 x-amzn-ErrorMessage,Date",
            ),
        );
    }
}
