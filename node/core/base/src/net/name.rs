//! Host name lookups that never hold up a connection attempt for long.
//!
//! Invariants: a name has at most one lookup in progress, and that lookup outlives the attempts
//! that wait for it. While it is slow, attempts use the result of the previous one. Must not know
//! who listens at an address.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, select_ok};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Listener, Net, Stream};

/// A lookup that takes longer has failed. The C library gives up on three name servers by then.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// A lookup that takes longer is slow, and the previous result is used in the meantime.
const SLOW_AFTER: Duration = Duration::from_millis(10);
/// An attempt waits this long for the first result, and a failure within this time is trusted.
const PROMPT: Duration = Duration::from_millis(500);
/// How many addresses of one name are tried.
const ADDRESSES_MAX: usize = 8;

type Lookup = Shared<BoxFuture<'static, Result<Vec<String>, String>>>;

/// A `host:port`, and the addresses that it last resolved to.
pub(super) struct Name {
    net: Arc<dyn Net>,
    text: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The newest lookup, and when it began.
    lookup: Option<(Lookup, Instant)>,
    /// The result of the last successful lookup.
    known: Vec<String>,
}

impl Name {
    pub(super) fn new(net: &Arc<dyn Net>, text: &str) -> Name {
        Name { net: net.clone(), text: text.to_owned(), state: Mutex::default() }
    }

    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    /// Resolves the name again. The result has at least one address.
    ///
    /// # Errors
    /// `NotFound` if the lookup has failed, and `TimedOut` if the first one is still in progress.
    pub(super) async fn addresses(&self) -> io::Result<Vec<String>> {
        let (lookup, until) = {
            let mut state = self.state.lock();
            // A slow lookup may have ended long ago, after the last attempt had stopped waiting.
            if !state.known.is_empty()
                && let Some((lookup, _)) = &state.lookup
                && let Some(Ok(addresses)) = lookup.clone().now_or_never()
            {
                state.known = addresses;
            }
            state.lookup.take_if(|(lookup, _)| lookup.peek().is_some());
            let (lookup, began) =
                state.lookup.get_or_insert_with(|| (self.look_up(), Instant::now())).clone();
            let is_first = state.known.is_empty();
            (lookup, if is_first { Instant::now() + PROMPT } else { began + SLOW_AFTER })
        };
        let is_slow = Instant::now() > until;
        let found = timeout_at(until, lookup).await;
        let known = &mut self.state.lock().known;
        match found {
            Ok(Ok(addresses)) => *known = addresses,
            // A late failure means that the name server is in trouble, not that the host is gone.
            Ok(Err(why)) if !is_slow => return Err(io::Error::new(io::ErrorKind::NotFound, why)),
            Err(_) if known.is_empty() => {
                let why = format!("the lookup of {} has not finished yet", self.text);
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            Ok(Err(_)) | Err(_) => {}
        }
        Ok(known.clone())
    }

    /// Whether the newest lookup has this address. Otherwise, the name has only had it before.
    pub(super) async fn confirms(&self, address: &str) -> bool {
        let newest = self.state.lock().lookup.clone();
        let Some((lookup, began)) = newest else { return false };
        let found = timeout_at(began + PROMPT, lookup).await;
        matches!(found, Ok(Ok(addresses)) if addresses.iter().any(|it| it == address))
    }

    /// Runs `attempt`, unless the newest lookup fails promptly in the meantime. The name of a
    /// container disappears with it, while its address only falls silent.
    pub(super) async fn unless_gone<T>(
        &self,
        attempt: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let newest = self.state.lock().lookup.clone();
        let gone = async {
            let (lookup, began) = newest.filter(|(_, began)| began.elapsed() < PROMPT)?;
            timeout_at(began + PROMPT, lookup).await.ok()?.err()
        };
        tokio::select! {
            biased;
            result = attempt => result,
            Some(why) = gone => Err(io::Error::new(io::ErrorKind::NotFound, why)),
        }
    }

    /// Connects to one address of the name.
    pub(super) async fn connect(&self, address: &str) -> io::Result<Stream> {
        self.net.connect_resolved(&self.text, address).await
    }

    /// Connects to whichever of `addresses` accepts first.
    pub(super) async fn connect_any(&self, addresses: &[String]) -> io::Result<Stream> {
        Ok(select_ok(addresses.iter().map(|address| self.connect(address).boxed())).await?.0)
    }

    fn look_up(&self) -> Lookup {
        let net = self.net.clone();
        let text = self.text.clone();
        let lookup = async move {
            match timeout(LOOKUP_TIMEOUT, net.resolve(&text)).await {
                Ok(Ok(found)) if found.is_empty() => Err(format!("{text} has no address")),
                Ok(Ok(found)) => Ok(found.into_iter().take(ADDRESSES_MAX).collect()),
                Ok(Err(error)) => Err(error.to_string()),
                Err(_) => Err(format!("the lookup of {text} timed out")),
            }
        };
        lookup.boxed().shared()
    }
}

/// A network on which connections to a fixed set of names do not wait for slow lookups.
pub struct KnownNames {
    net: Arc<dyn Net>,
    names: BTreeMap<String, Name>,
}

impl KnownNames {
    /// `net`, with a memory for the addresses of `names` (`host:port`).
    pub fn new<'a>(net: Arc<dyn Net>, names: impl Iterator<Item = &'a str>) -> KnownNames {
        let names = names.map(|name| (name.to_owned(), Name::new(&net, name))).collect();
        KnownNames { net, names }
    }
}

impl Net for KnownNames {
    fn bind<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.net.bind(addr)
    }

    fn connect<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        let Some(name) = self.names.get(addr) else { return self.net.connect(addr) };
        Box::pin(async move { name.connect_any(&name.addresses().await?).await })
    }

    fn descriptors_max(&self) -> usize {
        self.net.descriptors_max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its lookups are slow, and return its one address.
    struct NameServer(Mutex<&'static str>);

    impl Net for NameServer {
        fn bind<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            unreachable!()
        }

        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
            unreachable!()
        }

        fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<String>>> {
            Box::pin(async {
                tokio::time::sleep(2 * SLOW_AFTER).await;
                Ok(vec![(*self.0.lock()).to_owned()])
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_is_used_during_a_slow_lookup_is_confirmed_only_by_that_lookup() {
        let server = Arc::new(NameServer(Mutex::new("old")));
        let net: Arc<dyn Net> = server.clone();
        let name = Name::new(&net, "az-c:5567");
        name.addresses().await.unwrap();

        assert_eq!(name.addresses().await.unwrap(), ["old"]);
        assert!(name.confirms("old").await);

        *server.0.lock() = "new";
        assert_eq!(name.addresses().await.unwrap(), ["old"]);
        assert!(!name.confirms("old").await);
    }
}
