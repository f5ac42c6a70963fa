//! Where `up` listens, and the generated certificates of `up` and `node`.
//!
//! These tests listen only on loopback addresses. `.ci/one-container` covers `0.0.0.0`.

use std::path::Path;

use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::*;

/// Whether a client that trusts `authority` and expects `name` gets a response at `address`.
#[expect(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
fn is_trusted(address: &str, name: &str, authority: &Path) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(authority).expect("PEM")).expect("an authority");
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().expect("TLS versions");
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let name = ServerName::try_from(name.to_owned()).expect("a name");
    let tls = ClientConnection::new(Arc::new(config), name).expect("a client");
    let mut stream = StreamOwned::new(tls, TcpStream::connect(address).expect("it listens"));
    let mut head = [0; 5];
    let sent = stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n");
    sent.and_then(|()| stream.read_exact(&mut head)).is_ok() && head == *b"HTTP/"
}

#[test]
#[cfg(target_os = "linux")]
fn up_listens_at_the_given_address_with_the_given_names() {
    let directory = Arc::new(tempfile::tempdir().expect("a directory"));
    let tls_port = free_ports(32_100 + (std::process::id() % 200) as u16, 3).to_string();
    let flags = ["--listen", "127.0.0.2", "--tls-name", "kinesis.test", "--tls-port", &tls_port];
    let first = Cluster::start_in(directory.clone(), 9, &flags);
    let authority = directory.path().join("tls/ca.pem");
    let trusted = fs::read(&authority).expect("generated");
    drop(first);

    let cluster = Cluster::start_in(directory, 10, &[]);
    assert!(TcpStream::connect(("127.0.0.2", cluster.port)).is_ok(), "the address was saved");
    let tls = format!("127.0.0.2:{tls_port}");
    let names = ["kinesis.test", "127.0.0.2", "localhost", "other.test"];
    assert_eq!(names.map(|name| is_trusted(&tls, name, &authority)), [true, true, true, false]);
    assert_eq!(fs::read(&authority).expect("kept"), trusted);
    cluster.succeed("stream create orders --shards 1 --if-missing --wait", b"");
}

#[test]
fn up_says_that_it_ignores_the_listen_variable_of_a_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut up = program();
    // Overlapping ports end the command before it starts a node.
    up.args(["up", "--port", "7000", "--peer-port", "7001", "--data-dir"]).arg(directory.path());
    let output = up.env("TRISTREAM_KINESIS_LISTEN", "127.0.0.1:7000").output().expect("it runs");
    let told = stderr(&output);
    assert!(told.contains("TRISTREAM_KINESIS_LISTEN is ignored"), "{told}");
    assert!(told.contains("--listen"), "{told}");
}

/// The variables are those of `docker-compose.yml`.
#[test]
fn nodes_share_a_generated_certificate_and_are_ready_only_with_their_streams() {
    struct Killed(Child);
    impl Drop for Killed {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let first = free_ports(32_400 + (std::process::id() % 200) as u16, 12);
    let address = |kind: u16, node: u16| format!("127.0.0.1:{}", first + 3 * kind + node);
    let entry = |(at, zone)| format!("{zone}={}/{}", address(0, at), address(1, at));
    let nodes = (0..).zip(ZONES).map(entry).collect::<Vec<_>>().join(",");
    let start = |(at, zone): (u16, &str)| {
        let mut node = program();
        node.args(["node", "--az", zone, "--nodes", &nodes, "--data-dir"])
            .arg(directory.path().join(zone))
            .env("TRISTREAM_TLS_LISTEN", address(2, at))
            .env("TRISTREAM_PROXY_LISTEN", address(3, at))
            .env("TRISTREAM_PROXY_FROM", if at == 0 { "localhost" } else { "192.0.2.0/24" })
            .env("TRISTREAM_ENABLE_FAULTS", "1")
            .env("TRISTREAM_TLS_DIR", directory.path().join("tls"))
            .env("TRISTREAM_TLS_NAMES", "az-a,az-b,az-c,")
            .env("TRISTREAM_STREAMS", "a:1,b:1,orders:2");
        Killed(node.stderr(Stdio::null()).spawn().expect("tristream starts"))
    };
    let _nodes: Vec<Killed> = (0..).zip(ZONES).map(start).collect();
    let ask = |request: &str| {
        let mut stream = TcpStream::connect(address(1, 0)).ok()?;
        stream.write_all(request.as_bytes()).ok()?;
        std::io::read_to_string(stream).ok()
    };
    until(|| ask("GET /readyz HTTP/1.0\r\n\r\n").filter(|response| response.contains(" 200 ")));
    let body = r#"{"StreamName":"orders"}"#;
    let summary = ask(&format!(
        "POST / HTTP/1.0\r\ncontent-type: application/x-amz-json-1.1\r\n\
         x-amz-target: Kinesis_20131202.DescribeStreamSummary\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    ));
    assert!(summary.as_ref().is_some_and(|summary| summary.contains("ACTIVE")), "{summary:?}");
    for (at, zone) in (0..).zip(ZONES) {
        assert!(is_trusted(&address(2, at), zone, &directory.path().join("tls/ca.pem")), "{zone}");
    }

    // Only a client on the node's machine may heal without a token.
    let heal = |node, client: &str| {
        let mut stream = TcpStream::connect(address(3, node)).expect("it listens");
        let header = format!("PROXY TCP4 {client} 127.0.0.1 1 2\r\n");
        stream.write_all((header + "DELETE /admin/v1/faults HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
        std::io::read_to_string(stream).ok()?.split(' ').nth(1)?.parse::<u16>().ok()
    };
    let statuses = [heal(0, "127.0.0.1"), heal(0, "192.0.2.1"), heal(1, "127.0.0.1")];
    assert_eq!(statuses, [Some(200), Some(401), None]);
}
