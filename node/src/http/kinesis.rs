//! One Kinesis request, from its headers and body to the answer, in AWS's order of checks
//! (docs/reference/kinesis-api.md, "Order of checks").
//!
//! The node does not check signatures.

use std::sync::Arc;

use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::aws_error::{self, Exception};
use super::call;
use super::encoding::{Encoding, content_type};
use super::event_stream::Pushing;
use super::puts;
use super::reply::{Answer, answer};
use super::target::Target;
use crate::services::kinesis::{Api, Members, Operation, Put, Reply};

const DENIED: &str = "<AccessDeniedException>\n  <Message>Unable to determine service/operation \
                      name to be authorized</Message>\n</AccessDeniedException>\n";
const UNKNOWN_XML: &str = "<UnknownOperationException/>\n";
/// Not an encoding of Kinesis; AWS answers it in the envelope of an older protocol.
const PLAIN_JSON: &str = "application/json";
/// Its answer is a stream of events, whose clients speak JSON. AWS fails when it is asked for in CBOR.
const ONLY_IN_JSON: &str = "SubscribeToShard";

/// An answer, and its labels in the metrics.
pub(super) struct Done {
    /// The answer.
    pub(super) answer: Answer,
    /// The operation, or `unknown`.
    pub(super) operation: &'static str,
    /// `ok`, or the exception's name.
    pub(super) code: &'static str,
}

/// Answers a POST. `api` is `None` until the node has joined its cluster.
pub(super) async fn post(
    parts: &Parts,
    body: Bytes,
    api: Option<Arc<Api>>,
    pushing: &Pushing,
) -> Done {
    let headers = &parts.headers;
    let target = Target::of(headers);
    let (operation, encoding, input) = match parse(headers, target, &body) {
        Ok(parsed) => parsed,
        Err(refused) => return refused.done(target),
    };
    let Some(api) = api else {
        let why = "The node is not ready: it has not yet joined its cluster.";
        return Refused::Exception(Exception::unavailable(why), encoding).done(target);
    };
    if api.streams.is_starting() {
        let why = format!("The node is not ready: {}.", crate::router::AWAITS_VERSION);
        return Refused::Exception(Exception::unavailable(&why), encoding).done(target);
    }
    let (account, region) = call::scope(parts);
    let api = api.within(account, region);
    let call = call::of(parts, body);
    let reply = match input {
        Input::Members(members) => operation.run(&api, members, call).await,
        Input::Put(put) => put.run(&api, call).await,
    };
    match reply {
        Ok(Reply { events: Some(events), .. }) => match pushing.answer(events) {
            Ok(answer) => Done { answer, operation: operation.name(), code: "ok" },
            Err(busy) => Refused::Exception(busy, encoding).done(target),
        },
        Ok(reply) => {
            let body = reply.output.map(|output| encoding.encode(&output)).unwrap_or_default();
            let mut answer = answer(StatusCode::OK, Some(encoding.content_type()), body);
            if reply.stale {
                answer.headers_mut().insert("x-tristream-stale", HeaderValue::from_static("true"));
            }
            Done { answer, operation: operation.name(), code: "ok" }
        }
        Err(error) => {
            let exception = aws_error::exception(&error);
            if exception.status.is_server_error() {
                tracing::info!(operation = operation.name(), %error, "request failed");
            }
            Refused::Exception(exception, encoding).done(target)
        }
    }
}

/// The answer to any method but POST.
pub(super) fn denied() -> Answer {
    answer(StatusCode::FORBIDDEN, None, DENIED)
}

/// The answer to a request that reached no operation: the node is overloaded, or a handler panicked.
pub(super) fn refused(headers: &HeaderMap, exception: &Exception) -> Answer {
    encoded(exception, Encoding::of(headers).unwrap_or(Encoding::Json))
}

fn encoded(exception: &Exception, encoding: Encoding) -> Answer {
    let body = encoding.encode(&exception.members());
    answer(exception.status, Some(encoding.content_type()), body)
}

/// What a body was read as.
enum Input {
    /// Whatever the operation takes.
    Members(Members),
    /// A put without a mistake.
    Put(Put),
}

/// An answer that is an error, and its form.
enum Refused {
    /// In this encoding.
    Exception(Exception, Encoding),
    /// In the envelope for plain JSON.
    Plain(&'static str, StatusCode),
    /// 403, in XML.
    Denied,
    /// 404, in XML.
    UnknownType,
}

/// The checks of encoding, body and target: 2 to 5 in docs/reference/kinesis-api.md.
fn parse(
    headers: &HeaderMap,
    target: Target,
    body: &Bytes,
) -> Result<(Operation, Encoding, Input), Refused> {
    let known = match target {
        Target::Known(operation) => Some(operation),
        Target::None | Target::Unknown => None,
    };
    let encoding = Encoding::of(headers);
    if body.is_empty() {
        let name =
            if known.is_some() { aws_error::SERIALIZATION } else { aws_error::UNKNOWN_OPERATION };
        // AWS answers in CBOR when it does not know the type.
        let encoding = encoding.unwrap_or(Encoding::Cbor);
        return Err(Refused::Exception(Exception::bare(name), encoding));
    }
    let Some(encoding) = encoding else {
        return Err(match target {
            _ if content_type(headers) == PLAIN_JSON => Refused::plain(body),
            Target::None => Refused::Denied,
            Target::Unknown | Target::Known(_) => Refused::UnknownType,
        });
    };
    if let Some(operation) = known
        && let Some(put) = puts::read(operation, encoding, body)
    {
        return Ok((operation, encoding, Input::Put(put)));
    }
    let bare = |name| Refused::Exception(Exception::bare(name), encoding);
    let input = encoding.decode(body).ok_or_else(|| bare(aws_error::SERIALIZATION))?;
    let operation = known.ok_or_else(|| bare(aws_error::UNKNOWN_OPERATION))?;
    if encoding == Encoding::Cbor && operation.name() == ONLY_IN_JSON {
        return Err(Refused::Exception(Exception::internal(), encoding));
    }
    Ok((operation, encoding, Input::Members(input)))
}

impl Refused {
    /// What plain JSON gets, good or bad.
    fn plain(body: &[u8]) -> Refused {
        match Encoding::Json.decode(body) {
            Some(_) => Refused::Plain(aws_error::UNKNOWN_OPERATION, StatusCode::NOT_FOUND),
            None => Refused::Plain(aws_error::SERIALIZATION, StatusCode::BAD_REQUEST),
        }
    }

    fn done(self, target: Target) -> Done {
        let operation = match target {
            Target::Known(operation) => operation.name(),
            Target::None | Target::Unknown => "unknown",
        };
        let (answer, code) = match self {
            Refused::Exception(exception, encoding) => {
                (encoded(&exception, encoding), exception.name)
            }
            Refused::Plain(name, status) => {
                let body = format!(
                    "{{\"Output\":{{\"__type\":\"com.amazon.coral.service#{name}\"}},\
                     \"Version\":\"1.0\"}}"
                );
                (answer(status, Some(PLAIN_JSON), body), name)
            }
            Refused::Denied => (denied(), "AccessDenied"),
            Refused::UnknownType => {
                (answer(StatusCode::NOT_FOUND, None, UNKNOWN_XML), aws_error::UNKNOWN_OPERATION)
            }
        };
        Done { answer, operation, code }
    }
}
