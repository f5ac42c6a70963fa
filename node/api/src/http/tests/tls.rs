//! The TLS port, on a clock that the tests set forward.

use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tristream_base::clock::SystemClock;
use tristream_base::net::{MemoryPort, Ports, Tls, provider};

use super::*;

/// A server with a port in the clear and one with TLS, which share the places of clients.
struct TwoPorts {
    fake: Arc<Fake>,
    plain: MemoryPort,
    secure: MemoryPort,
    roots: RootCertStore,
    tasks: Tasks,
}

impl TwoPorts {
    async fn open(limits: Limits) -> TwoPorts {
        let dir = tempfile::tempdir().unwrap();
        let certificate = dir.path().join("node.pem");
        let key = dir.path().join("node.key");
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&certificate, made.cert.pem()).unwrap();
        std::fs::write(&key, made.signing_key.serialize_pem()).unwrap();
        let tls = Tls::load(&certificate, &key, Arc::new(SystemClock)).await.unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();

        let fake = Fake::new();
        let tasks = Tasks::new();
        let metrics = Arc::new(Metrics::new());
        let api = watch::channel(Some(fake.api())).1;
        let ready = watch::channel(Ok(())).1;
        let admission = Admission::new(usize::MAX);
        let most = limits.connections_max;
        let server = Server::new(api, ready, metrics.clone(), Arc::new(OsEntropy), limits);
        let acceptor = || {
            let (port, listener) = MemoryPort::open();
            let ports = Ports { kinesis: 4567, tls: Some(6567), peer: 5567 };
            (port, Acceptor::new(listener, Port::Kinesis, most, &admission, &metrics).beside(ports))
        };
        let (plain, first) = acceptor();
        let (secure, second) = acceptor();
        server.open([(first, None, None), (second, Some(tls), None)], &tasks);
        TwoPorts { fake, plain, secure, roots, tasks }
    }

    /// A connection of a client that speaks these protocols, after the handshake.
    async fn connect(&self, protocols: &[&[u8]]) -> TlsStream<DuplexStream> {
        let builder = ClientConfig::builder_with_provider(provider());
        let builder = builder.with_safe_default_protocol_versions().unwrap();
        let mut config = builder.with_root_certificates(self.roots.clone()).with_no_client_auth();
        config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let name = ServerName::try_from("localhost").unwrap();
        let stream = self.secure.connect().await;
        TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn clients_agree_on_the_protocol_and_get_what_the_plain_port_serves() {
    let ports = TwoPorts::open(Limits::default()).await;
    let create = json!({"StreamName": "s", "ShardCount": 1}).to_string();
    let stream = ports.connect(&[b"h2", b"http/1.1"]).await;
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    drive(async { connection.await.is_ok() });
    let got = got(sender.send_request(post("CreateStream", create)).await.unwrap()).await;
    assert_eq!(got.status, 200);
    ports.fake.set_status("s", StreamStatus::Active);
    for protocols in [&[&b"http/1.1"[..]][..], &[]] {
        let stream = ports.connect(protocols).await;
        assert_eq!(stream.get_ref().1.alpn_protocol(), protocols.first().copied());
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        drive(async { connection.await.is_ok() });
        let got = super::got(sender.send_request(post("ListStreams", "{}")).await.unwrap()).await;
        assert_eq!(got.ok()["StreamNames"], json!(["s"]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_handshake_holds_up_nobody_and_ends() {
    let limits = Limits::default();
    let ports = TwoPorts::open(limits.clone()).await;
    let begin = Instant::now();
    let mut silent = ports.secure.connect().await;
    let mut slow = ports.secure.connect().await;
    // The head of a record that is to have 512 bytes.
    slow.write_all(&[22, 3, 1, 2, 0, 1]).await.unwrap();
    let mut served = ports.connect(&[]).await;
    served.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    assert!(served.read(&mut [0]).await.unwrap() > 0);
    assert_eq!(begin.elapsed(), Duration::ZERO, "nobody waited");
    for stream in [&mut silent, &mut slow] {
        let _ = stream.read_to_end(&mut Vec::new()).await;
        assert_eq!(begin.elapsed().as_secs(), limits.handshake_wait.as_secs());
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_without_tls_learns_the_right_port() {
    let ports = TwoPorts::open(Limits::default()).await;
    let begin = Instant::now();
    let mut plain = ports.secure.connect().await;
    plain.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer).await;
    let answer = String::from_utf8_lossy(&answer);
    let advice = "use http:// with port 4567 or https:// with port 6567";
    assert!(answer.starts_with("HTTP/1.1 400 "), "{answer:?}");
    assert!(answer.contains(advice), "{answer:?}");
    assert_eq!(begin.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn handshakes_have_places_like_all_clients() {
    let ports = TwoPorts::open(Limits { connections_max: 1, ..Limits::default() }).await;
    let begun = ports.secure.connect().await;
    for port in [&ports.plain, &ports.secure] {
        assert_eq!(port.connect().await.read(&mut [0]).await.unwrap(), 0, "closed");
    }
    drop(begun);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut next = ports.plain.connect().await;
    next.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    assert!(next.read(&mut [0]).await.unwrap() > 0, "answered");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_waits_for_no_handshake() {
    let ports = TwoPorts::open(Limits::default()).await;
    let _begun = ports.secure.connect().await;
    let begin = Instant::now();
    ports.tasks.shutdown().await;
    assert_eq!(begin.elapsed(), Duration::ZERO);
}
