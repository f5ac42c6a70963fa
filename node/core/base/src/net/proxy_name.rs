//! The addresses of a proxy's host name.
//!
//! Invariants: an address counts until a name server denies it, or has not confirmed it for
//! `OUTAGE_MAX`. A failing name server does not fail the health checks of a known proxy, because
//! that would take out all nodes at once.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::Net;

/// How long the result of a lookup is used without another.
const LOOKUP_LIFE: Duration = Duration::from_secs(1);
/// How long after the start of a lookup an unknown and a known sender wait for it.
const UNKNOWN_WAIT: Duration = Duration::from_secs(2);
const KNOWN_WAIT: Duration = Duration::from_millis(100);
/// Kubernetes sends queries to the name server of a lost machine for about a minute.
const OUTAGE_MAX: Duration = Duration::from_secs(120);
/// `EAI_AGAIN` in glibc and in musl. The standard library passes on only its text.
const NO_RESPONSE: [&str; 2] = ["Temporary failure in name resolution", "Try again"];

/// Gives `None` if no name server has responded.
type Lookup = Shared<BoxFuture<'static, Option<Vec<IpAddr>>>>;

/// A host name, and what is known of its addresses.
pub struct ProxyName {
    host: String,
    net: Arc<dyn Net>,
    /// The latest lookup and the latest response, each with the time of its query.
    lookup: Mutex<Option<(Instant, Lookup)>>,
    found: Mutex<Option<(Instant, Vec<IpAddr>)>>,
}

impl ProxyName {
    /// Looks nothing up yet.
    pub fn new(host: String, net: Arc<dyn Net>) -> ProxyName {
        ProxyName { host, net, lookup: Mutex::default(), found: Mutex::default() }
    }

    /// Whether this is one of its addresses.
    pub async fn has(&self, ip: IpAddr) -> bool {
        let (begun, lookup) = self.current_lookup();
        let wait = if self.had(ip) { KNOWN_WAIT } else { UNKNOWN_WAIT };
        if let Ok(Some(addresses)) = timeout_at(begun + wait, lookup).await {
            let mut found = self.found.lock();
            if found.as_ref().is_none_or(|(at, _)| *at < begun) {
                *found = Some((begun, addresses));
            }
        }
        self.had(ip)
    }

    fn had(&self, ip: IpAddr) -> bool {
        let found = self.found.lock();
        found.as_ref().is_some_and(|(at, all)| at.elapsed() < OUTAGE_MAX && all.contains(&ip))
    }

    fn current_lookup(&self) -> (Instant, Lookup) {
        let mut latest = self.lookup.lock();
        latest.take_if(|(begun, lookup)| {
            begun.elapsed() >= if lookup.peek().is_some() { LOOKUP_LIFE } else { UNKNOWN_WAIT }
        });
        let begin = || look_up(self.net.clone(), format!("{}:0", self.host)).boxed().shared();
        latest.get_or_insert_with(|| (Instant::now(), begin())).clone()
    }
}

async fn look_up(net: Arc<dyn Net>, address: String) -> Option<Vec<IpAddr>> {
    let found = match net.resolve(&address).await {
        Err(error) if NO_RESPONSE.iter().any(|it| error.to_string().ends_with(it)) => return None,
        found => found.unwrap_or_default(),
    };
    Some(found.iter().filter_map(|it| Some(it.parse::<SocketAddr>().ok()?.ip())).collect())
}

#[cfg(test)]
mod tests {
    use std::io;

    use tokio::time::sleep;

    use super::*;
    use crate::net::{Listener, Stream, TcpNet};

    /// An address, the text of an error, or nothing for silence.
    struct NameServer(Mutex<&'static str>);

    impl Net for NameServer {
        fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            TcpNet.bind(addr)
        }

        fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
            TcpNet.connect(addr)
        }

        fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
            let response = *self.0.lock();
            Box::pin(async move {
                match response {
                    "" => std::future::pending().await,
                    _ if response.contains('.') => Ok(vec![format!("{response}:0")]),
                    _ => Err(io::Error::other(response)),
                }
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_counts_until_it_is_denied_or_long_unconfirmed() {
        let responses = ["10.0.0.1", "10.0.0.2", "Name or service not known", NO_RESPONSE[0], ""];
        for case in 0..10_000_usize {
            let server = Arc::new(NameServer(Mutex::new("")));
            let name = ProxyName::new("proxy".to_owned(), server.clone());
            let mut confirmed: Option<Instant> = None;
            // Each digit chooses a pause and a response.
            for digit in [1, 10, 100, 1_000].map(|place| case / place % 10) {
                sleep(Duration::from_secs([3, 70][digit / 5])).await;
                *server.0.lock() = responses[digit % 5];
                let begun = Instant::now();
                confirmed = match digit % 5 {
                    0 => Some(begun),
                    1 | 2 => None,
                    _ => confirmed.filter(|at| at.elapsed() < OUTAGE_MAX),
                };
                assert_eq!(name.has([10, 0, 0, 1].into()).await, confirmed.is_some(), "{case}");
                assert!(confirmed.is_none() || begun.elapsed() < 2 * KNOWN_WAIT, "{case}");
            }
        }
    }
}
