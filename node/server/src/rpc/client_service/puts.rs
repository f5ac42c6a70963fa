//! Serves the call `Put` with a codec that decodes straight into records, and leaves all other
//! calls to the generated server. Must not know how a put is stored.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::server::{Grpc, NamedService};
use tonic::{Request, Response, Status};
use tower::{Service, service_fn};
use tristream_proto::codec::{PUT, PutServer};
use tristream_proto::convert::Put;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire::tristream_server::TristreamServer;

use super::budget::Budgeted;
use super::{ClientService, Grant};

type Generated = Budgeted<TristreamServer<ClientService>>;

/// The service for native clients.
#[derive(Clone)]
pub(in crate::rpc) struct WithFastPuts {
    service: Arc<ClientService>,
    generated: Generated,
}

impl WithFastPuts {
    pub(in crate::rpc) fn new(service: ClientService) -> WithFastPuts {
        WithFastPuts { service: Arc::new(service.clone()), generated: service.into_server() }
    }
}

impl NamedService for WithFastPuts {
    const NAME: &'static str = Generated::NAME;
}

impl Service<http::Request<Body>> for WithFastPuts {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.generated.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != PUT {
            return Box::pin(self.generated.call(request));
        }
        let service = self.service.clone();
        let put = service_fn(move |request: Request<Put>| -> BoxFuture<'static, _> {
            let service = service.clone();
            let grant = Grant::of(&request);
            Box::pin(async move {
                Ok::<_, Status>(Response::new(service.answer(&grant, request.into_inner()).await))
            })
        });
        let mut grpc = Grpc::new(PutServer).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        Box::pin(async move { Ok(grpc.unary(put, request).await) })
    }
}
