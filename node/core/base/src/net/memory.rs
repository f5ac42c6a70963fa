//! Ports and a network with host names in memory, for tests that set the clock forward.
//!
//! Must not know what connections carry.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::io::{DuplexStream, duplex};
use tokio::sync::{Mutex, mpsc};

use super::{Listener, Net, Stream};

/// Connects to the port.
pub struct MemoryPort(mpsc::Sender<DuplexStream>);

struct MemoryListener(Mutex<mpsc::Receiver<DuplexStream>>);

impl MemoryPort {
    /// A port, and the listener that a server accepts its connections from.
    pub fn open() -> (MemoryPort, Box<dyn Listener>) {
        let (sender, receiver) = mpsc::channel(1);
        (MemoryPort(sender), Box::new(MemoryListener(Mutex::new(receiver))))
    }

    /// The client's end of a new connection.
    pub async fn connect(&self) -> DuplexStream {
        let (client, server) = duplex(1 << 16);
        self.0.send(server).await.expect("the port is open");
        client
    }
}

impl Listener for MemoryListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async {
            match self.0.lock().await.recv().await {
                Some(stream) => Ok((Stream::new(stream), ([127, 0, 0, 1], 1).into())),
                None => std::future::pending().await,
            }
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(([127, 0, 0, 1], 0).into())
    }
}

/// A network whose names, and the time that their lookups take, are set by the test.
#[derive(Default)]
pub struct MemoryNet(parking_lot::Mutex<Hosts>);

#[derive(Default)]
struct Hosts {
    names: BTreeMap<String, Vec<String>>,
    ports: BTreeMap<String, Arc<MemoryPort>>,
    lookup_time: Duration,
    lookups: usize,
}

impl MemoryNet {
    /// An address at which connections neither open nor fail.
    pub(crate) const SILENT: &str = "silent";

    /// Lookups of `name` that begin from now on return `addresses`.
    pub fn point(&self, name: &str, addresses: &[&str]) {
        let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
        self.0.lock().names.insert(name.to_owned(), addresses);
    }

    /// Lookups of `name` fail from now on.
    pub fn forget(&self, name: &str) {
        self.0.lock().names.remove(name);
    }

    /// Every lookup takes this long from now on.
    pub fn slow_down(&self, lookup_time: Duration) {
        self.0.lock().lookup_time = lookup_time;
    }

    /// How many lookups have begun.
    pub fn lookups(&self) -> usize {
        self.0.lock().lookups
    }

    /// New connections to `address` are refused from now on.
    pub fn close(&self, address: &str) {
        self.0.lock().ports.remove(address);
    }
}

impl Net for MemoryNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        let (port, listener) = MemoryPort::open();
        self.0.lock().ports.insert(addr.to_owned(), Arc::new(port));
        Box::pin(async { Ok(listener) })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { self.connect_resolved(addr, &self.resolve(addr).await?[0]).await })
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        let mut hosts = self.0.lock();
        hosts.lookups += 1;
        let found = hosts.names.get(addr).cloned();
        let time = hosts.lookup_time;
        Box::pin(async move {
            tokio::time::sleep(time).await;
            found.ok_or_else(|| io::Error::other("no such host"))
        })
    }

    fn connect_resolved<'a>(
        &'a self,
        _: &'a str,
        resolved: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        let port = self.0.lock().ports.get(resolved).cloned();
        Box::pin(async move {
            if resolved == MemoryNet::SILENT {
                std::future::pending::<()>().await;
            }
            Ok(Stream::new(port.ok_or(io::ErrorKind::ConnectionRefused)?.connect().await))
        })
    }
}
