//! Protocols, headers, the order of checks, limits, shutdown.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[tokio::test]
async fn both_protocols_answer_on_one_port() {
    let server = TestServer::with_stream("s", 1).await;
    for got in [
        server.send(post("ListStreams", "{}")).await,
        server.send_h2(post("ListStreams", "{}")).await,
    ] {
        assert_eq!(got.ok()["StreamNames"], json!(["s"]));
        assert_eq!(got.header("content-type"), Some("application/x-amz-json-1.1"));
        assert_eq!(got.header("x-amzn-requestid").map(str::len), Some(36));
        assert_eq!(got.header("x-amz-id-2").map(str::len), Some(96));
    }
    let record = json!({"StreamName": "s", "PartitionKey": "k", "Data": "AAEC"}).to_string();
    assert_eq!(server.send_h2(post("PutRecord", record)).await.status, 200);
    assert_eq!(server.fake.stored(), 1);
}

#[tokio::test]
async fn an_operation_without_output_answers_with_an_empty_body() {
    let server = TestServer::new().await;
    let got = server.call("CreateStream", json!({"StreamName": "s", "ShardCount": 1})).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    assert_eq!(got.header("content-length"), Some("0"));
    assert_eq!(got.header("content-type"), Some(JSON));
}

#[tokio::test]
async fn a_content_type_counts_up_to_its_semicolon() {
    let server = TestServer::new().await;
    let mut request = post("ListStreams", "{}");
    let lenient = "   application/x-amz-json-1.1   ;whatever";
    request.headers_mut().insert("content-type", lenient.parse().unwrap());
    server.send(request).await.ok();
}

#[tokio::test]
async fn pages_of_other_origins_may_ask() {
    let server = TestServer::new().await;
    let mut asks = server.request("OPTIONS", "/", "");
    for (name, value) in [
        ("origin", "https://example.com"),
        ("access-control-request-headers", "x-amz-target"),
        ("access-control-request-method", "POST"),
    ] {
        asks.headers_mut().insert(name, value.parse().unwrap());
    }
    let got = server.send(asks).await;
    assert_eq!((got.status, got.body.len()), (200, 0));
    assert_eq!(got.header("access-control-allow-origin"), Some("*"));
    assert_eq!(got.header("access-control-max-age"), Some("172800"));
    assert_eq!(got.header("access-control-allow-headers"), Some("x-amz-target"));
    assert_eq!(got.header("access-control-allow-methods"), Some("POST"));
    assert!(got.header("x-amz-id-2").is_none());
    assert!(got.header("content-type").is_none());
    assert!(got.header("x-amzn-requestid").is_some());

    let mut lists = post("ListStreams", "{}");
    lists.headers_mut().insert("origin", "https://example.com".parse().unwrap());
    let got = server.send(lists).await;
    assert_eq!(got.header("access-control-allow-origin"), Some("*"));
    assert_eq!(
        got.header("access-control-expose-headers"),
        Some(
            "x-amzn-RequestId,x-amzn-ErrorType,x-amz-request-id,x-amz-id-2,x-amzn-ErrorMessage,Date"
        )
    );
}

#[tokio::test]
async fn a_body_too_large_is_refused_before_anything_else() {
    let limits = Limits { body_bytes_max: 1_000, ..Limits::default() };
    let server = TestServer::with(limits).await;
    for method in ["POST", "PUT"] {
        let got = server.send(server.request(method, "/", vec![b'x'; 1_001])).await;
        assert_eq!(got.status, 413, "{got:?}");
        assert!(got.text().contains("more than 1000 bytes"), "{got:?}");
    }
    assert_eq!(server.send(server.request("POST", "/", vec![b'x'; 1_000])).await.status, 403);
}

#[tokio::test]
async fn a_node_full_of_bodies_says_come_later() {
    let server = TestServer::with(Limits { bodies_bytes_max: 10, ..Limits::default() }).await;
    let got = server.call("ListStreams", json!({"Limit": 10_000})).await;
    assert_eq!(got.status, 503);
    assert_eq!(got.json()["__type"], "ServiceUnavailableException");
    assert_eq!(server.call("ListStreams", json!({})).await.status, 200);
}

#[tokio::test]
async fn a_handler_that_panics_is_answered_for() {
    let server = TestServer::new().await;
    server.fake.panic();
    let got = server.call("ListStreams", json!({})).await;
    assert_eq!((got.status, got.json()), (500, json!({"__type": "InternalFailure"})));
    assert!(got.header("x-amzn-requestid").is_some());
    assert!(got.header("x-amz-id-2").is_some());
}

#[tokio::test]
async fn before_the_node_is_ready_requests_are_told_to_come_again() {
    let server = TestServer::new().await;
    server.api.send_replace(None);
    let got = server.call("ListStreams", json!({})).await;
    assert_eq!(got.status, 503);
    assert_eq!(got.json()["__type"], "ServiceUnavailableException");
    server.call("Nope", json!({})).await;
    server.api.send_replace(Some(server.fake.api()));
    assert_eq!(server.call("ListStreams", json!({})).await.status, 200);
}

#[tokio::test]
async fn a_connection_that_asks_nothing_is_closed() {
    let limits = Limits { head_wait: Duration::from_millis(50), ..Limits::default() };
    let server = TestServer::with(limits).await;
    for sent in [&b""[..], b"PRI * HT", b"POST / HTTP/1.1\r\nhost:"] {
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        let mut rest = Vec::new();
        // Ends when the server closes the connection; the test's own limit is the runner's.
        let _ = stream.read_to_end(&mut rest).await;
        assert!(rest.is_empty() || rest.starts_with(b"HTTP/1.1 408"), "{rest:?}");
    }
}

#[tokio::test]
async fn stopping_ends_idle_connections_and_waits_for_none() {
    let server = TestServer::new().await;
    let mut idle = TcpStream::connect(&server.address).await.unwrap();
    idle.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut begin = [0; 12];
    idle.read_exact(&mut begin).await.unwrap();
    assert_eq!(&begin, b"HTTP/1.1 200");
    server.tasks.shutdown().await;
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).await.unwrap();
    assert!(TcpStream::connect(&server.address).await.is_err(), "the port is closed");
}

#[tokio::test]
async fn a_request_at_work_is_answered_before_the_node_stops() {
    let server = TestServer::with_stream("s", 1).await;
    let gate = server.fake.hold_puts();
    let put = |protocol: fn(&TestServer, Request<Full<Bytes>>) -> BoxFuture<'_, Got>| {
        let body = json!({"StreamName": "s", "PartitionKey": "k", "Data": ""}).to_string();
        protocol(&server, post("PutRecord", body))
    };
    let h1 = put(|server, request| Box::pin(server.send(request)));
    let h2 = put(|server, request| Box::pin(server.send_h2(request)));
    let stop = async {
        while server.fake.waiting_puts() < 2 {
            tokio::task::yield_now().await;
        }
        let stopping = server.tasks.shutdown();
        let release = async {
            server.tasks.stopping().cancelled().await;
            gate.add_permits(2);
        };
        tokio::join!(stopping, release)
    };
    let (h1, h2, _) = tokio::join!(h1, h2, stop);
    h1.ok();
    h2.ok();
    assert_eq!(server.fake.stored(), 2);
}

#[tokio::test]
async fn a_request_that_outlasts_the_drain_is_given_up() {
    let reset = Err(std::io::ErrorKind::ConnectionReset);

    assert_eq!(end_of_abandoned_call("").await, reset);
    assert_eq!(end_of_abandoned_call("user-agent: aws-sdk-js/3.999.0\r\n").await, reset);
    assert_eq!(end_of_abandoned_call("user-agent: aws-sdk-go/1.55.8\r\n").await, Ok(0));
}

/// What a client with these further headers reads when the node stops during its call.
async fn end_of_abandoned_call(headers: &str) -> Result<usize, std::io::ErrorKind> {
    let limits = Limits { drain_wait: Duration::from_millis(50), ..Limits::default() };
    let server = TestServer::with(limits).await;
    server.create("s", 1).await;
    let _gate = server.fake.hold_puts();
    let mut stuck = TcpStream::connect(&server.address).await.unwrap();
    let body = r#"{"StreamName":"s","PartitionKey":"k","Data":""}"#;
    let head = format!(
        "POST / HTTP/1.1\r\nhost: x\r\ncontent-type: {JSON}\r\n{headers}\
         x-amz-target: Kinesis_20131202.PutRecord\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    stuck.write_all(head.as_bytes()).await.unwrap();
    while server.fake.waiting_puts() < 1 {
        tokio::task::yield_now().await;
    }
    // Hangs here if the server waits for ever.
    server.tasks.shutdown().await;
    stuck.read_to_end(&mut Vec::new()).await.map_err(|error| error.kind())
}

#[tokio::test]
async fn a_node_at_work_on_enough_requests_says_come_later() {
    let server = TestServer::with(Limits { requests_max: 1, ..Limits::default() }).await;
    server.create("s", 1).await;
    let gate = server.fake.hold_puts();
    let input = json!({"StreamName": "s", "PartitionKey": "k", "Data": ""});
    let second = async {
        while server.fake.waiting_puts() < 1 {
            tokio::task::yield_now().await;
        }
        let got = server.call("ListStreams", json!({})).await;
        gate.add_permits(1);
        got
    };
    let (first, second) = tokio::join!(server.call("PutRecord", input), second);
    first.ok();
    assert_eq!(
        (second.status, &second.json()["__type"]),
        (503, &json!("ServiceUnavailableException"))
    );
    server.call("ListStreams", json!({})).await.ok();
}

#[tokio::test]
async fn requests_are_counted_by_operation_and_answer() {
    let server = TestServer::new().await;
    for (operation, body) in
        [("ListStreams", "{}"), ("DescribeStream", r#"{"StreamName":"none"}"#), ("Nope", "{}")]
    {
        server.send(post(operation, body)).await;
    }
    let text = server.metrics.encode();
    for labels in [
        r#"{operation="ListStreams",code="ok"} 1"#,
        r#"{operation="DescribeStream",code="ResourceNotFoundException"} 1"#,
        r#"{operation="unknown",code="UnknownOperationException"} 1"#,
    ] {
        assert!(text.contains(labels), "{text}");
    }
}
