//! The HTTP/1.1 clients of nodes, commands and workers: [`Web`] for other servers, and
//! [`Connection`] for the cluster's own nodes, whose connections may be simulated.
//!
//! Invariant: every wait and every buffered response has a limit. Must not know what a response
//! means.

pub mod credentials;
pub mod pem;
pub mod s3;
pub mod text;
pub mod transfer;
mod trust;
mod web;
mod xml;

use std::io;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::header::{CONNECTION, HOST};
use http::request::{Builder, Parts};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tristream_boxed::boxed;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{self, Credentials, NATIVE_SERVICE};

pub use self::trust::{authorities, tls, trusted_by_default};
pub use self::web::{FetchError, Web, fetch};

/// The limits of one request.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    time: Duration,
    body_bytes: usize,
    /// Whether `time` limits the whole request, and not only the time without progress.
    is_total: bool,
}

impl Limits {
    /// For operations of the Kinesis API. The time outlasts every deadline of a node.
    pub const KINESIS: Limits = Limits::new(Duration::from_secs(60), 8 << 20);

    /// The whole response must arrive within `time`, and its body may have at most `body_bytes`.
    pub const fn new(time: Duration, body_bytes: usize) -> Limits {
        Limits { time, body_bytes, is_total: true }
    }

    /// Like [`Limits::new`], but a request through [`Web`] only times out after `time` without
    /// progress.
    pub const fn while_moving(time: Duration, body_bytes: usize) -> Limits {
        Limits { time, body_bytes, is_total: false }
    }

    async fn in_time<T>(self, work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        timeout(self.time, work).await.map_err(|_| anyhow!("the request timed out"))?
    }

    /// Reads a body to its end.
    pub async fn read(self, body: Incoming) -> anyhow::Result<Bytes> {
        self.in_time(collect(body, self.body_bytes)).await
    }
}

/// Sends one request to `address` (`host:port`) on a connection of its own.
pub async fn request(
    address: &str,
    head: Builder,
    body: Bytes,
    limits: Limits,
) -> anyhow::Result<(StatusCode, Bytes)> {
    request_over(connect(address), address, head, body, limits).await
}

/// Like [`request`], on the connection that `connecting` opens.
pub async fn request_over<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    connecting: impl Future<Output = io::Result<S>>,
    address: &str,
    head: Builder,
    body: Bytes,
    limits: Limits,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let exchange = async {
        let mut connection = Connection::over(Box::new(connecting.await?), address).await?;
        connection.send(head.header(CONNECTION, "close"), body, limits).await
    };
    limits.in_time(exchange).await
}

/// Signs a request for one of a node's own pages at `address`. The same address and body must be
/// sent with it.
pub fn sign(
    request: Builder,
    address: &str,
    body: &[u8],
    credentials: &Credentials,
    now: Timestamp,
) -> anyhow::Result<Builder> {
    sign_for((sigv4::OWN_REGION, NATIVE_SERVICE), request, address, body, credentials, now)
}

/// Like [`sign`], for the region and the service in `scope`.
pub fn sign_for(
    scope: (&str, &str),
    request: Builder,
    address: &str,
    body: &[u8],
    credentials: &Credentials,
    now: Timestamp,
) -> anyhow::Result<Builder> {
    let mut parts = addressed(request, address)?;
    let payload = sigv4::payload_hash(body);
    sigv4::sign(&mut parts, &payload, credentials, scope, now)?;
    let head = Request::builder().method(parts.method).uri(parts.uri);
    Ok(parts.headers.iter().fold(head, |head, (name, value)| head.header(name, value)))
}

fn addressed(head: Builder, address: &str) -> anyhow::Result<Parts> {
    let (mut parts, ()) = head.body(())?.into_parts();
    parts.headers.insert(HOST, address.parse()?);
    Ok(parts)
}

/// Any stream, so that the protocol is compiled once.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Io for S {}

/// An open connection, for one request at a time.
pub struct Connection {
    address: String,
    sender: SendRequest<Full<Bytes>>,
    /// Reads and writes until the connection is dropped.
    _driver: JoinSet<()>,
}

impl Connection {
    /// Connects to `address` (`host:port`).
    pub async fn open(address: &str, limits: Limits) -> anyhow::Result<Connection> {
        let opening = async { Self::over(Box::new(connect(address).await?), address).await };
        limits.in_time(opening).await.with_context(|| format!("cannot reach {address}"))
    }

    /// Like [`Connection::open`], with TLS that trusts what [`tls`] trusts.
    #[boxed]
    pub async fn open_tls(address: &str, limits: Limits) -> anyhow::Result<Connection> {
        let opening = async {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
            let stream = tls()?.connect(name, connect(address).await?).await?;
            Self::over(Box::new(stream), address).await
        };
        limits.in_time(opening).await.with_context(|| format!("cannot reach {address}"))
    }

    /// Like [`Connection::open`], within what `secure` makes of the TCP connection.
    pub async fn open_through<S, F>(
        address: &str,
        limits: Limits,
        secure: impl FnOnce(TcpStream) -> F,
    ) -> anyhow::Result<Connection>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
        F: Future<Output = io::Result<S>>,
    {
        let opening = async {
            let stream = secure(connect(address).await?).await?;
            Self::over(Box::new(stream), address).await
        };
        limits.in_time(opening).await.with_context(|| format!("cannot reach {address}"))
    }

    #[boxed]
    async fn over(stream: Box<dyn Io>, address: &str) -> anyhow::Result<Connection> {
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            // The request that an error interrupts reports it.
            let _ = connection.await;
        });
        Ok(Connection { address: address.to_owned(), sender, _driver: driver })
    }

    /// Whether the other side has closed it.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Sends a request and reads the whole response.
    #[boxed]
    pub async fn send(
        &mut self,
        head: Builder,
        body: Bytes,
        limits: Limits,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let exchange = async {
            let response = self.response(head, body).await?;
            Ok((response.status(), collect(response.into_body(), limits.body_bytes).await?))
        };
        limits.in_time(exchange).await
    }

    /// Sends a request whose response is a stream. Only the wait for the head is limited.
    pub async fn begin(
        &mut self,
        head: Builder,
        body: Bytes,
        limits: Limits,
    ) -> anyhow::Result<Response<Incoming>> {
        limits.in_time(self.response(head, body)).await
    }

    /// Sends another client's request as it is. That client limits the wait.
    pub async fn forward(&mut self, request: Request<Bytes>) -> anyhow::Result<Response<Incoming>> {
        self.sender.ready().await?;
        Ok(self.sender.send_request(request.map(Full::new)).await?)
    }

    async fn response(&mut self, head: Builder, body: Bytes) -> anyhow::Result<Response<Incoming>> {
        self.forward(Request::from_parts(addressed(head, &self.address)?, body)).await
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn collect(
    body: impl Body<Error: std::error::Error + Send + Sync + 'static>,
    bytes_max: usize,
) -> anyhow::Result<Bytes> {
    match Limited::new(body, bytes_max).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(anyhow!("the response has more than {bytes_max} bytes"))
        }
        Err(error) => Err(anyhow::Error::from_boxed(error)),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// The outcome of a request to a server that sends `response` and then keeps the connection
    /// open.
    async fn outcome(response: &str) -> Result<(u16, Bytes), String> {
        let (near, mut far) = duplex(1 << 16);
        let server = async {
            far.read_u8().await.expect("a request");
            far.write_all(response.as_bytes()).await.expect("written");
            tokio::time::sleep(Duration::from_secs(3600)).await;
        };
        let limits = Limits::new(Duration::from_secs(1), 5);
        let client =
            request_over(async { Ok(near) }, "a:1", Request::get("/"), Bytes::new(), limits);
        tokio::select! {
            outcome = client => outcome.map(|(status, body)| (status.as_u16(), body)).map_err(|error| error.to_string()),
            () = server => panic!("the client is still waiting"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_signed_request_is_sent_as_it_was_signed() {
        let key = Credentials { access_key_id: "A".into(), secret_access_key: "a".into() };
        let head = sign(Request::get("/metrics?a=b"), "a:1", b"", &key, Timestamp(0)).unwrap();
        let signature = head.headers_ref().unwrap()["authorization"].to_str().unwrap().to_owned();
        assert!(signature.contains("/tristream/aws4_request, SignedHeaders=host;x-amz-date,"));
        let (near, mut far) = duplex(1 << 16);
        let mut sent = String::new();
        let request = request_over(async { Ok(near) }, "a:1", head, Bytes::new(), Limits::KINESIS);
        let _ = tokio::join!(request, far.read_to_string(&mut sent));
        assert!(sent.starts_with("GET /metrics?a=b "), "{sent}");
        assert!(sent.contains(&signature), "{sent}");
        assert_eq!(sent.matches("host: a:1").count(), 1, "{sent}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_is_limited_in_time_and_size() {
        let head = |length| format!("HTTP/1.1 403 No\r\ncontent-length: {length}\r\n\r\n");
        assert_eq!(outcome(&(head(5) + "hello")).await, Ok((403, "hello".into())));
        let chunked = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n";
        assert_eq!(outcome(chunked).await, Ok((200, "ok".into())));
        for (response, why) in [
            (head(6) + "hello!", "more than 5 bytes"),
            (head(5) + "hel", "timed out"),
            (String::new(), "timed out"),
            ("SSH-2.0\r\n\r\n{}".to_owned(), "HTTP"),
        ] {
            let error = outcome(&response).await.expect_err("no valid response");
            assert!(error.contains(why), "{response:?}: {error}");
        }
    }
}
