//! Requests to the Kinesis port of a node, or to the one endpoint in front of all nodes.
//!
//! A request has a connection of its own, so that none outlives a fault, unless its caller keeps
//! one as an SDK does.

use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE};
use http::request::Builder;
use http::{Method, Request};
use hyper::body::Incoming;
use serde::Serialize;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tristream_cli::http::NodeTls;
use tristream_cli::when;
use tristream_client::Signer;
use tristream_http::{Connection, Limits};
use tristream_proto::sigv4::{NATIVE_SERVICE, OWN_REGION};

/// The largest response is a page of GetRecords in Base64.
const LIMITS: Limits = Limits::new(Duration::from_secs(15), 32 << 20);
/// The address of a stopped container neither accepts nor refuses a connection.
const CONNECT: Limits = Limits::new(Duration::from_secs(2), 0);
const CONNECT_TLS: Limits = Limits::new(Duration::from_secs(5), 0);
const PROBE_CONNECT: Limits = Limits::new(Duration::from_millis(500), 0);
/// As in the health checks of a load balancer.
const CHECK_PAUSE: Duration = Duration::from_millis(500);

/// The Kinesis port of a node.
#[derive(Clone, Debug)]
pub struct Port {
    pub(crate) address: String,
    pub(crate) key: Option<Signer>,
    pub(crate) is_tls: bool,
    /// Set for the own port of a node that serves no AWS call without TLS.
    pub(crate) node_tls: Option<NodeTls>,
}

/// An AWS API that the port serves.
#[derive(Clone, Copy)]
pub enum Service {
    Kinesis,
    DynamoDb,
}

/// A complete response.
pub struct Response {
    pub(crate) status: u16,
    pub(crate) is_stale: bool,
    /// The pause that the server asks for before a retry.
    pub(crate) retry_after: Option<Duration>,
    pub(crate) bytes: Bytes,
    /// Parsed on demand, because pages of records are read from the bytes.
    body: OnceLock<Value>,
}

/// The key lacks a permission.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Denied(String);

/// No connection was made, so the request was not sent.
#[derive(Debug, thiserror::Error)]
#[error("{0:#}")]
pub(crate) struct NotSent(anyhow::Error);

/// Whether a call over either API has failed for lack of a permission.
pub(crate) fn is_denied(error: &anyhow::Error) -> bool {
    error.is::<Denied>() || error.downcast_ref().is_some_and(tristream_client::Error::is_denied)
}

/// How a node reacts to a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Serving,
    Unhealthy,
    /// It accepts the connection, and does not respond.
    Silent,
    /// The connection fails.
    Gone,
}

/// The head of a request for an operation of the Kinesis API.
pub(crate) fn operation(name: &str) -> Builder {
    Service::Kinesis.operation(name)
}

impl Service {
    pub(crate) fn operation(self, name: &str) -> Builder {
        let (version, prefix) = match self {
            Service::Kinesis => ("1.1", "Kinesis_20131202"),
            Service::DynamoDb => ("1.0", "DynamoDB_20120810"),
        };
        Request::post("/")
            .header(CONTENT_TYPE, format!("application/x-amz-json-{version}"))
            .header("x-amz-target", format!("{prefix}.{name}"))
    }

    /// Its name in a signature.
    pub(crate) fn scope(self) -> Option<&'static str> {
        Some(match self {
            Service::Kinesis => "kinesis",
            Service::DynamoDb => "dynamodb",
        })
    }
}

impl Response {
    pub fn new(status: u16, is_stale: bool, body: &[u8]) -> Response {
        let bytes = Bytes::copy_from_slice(body);
        Response { status, is_stale, retry_after: None, bytes, body: OnceLock::new() }
    }

    /// A string if it is not JSON.
    pub(crate) fn body(&self) -> &Value {
        let text = |_| String::from_utf8_lossy(&self.bytes).into();
        self.body.get_or_init(|| serde_json::from_slice(&self.bytes).unwrap_or_else(text))
    }

    pub(crate) async fn read(response: http::Response<Incoming>) -> anyhow::Result<Response> {
        let (head, body) = response.into_parts();
        let is_stale = head.headers.get("x-tristream-stale").is_some_and(|it| it == "true");
        let pause = head.headers.get("x-amz-retry-after");
        let retry_after =
            pause.and_then(|ms| ms.to_str().ok()?.parse().ok()).map(Duration::from_millis);
        let bytes = LIMITS.read(body).await?;
        Ok(Response { retry_after, bytes, ..Response::new(head.status.as_u16(), is_stale, b"") })
    }

    pub(crate) fn is_throttled(&self) -> bool {
        self.exception().ends_with("ExceededException")
    }

    /// The name of its exception; empty if it has none.
    pub(crate) fn exception(&self) -> &str {
        if self.status == 200 {
            return "";
        }
        self.body()["__type"].as_str().and_then(|name| name.rsplit('#').next()).unwrap_or_default()
    }

    /// The error for a caller that did not expect this response.
    pub(crate) fn error(&self) -> anyhow::Error {
        let status = self.status;
        let body = self.body();
        match body["message"].as_str().or(body["Message"].as_str()) {
            Some(why) if self.exception() == "AccessDeniedException" => Denied(why.into()).into(),
            _ => anyhow!("{status} {body}"),
        }
    }
}

impl From<&String> for Port {
    /// The port of an open cluster at this address (`host:port`).
    fn from(address: &String) -> Port {
        Port { address: address.clone(), key: None, is_tls: false, node_tls: None }
    }
}

impl Port {
    /// The port at a URL without a user, a path or a query.
    pub(crate) fn at(url: &str) -> Option<Port> {
        let uri =
            url.parse::<http::Uri>().ok().filter(|it| it.path() == "/" && it.query().is_none())?;
        let (is_tls, usual) = match uri.scheme_str()? {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return None,
        };
        let host = uri.host().filter(|host| !host.is_empty())?;
        let port: u16 = match uri.authority()?.as_str().strip_prefix(host)? {
            "" => usual,
            rest => rest.strip_prefix(':')?.parse().ok()?,
        };
        Some(Port { address: format!("{host}:{port}"), key: None, is_tls, node_tls: None })
    }

    pub(crate) fn url(&self) -> String {
        format!("{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }

    /// Waits until this node fails its health check while one of `ports` passes it, and returns the
    /// index of that one. A load balancer would then move a call. A client that could use another
    /// node would otherwise measure its own timeout.
    pub(crate) async fn replacement(&self, ports: &[Port]) -> usize {
        loop {
            sleep(CHECK_PAUSE).await;
            if self.is_serving().await {
                continue;
            }
            for (index, other) in ports.iter().enumerate() {
                if other.address != self.address && other.is_serving().await {
                    return index;
                }
            }
        }
    }

    async fn is_serving(&self) -> bool {
        self.health("/readyz?node", 4 * CHECK_PAUSE).await == Health::Serving
    }

    pub(crate) async fn kinesis(
        &self,
        head: Builder,
        body: &impl Serialize,
    ) -> anyhow::Result<Response> {
        self.send(head, Service::Kinesis.scope(), serde_json::to_string(body)?).await
    }

    /// The same on the `kept` connection, which is replaced only after it has failed.
    pub(crate) async fn kinesis_over(
        &self,
        kept: &mut Option<Connection>,
        head: Builder,
        body: &impl Serialize,
    ) -> anyhow::Result<Response> {
        let body = serde_json::to_string(body)?;
        let mut connection = match kept.take().filter(|it| !it.is_closed()) {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let begun = self.begin(&mut connection, head, Service::Kinesis.scope(), body);
        let response = Response::read(begun.await?).await?;
        *kept = Some(connection);
        Ok(response)
    }

    /// Calls the fault API, with the token if there is one and otherwise with the key.
    pub(crate) async fn faults(
        &self,
        method: Method,
        path: &str,
        token: Option<&str>,
        body: String,
    ) -> anyhow::Result<Response> {
        let mut head = Request::builder().method(method).uri(format!("/admin/v1/faults{path}"));
        if let Some(token) = token {
            head = head.header(AUTHORIZATION, format!("Bearer {token}"));
        }
        let service = token.is_none().then_some(NATIVE_SERVICE);
        self.send(head.header(CONTENT_TYPE, "application/json"), service, body).await
    }

    /// The ID of the cluster behind this port.
    pub(crate) async fn cluster(&self) -> anyhow::Result<String> {
        let head = Request::get("/admin/v1/cluster");
        let response = self.send(head, Some(NATIVE_SERVICE), String::new()).await?;
        let status = response.status;
        let id = response.body()["cluster"].as_str().map(str::to_owned);
        id.with_context(|| format!("it returned {status} instead of the cluster's status"))
    }

    pub(crate) async fn health(&self, path: &str, patience: Duration) -> Health {
        self.health_in_words(path, patience).await.0
    }

    /// The same, with the response of an unhealthy node.
    pub(crate) async fn health_in_words(&self, path: &str, patience: Duration) -> (Health, String) {
        let Ok(mut connection) = Connection::open(&self.address, PROBE_CONNECT).await else {
            return (Health::Gone, String::new());
        };
        let check = connection.send(Request::get(path), Default::default(), LIMITS);
        match timeout(patience, check).await {
            Ok(Ok((status, _))) if status.is_success() => (Health::Serving, String::new()),
            Ok(Ok((_, body))) => (Health::Unhealthy, String::from_utf8_lossy(&body).into()),
            Ok(Err(_)) => (Health::Gone, String::new()),
            Err(_) => (Health::Silent, String::new()),
        }
    }

    /// Whether a request gets any response, over TLS if the port uses it.
    pub(crate) async fn responds(&self, patience: Duration) -> bool {
        let response = Box::pin(self.send(Request::get("/healthz"), None, String::new()));
        matches!(timeout(patience, response).await, Ok(Ok(_)))
    }

    /// Whether it takes TCP connections.
    pub(crate) async fn is_open(&self) -> bool {
        Connection::open(&self.address, CONNECT).await.is_ok()
    }

    pub(crate) async fn connect(&self) -> anyhow::Result<Connection> {
        let opened = if let Some(tls) = &self.node_tls {
            tls.open(&self.address, CONNECT_TLS).await
        } else if self.is_tls {
            Connection::open_tls(&self.address, CONNECT_TLS).await
        } else {
            Connection::open(&self.address, CONNECT).await
        };
        Ok(opened.map_err(NotSent)?)
    }

    /// Sends a request, signed for `service` if there is a key, and waits for the head of its
    /// response.
    pub(crate) async fn begin(
        &self,
        connection: &mut Connection,
        mut head: Builder,
        service: Option<&str>,
        body: String,
    ) -> anyhow::Result<http::Response<Incoming>> {
        let Port { address, key, .. } = self;
        if let Some((key, service)) = key.as_ref().zip(service) {
            let key = key.prepare(address, &mut head).await?;
            let scope = (OWN_REGION, service);
            let now = when::now();
            head = tristream_http::sign_for(scope, head, address, body.as_bytes(), &key, now)?;
        }
        let response = connection.begin(head, body.into(), LIMITS).await;
        response.with_context(|| format!("no response from {address}"))
    }

    async fn send(
        &self,
        head: Builder,
        service: Option<&str>,
        body: String,
    ) -> anyhow::Result<Response> {
        let mut connection = self.connect().await?;
        let head = head.header(CONNECTION, "close");
        Response::read(self.begin(&mut connection, head, service, body).await?).await
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn a_url_is_understood_completely_or_refused() {
        let mut rng = SmallRng::seed_from_u64(1);
        for _ in 0..2_000 {
            // The first two choices of each part are valid.
            let parts = [
                ["http://", "https://", "ftp://", ""],
                ["a.test", "[::1]", "a@a", "a b"],
                ["", ":4560", ":65536", ":x"],
                ["", "/", "/path", "?query"],
            ];
            let chosen = parts.map(|all| (all, rng.random_range(0..4_usize)));
            let words @ [scheme, host, port, _] = chosen.map(|(all, at)| all[at]);
            let usual = if scheme == "http://" { ":80" } else { ":443" };
            let whole = [scheme, host, if port.is_empty() { usual } else { port }].concat();
            let expected = chosen.iter().all(|(_, at)| *at < 2).then_some(whole);
            assert_eq!(Port::at(&words.concat()).map(|it| it.url()), expected, "{words:?}");
        }
    }
}
