//! Serves a Raft service on a network in memory, so that the tests of this layer can run on paused
//! time.
//!
//! Must not know what the service does.

use std::convert::Infallible;

use tonic::codegen::http;
use tonic::{Request, Response, Status};
use tower::{ServiceExt, service_fn};
use tristream_base::net::{MemoryNet, Net};
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire;
use tristream_proto::wire::raft_server::{Raft, RaftServer};

/// Serves `service` at `address` until the test ends. Node `n` must be in the zone `az-n`.
#[allow(clippy::disallowed_methods)]
pub(super) async fn serve(net: &MemoryNet, address: &str, service: impl Raft) {
    net.point(address, &[address]);
    let listener = net.bind(address).await.expect("a free address");
    let incoming = futures::stream::unfold(listener, async |listener| {
        Some((listener.accept().await.map(|(stream, _)| stream), listener))
    });
    let service = RaftServer::new(service)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    let port = service_fn(move |request: http::Request<tonic::body::Body>| {
        let service = service.clone();
        async move {
            if !request.uri().path().ends_with("/Probe") {
                return service.oneshot(request).await;
            }
            let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
            Ok::<_, Infallible>(grpc.unary(service_fn(probe), request).await)
        }
    });
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(port, incoming));
}

/// Responds as the node that the caller expects. A fourth node is in the zone of the third.
async fn probe(
    request: Request<wire::ProbeRequest>,
) -> Result<Response<wire::ProbeResponse>, Status> {
    let wire::ProbeRequest { cluster, to: node, .. } = request.into_inner();
    let az = format!("az-{}", node.min(3));
    Ok(Response::new(wire::ProbeResponse { cluster, node, az, ..Default::default() }))
}
