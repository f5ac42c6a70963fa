//! One request: its limits, the route to an AWS service, `admin`, `console` or `faults`, the common
//! headers, and the trace span.
//!
//! Invariants: there is a response even if a handler panics, and it comes after the end of the
//! body.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::header::{CONNECTION, ORIGIN};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode, Version};
use hyper::body::Body;
use tokio::time::Instant;
use tracing::Instrument;
use tristream_aws::Exception;
use tristream_base::trust::Stage;
use tristream_services::access::Remote;

use super::access::Head;
use super::body::{self, Refusal};
use super::reply::{Answer, answer, ask_to_wait, complete, finish, preflight};
use super::{admin, faults, server::Server, standing};
use crate::services::{Context, Destination, Done, NO_OPERATION, TrustsAllSdks, kinesis};

/// The largest body of a long poll, which waits outside the budget for bodies.
const LONG_POLL_BYTES_MAX: usize = 4 << 10;

/// Answers a request.
pub(super) async fn serve<B>(server: &Server, remote: Remote, request: Request<B>) -> Answer
where
    B: Body<Data = Bytes> + Unpin,
{
    let id = server.entropy.uuid();
    let (mut parts, mut body) = request.into_parts();

    if let Some(faults) = &server.faults {
        faults.expose(&mut parts);
    }
    if server.trusts_all_sdks {
        parts.extensions.insert(TrustsAllSdks);
    }
    if server.waits_for_streams {
        parts.extensions.insert(kinesis::settled::WaitsForStreams);
    }

    let destination = Destination::of(server.services, &parts, &id);
    let body_end = Instant::now() + server.limits.body_wait;

    // A span costs 2 % of a put, so events of higher levels name the request themselves.
    let span = tracing::debug_span!("request", request_id = %id, operation = tracing::field::Empty);
    let head =
        Head { server, parts: &parts, remote, request_id: &id, has_body: !body.is_end_stream() };
    let work =
        AssertUnwindSafe(route(head, destination, &mut body)).catch_unwind().instrument(span);

    let mut response = match work.await {
        Ok(response) => response,
        Err(panic) => {
            tracing::error!(request_id = %id, reason = panic_text(&*panic), "a handler panicked");
            let mut response = refuse(server, destination, &Exception::internal());
            finish(&mut response, &parts.headers, server.entropy.as_ref());
            response
        }
    };

    if !body.is_end_stream() {
        Box::pin(body::discard(&parts, body, server.limits.discarded_bytes_max, body_end)).await;
    }
    if let Ok(id) = HeaderValue::from_str(&id) {
        response.headers_mut().insert("x-amzn-requestid", id);
    }
    response
}

async fn route<B>(head: Head<'_>, destination: Destination<'_>, body: B) -> Answer
where
    B: Body<Data = Bytes> + Unpin,
{
    let Head { server, parts, .. } = head;
    if server.limits.responses.refuses_requests() && !has_small_response(parts, destination) {
        let mut response = no_body(server, destination, Refusal::Busy);
        ask_to_wait(&mut response, server.entropy.as_ref());
        return response;
    }

    // Before the node's pages, whose paths are also names of buckets.
    if let Some(refusal) = destination.foreign() {
        server.metrics.observe_request(
            NO_OPERATION,
            Exception::unknown_operation().name,
            Duration::ZERO,
        );
        return complete(refusal);
    }

    // Before CORS, which the console grants to nobody, and the rest grants to every page that gets
    // past this.
    if let Some(site) = &server.console {
        if super::console::is_for(parts) {
            return Box::pin(site.answer(head, body)).await;
        }
        // A page without a key can do nothing on an enforced cluster, so any page may ask, as at
        // AWS.
        if server.guard.parts.trust.stage() != Stage::Enforced
            && let Err(why) = site.check_caller(parts, head.request_id)
        {
            let denied = Exception::access_denied().with_message(why);
            server.metrics.observe_request(NO_OPERATION, denied.name, Duration::ZERO);
            // A foreign page reaches no service, so the format does not depend on the one that it
            // names.
            return complete(kinesis::refused(&parts.headers, &denied));
        }
        if let Err(refused) = site.check_monitor(head) {
            return refused;
        }
    }

    let headers = &parts.headers;
    let mut response = if body::announces_more(headers, server.limits.body_bytes_max) {
        no_body(server, destination, Refusal::TooLarge)
    } else if parts.method == Method::OPTIONS && headers.contains_key(ORIGIN) {
        return preflight(headers);
    } else if faults::is_for(parts.uri.path()) {
        return Box::pin(faults::answer(head, body)).await;
    } else if parts.uri.path() != "/"
        && let Some(page) = Box::pin(admin::get(head)).await
    {
        return page;
    } else if !destination.allows_method() {
        complete(kinesis::denied())
    } else {
        call(head, destination, body).await
    };
    finish(&mut response, headers, server.entropy.as_ref());
    response
}

/// Reads the body, and calls the AWS service.
async fn call<B>(
    Head { server, parts, remote, .. }: Head<'_>,
    destination: Destination<'_>,
    body: B,
) -> Answer
where
    B: Body<Data = Bytes> + Unpin,
{
    let limits = &server.limits;
    let is_long_poll = destination.is_long_poll();
    let (bytes_max, permits) = if is_long_poll {
        (LONG_POLL_BYTES_MAX, &server.long_polls)
    } else {
        (limits.body_bytes_max, &server.requests)
    };
    let taken = body::take(body, bytes_max, &server.bodies, limits.body_wait).await;
    let body = match taken {
        Ok(body) => body,
        Err(refusal) => return no_body(server, destination, refusal),
    };
    // After the body: a slow client does not occupy a permit.
    let Ok(_permit) = permits.try_acquire() else {
        if is_long_poll {
            return too_many_long_polls(server, parts, destination);
        }
        return no_body(server, destination, Refusal::Busy);
    };
    let begin = Instant::now();
    let context = Context {
        api: server.api.borrow().clone(),
        metrics: &server.metrics,
        guard: &server.guard,
        remote,
        lag: server.console.as_ref().map(|site| &site.lag),
    };
    let Done { response, events, operation, code } = tokio::select! {
        biased;
        done = destination.serve(&context, body) => done,
        isolated = standing::give_up(server, parts) => return refuse(server, destination, &isolated),
        () = server.event_streams.stop.cancelled(), if is_long_poll => {
            let why = "The node is stopping. Try again.";
            return refuse(server, destination, &Exception::unavailable().with_message(why));
        }
    };
    let (answer, code) = match events {
        None => (complete(response), code),
        Some(events) => match server.event_streams.open(response, events) {
            Ok(answer) => (answer, code),
            Err(busy) => (complete(destination.error(&busy)), busy.name),
        },
    };
    server.metrics.observe_request(operation, code, begin.elapsed());
    tracing::Span::current().record("operation", operation);
    tracing::debug!(code, "answered");
    answer
}

/// Also closes the connection, which a producer may need.
fn too_many_long_polls(server: &Server, parts: &Parts, destination: Destination<'_>) -> Answer {
    let why =
        "Too many receives are waiting on this node. Try again later, or use fewer receivers.";
    let mut response =
        refuse(server, destination, &Exception::new("ThrottlingException").with_message(why));
    if parts.version == Version::HTTP_11 {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

/// Puts and health checks, which go on while the budget for responses is exhausted.
fn has_small_response(parts: &Parts, destination: Destination<'_>) -> bool {
    let is_health_check = || matches!(parts.uri.path(), "/healthz" | "/readyz");
    destination.has_small_response().unwrap_or_else(is_health_check)
}

/// Counts and returns an error that no operation produced.
fn refuse(server: &Server, destination: Destination<'_>, exception: &Exception) -> Answer {
    let exception = &destination.refusal(exception.clone());
    server.metrics.observe_request(NO_OPERATION, exception.name, Duration::ZERO);
    complete(destination.error(exception))
}

fn no_body(server: &Server, destination: Destination<'_>, refusal: Refusal) -> Answer {
    match refusal {
        Refusal::TooLarge => {
            let is_poll = destination.is_long_poll();
            let max = if is_poll { LONG_POLL_BYTES_MAX } else { server.limits.body_bytes_max };
            let why = format!(
                "The request has more than {max} bytes, and had no effect. Send smaller requests: \
                 PutRecords takes at most 10 MiB of data and keys."
            );
            refuse(server, destination, &Exception::too_large().with_message(why))
        }
        Refusal::TooSlow => answer(StatusCode::REQUEST_TIMEOUT, None, Bytes::new()),
        Refusal::Broken => answer(StatusCode::BAD_REQUEST, None, Bytes::new()),
        Refusal::Busy => {
            let why = "The node has too many requests in progress. Try again later.";
            refuse(server, destination, &Exception::unavailable().with_message(why))
        }
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no text")
}
