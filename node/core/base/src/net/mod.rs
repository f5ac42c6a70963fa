//! Network connections behind a trait, so that tests can replace them; who is admitted; TLS;
//! channels to peers.
//!
//! Invariant: a node opens and accepts connections only through `Net`. Must not know what they
//! carry.

mod acceptor;
mod caller;
mod connection_limit;
mod dialer;
mod memory;
mod meter;
mod moving;
mod name;
pub mod older_release;
mod peer_authentication;
mod peers;
mod proxy_name;
mod relay;
mod repeated;
mod tcp;
#[cfg(test)]
mod tests;
mod tls;
mod write_timeout;
mod wrong_port;

use std::io;
use std::net::{Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;

use crate::trust::Trust;

pub use acceptor::Acceptor;
pub use caller::{Caller, Transport, zone_of_agent};
pub use connection_limit::{Admission, Port};
pub use dialer::{Mismatch, Probe};
pub use memory::{MemoryNet, MemoryPort};
pub use name::KnownNames;
pub use peer_authentication::{Greeter, SecuredNet, accept_as_node, connect_to_node};
pub use peers::{
    BULK_WINDOW_BYTES, CONNECTION_WINDOW_BYTES, PeerChannel, Peers, channel, peer_channel,
};
pub use proxy_name::ProxyName;
pub use relay::{Chunks, Relayed, accept_tunnel};
pub use repeated::Repeated;
pub use tcp::TcpNet;
pub use tls::Tls;
pub use tls::{Chain, certificates, provider};
pub use write_timeout::WriteTimeout;
pub use wrong_port::{Ports, Protocol, Signpost, is_grpc, wrong_port_body};

/// Opens connections and listens for them.
pub trait Net: Send + Sync + 'static {
    /// Listens on `host:port`.
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>>;
    /// Connects to `host:port`.
    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>>;
    /// Looks up the addresses of `host:port`, which may take seconds. By default a name is its own
    /// address.
    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(vec![addr.to_owned()]) })
    }
    /// Connects to one of the addresses that `resolve` returned for a `host:port`.
    fn connect_resolved<'a>(
        &'a self,
        _addr: &'a str,
        resolved: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        self.connect(resolved)
    }
    /// Notes that a peer of `zone` listens at `addr`, before the first connection to it.
    fn introduce(&self, _addr: &str, _zone: &str) {}
    /// How many connections and files the process may have open at a time.
    fn descriptors_max(&self) -> usize {
        usize::MAX
    }

    /// Whether connections to peers use TLS, and with which certificates.
    fn trust(&self) -> Trust {
        Trust::default()
    }
}

/// A bound port.
pub trait Listener: Send + Sync + 'static {
    /// The next connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>>;
    /// The address it is bound to.
    fn local_addr(&self) -> io::Result<SocketAddr>;
}

/// Both directions of a connection.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// A connection of any kind: TCP, simulated, or with faults.
pub struct Stream {
    inner: Either<TcpStream, Box<dyn Duplex>>,
    reset: Option<Reset>,
    /// Whether the kernel would reset the connection if it were closed now.
    is_reset_armed: bool,
    caller: Caller,
    /// Resolves when the connection must be closed.
    eviction: Option<BoxFuture<'static, ()>>,
    /// Bytes that were read to recognize the protocol, and that the next read returns again.
    unread: Vec<u8>,
    meter: Option<meter::Meter>,
}

/// See [`Stream::resettable`].
#[derive(Clone, Default)]
pub struct Reset(Arc<ResetFlags>);

#[derive(Default)]
struct ResetFlags {
    is_requested: AtomicBool,
    is_waived: AtomicBool,
}

impl Reset {
    /// Makes the connection end with a reset when it is dropped, which discards its unsent bytes.
    pub fn on_close(&self) {
        self.0.is_requested.store(true, Ordering::Relaxed);
    }

    /// Makes the connection end with an orderly close, whatever [`Reset::on_close`] asks for. From
    /// its next read on, that also holds if this process dies, unless it leaves bytes unread.
    pub fn waive(&self) {
        self.0.is_waived.store(true, Ordering::Relaxed);
    }

    fn is_requested(&self) -> bool {
        self.0.is_requested.load(Ordering::Relaxed)
    }

    fn is_waived(&self) -> bool {
        self.0.is_waived.load(Ordering::Relaxed)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let Some(reset) = self.reset.take() else { return };

        if reset.is_waived() || !reset.is_requested() {
            self.arm_reset(false);
        }

        // The kernel resets a socket that is closed with unread bytes, so the end of the stream
        // must reach the client first.
        if reset.is_waived()
            && let Either::Left(socket) = &self.inner
        {
            // This fails only if the connection has ended.
            let _ = socket2::SockRef::from(socket).shutdown(Shutdown::Write);
        }
    }
}

impl Stream {
    /// Wraps a connection.
    pub fn new(inner: impl Duplex) -> Stream {
        Stream::from_caller(inner, Caller::default())
    }

    /// Wraps a connection and the record of who called.
    pub(crate) fn from_caller(inner: impl Duplex, caller: Caller) -> Stream {
        Stream::of(Either::Right(Box::new(inner)), caller)
    }

    fn of(inner: Either<TcpStream, Box<dyn Duplex>>, caller: Caller) -> Stream {
        Stream {
            inner,
            reset: None,
            is_reset_armed: false,
            caller,
            eviction: None,
            unread: Vec::new(),
            meter: None,
        }
    }

    /// Makes a connection that [`TcpNet`] has accepted end with a reset if this process dies, or if
    /// the returned handle asks for one. Some SDKs retry a call after a reset, but not after an
    /// orderly close.
    pub fn resettable(&mut self) -> Reset {
        self.arm_reset(true);
        self.reset.get_or_insert_default().clone()
    }

    fn arm_reset(&mut self, is_armed: bool) {
        if self.is_reset_armed == is_armed {
            return;
        }

        self.is_reset_armed = is_armed;
        if let Either::Left(socket) = &self.inner {
            // This fails only if the connection has ended.
            let _ = socket2::SockRef::from(socket).set_linger(is_armed.then_some(Duration::ZERO));
        }
    }

    /// Closes it when `end` resolves, unless an earlier reason does.
    fn until(mut self, end: BoxFuture<'static, ()>) -> Stream {
        self.eviction = Some(match self.eviction.take() {
            Some(earlier) => Box::pin(async { drop(futures::future::select(earlier, end).await) }),
            None => end,
        });
        self
    }

    fn check_eviction(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.eviction.as_mut().is_some_and(|eviction| eviction.as_mut().poll(cx).is_ready()) {
            self.eviction = Some(Box::pin(std::future::ready(())));
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }

    /// Lets an eviction end a blocked write, because HTTP/2 stops reading while it cannot send a
    /// ping.
    fn unless_evicted<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if written.is_pending() {
            self.check_eviction(cx)?;
        }
        written
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_eviction(cx)?;
        if self.reset.as_ref().is_some_and(Reset::is_waived) {
            self.arm_reset(false);
        }

        if !self.unread.is_empty() {
            let length = self.unread.len().min(buf.remaining());
            buf.put_slice(self.unread.drain(..length).as_slice());
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(cx, buf);
        self.meter.iter().for_each(|meter| meter.add(buf.filled().len() - before));
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.unless_evicted(written, cx)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let written = Pin::new(&mut self.inner).poll_flush(cx);
        self.unless_evicted(written, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.unless_evicted(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }
}

impl tonic::transport::server::Connected for Stream {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}
