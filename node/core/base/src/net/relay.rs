//! Tunnels: connections between two nodes that pass through a third one, each as one gRPC call on
//! both links.
//!
//! ```text
//!  caller --Tunnel--> relay --Tunnel--> destination, which serves the bytes like an accepted connection
//! ```
//!
//! Invariants: a relay passes a call on only to a member that it reaches directly, so no call can
//! circle. It buffers no more than the windows of the two calls. Must not know what a tunnel
//! carries.

use std::io;

use futures::future::{BoxFuture, ready};
use futures::stream::{BoxStream, once};
use futures::{StreamExt, TryStreamExt};
use tokio::io::{AsyncWrite, duplex, join};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::transport::Channel;
use tonic::{Status, Streaming};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;
use tristream_proto::wire::TunnelChunk;
use tristream_proto::wire::relay_client::RelayClient;

use super::{Listener, Net, Peers, Stream};
use crate::trust::Trust;

const CHUNK_BYTES_MAX: usize = 64 << 10;

/// One direction of a tunnel.
pub type Chunks = BoxStream<'static, Result<TunnelChunk, Status>>;

/// What a node has done with the call of a tunnel.
pub struct Relayed {
    /// The response.
    pub chunks: Chunks,
    /// The connection to serve, if this node is the destination.
    pub connection: Option<Stream>,
}

/// A network in which every address leads through one relay to one node.
pub(super) struct TunnelNet {
    /// To the relay.
    pub(super) channel: Channel,
    pub(super) to: NodeId,
    pub(super) lane: usize,
    pub(super) trust: Trust,
}

impl Net for TunnelNet {
    fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(ready(Err(io::ErrorKind::Unsupported.into())))
    }

    /// The call begins with the first read, so that opening it takes no round trip of its own.
    fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let first = TunnelChunk { to: self.to.0, lane: self.lane as u32, ..Default::default() };
        let (writer, written) = pipe();
        let received = once(call(self.channel.clone(), first, written)).try_flatten();
        Box::pin(ready(Ok(connection(received.boxed(), writer))))
    }

    fn trust(&self) -> Trust {
        self.trust.clone()
    }
}

/// Passes the call of a tunnel on to its destination, or ends it here.
#[boxed]
pub async fn accept_tunnel(
    peers: &Peers,
    mut received: Streaming<TunnelChunk>,
) -> Result<Relayed, Status> {
    let first = received.message().await?.unwrap_or_default();
    let to = NodeId(first.to);
    let members = peers.roster().now();
    if to == members.me {
        let (writer, written) = pipe();
        let connection = connection(once(ready(Ok(first))).chain(received).boxed(), writer);
        return Ok(Relayed { chunks: written, connection: Some(connection) });
    }
    let Some(channel) =
        peers.lane(to, first.lane as usize).filter(|_| peers.relay_to(to).is_none())
    else {
        let why = format!("the relay has no direct link to {}", members.name_of(to));
        return Err(Status::unavailable(why));
    };
    Ok(Relayed { chunks: call(channel, first, received.boxed()).await?.boxed(), connection: None })
}

/// Sends `first`, and then `rest` up to its first error.
fn call(
    channel: Channel,
    first: TunnelChunk,
    rest: Chunks,
) -> BoxFuture<'static, Result<Streaming<TunnelChunk>, Status>> {
    // With a boxed stream in its signature, the compiler cannot prove that the future is `Send`.
    fn send(
        channel: Channel,
        chunks: impl futures::Stream<Item = TunnelChunk> + Send + 'static,
    ) -> BoxFuture<'static, Result<Streaming<TunnelChunk>, Status>> {
        Box::pin(async move { Ok(RelayClient::new(channel).tunnel(chunks).await?.into_inner()) })
    }
    send(channel, once(ready(first)).chain(rest.scan((), |(), chunk| ready(chunk.ok()))))
}

/// A writer, and the chunks that are written to it. They end when it is dropped.
fn pipe() -> (impl AsyncWrite + Send + Unpin + 'static, Chunks) {
    let (writer, reader) = duplex(CHUNK_BYTES_MAX);
    let chunks = ReaderStream::with_capacity(reader, CHUNK_BYTES_MAX)
        .map_ok(|data| TunnelChunk { data, ..Default::default() })
        .map_err(Status::from);
    (writer, chunks.boxed())
}

fn connection(received: Chunks, writer: impl AsyncWrite + Send + Unpin + 'static) -> Stream {
    let broke = |status: Status| io::Error::other(format!("relayed: {}", status.message()));
    Stream::new(join(StreamReader::new(received.map_ok(|chunk| chunk.data).map_err(broke)), writer))
}
