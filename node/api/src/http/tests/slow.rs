//! Clients that send or read next to nothing, on a clock that the tests set forward: they are cut
//! off in time, and others are served as before.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep};
use tristream_base::net::MemoryPort;

use super::*;

/// Slow clients at a time in these tests.
const MANY: usize = 200;
const HEALTH: &[u8] = b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n";
const SECOND: Duration = Duration::from_secs(1);

fn open(limits: Limits) -> MemoryPort {
    let (port, listener) = MemoryPort::open();
    let metrics = Arc::new(Metrics::new());
    let fake = Fake::new();
    let api = watch::channel(Some(fake.api())).1;
    let ready = watch::channel(Ok(())).1;
    let acceptor = acceptor(listener, &limits, &metrics);
    let server = Server::new(api, ready, metrics, Arc::new(OsEntropy), limits);
    server.open([(acceptor, None, None)], &Tasks::new());
    port
}

/// Another client gets its answer without any wait, every ten seconds, for as long as `slow` lasts.
async fn others_are_served<T>(port: &MemoryPort, slow: impl Future<Output = T>) -> T {
    let others = async {
        loop {
            let begin = Instant::now();
            let mut client = port.connect().await;
            let list = "POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 2\r\n\
                        content-type: application/x-amz-json-1.1\r\n\
                        x-amz-target: Kinesis_20131202.ListStreams\r\n\r\n{}";
            client.write_all(list.as_bytes()).await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
            assert_eq!(begin.elapsed(), Duration::ZERO);
            sleep(10 * SECOND).await;
        }
    };
    tokio::select! {
        ended = slow => ended,
        () = others => unreachable!("it has no end"),
    }
}

/// Sends `begin`, then a byte a second. Gives the answer and the time until the server closed.
async fn trickle(stream: impl AsyncRead + AsyncWrite, begin: &[u8]) -> (String, Duration) {
    let (mut reads, mut writes) = tokio::io::split(stream);
    let start = Instant::now();
    let sends = async {
        writes.write_all(begin).await.unwrap();
        while writes.write_all(b"x").await.is_ok() {
            sleep(SECOND).await;
        }
        std::future::pending::<()>().await;
    };
    let mut answer = Vec::new();
    tokio::select! {
        _ = reads.read_to_end(&mut answer) => {}
        () = sends => {}
    }
    (String::from_utf8_lossy(&answer).into_owned(), start.elapsed())
}

#[tokio::test(start_paused = true)]
async fn who_sends_a_byte_a_second_is_cut_off() {
    let limits = Limits::default();
    let port = open(limits.clone());
    let head = b"POST / HTTP/1.1\r\nhost: x\r\n";
    let body = b"POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\ncontent-length: 100000\r\n\r\n";
    for (begin, says, wait) in
        [(&head[..], "", limits.head_wait), (&body[..], "HTTP/1.1 408", limits.body_wait)]
    {
        let slow = (0..MANY).map(|_| async { trickle(port.connect().await, begin).await });
        for (answer, took) in others_are_served(&port, futures::future::join_all(slow)).await {
            assert!(answer.starts_with(says), "{answer}");
            assert!(took <= wait + SECOND, "{took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_never_ends_is_read_only_so_far() {
    let limits =
        Limits { body_bytes_max: 1 << 20, discarded_bytes_max: 8 << 20, ..Limits::default() };
    let port = open(limits);
    let (mut reads, mut writes) = tokio::io::split(port.connect().await);
    let head = b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
    writes.write_all(head).await.unwrap();
    let chunk = [&b"10000\r\n"[..], &[b'x'; 0x10000], b"\r\n"].concat();
    let sends = async {
        let mut sent = 0;
        while writes.write_all(&chunk).await.is_ok() {
            sent += 0x10000;
        }
        sent
    };
    let mut answer = Vec::new();
    let ended = async { tokio::join!(sends, reads.read_to_end(&mut answer)).0 };
    let sent = others_are_served(&port, ended).await;
    assert!(answer.starts_with(b"HTTP/1.1 413"), "{}", String::from_utf8_lossy(&answer));
    assert!((9 << 20..10 << 20).contains(&sent), "{sent}");
}

#[tokio::test(start_paused = true)]
async fn who_asks_and_reads_nothing_is_cut_off() {
    let limits = Limits { connections_max: 2, ..Limits::default() };
    let port = open(limits.clone());
    let mut asks = port.connect().await;
    let begin = Instant::now();
    // Until neither side can write any more.
    let asked = async { while asks.write_all(HEALTH).await.is_ok() {} };
    others_are_served(&port, asked).await;
    assert_eq!(begin.elapsed(), limits.write_wait, "its place is free again");
}

#[tokio::test(start_paused = true)]
async fn who_reads_a_byte_a_second_holds_up_nobody() {
    let port = open(Limits::default());
    let mut streams = Vec::new();
    for _ in 0..MANY {
        streams.push(port.connect().await);
    }
    let slow = streams.into_iter().map(|stream| async {
        let (mut reads, mut writes) = tokio::io::split(stream);
        let asks = async { while writes.write_all(HEALTH).await.is_ok() {} };
        let slowly = async {
            for _ in 0..300 {
                reads.read_exact(&mut [0]).await.unwrap();
                sleep(SECOND).await;
            }
        };
        tokio::select! { () = asks => {}, () = slowly => {} }
    });
    others_are_served(&port, futures::future::join_all(slow)).await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_vanished_leaves_its_place() {
    let limits = Limits { connections_max: 1, ..Limits::default() };
    // It never closes the connection: its machine lost power, or a firewall forgot it.
    for protocol in [HEALTH, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"] {
        let port = open(limits.clone());
        let begin = Instant::now();
        let mut gone = port.connect().await;
        gone.write_all(protocol).await.unwrap();
        let mut said = Vec::new();
        gone.read_to_end(&mut said).await.unwrap();
        assert!(!said.is_empty(), "{:?}", begin.elapsed());
        assert!(begin.elapsed() <= limits.idle_wait, "{:?}", begin.elapsed());
        let mut next = port.connect().await;
        next.write_all(HEALTH).await.unwrap();
        assert!(next.read(&mut [0]).await.unwrap() > 0, "answered");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_loses_its_connection_early_when_others_need_the_memory() {
    let limits = Limits::default();
    let budget = limits.responses.clone();
    let write_wait = limits.write_wait;
    let port = open(limits);
    let mut client = port.connect().await;
    client.write_all(&b"GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n".repeat(100)).await.unwrap();
    sleep(write_wait * 2 / 3).await;
    assert!(budget.used_bytes() > 0, "a response is not sent");
    let whole = tokio::time::timeout(SECOND * 5, budget.reserve(budget.budget_bytes())).await;
    assert!(whole.is_ok(), "the response still holds its share");
}
