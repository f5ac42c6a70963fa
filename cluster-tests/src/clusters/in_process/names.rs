//! A name server whose records and speed a test sets, for nodes and native clients.
//!
//! Invariant: no lookup reaches the operating system. Must not know who listens at an address.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tristream_base::net::{Net, TcpNet};
use tristream_client::{Connection, Connector};

/// The name server. Clones are handles.
#[derive(Clone, Default)]
pub struct Names(Arc<Mutex<Records>>);

#[derive(Default)]
struct Records {
    addresses: BTreeMap<String, String>,
    lookup_time: Duration,
}

impl Names {
    /// Lookups of `name` (`host:port`) return `address` from now on.
    pub fn point(&self, name: &str, address: &str) {
        self.0.lock().addresses.insert(name.to_owned(), address.to_owned());
    }

    /// Every lookup takes this long from now on.
    pub fn slow_down(&self, lookup_time: Duration) {
        self.0.lock().lookup_time = lookup_time;
    }

    /// A connector for `Options::connector` that uses these names.
    pub fn connector(&self) -> Connector {
        let connector = Connector::new(|address: String| async move {
            Ok(Box::new(TcpNet.connect(&address).await?) as Connection)
        });
        let names = self.clone();
        connector.with_resolver(move |name| names.clone().resolve(name))
    }

    /// The one address of `name`. A literal address needs no lookup.
    pub(super) async fn resolve(self, name: String) -> io::Result<Vec<String>> {
        if name.parse::<SocketAddr>().is_ok() {
            return Ok(vec![name]);
        }
        let (address, time) = {
            let records = self.0.lock();
            (records.addresses.get(&name).cloned(), records.lookup_time)
        };
        tokio::time::sleep(time).await;
        Ok(vec![address.ok_or_else(|| io::Error::other("no such host"))?])
    }
}
