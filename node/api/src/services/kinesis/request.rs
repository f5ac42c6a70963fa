//! One Kinesis request, from its head and body to the response, in AWS's order of checks
//! (docs/reference/kinesis-api.md, "Order of checks").
//!
//! Kinesis reads its bodies itself, because puts have a fast path, and because AWS has its own
//! errors for requests that indicate no service.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use tristream_aws::request::{content_type, target};
use tristream_aws::{Exception, Members, Protocol, event_stream};

use super::access::Named;
use super::injected::{Delivery, Injected, LostResponse};
use super::{Attempt, Call, Error, MODEL, Operation, Put, Reply, channels, put_body, settled};
use crate::services::{Attempts, Done, NO_OPERATION, Request};

const DENIED: &str = "<AccessDeniedException>\n  <Message>Unable to determine service/operation \
                      name to be authorized</Message>\n</AccessDeniedException>\n";
const REVOKED: &str = "The permissions of this call have changed. Try again.";
const UNKNOWN_XML: &str = "<UnknownOperationException/>\n";
/// Not a protocol of Kinesis. AWS responds to it in the envelope of an older protocol.
const PLAIN_JSON: &str = "application/json";
/// Its response is a stream of events, whose clients speak JSON. AWS fails when it is asked for in
/// CBOR.
const ONLY_IN_JSON: &str = "SubscribeToShard";

/// Serves a POST.
pub async fn serve(request: Request<'_>) -> Done {
    let known = request.operation.and_then(Operation::named);
    let name = known.map_or(NO_OPERATION, Operation::name);
    let (operation, protocol, input) = match parse(&request.parts.headers, known, &request.body) {
        Ok(parsed) => parsed,
        Err(refused) => return refused.done(name),
    };

    let input = match input {
        Input::Members(members) if channels::serves(operation, &members) => {
            return match Box::pin(channels::serve(&request, operation, members)).await {
                Ok(output) => {
                    let body = output.map(|it| protocol.encode(&it)).unwrap_or_default();
                    Done::new(protocol.response(StatusCode::OK, body), name, "ok")
                }
                Err(exception) => Refused::Exception(exception, protocol).done(name),
            };
        }
        other => other,
    };

    let named = match &input {
        Input::Members(members) => Named::of(operation, members),
        Input::Put(put) => put.named(),
    };
    let permit = async {
        let admitted = request.admit(&MODEL, name, operation.class()).await?;
        let cluster = request.context.cluster()?;
        let caller = request.caller.of_call(&admitted);
        let own = cluster.within(caller.account, caller.region);
        let (api, needs) = named.permit(operation, &admitted, cluster, own).await?;
        Ok((admitted, api, needs))
    };
    let others = Attempts::with_effects(request.parts, name);
    let (admitted, api, needs) = match permit.await {
        Ok(permitted) => permitted,
        Err(refused) => return Refused::Exception(others.refusal(refused), protocol).done(name),
    };

    let injected = Injected::of(&request, &api, operation, &named);
    let running = admitted.begin(|| named.parameters());
    let mut attempt = Attempt::new(&api, Call::new(request.caller, request.body), others);
    let reply = if let Some(error) = injected.as_ref().and_then(|it| it.refusal(&mut attempt)) {
        Err(error)
    } else {
        let work = std::pin::pin!(async {
            match input {
                // A receive that has lost its rights must take no record from the queue.
                Input::Members(it) if super::is_receive(name) => tokio::select! {
                    biased;
                    () = admitted.revocation(needs.clone()) => Err(Error::Unavailable(REVOKED.to_owned())),
                    reply = Box::pin(operation.attempt(&api, it, &mut attempt)) => reply,
                },
                Input::Members(it) => Box::pin(operation.attempt(&api, it, &mut attempt)).await,
                Input::Put(put) => put.attempt(&api, &mut attempt).await,
            }
        });
        match &injected {
            None => work.await,
            Some(injected) => injected.run(Box::pin(work)).await,
        }
    };

    let exception = |error: &Error| attempt.failure(operation.exception(error));
    // The caller may have lost its key or its permission while it waited.
    if super::is_receive(name)
        && admitted.is_enforced()
        && let Err(denied) = Box::pin(admitted.permit(&needs)).await
    {
        running.finish(Some(denied.name));
        return Refused::Exception(denied, protocol).done(name);
    }

    running.finish(reply.as_ref().err().map(|it| exception(it).name));
    if reply.is_ok() && request.parts.extensions.get::<settled::WaitsForStreams>().is_some() {
        settled::wait(&api, operation, &named).await;
    }

    let delivery = injected.map_or(Delivery::Sent, |it| it.finish(&attempt, &reply));
    match reply {
        Ok(Reply { events: Some(events), .. }) => {
            let head = response(StatusCode::OK, Some(event_stream::CONTENT_TYPE), Bytes::new());
            // The client subscribes again, and then learns what it lacks.
            let events = super::messages_until(events.into_messages(), admitted.revocation(needs));
            Done { events: Some(events), ..Done::new(head, name, "ok") }
        }
        Ok(reply) => {
            let body = reply.output.map(|output| protocol.encode(&output)).unwrap_or_default();
            let mut response = protocol.response(StatusCode::OK, body);
            if reply.stale {
                response
                    .headers_mut()
                    .insert("x-tristream-stale", HeaderValue::from_static("true"));
            }
            if delivery == Delivery::Lost {
                response.extensions_mut().insert(LostResponse);
            }
            Done::new(response, name, "ok")
        }
        Err(error) => {
            if let Error::StreamNotFound { .. } | Error::ShardNotFound { .. } = error
                && let Some((stream, cluster)) =
                    named.stream(operation, &api).zip(request.context.api.as_ref())
                && let Some(text) = stream.wrong_region(&api.streams.watch_view().borrow(), cluster)
                && request.context.metrics.warnings().note(&text)
            {
                tracing::warn!("{text}");
            }
            let exception = exception(&error);
            if exception.status.is_server_error() {
                tracing::info!(request_id = %request.id, operation = name, %error, "request failed");
            }
            Refused::Exception(exception, protocol).done(name)
        }
    }
}

/// AWS's response to a request that indicates no service, or has a method that the service does not
/// use.
pub fn denied() -> Response<Bytes> {
    response(StatusCode::FORBIDDEN, None, DENIED.into())
}

/// An error in the format of Kinesis, whatever the request is for.
pub fn refused(headers: &HeaderMap, exception: &Exception) -> Response<Bytes> {
    encoded(exception, MODEL.protocol_of(headers).unwrap_or(Protocol::Json11))
}

fn encoded(exception: &Exception, protocol: Protocol) -> Response<Bytes> {
    protocol.response(exception.status, protocol.encode(&exception.members()))
}

fn response(
    status: StatusCode,
    content_type: Option<&'static str>,
    body: Bytes,
) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .extend(content_type.map(|it| (CONTENT_TYPE, HeaderValue::from_static(it))));
    response
}

/// What a body was read as.
enum Input {
    /// Whatever the operation takes.
    Members(Members),
    /// A valid put.
    Put(Put),
}

/// An error, and its format.
enum Refused {
    /// In this protocol.
    Exception(Exception, Protocol),
    /// In the envelope for plain JSON.
    Plain(Exception),
    /// 403, in XML.
    Denied,
    /// 404, in XML.
    UnknownType,
}

/// The checks of content type, body and target: 2 to 5 in docs/reference/kinesis-api.md.
fn parse(
    headers: &HeaderMap,
    known: Option<Operation>,
    body: &Bytes,
) -> Result<(Operation, Protocol, Input), Refused> {
    let protocol = MODEL.protocol_of(headers);
    if body.is_empty() {
        let exception = match known {
            Some(_) => Exception::serialization(),
            None => Exception::unknown_operation(),
        };
        // AWS responds in CBOR if it does not know the content type.
        return Err(Refused::Exception(exception, protocol.unwrap_or(Protocol::Cbor11)));
    }
    let Some(protocol) = protocol else {
        return Err(match target(headers) {
            _ if content_type(headers) == PLAIN_JSON => Refused::plain(body),
            None => Refused::Denied,
            Some(_) => Refused::UnknownType,
        });
    };
    if let Some(operation) = known
        && let Some(put) = put_body::read(operation, protocol, body)
    {
        return Ok((operation, protocol, Input::Put(put)));
    }
    // AWS sends these errors without a message.
    let bare = |exception| Refused::Exception(exception, protocol);
    let input =
        protocol.decode(body, MODEL.values_max).map_err(|_| bare(Exception::serialization()))?;
    let operation = known.ok_or_else(|| bare(Exception::unknown_operation()))?;
    if protocol == Protocol::Cbor11 && operation.name() == ONLY_IN_JSON {
        return Err(bare(Exception::internal()));
    }
    Ok((operation, protocol, Input::Members(input)))
}

impl Refused {
    /// The error for plain JSON, whether it is valid or not.
    fn plain(body: &[u8]) -> Refused {
        Refused::Plain(match Protocol::Json11.decode(body, MODEL.values_max) {
            Ok(_) => Exception::unknown_operation().with_status(StatusCode::NOT_FOUND),
            Err(_) => Exception::serialization(),
        })
    }

    fn done(self, operation: &'static str) -> Done {
        let (response, code) = match self {
            Refused::Exception(exception, protocol) => {
                (encoded(&exception, protocol), exception.name)
            }
            Refused::Plain(Exception { name, status, .. }) => {
                let body = format!(
                    "{{\"Output\":{{\"__type\":\"com.amazon.coral.service#{name}\"}},\
                     \"Version\":\"1.0\"}}"
                );
                (response(status, Some(PLAIN_JSON), body.into()), name)
            }
            Refused::Denied => (denied(), "AccessDenied"),
            Refused::UnknownType => {
                let name = Exception::unknown_operation().name;
                (response(StatusCode::NOT_FOUND, None, UNKNOWN_XML.into()), name)
            }
        };
        Done::new(response, operation, code)
    }
}
