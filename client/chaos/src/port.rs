//! Requests to the Kinesis port of one node, each on a connection of its own, so that none outlives a fault.

use std::time::Duration;

use anyhow::Context;
use http::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE};
use http::request::Builder;
use http::{Method, Request};
use serde_json::Value;
use tokio::time::timeout;
use tristream_cli::when;
use tristream_http::{Connection, Limits};
use tristream_proto::sigv4::{Credentials, NATIVE_SERVICE, OWN_REGION};

/// The largest response is a page of GetRecords in Base64.
const LIMITS: Limits = Limits::new(Duration::from_secs(15), 32 << 20);
/// The address of a stopped container neither accepts nor refuses a connection.
const CONNECT: Limits = Limits::new(Duration::from_secs(2), 0);
const PROBE_CONNECT: Limits = Limits::new(Duration::from_millis(500), 0);

/// The Kinesis port of a node.
#[derive(Clone, Debug)]
pub struct Port {
    pub(crate) address: String,
    pub(crate) key: Option<Credentials>,
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) is_stale: bool,
    /// A string if it is not JSON.
    pub(crate) body: Value,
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
    Request::post("/")
        .header(CONTENT_TYPE, "application/x-amz-json-1.1")
        .header("x-amz-target", format!("Kinesis_20131202.{name}"))
}

impl From<&String> for Port {
    /// The port of an open cluster at this address (`host:port`).
    fn from(address: &String) -> Port {
        Port { address: address.clone(), key: None }
    }
}

impl Port {
    pub(crate) async fn kinesis(&self, head: Builder, body: &Value) -> anyhow::Result<Response> {
        self.send(head, Some("kinesis"), body.to_string()).await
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

    pub(crate) async fn health(&self, path: &str, patience: Duration) -> Health {
        let Ok(mut connection) = Connection::open(&self.address, PROBE_CONNECT).await else {
            return Health::Gone;
        };
        let check = connection.send(Request::get(path), Default::default(), LIMITS);
        match timeout(patience, check).await {
            Ok(Ok((status, _))) if status.is_success() => Health::Serving,
            Ok(Ok(_)) => Health::Unhealthy,
            Ok(Err(_)) => Health::Gone,
            Err(_) => Health::Silent,
        }
    }

    async fn send(
        &self,
        mut head: Builder,
        service: Option<&str>,
        body: String,
    ) -> anyhow::Result<Response> {
        let Port { address, key } = self;
        if let Some((key, service)) = key.as_ref().zip(service) {
            let (scope, now) = ((OWN_REGION, service), when::now());
            head = tristream_http::sign_for(scope, head, address, body.as_bytes(), key, now)?;
        }
        let mut connection = Connection::open(address, CONNECT).await?;
        let response = connection.begin(head.header(CONNECTION, "close"), body.into(), LIMITS);
        let (head, body) =
            response.await.with_context(|| format!("no response from {address}"))?.into_parts();
        let body = LIMITS.read(body).await?;
        let text = |_| String::from_utf8_lossy(&body).into();
        Ok(Response {
            status: head.status.as_u16(),
            is_stale: head.headers.get("x-tristream-stale").is_some_and(|it| it == "true"),
            body: serde_json::from_slice(&body).unwrap_or_else(text),
        })
    }
}
