//! Requests that browsers send for web pages, to a server that is set up as in a node.

use super::*;
use crate::http::Origins;

const FOREIGN: &str = "https://other.example";

async fn server(allowed: &[&str]) -> TestServer {
    let allowed: Vec<String> = allowed.iter().map(|entry| (*entry).to_owned()).collect();
    let origins = Origins::new(&allowed, []).unwrap();
    let server = TestServer::prepared(|server| {
        server.with_console(Arc::default(), tokio::sync::watch::channel(None).1, origins)
    })
    .await;
    server.create("s", 1).await;
    server
}

/// A request as HTTP/1.1 has it, with the host in a header.
fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Request<Full<Bytes>> {
    let head = Request::builder().method(method).uri(path);
    let head = headers.iter().fold(head, |head, (name, value)| head.header(*name, *value));
    head.body(Full::new(Bytes::from(body.to_owned()))).unwrap()
}

/// What a page of this origin can try outside the console. The last request deletes the stream.
fn attempts(origin: &str) -> [Request<Full<Bytes>>; 5] {
    let origin = ("origin", origin);
    let form = ("content-type", "application/x-www-form-urlencoded");
    let metric = "Action=PutMetricData&Namespace=n&MetricData.member.1.MetricName=m&MetricData.member.1.Value=1";
    let delete =
        [origin, ("content-type", JSON), ("x-amz-target", "Kinesis_20131202.DeleteStream")];
    [
        request("OPTIONS", "/", &[origin, ("access-control-request-method", "POST")], ""),
        request("POST", "/", &[origin, form], metric),
        request("GET", "/metrics", &[origin], ""),
        request("GET", "/admin/v1/cluster", &[origin], ""),
        // Kinesis takes its operations on any path.
        request("POST", "/console/", &delete, r#"{"StreamName": "s"}"#),
    ]
}

#[tokio::test]
async fn foreign_pages_are_refused_and_change_nothing() {
    let server = server(&["https://app.example"]).await;
    for attempt in [FOREIGN, "null"].into_iter().flat_map(attempts) {
        let got = server.send(attempt).await;
        assert_eq!((got.status, got.header("access-control-allow-origin")), (403, None), "{got:?}");
        assert_eq!(got.json()["__type"], "AccessDeniedException");
        assert!(got.json()["message"].as_str().unwrap().contains("--allow-origin"), "{got:?}");
    }
    assert_eq!(server.fake.stream_now("s").status, StreamStatus::Active);
    let metrics = server.metrics.encode();
    assert!(metrics.contains(r#"code="AccessDeniedException"} 10"#), "{metrics}");
    assert!(!metrics.contains(r#"metric="m""#), "{metrics}");
}

#[tokio::test]
async fn local_and_allowed_pages_are_served() {
    for (allowed, origin) in
        [(&[][..], "http://localhost:3000"), (&[FOREIGN], FOREIGN), (&["*"], "null")]
    {
        let server = server(allowed).await;
        for attempt in attempts(origin) {
            let got = server.send(attempt).await;
            assert_eq!(got.status, 200, "{origin}: {got:?}");
        }
        assert_eq!(server.fake.stream_now("s").status, StreamStatus::Deleting);
    }
}

#[tokio::test]
async fn the_console_shows_nothing_under_a_foreign_host_name() {
    let path = "/console/api/records?stream=s";
    // A question that passes gets 503, because this console has not started.
    for (allowed, status) in [(&[][..], 403), (&["other.example"], 503), (&["*"], 503)] {
        let server = server(allowed).await;
        let got = server.send(request("GET", path, &[("host", "other.example:4567")], "")).await;
        let over_h2 = request("GET", &format!("http://other.example:4567{path}"), &[], "");
        assert_eq!((got.status, server.send_h2(over_h2).await.status), (status, status));
        let says_how = got.json()["error"].to_string().contains("--allow-origin other.example");
        assert_eq!(says_how, status == 403, "{got:?}");
        for public in ["/console/", "/readyz"] {
            let got = server.send(request("GET", public, &[("host", "other.example")], "")).await;
            assert_eq!(got.status, 200, "{public}");
        }
    }
}

#[tokio::test]
async fn a_proxy_that_changes_the_host_is_told_to_pass_it_with_its_port() {
    let server = server(&["streams.example"]).await;
    let got = server.get("/console/api/token").await.ok();
    let token = got["token"].as_str().unwrap();
    let origin = "http://streams.example:8080";
    // nginx's default with an address and with a named upstream, then `$host`, then `$http_host`.
    for (host, status) in [
        ("127.0.0.1:4567", 403),
        ("upstream", 403),
        ("streams.example", 403),
        // This one is admitted, and only its empty body is refused.
        ("streams.example:8080", 400),
    ] {
        let headers = [("host", host), ("origin", origin), ("x-tristream-console", token)];
        let got = server.send(request("POST", "/console/api/change", &headers, "{}")).await;
        let says_how = got.json()["error"].to_string().contains("Host header with its port");
        assert_eq!((got.status, says_how), (status, status == 403), "{host}: {got:?}");
    }
}
