//! Serves a Raft service on a network in memory, so that the tests of this layer can run on paused time.
//!
//! Must not know what the service does.

use tristream_base::net::{MemoryNet, Net};
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::wire::raft_server::{Raft, RaftServer};

/// Serves `service` at `address` until the test ends.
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
    let server = tonic::transport::Server::builder().add_service(service);
    tokio::spawn(server.serve_with_incoming(incoming));
}
