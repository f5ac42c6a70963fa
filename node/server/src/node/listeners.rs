//! The listeners of a node: binds those that only some nodes have, and turns all of them into
//! acceptors, which limit the number of connections.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tristream_api::http::Proxies;
use tristream_base::clock::Clock;
use tristream_base::metrics::Metrics;
use tristream_base::net::{Acceptor, Admission, Listener, Net, Port, Ports, Tls};

use super::{bind, tls_port};
use crate::config::Config;

/// The HTTP listeners that a node may have in addition to its Kinesis port.
pub(super) struct OptionalListeners {
    /// The certificate of the TLS port, and of the TLS connections that proxies relay.
    pub(super) certificate: Option<Tls>,
    tls: Option<Box<dyn Listener>>,
    proxy: Option<ProxyListener>,
}

/// A listener for the PROXY protocol.
struct ProxyListener {
    listener: Box<dyn Listener>,
    /// The proxies that may use it.
    proxies: Proxies,
}

impl OptionalListeners {
    /// Binds the port for proxies and the TLS port, if the node has them.
    pub(super) async fn bind(
        config: &Config,
        proxy_port: Option<(String, Proxies)>,
        net: &dyn Net,
        clock: &Arc<dyn Clock>,
    ) -> anyhow::Result<OptionalListeners> {
        let mut proxy = None;
        if let Some((address, proxies)) = proxy_port {
            let listener = bind(net, &address, "proxies").await?;
            proxy = Some(ProxyListener { listener, proxies });
        }

        // The TLS port may be skipped if it is in use. It is bound last, so that it cannot take a
        // port that the node needs.
        let (tls, certificate) = tls_port::open(config, net, clock).await?;
        Ok(OptionalListeners { certificate, tls, proxy })
    }
}

/// The addresses on which a node listens.
#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) peer: SocketAddr,
    pub(super) kinesis: SocketAddr,
    pub(super) tls: Option<SocketAddr>,
}

impl Addresses {
    pub(super) fn of(
        peer: &dyn Listener,
        kinesis: &dyn Listener,
        optional: &OptionalListeners,
    ) -> io::Result<Addresses> {
        Ok(Addresses {
            peer: peer.local_addr()?,
            kinesis: kinesis.local_addr()?,
            tls: optional.tls.as_ref().map(|listener| listener.local_addr()).transpose()?,
        })
    }

    pub(super) fn ports(&self) -> Ports {
        Ports {
            kinesis: self.kinesis.port(),
            tls: self.tls.map(|address| address.port()),
            peer: self.peer.port(),
        }
    }
}

/// Creates the acceptors of one node.
pub(super) struct Acceptors {
    pub(super) admission: Admission,
    pub(super) metrics: Arc<Metrics>,
    /// An acceptor names the right port to a client that has connected to the wrong one.
    pub(super) ports: Ports,
}

impl Acceptors {
    pub(super) fn on(
        &self,
        listener: Box<dyn Listener>,
        port: Port,
        clients_max: usize,
    ) -> Acceptor {
        Acceptor::new(listener, port, clients_max, &self.admission, &self.metrics)
            .beside(self.ports)
    }

    /// The ports of the HTTP server, each with its certificate and the proxies that may use it.
    pub(super) fn for_http(
        &self,
        kinesis: Box<dyn Listener>,
        keyed_proxy: Option<Proxies>,
        optional: OptionalListeners,
        clients_max: usize,
    ) -> Vec<(Acceptor, Option<Tls>, Option<Proxies>)> {
        let OptionalListeners { certificate, tls, proxy } = optional;
        // All of them count as the Kinesis port, so their clients share one limit.
        let acceptor = |listener| self.on(listener, Port::Kinesis, clients_max);

        // On the Kinesis port itself, only the connections that a proxy relays may use TLS.
        let relayed_tls = if keyed_proxy.is_some() { certificate.clone() } else { None };
        let mut ports = vec![(acceptor(kinesis), relayed_tls, keyed_proxy)];

        if let Some(listener) = tls {
            ports.push((acceptor(listener), certificate.clone(), None));
        }
        if let Some(ProxyListener { listener, proxies }) = proxy {
            ports.push((acceptor(listener), certificate, Some(proxies)));
        }
        ports
    }
}
