//! Which web pages may use this node, judged by the `Origin` and `Host` headers that browsers set
//! (docs/reference/configuration.md, "Web pages").
//!
//! The node checks no credentials, so without this any page that a developer opens could reach a
//! local cluster. Invariant: by default, nothing passes that another machine than a node can serve
//! a page from. Pure. Must not know what a request asks for.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use http::Uri;
use http::header::{HOST, ORIGIN};
use http::request::Parts;
use http::uri::Authority;

/// Longest host name (RFC 1035) and scheme. They bound what an error message repeats.
const NAME_BYTES_MAX: usize = 253;

/// Names with these endings are not in the public DNS: those of private networks, and those of
/// Kubernetes.
const PRIVATE_SUFFIXES: [&str; 4] = [".internal", ".local", ".home.arpa", ".svc"];

/// The origins and host names that the settings allow, in addition to local ones.
#[derive(Debug, Default)]
pub struct Origins {
    allowed: Vec<Allowed>,
    /// Further names of this node, under which only monitors may call it.
    public_names: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
enum Allowed {
    Any,
    /// With any scheme and port.
    Host(String),
    Exactly(Origin),
}

/// A normalized origin: in lower case, and without the default port of its scheme.
#[derive(Debug, PartialEq, Eq)]
struct Origin {
    scheme: String,
    host: String,
    port: Option<u16>,
}

impl Origins {
    /// Allows the entries of the setting `allow_origins`, and the hosts of the nodes' own
    /// `addresses` (`host:port`).
    ///
    /// # Errors
    /// An entry is malformed. The message says which forms there are.
    pub fn new<'a>(
        entries: &[String],
        addresses: impl IntoIterator<Item = &'a String>,
    ) -> Result<Origins, String> {
        let own = addresses.into_iter().filter_map(|address| host_and_port(address));
        let own = own.map(|(host, _)| Ok(Allowed::Host(host)));
        let allowed = entries.iter().map(|entry| entry.parse()).chain(own);
        Ok(Origins { allowed: allowed.collect::<Result<_, _>>()?, public_names: Vec::new() })
    }

    /// Adds the node's public names, each a host name or a URL. An invalid one is ignored.
    #[must_use]
    pub fn with_public(self, names: &[String]) -> Origins {
        let host = |text: &String| {
            let uri: Uri = text.parse().ok()?;
            Some(host_and_port(uri.host()?)?.0)
        };
        Origins { public_names: names.iter().filter_map(host).collect(), ..self }
    }

    /// Refuses a request from a foreign web page, with a message that says how to allow it.
    pub(crate) fn check_origin(&self, parts: &Parts) -> Result<(), String> {
        for value in parts.headers.get_all(ORIGIN) {
            let text = String::from_utf8_lossy(value.as_bytes());
            // Browsers send a URL or `null`. Anything else comes from a client that could have
            // omitted the header.
            if self.allowed.contains(&Allowed::Any) || !(text == "null" || text.contains("://")) {
                continue;
            }
            match Origin::parse(&text) {
                Some(origin) if self.allows(&origin) => {}
                // The node has served this page itself. A name could have been pointed at it.
                Some(origin) if address(&origin.host).is_some() && is_same_origin(parts) => {}
                Some(origin) => {
                    return Err(format!(
                        "Web pages from {origin} may not use this node. To allow them, start it with \
                         --allow-origin {origin}, or add that to allow_origins in its settings."
                    ));
                }
                None => {
                    return Err("Web pages without an origin, such as local files and sandboxed frames, may not \
                                use this node. Serve the page from localhost, or allow every page on the internet \
                                with --allow-origin '*'."
                        .to_owned());
                }
            }
        }
        Ok(())
    }

    /// Refuses to show the console's data to a foreign page. A page whose own name was pointed at
    /// this node (DNS rebinding) sends no `Origin` with a GET, so only `Host` reveals it.
    pub(crate) fn check_reader(&self, parts: &Parts) -> Result<(), String> {
        if host(parts).is_some() && !self.allowed.contains(&Allowed::Any) {
            self.check_host(parts)?;
        }
        if is_same_origin(parts) { Ok(()) } else { self.check_origin(parts) }
    }

    /// Refuses a `Host` that a stranger could point at this node. The entry `*` has no effect on
    /// this.
    pub(crate) fn check_host(&self, parts: &Parts) -> Result<(), String> {
        let name = host(parts).and_then(host_and_port).map(|(name, _)| name);
        if name.as_ref().is_some_and(|name| self.is_trusted(name)) {
            return Ok(());
        }
        let name = name.as_deref().unwrap_or("NAME");
        Err(format!(
            "the host name {name} is not allowed: open the console by an IP address or as localhost, or start the \
             node with --allow-origin {name}. A proxy must pass the browser's Host header with its port"
        ))
    }

    /// Refuses to show metrics and the status under a name that a stranger could point at this
    /// node. Monitors use names of their own, so this accepts more than [`Origins::check_host`].
    pub(crate) fn check_monitor(&self, parts: &Parts) -> Result<(), String> {
        // Every browser names the host.
        let Some(host) = host(parts) else { return Ok(()) };
        if self.allowed.contains(&Allowed::Any) {
            return Ok(());
        }

        let Some((name, _)) = host_and_port(host) else {
            return Err("the Host header is not a host name or an IP address".to_owned());
        };
        let name = name.strip_suffix('.').unwrap_or(&name);
        let is_private =
            !name.contains('.') || PRIVATE_SUFFIXES.iter().any(|suffix| name.ends_with(suffix));
        let is_public_name = self.public_names.iter().any(|public| public == name);
        if is_private || is_public_name || self.is_trusted(name) {
            return Ok(());
        }

        Err(format!(
            "an open node does not show this page under the host name {name}: use an IP address, \
             or add the name to the node's TRISTREAM_PUBLIC_NAMES. allow_origins accepts it too, \
             but also lets the pages of that host use the cluster"
        ))
    }

    /// Whether no stranger can point this name at the node.
    fn is_trusted(&self, name: &str) -> bool {
        let is_named = |allowed: &Allowed| match allowed {
            Allowed::Any => false,
            Allowed::Host(host) | Allowed::Exactly(Origin { host, .. }) => host == name,
        };
        address(name).is_some() || is_local(name) || self.allowed.iter().any(is_named)
    }

    fn allows(&self, origin: &Origin) -> bool {
        is_local(&origin.host)
            || self.allowed.iter().any(|allowed| match allowed {
                Allowed::Any => true,
                Allowed::Host(host) => *host == origin.host,
                Allowed::Exactly(exact) => exact == origin,
            })
    }
}

/// Whether the request comes from a page that was loaded from the host and port that the request is
/// sent to.
pub(super) fn is_same_origin(parts: &Parts) -> bool {
    let origin = parts.headers.get(ORIGIN).and_then(|value| Origin::parse(value.to_str().ok()?));
    origin.zip(host(parts)).is_some_and(|(origin, host)| {
        matches!(origin.scheme.as_str(), "http" | "https")
            && Origin::new(&origin.scheme, host).as_ref() == Some(&origin)
    })
}

/// The host and port that the client asked for. HTTP/2 has them in the URI.
fn host(parts: &Parts) -> Option<&str> {
    let in_header = || Some(parts.headers.get(HOST)?.to_str().unwrap_or_default());
    parts.uri.authority().map(Authority::as_str).or_else(in_header)
}

/// Whether a host is the machine of the browser.
fn is_local(host: &str) -> bool {
    match address(host).map(|address| address.to_canonical()) {
        Some(ip) => ip.is_loopback() || ip.is_unspecified(),
        // RFC 6761 reserves the names below `localhost` for loopback.
        None => host == "localhost" || host.ends_with(".localhost"),
    }
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// Splits `host` or `host:port`, and normalizes the host.
fn host_and_port(text: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !text.ends_with(']') => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };
    let host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(v6) => format!("[{}]", v6.parse::<Ipv6Addr>().ok()?),
        None => name(host)?,
    };
    Some((host, port))
}

/// A host name or scheme, in lower case.
fn name(text: &str) -> Option<String> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_name = (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_legal);
    is_name.then(|| text.to_ascii_lowercase())
}

impl Origin {
    fn parse(text: &str) -> Option<Origin> {
        let (scheme, authority) = text.split_once("://")?;
        Origin::new(scheme, authority)
    }

    fn new(scheme: &str, authority: &str) -> Option<Origin> {
        let scheme = name(scheme)?;
        let (host, port) = host_and_port(authority)?;
        let port = port.filter(|port| !matches!((&*scheme, *port), ("http", 80) | ("https", 443)));
        Some(Origin { scheme, host, port })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.host)?;
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl FromStr for Allowed {
    type Err = String;

    fn from_str(entry: &str) -> Result<Allowed, String> {
        match (entry, Origin::parse(entry.trim_end_matches('/')), host_and_port(entry)) {
            ("*", ..) => Ok(Allowed::Any),
            ("null", ..) => {
                Err("any web page can send the origin null: use * to allow them all".into())
            }
            (_, Some(origin), _) => Ok(Allowed::Exactly(origin)),
            (_, _, Some((host, None))) => Ok(Allowed::Host(host)),
            _ => Err(format!(
                "{entry:?} is not an origin (https://app.example:8443), a host name without a port (app.example), or *"
            )),
        }
    }
}

#[cfg(test)]
mod tests;
