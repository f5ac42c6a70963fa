//! Signed requests to the Kinesis port of a node, which also serves the admin API and the console.
//!
//! Must not know what a response means.

mod node_tls;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use tristream_client::{Access, Client, Signer};
pub use tristream_http::{
    FetchError, Limits, Web, authorities, fetch, request, request_over, sign, tls,
    trusted_by_default,
};
use tristream_proto::sigv4;
use tristream_proto::wire::ClusterStatusResponse as Status;

use crate::when;
pub use node_tls::NodeTls;

const TARGET: &str = "x-amz-target";

/// The Kinesis port of a node, and the key that signs the requests to it.
#[derive(Clone, Debug)]
pub(crate) struct Port {
    pub(crate) address: String,
    pub(crate) key: Option<Signer>,
    /// Set if AWS calls and tokens need TLS.
    pub(crate) tls: Option<NodeTls>,
}

impl Port {
    /// The port at `address` (`host:port`), with the key of `client`.
    pub(crate) fn of(client: &Client, address: String) -> Port {
        Port { address, key: client.access().map(Access::signer), tls: None }
    }

    /// Like [`Port::of`], for AWS calls or tokens to a node of the cluster that has this `status`.
    pub(crate) fn for_calls(client: &Client, status: &Status, address: String) -> Port {
        Port { tls: NodeTls::if_required(client, status, &address), ..Port::of(client, address) }
    }

    /// Like [`request`], for one of the node's own pages. A request with a bearer token is not
    /// signed, and uses TLS if the cluster requires that.
    pub(crate) async fn request(
        &self,
        mut head: Builder,
        body: Bytes,
        limits: Limits,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let has_token = head.headers_ref().is_some_and(|all| all.contains_key(AUTHORIZATION));
        if let Some(tls) = &self.tls
            && has_token
        {
            return tls.open(&self.address, limits).await?.send(head, body, limits).await;
        }

        if let Some(key) = self.key.as_ref()
            && !has_token
        {
            let key = key.prepare(&self.address, &mut head).await?;
            head = sign(head, &self.address, &body, &key, when::now())?;
        }
        request(&self.address, head, body, limits).await
    }
}

/// An extension of a request for an operation, which selects the region in its signature.
#[derive(Clone)]
pub(crate) struct Region(pub(crate) String);

/// The head of a request for an operation of the Kinesis API, whose body is JSON.
pub(crate) fn kinesis(operation: &str) -> Builder {
    Request::post("/")
        .header(CONTENT_TYPE, "application/x-amz-json-1.1")
        .header(TARGET, format!("Kinesis_20131202.{operation}"))
}

/// An open connection, for one operation of Kinesis or DynamoDB at a time.
pub(crate) struct Connection {
    port: Port,
    inner: tristream_http::Connection,
}

impl Connection {
    /// Connects to a port.
    pub(crate) async fn open(port: &Port, limits: Limits) -> anyhow::Result<Connection> {
        let inner = match &port.tls {
            Some(tls) => tls.open(&port.address, limits).await?,
            None => tristream_http::Connection::open(&port.address, limits).await?,
        };
        Ok(Connection { port: port.clone(), inner })
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn send(
        &mut self,
        head: Builder,
        body: Bytes,
        limits: Limits,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let head = self.signed(head, &body).await?;
        self.inner.send(head, body, limits).await
    }

    /// Sends a request whose response is a stream. Only the wait for the head is limited.
    pub(crate) async fn begin(
        &mut self,
        head: Builder,
        body: Bytes,
        limits: Limits,
    ) -> anyhow::Result<Response<Incoming>> {
        let head = self.signed(head, &body).await?;
        self.inner.begin(head, body, limits).await
    }

    async fn signed(&self, mut head: Builder, body: &[u8]) -> anyhow::Result<Builder> {
        let Port { address, key: Some(key), .. } = &self.port else { return Ok(head) };
        let key = key.prepare(address, &mut head).await?;
        let region = head.extensions_mut().and_then(|all| all.remove::<Region>());
        let region = region.as_ref().map_or(sigv4::OWN_REGION, |region| &region.0);
        let target = head.headers_ref().and_then(|all| all.get(TARGET));
        let is_dynamodb = target.is_some_and(|target| target.as_bytes().starts_with(b"DynamoDB"));
        let service = if is_dynamodb { "dynamodb" } else { "kinesis" };
        tristream_http::sign_for((region, service), head, address, body, &key, when::now())
    }
}
