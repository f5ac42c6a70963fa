//! Passes the calls of one connection on to the cluster, and their responses back.
//!
//! Each call that is under way has a connection of HTTP/1.1 to the cluster.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::anyhow;
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, Version};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tristream_aws::{event_stream, request};
use tristream_http::Connection;

use super::decoding::Call;
use super::observation::{Observer, Origin};
use crate::port::Port;

/// More than a node accepts or sends.
const BODY_BYTES_MAX: usize = 32 << 20;
/// The paths of Lambda's API begin with this.
const LAMBDA: &str = "/2015-03-31/";

type Body = UnsyncBoxBody<Bytes, anyhow::Error>;

pub(super) struct Relay {
    observer: Observer,
    upstream: Port,
    peer: IpAddr,
    /// Who puts, and who makes all other calls.
    origins: [Origin; 2],
    idle: Mutex<Vec<Connection>>,
    /// Is canceled when the cluster has broken a connection.
    pub(super) broken: CancellationToken,
    was_reset: AtomicBool,
}

impl Relay {
    pub(super) fn new(
        observer: Observer,
        upstream: Port,
        peer: IpAddr,
        origins: [Origin; 2],
    ) -> Relay {
        Relay {
            observer,
            upstream,
            peer,
            origins,
            idle: Mutex::default(),
            broken: CancellationToken::new(),
            was_reset: AtomicBool::new(false),
        }
    }

    pub(super) fn was_reset(&self) -> bool {
        self.was_reset.load(Ordering::SeqCst)
    }

    pub(super) async fn pass(
        self: Arc<Self>,
        call: Request<Incoming>,
    ) -> anyhow::Result<Response<Body>> {
        let (head, body) = call.into_parts();
        if !is_aws_call(&head) {
            let mut refusal = Response::new(whole("a trial passes on only AWS calls\n".into()));
            *refusal.status_mut() = StatusCode::NOT_FOUND;
            return Ok(refusal);
        }

        let body = read(body).await?;
        self.exchange(head, body).await.inspect_err(|error| self.break_off(error))
    }

    async fn exchange(
        self: &Arc<Self>,
        head: Parts,
        body: Bytes,
    ) -> anyhow::Result<Response<Body>> {
        let call = Call::of(&head, &body);
        let [writer, reader] = self.origins;
        let is_put = call.is_put();
        let origin = if is_put { writer } else { reader };
        let mut observation = self.observer.begin(origin, call);

        let mut connection = self.connection().await?;
        let response = connection.forward(forwarded(head, body, self.peer)?).await?;
        let (head, body) = response.into_parts();

        if request::content_type(&head.headers) != event_stream::CONTENT_TYPE {
            let body = read(body).await?;
            self.idle.lock().push(connection);
            observation.end(&head, &body).await;
            if !is_put {
                self.observer.notebook.pass_gate().await;
            }
            return Ok(Response::from_parts(head, whole(body)));
        }

        observation.subscribed();
        let relay = self.clone();
        let events = body.map_frame(move |frame| {
            // The connection lives as long as the subscription.
            let _ = &connection;
            if let Some(bytes) = frame.data_ref() {
                observation.see_events(bytes);
            }
            frame
        });
        let events = events.map_err(move |error| {
            let error = anyhow!(error);
            relay.break_off(&error);
            error
        });
        Ok(Response::from_parts(head, events.boxed_unsync()))
    }

    async fn connection(&self) -> anyhow::Result<Connection> {
        let kept = {
            let mut idle = self.idle.lock();
            idle.retain(|connection| !connection.is_closed());
            idle.pop()
        };
        match kept {
            Some(connection) => Ok(connection),
            None => self.upstream.connect().await,
        }
    }

    /// Ends the program's connection in the way in which the cluster has ended ours.
    fn break_off(&self, error: &anyhow::Error) {
        let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
        let is_reset = causes.any(|cause| cause.kind() == io::ErrorKind::ConnectionReset);
        self.was_reset.fetch_or(is_reset, Ordering::SeqCst);
        self.broken.cancel();
    }
}

/// A node trusts callers on its own machine with more than these, and the trial is such a caller.
fn is_aws_call(head: &Parts) -> bool {
    let path = head.uri.path();
    let names_operation = path == "/" || request::rpc_target(path).is_some();
    head.method == Method::POST && names_operation || path.starts_with(LAMBDA)
}

/// The same request in HTTP/1.1.
fn forwarded(mut head: Parts, body: Bytes, peer: IpAddr) -> anyhow::Result<Request<Bytes>> {
    if let Some(authority) = head.uri.authority() {
        head.headers.entry(HOST).or_insert(HeaderValue::from_str(authority.as_str())?);
    }
    head.uri = head.uri.path_and_query().cloned().map_or_else(Uri::default, Uri::from);
    head.version = Version::HTTP_11;

    if !head.headers.contains_key(TRANSFER_ENCODING) {
        head.headers.entry(CONTENT_LENGTH).or_insert(body.len().into());
    }
    head.headers.append("x-forwarded-for", HeaderValue::from_str(&peer.to_string())?);
    Ok(Request::from_parts(head, body))
}

async fn read(body: Incoming) -> anyhow::Result<Bytes> {
    let collected = Limited::new(body, BODY_BYTES_MAX).collect().await;
    Ok(collected.map_err(anyhow::Error::from_boxed)?.to_bytes())
}

fn whole(bytes: Bytes) -> Body {
    Full::new(bytes).map_err(|never: Infallible| match never {}).boxed_unsync()
}
