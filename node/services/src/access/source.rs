//! Where a request comes from, and whether it came over TLS, also behind a proxy.
//!
//! Invariant: a forwarding header counts only as far as trusted proxies wrote it.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

/// The other end of a connection, or the client behind a trusted proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    /// Its address, unless a proxy has hidden it.
    pub ip: Option<IpAddr>,
    /// Whether it speaks TLS.
    pub is_over_tls: bool,
}

/// Where AWS calls without TLS may come from.
#[derive(Clone, Copy, Debug)]
pub enum PlainHttp {
    /// From any machine.
    Anywhere,
    /// From this machine: over loopback, or from this address, on which the node listens.
    Within(IpAddr),
}

impl PlainHttp {
    pub(super) fn admits(self, client: Remote) -> bool {
        let PlainHttp::Within(own) = self else { return true };
        client.is_over_tls || client.ip.is_some_and(|ip| ip.is_loopback() || ip == own)
    }
}

impl Remote {
    /// The client of a request on this connection. Each proxy appends the address of its own caller
    /// to `X-Forwarded-For`.
    pub(super) fn client(self, headers: &HeaderMap, proxies: &[IpNet]) -> Remote {
        let is_proxy =
            |ip: Option<IpAddr>| proxies.iter().any(|it| ip.is_some_and(|ip| it.contains(&ip)));
        let mut client = Remote { ip: self.ip.map(|ip| ip.to_canonical()), ..self };
        if !is_proxy(client.ip) {
            return client;
        }
        for hop in from_last(headers, "x-forwarded-for") {
            let with_port = || Some(hop.parse::<SocketAddr>().ok()?.ip());
            client.ip = hop.parse().ok().or_else(with_port).map(|ip| ip.to_canonical());
            client.is_over_tls = false;
            if !is_proxy(client.ip) {
                break;
            }
        }
        if let Some(scheme) = from_last(headers, "x-forwarded-proto").next() {
            client.is_over_tls = scheme.eq_ignore_ascii_case("https");
        }
        client
    }
}

/// The items of a list header, the last one first. An item that is not valid text is returned as an
/// empty string.
fn from_last<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a str> {
    let items =
        headers.get_all(name).into_iter().flat_map(|it| it.as_bytes().split(|b| *b == b','));
    items.rev().map(|item| str::from_utf8(item).unwrap_or_default().trim())
}

/// Parses addresses and CIDR blocks.
pub fn parse_networks(texts: &[String]) -> Result<Vec<IpNet>, String> {
    let parse = |text: &String| {
        let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        network.map_err(|_| format!("{text:?} is neither an IP address nor a CIDR block"))
    };
    texts.iter().map(parse).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn client(from: &str, forwarded: &str, scheme: &str) -> (Option<String>, bool) {
        let mut headers = HeaderMap::new();
        for (name, value) in [("x-forwarded-for", forwarded), ("x-forwarded-proto", scheme)] {
            if !value.is_empty() {
                headers.insert(name, value.parse().unwrap());
            }
        }
        let proxies = parse_networks(&["10.0.0.0/24".to_owned(), "::1".to_owned()]).unwrap();
        let client = Remote { ip: from.parse().ok(), is_over_tls: true }.client(&headers, &proxies);
        (client.ip.map(|ip| ip.to_string()), client.is_over_tls)
    }

    #[test]
    fn forwarding_headers_count_only_from_trusted_proxies() {
        let at = |ip: &str, is_over_tls| (Some(ip.to_owned()), is_over_tls);
        assert_eq!(client("192.0.2.1", "10.9.9.9", "http"), at("192.0.2.1", true));
        assert_eq!(client("10.0.0.1", "", ""), at("10.0.0.1", true));
        assert_eq!(client("::ffff:10.0.0.1", "192.0.2.1:80", "https"), at("192.0.2.1", true));
        assert_eq!(client("::1", "192.0.2.1, 10.0.0.2", ""), at("192.0.2.1", false));
        assert_eq!(client("10.0.0.1", "192.0.2.1, unknown", "https, http"), (None, false));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn nothing_that_a_client_sends_changes_its_address(claimed in "[ -~]{0,30}|10\\.0\\.0\\.[1-9]") {
            let found = client("10.0.0.1", &format!("{claimed}, 192.0.2.1"), "http");
            prop_assert_eq!(found, (Some("192.0.2.1".to_owned()), false));
        }
    }
}
