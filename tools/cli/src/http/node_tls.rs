//! TLS on the Kinesis port of a node, for a cluster that serves no AWS call without it.
//!
//! The node shows the certificate of its peer port there, which a command already trusts. Must not
//! know what is sent.

use std::net::SocketAddr;

use tristream_client::{Access, Client};
use tristream_http::{Connection, Limits};
use tristream_proto::wire::ClusterStatusResponse as Status;

/// How to verify a node.
#[derive(Clone, Debug)]
pub struct NodeTls(Access);

impl NodeTls {
    /// `None` if the node at `address` serves this machine without TLS.
    pub fn if_required(client: &Client, status: &Status, address: &str) -> Option<NodeTls> {
        let is_loopback = address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_loopback());
        if !status.requires_tls || is_loopback {
            return None;
        }
        client.access().cloned().map(NodeTls)
    }

    /// Connects to the Kinesis port at `address`.
    pub async fn open(&self, address: &str, limits: Limits) -> anyhow::Result<Connection> {
        Connection::open_through(address, limits, |stream| self.0.encrypt(Box::new(stream))).await
    }
}
