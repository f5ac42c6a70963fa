//! Rejects requests that were not meant for the peer port of this node.
//!
//! A request that is not gRPC gets a 400 that names the right port. Must not look into a call.
//!
//! A call with an `Origin` header comes from a web page, which must not use a port that is
//! published on loopback.

use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::{Either, Ready, ready};
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{HeaderValue, Request, Response, StatusCode};
use tonic::Status;
use tonic::body::Body;
use tower::Service;
use tristream_base::net::{Protocol, Signpost, is_grpc, wrong_port_body};

/// Passes on the requests that are meant for this port.
#[derive(Clone)]
pub(super) struct Screen<S> {
    pub(super) inner: S,
    pub(super) signpost: Arc<Signpost>,
}

impl<S> Screen<S> {
    fn rejection<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        if !is_grpc(request.headers()) {
            let advice = self.signpost.direct(Protocol::Http, Protocol::Grpc, None);
            let mut response = Response::new(Body::new(wrong_port_body(&advice)));
            *response.status_mut() = StatusCode::BAD_REQUEST;
            let json = HeaderValue::from_static("application/json");
            response.headers_mut().insert(CONTENT_TYPE, json);
            return Some(response);
        }
        if request.headers().contains_key(ORIGIN) {
            let mut response =
                Status::permission_denied("web pages may not use the peer port").into_http();
            *response.status_mut() = StatusCode::FORBIDDEN;
            return Some(response);
        }
        None
    }
}

impl<S, B> Service<Request<B>> for Screen<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<Ready<Result<S::Response, S::Error>>, S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        match self.rejection(&request) {
            Some(response) => Either::Left(ready(Ok(response))),
            None => Either::Right(self.inner.call(request)),
        }
    }
}
