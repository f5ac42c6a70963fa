//! The endpoints through which a trial sees the calls of its programs.
//!
//! Each serves HTTP/1.1 and 2, with or without TLS. Invariants: only AWS calls pass, with their
//! `Host` and body unchanged. No request is sent twice, and a connection that the cluster breaks is
//! broken for the program too.
//!
//! | part | file |
//! |---|---|
//! | reads requests and responses | `witness/decoding.rs` |
//! | passes one call on | `witness/relay.rs` |
//! | notes what it has done | `witness/observation.rs` |

mod decoding;
mod observation;
mod relay;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tristream_client::domain::StreamName;
use tristream_client::{Client, Connection};

use self::observation::{Observer, Origin};
use self::relay::Relay;
use super::notebook::{Notebook, PRODUCER};
use crate::port::Port;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;
/// After a failed `accept`, as without free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Witness {
    shared: Shared,
    /// The file with the certificate that TLS clients must trust.
    pub(super) authority: PathBuf,
    listeners: JoinSet<()>,
}

#[derive(Clone)]
struct Shared {
    observer: Observer,
    upstream: Port,
    tls: TlsAcceptor,
}

/// The programs that use one endpoint: the one that puts, and the one that makes all other calls.
#[derive(Clone, Copy)]
struct Programs {
    writer: usize,
    reader: usize,
}

impl Witness {
    /// It passes calls on to `upstream`, and notes those about `stream`.
    pub(super) fn new(
        upstream: Port,
        client: Client,
        stream: StreamName,
        notebook: Notebook,
        dir: &Path,
    ) -> anyhow::Result<Witness> {
        let authority = std::path::absolute(dir.join("ca.pem"))?;
        let tls = certify(&authority).context("cannot make the certificate of the trial")?;
        let shared = Shared { observer: Observer { notebook, client, stream }, upstream, tls };
        Ok(Witness { shared, authority, listeners: JoinSet::new() })
    }

    /// Opens the endpoint of one program on a free port.
    pub(super) async fn open(&mut self, program: usize) -> anyhow::Result<SocketAddr> {
        let programs = Programs { writer: program, reader: program };
        self.listen((Ipv4Addr::LOCALHOST, 0).into(), programs).await
    }

    /// Opens an endpoint whose puts count as the producer's, and its reads as the first consumer's.
    pub(super) async fn open_to_all(&mut self, address: SocketAddr) -> anyhow::Result<SocketAddr> {
        self.listen(address, Programs { writer: PRODUCER, reader: PRODUCER + 1 }).await
    }

    async fn listen(&mut self, address: SocketAddr, of: Programs) -> anyhow::Result<SocketAddr> {
        let listener = TcpListener::bind(address).await;
        let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
        let address = listener.local_addr()?;
        self.listeners.spawn(accept(listener, of, self.shared.clone()));
        Ok(address)
    }

    /// Closes all connections, so that no further call is noted.
    pub(super) async fn close(&mut self) {
        self.listeners.shutdown().await;
    }
}

fn certify(authority: &Path) -> anyhow::Result<TlsAcceptor> {
    let made = rcgen::generate_simple_self_signed(["localhost", "127.0.0.1"].map(str::to_owned))?;
    std::fs::write(authority, made.cert.pem())?;

    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    #[allow(deprecated, reason = "it warns that `ring` has no post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into())?;
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config).into())
}

async fn accept(listener: TcpListener, programs: Programs, shared: Shared) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((socket, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };

        // A late request of a killed program still belongs to the run that has connected.
        let origin =
            |program| Origin { program, run: shared.observer.notebook.lock().run_of(program) };
        let origins = [origin(programs.writer), origin(programs.reader)];
        let relay =
            Relay::new(shared.observer.clone(), shared.upstream.clone(), peer.ip(), origins);
        connections.spawn(serve(socket, Arc::new(relay), shared.tls.clone()));
    }
}

/// An error concerns only the program, which sees its connection end.
async fn serve(socket: TcpStream, relay: Arc<Relay>, tls: TlsAcceptor) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    let socket = socket.into_std()?;
    let handle = socket.try_clone()?;
    let socket = TcpStream::from_std(socket)?;

    let mut first = [0];
    socket.peek(&mut first).await?;
    let stream: Connection =
        if first == [HANDSHAKE] { Box::new(tls.accept(socket).await?) } else { Box::new(socket) };

    let calls = relay.clone();
    let service = service_fn(move |request| Box::pin(calls.clone().pass(request)));
    let server = auto::Builder::new(TokioExecutor::new());
    tokio::select! {
        _ = server.serve_connection(TokioIo::new(stream), service) => {}
        () = relay.broken.cancelled() => {}
    }

    if relay.was_reset() {
        TcpStream::from_std(handle)?.set_zero_linger()?;
    }
    Ok(())
}
