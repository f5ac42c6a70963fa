//! The operating system's TCP.
//!
//! Invariants: Nagle's algorithm is off on every connection; a port that clients on this machine
//! reach as `127.0.0.1` also answers at `::1`, because `localhost` may mean either. Must not know
//! what connections carry.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use futures::future::BoxFuture;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket, TcpStream, lookup_host};
use tokio_util::either::Either;

use super::{Caller, Listener, Net, Stream};

/// How many connections may wait to be accepted. Beyond it the kernel drops the SYN, and the client
/// tries again after a second. Linux lowers it to `net.core.somaxconn`.
const BACKLOG: u32 = 65_535;

/// What the kernel takes of a response that the client does not read. By default it takes
/// megabytes, which count against the node's cgroup but not against its budget for responses.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Connections by TCP.
pub struct TcpNet;

impl Net for TcpNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let listener = listen_at_first(addr).await?;
            let v6 = bind_localhost(&listener)?;
            Ok(match v6 {
                Some(v6) => Box::new(Localhost { v4: listener, v6 }) as Box<dyn Listener>,
                None => Box::new(listener),
            })
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let stream = TcpStream::connect(addr).await?;
            stream.set_nodelay(true)?;
            // Writes then show the progress of a slow link, and no ping waits behind megabytes.
            #[cfg(target_os = "linux")]
            socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
            Ok(Stream::new(stream))
        })
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        Box::pin(async move { Ok(lookup_host(addr).await?.map(|at| at.to_string()).collect()) })
    }

    fn descriptors_max(&self) -> usize {
        let limit = getrlimit(Resource::Nofile).current;
        limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX)
    }
}

impl Listener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = TcpListener::accept(self).await?;
            stream.set_nodelay(true)?;
            #[cfg(target_os = "linux")]
            socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)?;
            Ok((Stream::of(Either::Left(stream), Caller::default()), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        TcpListener::local_addr(self)
    }
}

/// A port on both addresses that `localhost` may mean.
struct Localhost {
    v4: TcpListener,
    v6: TcpListener,
}

impl Listener for Localhost {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            tokio::select! {
                accepted = Listener::accept(&self.v4) => accepted,
                accepted = Listener::accept(&self.v6) => accepted,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.v4.local_addr()
    }
}

/// Listens on the first address of `host:port` that can be bound.
async fn listen_at_first(addr: &str) -> io::Result<TcpListener> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in lookup_host(addr).await? {
        match listen(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A restarted node must not wait for the connections of its predecessor to expire.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Opens the port of `listener` on `::1` too, if it listens on `127.0.0.1`. `None` if the machine
/// has no `::1`, or if another program has the port there: the node can do without.
fn bind_localhost(listener: &TcpListener) -> io::Result<Option<TcpListener>> {
    let SocketAddr::V4(address) = listener.local_addr()? else { return Ok(None) };
    if ![Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].contains(address.ip()) {
        return Ok(None);
    }
    let bound = listen((Ipv6Addr::LOCALHOST, address.port()).into());
    if let Err(error) = &bound
        && error.kind() == io::ErrorKind::AddrInUse
    {
        let port = address.port();
        tracing::warn!(
            "another process is listening on [::1]:{port}: use 127.0.0.1, not localhost"
        );
    }
    Ok(bound.ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_kernel_takes_little_for_a_client_that_does_not_read() {
        let listener = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4_096).unwrap();
        let _client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let taken = stream.write(&vec![0; 8 << 20]).await.unwrap();
        assert!(taken < 512 << 10, "{taken} bytes");
    }

    #[tokio::test]
    async fn localhost_is_reached_at_both_of_its_addresses() {
        let has_v6 = TcpListener::bind("[::1]:0").await.is_ok();
        let hosts = if has_v6 { &["127.0.0.1", "::1"][..] } else { &["127.0.0.1"] };
        for bound in ["127.0.0.1:0", "0.0.0.0:0"] {
            let listener = TcpNet.bind(bound).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            for host in hosts {
                let mut client = TcpStream::connect((*host, port)).await.unwrap();
                client.write_all(host.as_bytes()).await.unwrap();
                client.shutdown().await.unwrap();
                let (mut stream, from) = listener.accept().await.unwrap();
                let mut text = String::new();
                stream.read_to_string(&mut text).await.unwrap();
                assert_eq!((text.as_str(), from.ip().to_string().as_str()), (*host, *host));
            }
        }
    }

    #[tokio::test]
    async fn a_burst_of_connections_fits_into_the_backlog() {
        let limit = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
        let burst = limit.trim().parse().unwrap_or(128_usize).min(1_000);
        let has_v6 = TcpListener::bind("[::1]:0").await.is_ok();
        let hosts = if has_v6 { &["127.0.0.1", "::1"][..] } else { &["127.0.0.1"] };
        let listener = TcpNet.bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        for host in hosts {
            // Nothing is accepted, so a connection beyond the backlog never opens. A closed one
            // keeps its place.
            for number in 0..burst {
                let connect = TcpStream::connect((*host, port));
                let opened = tokio::time::timeout(std::time::Duration::from_secs(30), connect);
                opened.await.unwrap_or_else(|_| panic!("{host} took {number}")).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_port_that_another_program_has_on_the_other_address_is_done_without() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let _other = TcpListener::bind(("::1", port)).await;
        assert!(bind_localhost(&listener).unwrap().is_none());
    }
}
