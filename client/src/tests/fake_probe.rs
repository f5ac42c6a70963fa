//! The one call of the peer service that a client makes: it asks each node who it is.

use std::convert::Infallible;
use std::future::ready;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::{Grpc, NamedService};
use tristream_proto::wire;

/// Responds as the node with this id.
#[derive(Clone)]
pub(super) struct Probe(pub(super) u64);

impl NamedService for Probe {
    const NAME: &'static str = wire::peer_server::SERVICE_NAME;
}

impl tower::Service<Request<Body>> for Probe {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let node = self.0;
        let identify = tower::service_fn(move |_: tonic::Request<wire::ProbeRequest>| {
            let identity = wire::ProbeResponse {
                cluster: "fake".to_owned(),
                az: format!("zone-{node}"),
                node,
                ..Default::default()
            };
            ready(Ok(tonic::Response::new(identity)))
        });
        let mut grpc = Grpc::new(tonic_prost::ProstCodec::default());
        Box::pin(async move { Ok(grpc.unary(identify, request).await) })
    }
}
