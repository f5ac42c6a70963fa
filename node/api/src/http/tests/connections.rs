//! Connections over time, on a clock that the tests set forward.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;
use tristream_base::net::{MemoryPort, Ports};

use super::*;
use crate::http::Standing;
use crate::http::service::serve;

/// A server behind a port in memory. It passes its health check, because it would otherwise close
/// its connections.
fn open(limits: Limits) -> (MemoryPort, Arc<Metrics>) {
    let (port, listener) = MemoryPort::open();
    let metrics = Arc::new(Metrics::new());
    let api = watch::channel(None).1;
    let ready = watch::channel(Ok(())).1;
    let ports = Ports { kinesis: 4567, tls: None, peer: 5567 };
    let acceptor = acceptor(listener, &limits, &metrics).beside(ports);
    let server = Server::new(api, ready, metrics.clone(), Arc::new(OsEntropy), limits);
    server.with_standing(|| Standing::Serving).open([(acceptor, None, None)], &Tasks::new());
    (port, metrics)
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_was_served_outlives_the_idle_times_of_balancers_and_sdks() {
    let limits = Limits::default();
    let io = TokioIo::new(open(limits.clone()).0.connect().await);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    drive(async { connection.await.is_ok() });
    let health =
        || Request::get("http://localhost/healthz").body(Full::<Bytes>::default()).unwrap();
    for _ in 0..3 {
        let got = got(sender.send_request(health()).await.expect("still open")).await;
        assert_eq!(got.status, 200);
        sleep(Duration::from_secs(120)).await;
    }
    sleep(limits.idle_wait).await;
    assert!(sender.send_request(health()).await.is_err(), "it is closed in the end");
}

#[tokio::test(start_paused = true)]
async fn a_connection_too_many_is_refused_at_once_and_counted() {
    let (port, metrics) = open(Limits { connections_max: 1, ..Limits::default() });
    let first = port.connect().await;
    for _ in 0..2 {
        assert_eq!(port.connect().await.read(&mut [0]).await.unwrap(), 0, "closed");
    }
    let text = metrics.encode();
    assert!(text.contains(r#"tristream_refused_connections_total{port="kinesis"} 2"#), "{text}");
    drop(first);
    sleep(Duration::from_secs(1)).await;
    let mut next = port.connect().await;
    next.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    assert!(next.read(&mut [0]).await.unwrap() > 0, "answered");
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags][..], &stream.to_be_bytes(), payload].concat()
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_leave_an_http2_connection_open() {
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;
    const LAST: u32 = 2_001;
    let get = |stream| frame(HEADERS, 5, stream, &[0x82, 0x86, 0x84]);
    let mut sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    for stream in (1..LAST).step_by(2) {
        sent.extend([get(stream), frame(RESET, 0, stream, &[0, 0, 0, 8])].concat());
    }
    let mut client = open(Limits::default()).0.connect().await;
    client.write_all(&[sent, get(LAST)].concat()).await.unwrap();
    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).await.expect("still open");
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        client.read_exact(&mut payload).await.unwrap();
        assert_ne!(head[3], GOAWAY, "{}", String::from_utf8_lossy(&payload));
        if head[3] == HEADERS && head[5..] == LAST.to_be_bytes() {
            return;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn tls_and_grpc_clients_learn_the_right_port() {
    let (port, _) = open(Limits::default());
    let mut client = port.connect().await;
    let mut response = String::new();
    client.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
    client.read_to_string(&mut response).await.unwrap();
    let advice = "http:// with port 4567 (https:// requires the setting tls_listen)";
    assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    assert!(response.contains(advice), "{response}");

    let io = TokioIo::new(port.connect().await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    drive(async { connection.await.is_ok() });
    let call = Request::post("http://localhost/tristream.v1.Tristream/Put");
    let call = call.header("content-type", "application/grpc").body(Full::<Bytes>::default());
    let response = sender.send_request(call.unwrap()).await.unwrap();
    let status = tonic::Status::from_header_map(response.headers()).expect("a gRPC status");
    assert!(status.message().ends_with("other nodes use port 5567"), "{status}");
}

/// A body of chunks of a kilobyte, which may never come.
struct Sent {
    chunks: usize,
    taken: Arc<AtomicUsize>,
    stalls: bool,
}

impl Body for Sent {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if self.stalls {
            return Poll::Pending;
        }
        if self.chunks == 0 {
            return Poll::Ready(None);
        }
        self.chunks -= 1;
        self.taken.fetch_add(1, Ordering::Relaxed);
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(&[b'x'; 1_000])))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.chunks as u64 * 1_000)
    }
}

/// The status of a request with 9 kB, of which the server takes one, and how many of them it reads.
async fn early(head: http::request::Builder, stalls: bool) -> (u16, usize) {
    let limits = Limits { body_bytes_max: 1_000, discarded_bytes_max: 7_000, ..Limits::default() };
    let api = watch::channel(None).1;
    let ready = watch::channel(Ok(())).1;
    let server = Server::new(api, ready, Arc::new(Metrics::new()), Arc::new(OsEntropy), limits);
    let taken = Arc::new(AtomicUsize::new(0));
    let body = Sent { chunks: 9, taken: taken.clone(), stalls };
    let answer = serve(&server, Default::default(), head.body(body).unwrap()).await;
    (answer.status().as_u16(), taken.load(Ordering::Relaxed))
}

#[tokio::test(start_paused = true)]
async fn an_early_answer_waits_until_the_client_has_sent_its_body() {
    let long = || Request::post("/").header("content-length", "9000");
    // Two are read before the server knows that they are too many, then at most seven.
    assert_eq!(early(Request::post("/"), false).await, (413, 9));
    for (head, status) in [
        (long(), 413),
        (Request::put("/"), 403),
        (Request::options("/").header("origin", "https://example.com"), 200),
        (Request::post("/admin/v1/cluster"), 405),
        (Request::post("/admin/v1/faults"), 403),
    ] {
        let asked = format!("{head:?}");
        assert_eq!(early(head, false).await, (status, 7), "{asked}");
    }
    let asks_first = long().header("expect", "100-continue");
    assert_eq!(early(asks_first, false).await, (413, 0), "the client has sent nothing yet");
    let asks_first = long().header("expect", "100-continue").version(http::Version::HTTP_2);
    assert_eq!(early(asks_first, false).await, (413, 7), "nobody waits for leave in HTTP/2");
    assert_eq!(early(long(), true).await, (413, 0), "it is answered in the end");
}
