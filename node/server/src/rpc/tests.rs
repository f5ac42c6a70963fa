//! The port's HTTP/2 as the other side sees it, on a clock that the tests set forward.

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::{sleep, timeout};
use tristream_base::identity::Identity;
use tristream_base::metrics::Metrics;
use tristream_base::net::{Admission, MemoryPort, Port, Ports};

use super::*;

/// What a client says first: that it speaks HTTP/2, and that it leaves all settings as they are.
const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// `POST /`, without a body.
const QUESTION: &[u8] = b"\0\0\x03\x01\x05\0\0\0\x01\x83\x86\x84";
/// A ping, which must be answered.
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingping";
const HOUR: Duration = Duration::from_secs(3_600);

/// The port of a node that has just started and may have so many descriptors.
fn open(descriptors: usize, tasks: &Tasks) -> (MemoryPort, Arc<Metrics>) {
    let identity = Identity {
        format: 1,
        az: "az-a".to_owned(),
        nonce: "n".to_owned(),
        log_created: false,
        founding: None,
        ..Identity::default()
    };
    let (port, listener) = MemoryPort::open();
    let metrics = Arc::new(Metrics::new());
    let admission = Admission::new(descriptors);
    let acceptor = Acceptor::new(listener, Port::Peer, CLIENTS_MAX, &admission, &metrics);
    let acceptor = acceptor.beside(Ports { kinesis: 4567, tls: Some(6567), peer: 5567 });
    let budget = tristream_base::memory::Budgets::default().responses;
    let (services, _) =
        services(ProbeResponder::new(identity, 1), HOUR, budget, &World::real(), tasks);
    serve(acceptor, services, None, tasks);
    (port, metrics)
}

/// The type and the payload of the next frame.
async fn frame(client: &mut DuplexStream) -> (u8, Vec<u8>) {
    let mut head = [0; 9];
    client.read_exact(&mut head).await.expect("a frame");
    let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
    client.read_exact(&mut payload).await.expect("its payload");
    (head[3], payload)
}

/// Whether the node closes the connection, of which the client only reads.
async fn is_closed(mut client: DuplexStream) -> bool {
    timeout(HOUR, client.read_to_end(&mut Vec::new())).await.is_ok()
}

type Connection = SendRequest<Empty<Bytes>>;

async fn connect(port: &MemoryPort, tasks: &Tasks) -> Connection {
    let io = TokioIo::new(port.connect().await);
    let (caller, connection) = handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tasks.spawn(Kind::Helper, async { drop(connection.await) });
    caller
}

/// Calls an unknown method. Gives the connection and the status.
async fn call(port: &MemoryPort, agent: &str, tasks: &Tasks) -> (Connection, String) {
    let mut caller = connect(port, tasks).await;
    let question = http::Request::post("http://node/no.Service/Call");
    let question = question.header("user-agent", agent).header("content-type", "application/grpc");
    let answer = caller.send_request(question.body(Empty::new()).expect("a request")).await;
    let status =
        answer.expect("an answer").headers()["grpc-status"].to_str().expect("a number").to_owned();
    (caller, status)
}

#[tokio::test]
async fn streams_that_wait_never_use_up_the_window_of_their_connection() {
    const WINDOW_UPDATE: u8 = 8;
    let tasks = Tasks::new();
    let mut client = open(usize::MAX, &tasks).0.connect().await;
    client.write_all(HELLO).await.expect("sent");
    let more = loop {
        let (kind, payload) = frame(&mut client).await;
        if kind == WINDOW_UPDATE {
            break u32::from_be_bytes(payload.try_into().expect("four bytes"));
        }
    };
    // A connection begins with 65,535 bytes, and cannot have more than this.
    assert_eq!(65_535 + more, i32::MAX.unsigned_abs());
}

#[tokio::test(start_paused = true)]
async fn who_vanished_is_let_go_and_who_is_idle_is_kept() {
    let tasks = Tasks::new();
    let (port, _) = open(usize::MAX, &tasks);
    let mut gone = port.connect().await;
    gone.write_all(&[HELLO, QUESTION].concat()).await.expect("sent");
    assert!(is_closed(gone).await, "it answers no ping");
    assert!(is_closed(port.connect().await).await, "it says nothing at all");
    let mut deaf = port.connect().await;
    deaf.write_all(&[HELLO, QUESTION].concat()).await.expect("sent");
    let pings = async { while deaf.write_all(PING).await.is_ok() {} };
    assert!(timeout(HOUR, pings).await.is_ok(), "it reads no answer");
    let (idle, _) = call(&port, "tonic/0.14.9", &tasks).await;
    sleep(HOUR).await;
    assert!(!idle.is_closed());
}

#[tokio::test(start_paused = true)]
async fn peers_get_through_when_clients_hold_all_connections() {
    const UNIMPLEMENTED: &str = "12";
    const UNAVAILABLE: &str = "14";
    let tasks = Tasks::new();
    // One for clients, one in reserve.
    let (port, metrics) = open(2, &tasks);
    let (first, status) = call(&port, "tonic/0.14.9", &tasks).await;
    assert_eq!(status, UNIMPLEMENTED);
    let (second, status) = call(&port, "tonic/0.14.9", &tasks).await;
    assert_eq!(status, UNAVAILABLE, "it is told why");
    let (peer, status) = call(&port, "tristream-node/az-b tonic/0.14.9", &tasks).await;
    assert_eq!(status, UNIMPLEMENTED);
    assert!(is_closed(port.connect().await).await, "who says nothing");
    let closed = [&first, &second, &peer].map(|connection| connection.is_closed());
    assert_eq!(closed, [false, true, false]);
    let text = metrics.encode();
    assert!(text.contains(r#"tristream_refused_connections_total{port="peer"} 2"#), "{text}");
}

#[tokio::test(start_paused = true)]
async fn http_and_tls_clients_learn_the_right_port() {
    const ADVICE: &str = "use http:// with port 4567 or https:// with port 6567";
    let tasks = Tasks::new();
    let (port, _) = open(usize::MAX, &tasks);
    let _silent = port.connect().await;
    for (request, mistake) in [
        (&b"POST / HTTP/1.1\r\nhost: x\r\n\r\n"[..], "does not accept plain HTTP"),
        (&[22, 3, 1, 2, 0, 1], "does not accept TLS"),
    ] {
        let mut client = port.connect().await;
        let mut response = Vec::new();
        client.write_all(request).await.expect("sent");
        client.read_to_end(&mut response).await.expect("a response");
        let response = String::from_utf8_lossy(&response);
        assert!(response.starts_with("HTTP/1.1 400 "), "{response:?}");
        assert!(response.contains(mistake), "{response}");
        assert!(response.contains(ADVICE), "{response}");
    }
    // An SDK that speaks HTTP/2 would take the 200 of a gRPC error for a success.
    let request = http::Request::post("http://node/").body(Empty::new()).expect("a request");
    let response = connect(&port, &tasks).await.send_request(request).await.expect("a response");
    assert_eq!(response.status(), 400);
    let body = response.collect().await.expect("a body").to_bytes();
    assert!(String::from_utf8_lossy(&body).contains(ADVICE), "{body:?}");
}

#[tokio::test(start_paused = true)]
async fn calls_from_web_pages_are_refused() {
    let tasks = Tasks::new();
    let (port, _) = open(usize::MAX, &tasks);
    let mut caller = connect(&port, &tasks).await;
    for method in ["Peer/Probe", "Tristream/Put"] {
        for origin in [None, Some("https://app.example"), Some("http://localhost"), Some("null")] {
            let mut request = http::Request::post(format!("http://node/tristream.v1.{method}"))
                .header("content-type", "application/grpc");
            if let Some(origin) = origin {
                request = request.header("origin", origin);
            }
            let response = caller.send_request(request.body(Empty::new()).unwrap()).await.unwrap();
            assert_eq!(response.status(), if origin.is_some() { 403 } else { 200 }, "{origin:?}");
        }
    }
}
