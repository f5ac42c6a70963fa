//! The gRPC service for tunnels: relays them, or hands them to the peer port as new connections.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use tokio::sync::{mpsc, watch};
use tonic::{Request, Response, Status, Streaming};
use tristream_base::net::{Caller, Chunks, Stream, accept_tunnel};
use tristream_proto::wire::TunnelChunk;
use tristream_proto::wire::relay_server::Relay;
use tristream_raft::Inbound;

pub(super) struct RelayService {
    pub(super) inbound: watch::Receiver<Option<Inbound>>,
    /// The tunnels that end at this node, each with the address of its relay.
    pub(super) accepted: mpsc::Sender<(Stream, SocketAddr)>,
}

#[tonic::async_trait]
impl Relay for RelayService {
    type TunnelStream = Chunks;

    async fn tunnel(
        &self,
        request: Request<Streaming<TunnelChunk>>,
    ) -> Result<Response<Chunks>, Status> {
        let inbound = self.inbound.borrow().clone();
        let inbound = inbound.ok_or_else(|| Status::unavailable("the node is starting"))?;
        let from = request.extensions().get::<Caller>().and_then(|caller| caller.from);
        let from = SocketAddr::new(from.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), 0);
        let relayed = accept_tunnel(inbound.peers(), request.into_inner()).await?;
        if let Some(connection) = relayed.connection {
            let accepted = self.accepted.send((connection, from)).await;
            accepted.map_err(|_| Status::unavailable("the node is stopping"))?;
        }
        Ok(Response::new(relayed.chunks))
    }
}
