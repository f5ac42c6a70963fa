//! The HTTP server over real sockets, with streams in memory behind it.

mod admin;
mod any_input;
mod budget;
mod calls;
mod cbor;
mod clocks;
mod cloudwatch;
mod connections;
mod consumers;
mod dispatch;
mod distribution;
mod dynamodb;
mod endpoint;
mod errors;
mod fuzz;
mod injected;
mod members;
mod reading;
mod regions;
mod resharding;
mod settings;
mod slow;
mod streams;
mod sts;
mod subscribing;
mod tags;
mod tls;
mod transport;
mod web_pages;
mod writing;

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tristream_base::entropy::OsEntropy;
use tristream_base::metrics::Metrics;
use tristream_base::net::{Acceptor, Admission, Listener, Net, Port, TcpNet};
use tristream_base::tasks::Tasks;
use tristream_state::metadata::StreamStatus;

use super::{Limits, Server};
use crate::services::kinesis::Api;
use crate::services::kinesis::fake::Fake;

const JSON: &str = "application/x-amz-json-1.1";

/// A server that listens on a port of its own, and its streams.
struct TestServer {
    trust: tristream_base::trust::Trust,
    fake: Arc<Fake>,
    tasks: Tasks,
    metrics: Arc<Metrics>,
    address: String,
    api: watch::Sender<Option<Arc<Api>>>,
    ready: watch::Sender<Result<(), String>>,
}

/// An answer.
#[derive(Debug)]
struct Got {
    status: u16,
    headers: HeaderMap,
    body: Bytes,
    /// The answer to the same request in CBOR, if it was refused in JSON.
    in_cbor: Option<Box<Got>>,
}

impl Got {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(|value| value.to_str().unwrap())
    }

    /// Checks status, headers and body, byte by byte, in JSON and in CBOR.
    #[track_caller]
    fn is_error(&self, status: u16, name: &str, message: &str) {
        let expected = Expected::error(status, name, message);
        let in_cbor = self.in_cbor.as_ref().and_then(|got| expected.difference(got, cbor::TYPE));
        let difference = expected.difference(self, JSON).or(in_cbor);
        assert!(difference.is_none(), "{}", difference.unwrap_or_default());
    }

    #[track_caller]
    fn has_headers(&self, status: u16, content_type: &str) {
        assert_eq!(self.head(), head(status, Some(content_type), self.body.len()));
    }

    /// Status and headers. The date differs each time, and so do ids: their lengths stand for them.
    fn head(&self) -> String {
        let shown = |name: &str, value: &str| match name {
            "date" | "connection" => None,
            "x-amzn-requestid" | "x-amz-id-2" | "x-amz-retry-after" => {
                Some(format!("{name}: {} characters", value.len()))
            }
            _ => Some(format!("{name}: {value}")),
        };
        let headers = self.headers.iter();
        let headers =
            headers.filter_map(|(name, value)| shown(name.as_str(), value.to_str().unwrap()));
        let mut headers: Vec<String> = headers.collect();
        headers.sort();
        format!("{} {}", self.status, headers.join(", "))
    }

    /// Checks for a 200 and gives its body.
    #[track_caller]
    fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.json()
    }
}

/// A whole answer, in each encoding.
#[derive(Clone)]
struct Expected {
    status: u16,
    in_json: Vec<u8>,
    in_cbor: Vec<u8>,
}

impl Expected {
    /// An error; some have no text.
    fn error(status: u16, name: &str, text: &str) -> Expected {
        let member = if name == "SerializationException" { "Message" } else { "message" };
        let mut members = vec![("__type", name), (member, text)];
        members.retain(|(_, value)| !value.is_empty());
        let in_json = members.iter().map(|(name, value)| format!("\"{name}\":{}", json!(value)));
        let in_json = format!("{{{}}}", in_json.collect::<Vec<_>>().join(",")).into_bytes();
        Expected { status, in_json, in_cbor: cbor::texts(&members) }
    }

    /// What differs, if anything does.
    fn difference(&self, got: &Got, content_type: &str) -> Option<String> {
        let body = if content_type == JSON { &self.in_json } else { &self.in_cbor };
        let head = head(self.status, Some(content_type), body.len());
        let shown = |head: &str, body: &[u8]| format!("{head}\n{}", String::from_utf8_lossy(body));
        let wanted = shown(&head, body);
        let came = shown(&got.head(), &got.body);
        (got.head() != head || got.body != body).then(|| format!("wanted {wanted}\ngot {came}"))
    }
}

/// What `Got::head` gives for an answer of Kinesis.
fn head(status: u16, content_type: Option<&str>, length: usize) -> String {
    let content_type = content_type.map(|it| format!("content-type: {it}, ")).unwrap_or_default();
    let pause = if status >= 500 { "x-amz-retry-after: 4 characters, " } else { "" };
    let ids = format!("x-amz-id-2: 96 characters, {pause}x-amzn-requestid: 36 characters");
    format!("{status} content-length: {length}, {content_type}{ids}")
}

impl TestServer {
    async fn new() -> TestServer {
        TestServer::with(Limits::default()).await
    }

    async fn with(limits: Limits) -> TestServer {
        TestServer::made(limits, |server| server).await
    }

    /// A server that `change` prepares before it opens.
    async fn prepared(change: impl FnOnce(Server) -> Server) -> TestServer {
        TestServer::made(Limits::default(), change).await
    }

    async fn made(limits: Limits, change: impl FnOnce(Server) -> Server) -> TestServer {
        let fake = Fake::new();
        let tasks = Tasks::new();
        let metrics = Arc::new(Metrics::new());
        let api = watch::Sender::new(Some(fake.api()));
        let ready = watch::Sender::new(Ok(()));
        let listener = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let acceptor = acceptor(listener, &limits, &metrics);
        let api_seen = api.subscribe();
        let ready_seen = ready.subscribe();
        let server =
            Server::new(api_seen, ready_seen, metrics.clone(), Arc::new(OsEntropy), limits);
        let server = change(server);
        let trust = server.guard.parts.trust.clone();
        server.open([(acceptor, None, None)], &tasks);
        TestServer { trust, fake, tasks, metrics, address, api, ready }
    }

    /// A stream that takes records.
    async fn with_stream(name: &str, shards: u32) -> TestServer {
        let server = TestServer::new().await;
        server.create(name, shards).await;
        server
    }

    async fn create(&self, name: &str, shards: u32) {
        let got = self.call("CreateStream", json!({"StreamName": name, "ShardCount": shards}));
        assert_eq!(got.await.status, 200);
        self.fake.set_status(name, StreamStatus::Active);
    }

    /// An operation as an AWS client asks for it. What is refused has no effect, so it is asked for
    /// again in CBOR.
    async fn call(&self, operation: &str, input: Value) -> Got {
        let mut got = self.send(post(operation, input.to_string())).await;
        if got.status != 200 && operation != "SubscribeToShard" {
            got.in_cbor = Some(Box::new(self.call_in_cbor(operation, &input).await));
        }
        got
    }

    async fn send(&self, request: Request<Full<Bytes>>) -> Got {
        let io = TokioIo::new(TcpStream::connect(&self.address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
        drive(async { connection.await.is_ok() });
        got(sender.send_request(request).await.unwrap()).await
    }

    /// Over HTTP/2 with prior knowledge.
    async fn send_h2(&self, request: Request<Full<Bytes>>) -> Got {
        let io = TokioIo::new(TcpStream::connect(&self.address).await.unwrap());
        let (mut sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
        drive(async { connection.await.is_ok() });
        got(sender.send_request(request).await.unwrap()).await
    }

    async fn get(&self, path: &str) -> Got {
        self.send(self.request("GET", path, Bytes::new())).await
    }

    fn request(&self, method: &str, path: &str, body: impl Into<Bytes>) -> Request<Full<Bytes>> {
        let uri = format!("http://{}{path}", self.address);
        Request::builder().method(method).uri(uri).body(Full::new(body.into())).unwrap()
    }
}

/// The acceptor of a process that may have as many descriptors as it wants.
fn acceptor(listener: Box<dyn Listener>, limits: &Limits, metrics: &Arc<Metrics>) -> Acceptor {
    let admission = Admission::new(usize::MAX);
    Acceptor::new(listener, Port::Kinesis, limits.connections_max, &admission, metrics)
}

/// A request of an AWS client, with whatever body.
fn post(operation: &str, body: impl Into<Bytes>) -> Request<Full<Bytes>> {
    Request::builder()
        .method("POST")
        .uri("http://localhost/")
        .header("content-type", JSON)
        .header("x-amz-target", format!("Kinesis_20131202.{operation}"))
        .body(Full::new(body.into()))
        .unwrap()
}

/// A body as Kinesis reads it, if it can.
fn decode(protocol: tristream_aws::Protocol, body: &[u8]) -> Option<tristream_aws::Members> {
    protocol.decode(body, crate::services::kinesis::SERVICE.model.values_max).ok()
}

/// A form, with a signature for `scope` (`KEY/DATE/REGION/SERVICE`) unless that is empty.
fn form(scope: &str, body: &str) -> Request<Full<Bytes>> {
    let head = Request::post("http://localhost/");
    signed(head.header("content-type", "application/x-www-form-urlencoded"), scope, body)
}

fn signed(mut head: http::request::Builder, scope: &str, body: &str) -> Request<Full<Bytes>> {
    if !scope.is_empty() {
        let signature = format!("AWS4-HMAC-SHA256 Credential={scope}/aws4_request, Signature=0");
        head = head.header("authorization", signature);
    }
    head.body(Full::new(Bytes::from(body.to_owned()))).unwrap()
}

#[allow(clippy::disallowed_methods)]
fn drive(connection: impl Future<Output = bool> + Send + 'static) {
    tokio::spawn(connection);
}

async fn got(response: Response<hyper::body::Incoming>) -> Got {
    let (parts, body) = response.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    Got { status: parts.status.as_u16(), headers: parts.headers, body, in_cbor: None }
}
