//! Connections that a TCP proxy relays: which proxies are believed, and who their client is.
//!
//! Invariants: only a listed sender, or one that has the key, can name a client. A client on
//! another machine never gets a loopback address. Must not know what a connection carries.

mod header;

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use ipnet::IpNet;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::Instant;
use tristream_base::net::{Net, ProxyName, Repeated, Stream};
use tristream_services::access::{Remote, parse_networks};

/// Precedes the key. No HTTP or TLS connection begins with it.
const KEY_MARK: u8 = 0;
/// The first byte of a TLS connection.
const TLS_HANDSHAKE: u8 = 22;
/// Enough for a usual header. Larger reads bypass the buffer.
const BUFFER_BYTES: usize = 256;

/// The proxies that a port believes.
pub struct Proxies {
    rule: Rule,
    refusals: Mutex<Repeated>,
}

enum Rule {
    /// Every connection must come from one of them, and have a header.
    Listed(Senders),
    /// A connection may begin with this text and a header. Any other is that of a client.
    Keyed(Vec<u8>),
}

struct Senders {
    networks: Vec<IpNet>,
    names: Vec<ProxyName>,
}

impl Proxies {
    /// For a port that serves only these senders: IP addresses, CIDR blocks, or host names, which
    /// `net` looks up.
    ///
    /// # Errors
    /// An entry is none of these.
    pub fn listed(entries: &[String], net: Arc<dyn Net>) -> Result<Proxies, String> {
        let is_name = |entry: &String| {
            entry.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it))
                && entry.chars().any(|it| it.is_ascii_alphabetic())
        };
        let (names, networks): (Vec<_>, Vec<_>) = entries.iter().cloned().partition(is_name);
        let networks = parse_networks(&networks).map_err(|why| why + " nor a host name")?;
        let names = names.into_iter().map(move |host| ProxyName::new(host, net.clone())).collect();
        let rule = Rule::Listed(Senders { networks, names });
        Ok(Proxies { rule, refusals: Mutex::default() })
    }

    /// For a port that serves clients, and also a proxy on this machine that sends
    /// [`Proxies::preamble`] with this key.
    pub fn keyed(key: &str) -> Proxies {
        let rule = Rule::Keyed([&[KEY_MARK], key.as_bytes()].concat());
        Proxies { rule, refusals: Mutex::default() }
    }

    /// What such a proxy sends before the bytes of its client.
    pub fn preamble(key: &str, client: Option<SocketAddr>) -> String {
        let client = match client {
            Some(SocketAddr::V4(at)) => format!("TCP4 {} 0.0.0.0 {} 0", at.ip(), at.port()),
            Some(SocketAddr::V6(at)) => format!("TCP6 {} :: {} 0", at.ip(), at.port()),
            None => "UNKNOWN".to_owned(),
        };
        format!("{}{key}PROXY {client}\r\n", char::from(KEY_MARK))
    }

    /// The rest of a connection, and the client if a proxy relays it. `None` if it has ended or is
    /// refused.
    pub(super) async fn accept(
        &self,
        stream: Stream,
        from: IpAddr,
    ) -> Option<(Stream, Option<Remote>)> {
        let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
        let from = from.to_canonical();
        let is_on_this_machine = match &self.rule {
            Rule::Listed(senders) if senders.contain(from).await => from.is_loopback(),
            Rule::Listed(_) => return self.refuse(from, "--proxy-from does not list its sender"),
            Rule::Keyed(_) if peek(&mut stream).await? != KEY_MARK => {
                return Some((Stream::new(stream), None));
            }
            Rule::Keyed(key) => {
                let mut shown = vec![0; key.len()];
                stream.read_exact(&mut shown).await.ok()?;
                if Sha256::digest(shown) != Sha256::digest(key) {
                    return self.refuse(from, "it is not from this cluster's `tristream up`");
                }
                true
            }
        };
        let ip = match header::read(&mut stream).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let why = "it has no valid PROXY header (HAProxy: send-proxy-v2 check-send-proxy)";
                return self.refuse(from, why);
            }
            ip => ip.ok()?.map(|ip| ip.to_canonical()),
        };
        // Loopback means the machine of the proxy.
        let ip = ip.map(|ip| if ip.is_loopback() && !is_on_this_machine { from } else { ip });
        let is_over_tls = peek(&mut stream).await? == TLS_HANDSHAKE;
        Some((Stream::new(stream), Some(Remote { ip, is_over_tls })))
    }

    fn refuse<T>(&self, from: IpAddr, why: &str) -> Option<T> {
        if let Some(times) = self.refusals.lock().again(Instant::now()) {
            tracing::warn!(%from, times, "refused a proxy connection, because {why}");
        }
        None
    }
}

/// The same connection, and whether its first byte is that of TLS. `None` if it has ended.
pub(super) async fn begins_with_tls(stream: Stream) -> Option<(Stream, bool)> {
    let mut stream = BufReader::with_capacity(BUFFER_BYTES, stream);
    let is_tls = peek(&mut stream).await? == TLS_HANDSHAKE;
    Some((Stream::new(stream), is_tls))
}

async fn peek(stream: &mut BufReader<Stream>) -> Option<u8> {
    stream.fill_buf().await.ok()?.first().copied()
}

impl Senders {
    async fn contain(&self, ip: IpAddr) -> bool {
        if self.networks.iter().any(|network| network.contains(&ip)) {
            return true;
        }
        let checks: FuturesUnordered<_> = self.names.iter().map(|name| name.has(ip)).collect();
        checks.any(std::future::ready).await
    }
}

#[cfg(test)]
mod tests {
    use tristream_base::net::TcpNet;

    use super::*;

    async fn client(proxies: &Proxies, from: &str, first: &str) -> String {
        let stream = Stream::new(io::Cursor::new(format!("{first}GET / HTTP/1.1").into_bytes()));
        let Some((mut stream, client)) = proxies.accept(stream, from.parse().unwrap()).await else {
            return "refused".to_owned();
        };
        let first = char::from(stream.read_u8().await.unwrap());
        client.map_or(format!("direct {first}"), |it| format!("{:?} {first}", it.ip))
    }

    #[tokio::test]
    async fn only_listed_senders_name_a_client_and_their_loopback_is_not_ours() {
        let listed =
            |entries: [&str; 2]| Proxies::listed(&entries.map(Into::into), Arc::new(TcpNet));
        assert!(listed(["::1", "proxy:80"]).is_err());
        assert!(listed(["::1", "10.0.0.256"]).is_err());
        let proxies = listed(["10.0.0.0/24", "localhost"]).unwrap();
        for (from, claimed, expected) in [
            ("::ffff:10.0.0.1", "192.0.2.1:1", "Some(192.0.2.1) G"),
            ("10.0.1.1", "192.0.2.1:1", "refused"),
            ("10.0.0.1", "127.0.0.1:1", "Some(10.0.0.1) G"),
            ("10.0.0.1", "[::ffff:127.0.0.1]:1", "Some(10.0.0.1) G"),
            ("127.0.0.1", "[::1]:1", "Some(::1) G"),
            ("127.0.0.1", "nobody", "None G"),
        ] {
            let header = &Proxies::preamble("", claimed.parse().ok())[1..];
            assert_eq!(client(&proxies, from, header).await, expected, "{from} {claimed}");
        }
        assert_eq!(client(&proxies, "127.0.0.1", "").await, "refused");
    }

    #[tokio::test]
    async fn on_a_port_for_clients_only_the_key_names_a_client() {
        let with = |key| Proxies::preamble(key, "192.0.2.1:1".parse().ok());
        for (first, expected) in [
            (&*with("right"), "Some(192.0.2.1) G"),
            (&with("wrong"), "refused"),
            (&with("")[1..], "direct P"),
            ("", "direct G"),
        ] {
            assert_eq!(client(&Proxies::keyed("right"), "127.0.0.1", first).await, expected);
        }
    }
}
