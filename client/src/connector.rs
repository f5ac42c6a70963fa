//! `Connector`: lets the caller open the connections, in place of the operating system's TCP.
//!
//! Must not know what is sent.

use std::fmt;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, select_ok};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

/// The time limit of a DNS lookup. The C library needs this long to give up on three name servers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How many addresses of one name are tried.
const ADDRESSES_MAX: usize = 8;

/// A stream of bytes in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Duplex for T {}

/// An open connection.
pub type Connection = Box<dyn Duplex>;

type Connect = dyn Fn(String) -> BoxFuture<'static, io::Result<Connection>> + Send + Sync;
type Resolve = dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<String>>> + Send + Sync;

/// Opens a connection to `host:port`. An error means that nothing was sent.
#[derive(Clone)]
pub struct Connector {
    connect: Arc<Connect>,
    resolve: Option<Arc<Resolve>>,
}

impl Connector {
    /// Calls `connect` for each connection.
    pub fn new<F, Fut>(connect: F) -> Connector
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<Connection>> + Send + 'static,
    {
        Connector { connect: Arc::new(move |address| Box::pin(connect(address))), resolve: None }
    }

    /// Calls `resolve` with the `host:port` before each connection, and connects to whichever of
    /// the returned addresses accepts first. A lookup may take 30 seconds, whereas connecting must
    /// end within `Options::connect_timeout`.
    #[must_use]
    pub fn with_resolver<F, Fut>(self, resolve: F) -> Connector
    where
        F: Fn(String) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = io::Result<Vec<String>>> + Send + 'static,
    {
        Connector { resolve: Some(Arc::new(move |address| Box::pin(resolve(address)))), ..self }
    }

    /// The operating system's resolver and TCP.
    pub(crate) fn tcp() -> Connector {
        let connector = Connector::new(|address| async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Connection)
        });
        connector.with_resolver(|address| async move {
            Ok(lookup_host(address).await?.map(|found| found.to_string()).collect())
        })
    }

    /// Resolves `address`, and then connects within `limit`.
    pub(crate) async fn connect(&self, address: &str, limit: Duration) -> io::Result<Connection> {
        let addresses = match &self.resolve {
            Some(resolve) => timeout(LOOKUP_TIMEOUT, resolve(address.to_owned())).await??,
            None => vec![address.to_owned()],
        };
        if addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        let attempts = select_ok(addresses.into_iter().take(ADDRESSES_MAX).map(&*self.connect));
        Ok(timeout(limit, attempts).await??.0)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}
