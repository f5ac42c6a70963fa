//! A `Net` that puts the faults into every connection to or from a peer.
//!
//! Invariant: only connections whose other end is known to be a peer meet faults. It knows a peer
//! that it connects to by the address, and one that connects to it by the first request
//! (`rpc/gate.rs`). Must not serve the Kinesis port.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::connection::behind_faults;
use super::{Faults, Flow};
use crate::net::{Caller, Listener, Net, Stream};

/// A net whose connections pass through the faults of a node.
pub struct FaultyNet {
    inner: Arc<dyn Net>,
    faults: Faults,
}

impl FaultyNet {
    /// `inner` with `faults`.
    pub fn new(inner: Arc<dyn Net>, faults: Faults) -> FaultyNet {
        FaultyNet { inner, faults }
    }
}

impl Net for FaultyNet {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let inner = self.inner.bind(addr).await?;
            let faults = self.faults.clone();
            Ok(Box::new(FaultyListener { inner, faults }) as Box<dyn Listener>)
        })
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        self.behind_faults(addr, move || self.inner.connect(addr))
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
        self.inner.resolve(addr)
    }

    fn connect_resolved<'a>(
        &'a self,
        addr: &'a str,
        resolved: &'a str,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        self.behind_faults(addr, move || self.inner.connect_resolved(addr, resolved))
    }

    fn introduce(&self, addr: &str, zone: &str) {
        self.faults.introduce(addr, zone);
    }

    fn descriptors_max(&self) -> usize {
        self.inner.descriptors_max()
    }
}

impl FaultyNet {
    /// Calls `connect` when the faults between this node and `addr` allow it.
    fn behind_faults<'a>(
        &'a self,
        addr: &'a str,
        connect: impl FnOnce() -> BoxFuture<'a, io::Result<Stream>> + Send + 'a,
    ) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let Some(zone) = self.faults.zone_at(addr) else {
                return connect().await;
            };
            let zone = zone.as_str();
            if self.faults.message_delay(zone, Flow::To).is_none() {
                // Like a SYN without an answer. Callers have a timeout.
                return std::future::pending().await;
            }
            // Connecting takes a message in each direction.
            self.faults.wait_open(zone, Flow::To).await;
            self.faults.wait_open(zone, Flow::From).await;
            let stream = connect().await?;
            let caller = Caller::unknown();
            caller.is(zone);
            Ok(behind_faults(&self.faults, stream, caller))
        })
    }
}

/// The peer port, behind the faults.
struct FaultyListener {
    inner: Box<dyn Listener>,
    faults: Faults,
}

impl Listener for FaultyListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Stream, SocketAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.inner.accept().await?;
            Ok((behind_faults(&self.faults, stream, Caller::unknown()), from))
        })
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }
}
