//! What a node does for clients behind a load balancer: its health check, and the errors after
//! which an SDK retries.

use futures::future::join_all;
use tristream_router::Error;

use super::*;
use crate::http::Standing;

type Header = (&'static str, &'static str);

const ID: Header = ("amz-sdk-invocation-id", "1");
const KPL: Header = ("user-agent", "KinesisProducerLibrary/1.1.1 | Linux");
const PROXY: Header = ("x-forwarded-for", "192.0.2.1");

/// Puts a record on the first and on the last shard.
async fn put(server: &TestServer, headers: &[Header]) -> Got {
    let records = ["a", "e"].map(|key| json!({"PartitionKey": key, "Data": ""}));
    let mut request =
        post("PutRecords", json!({"StreamName": "s", "Records": records}).to_string());
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    server.send(request).await
}

#[tokio::test]
async fn a_partial_outage_fails_the_call_only_if_its_retry_is_deduplicated() {
    let server = TestServer::with_stream("s", 2).await;
    let [first, second, last] = ["attempt=1; max=3", "attempt=2; max=3", "attempt=3; max=3"]
        .map(|it| ("amz-sdk-request", it));
    let unknown: fn(String) -> Error = Error::Unknown;
    for (error, headers, status) in [
        (unknown, &[ID][..], 500),
        (unknown, &[ID, first], 500),
        (Error::Unavailable, &[ID, second], 500),
        (Error::Unavailable, &[ID, first], 500),
        (Error::Unavailable, &[], 200),
        (Error::StorageFull, &[ID, first], 200),
        (Error::Throttled, &[ID, second], 200),
        (unknown, &[ID, last], 200),
        (unknown, &[ID, KPL], 200),
        (unknown, &[(ID.0, "")], 200),
        (unknown, &[], 200),
    ] {
        server.fake.fail_puts(0, error("the cause".into()));
        let got = put(&server, headers).await;
        assert_eq!(got.status, status, "{headers:?}: {got:?}");
        let expected = if status == 200 { r#""FailedRecordCount":1"# } else { "the cause" };
        assert!(got.text().contains(expected), "{got:?}");
    }
    let api = Api { deduplicate: false, ..Api::clone(&server.fake.api()) };
    server.api.send_replace(Some(Arc::new(api)));
    assert_eq!(put(&server, &[ID]).await.ok()["FailedRecordCount"], 1);
}

#[tokio::test]
async fn the_check_of_the_node_ignores_its_shards() {
    let (standing, seen) = watch::channel(Standing::Serving);
    let server = TestServer::prepared(|it| it.with_standing(move || *seen.borrow())).await;
    let _ = server.ready.send_replace(Err("1 of 9 groups have no leader yet".into()));
    assert_eq!(server.get("/readyz?node").await.status, 200);
    let _ = server.ready.send_replace(Ok(()));
    for state in [Standing::Starting, Standing::Isolated, Standing::Stopping] {
        standing.send_replace(state);
        let got = server.get("/readyz?node").await;
        assert_eq!(got.status, 503);
        assert!(got.text().contains(&format!("{state:?}").to_lowercase()));
    }
}

#[tokio::test]
async fn an_isolated_node_gives_up_only_calls_that_will_be_retried_elsewhere() {
    let server = TestServer::prepared(|it| it.with_standing(|| Standing::Isolated)).await;
    server.create("s", 2).await;
    let held = server.fake.hold_puts();
    let kept = join_all([&[ID][..], &[PROXY], &[ID, PROXY, KPL]].map(|it| put(&server, it)));
    let given_up = async {
        while server.fake.waiting_puts() < 3 {
            tokio::task::yield_now().await;
        }
        let limit = std::time::Duration::from_secs(30);
        let got = tokio::time::timeout(limit, put(&server, &[ID, PROXY])).await.unwrap();
        assert_eq!(got.status, 500, "{got:?}");
        assert!(got.text().contains("isolated"), "{got:?}");
        held.add_permits(100);
    };
    for got in tokio::join!(kept, given_up).0 {
        assert_eq!(got.ok()["FailedRecordCount"], 0);
    }
}

#[tokio::test]
async fn an_outage_that_lets_nothing_be_stored_fails_the_call() {
    let server = TestServer::with_stream("s", 2).await;
    let unknown: fn(String) -> Error = Error::Unknown;
    // The first of these that a shard reports decides.
    let ranked = [
        (unknown, 500),
        (Error::Unavailable, 503),
        (Error::StorageFull, 200),
        (Error::Throttled, 200),
    ];
    for (one, other) in (0..16).map(|pair| (pair / 4, pair % 4)) {
        server.fake.fail_puts(0, ranked[one].0("the cause".into()));
        server.fake.fail_puts(1, ranked[other].0("the cause".into()));
        for headers in [&[][..], &[ID, KPL], &[ID, ("amz-sdk-request", "attempt=1; max=1")]] {
            let got = put(&server, headers).await;
            assert_eq!(got.status, ranked[one.min(other)].1, "{headers:?}: {got:?}");
            assert_eq!(got.header("x-amz-retry-after").is_some(), got.status != 200);
        }
    }
}

#[tokio::test]
async fn a_retry_that_reaches_no_shard_is_not_told_that_nothing_was_stored() {
    let busy = TestServer::with(Limits { requests_max: 0, ..Limits::default() }).await;
    let starting = TestServer::new().await;
    starting.api.send_replace(None);
    for server in [busy, starting] {
        for (attempt, status) in [("attempt=1", 503), ("attempt=2", 500), ("attempt=3; max=3", 500)]
        {
            assert_eq!(put(&server, &[ID, ("amz-sdk-request", attempt)]).await.status, status);
        }
    }
}

#[tokio::test]
async fn an_unhealthy_node_finishes_its_calls_and_then_closes_their_connections() {
    let (standing, seen) = watch::channel(Standing::Serving);
    let server = TestServer::prepared(|it| it.with_standing(move || *seen.borrow())).await;
    server.create("s", 2).await;
    assert_eq!(put(&server, &[]).await.header("connection"), None);
    let io = TokioIo::new(TcpStream::connect(&server.address).await.unwrap());
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let calls = async {
        let held = server.fake.hold_puts();
        let record = json!({"StreamName": "s", "PartitionKey": "k", "Data": ""});
        let in_flight = sender.send_request(post("PutRecord", record.to_string()));
        standing.send_replace(Standing::Stalled);
        // This ends with the GOAWAY.
        while sender.send_request(post("ListStreams", "{}")).await.is_ok() {}
        held.add_permits(100);
        assert_eq!(in_flight.await.unwrap().status(), 200);
    };
    let both = async { tokio::join!(calls, connection).0 };
    tokio::time::timeout(std::time::Duration::from_secs(30), both).await.unwrap();
    let began = tokio::time::Instant::now();
    assert_eq!(put(&server, &[]).await.header("connection"), Some("close"));
    assert!(began.elapsed() >= crate::http::shedding::CONNECTION_LIFE_MIN);
}
