//! A connection to the Kinesis port of a node, for one request at a time.

use anyhow::Context;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// An open connection.
pub(super) struct Connection {
    address: String,
    sender: SendRequest<Full<Bytes>>,
    /// Reads and writes for as long as the connection is there.
    _driver: JoinSet<()>,
}

impl Connection {
    /// Connects to `host:port`.
    pub(super) async fn open(address: &str) -> anyhow::Result<Connection> {
        let refused = || format!("cannot reach {address}");
        let stream = TcpStream::connect(address).await.with_context(refused)?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await.with_context(refused)?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            // The request that it breaks fails, and tells why.
            let _ = connection.await;
        });
        Ok(Connection { address: address.to_owned(), sender, _driver: driver })
    }

    /// Reads a page.
    pub(super) async fn get(&mut self, path: &str) -> anyhow::Result<(StatusCode, Bytes)> {
        let request = Request::builder().method(Method::GET).uri(path);
        let answer = self.send(request, Bytes::new()).await?;
        Ok((answer.status(), answer.into_body().collect().await?.to_bytes()))
    }

    /// Sends an operation with its input in JSON.
    pub(super) async fn call(
        &mut self,
        operation: &str,
        input: Vec<u8>,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let answer = self.begin(operation, input).await?;
        Ok((answer.status(), answer.into_body().collect().await?.to_bytes()))
    }

    /// The same, for an answer that comes bit by bit.
    pub(super) async fn begin(
        &mut self,
        operation: &str,
        input: Vec<u8>,
    ) -> anyhow::Result<Response<Incoming>> {
        let request = Request::builder()
            .method(Method::POST)
            .uri("/")
            .header(CONTENT_TYPE, "application/x-amz-json-1.1")
            .header("x-amz-target", format!("Kinesis_20131202.{operation}"));
        self.send(request, input.into()).await
    }

    async fn send(
        &mut self,
        request: http::request::Builder,
        body: Bytes,
    ) -> anyhow::Result<Response<Incoming>> {
        let request = request.header(HOST, &self.address).body(Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}
