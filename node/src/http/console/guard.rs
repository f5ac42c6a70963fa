//! Tells the console's own pages from other sites in the same browser.
//!
//! Invariant: a change needs all of three. A `Host` that no stranger can point at this node by DNS: an IP address,
//! `localhost`, or a name from the settings. An `Origin` that is this host. The token of this start, which only pages of
//! that origin can read. Must not know who the person is: this is no login.

use std::net::IpAddr;

use http::header::{HOST, ORIGIN};
use http::request::Parts;
use http::uri::Authority;

use crate::http::faults::hash;

const TOKEN_HEADER: &str = "x-tristream-console";

const STRANGE_HOST: &str = "under this host name the console only shows: to change something, open it \
                            by an IP address, as localhost, or by a name from the node's settings";
const STRANGE_ORIGIN: &str = "only the console's own pages may change something here";
const STRANGE_TOKEN: &str = "not the token of this start of the node: try again";

pub(super) struct Guard {
    token: String,
    names: Vec<String>,
}

impl Guard {
    pub(super) fn new<'a>(token: String, addresses: impl Iterator<Item = &'a str>) -> Guard {
        Guard { token, names: addresses.chain(["localhost"]).filter_map(name_of).collect() }
    }

    /// The token, for a page under a trusted name.
    pub(super) fn token(&self, parts: &Parts) -> Result<&str, &'static str> {
        self.host(parts).map(|_| self.token.as_str())
    }

    /// Whether a request may change something, or why not.
    pub(super) fn check(&self, parts: &Parts) -> Result<(), &'static str> {
        let host = self.host(parts)?;
        match header(parts, ORIGIN.as_str()).and_then(|origin| origin.split_once("://")) {
            Some(("http" | "https", origin)) if origin.eq_ignore_ascii_case(host) => {}
            _ => return Err(STRANGE_ORIGIN),
        }
        let is_shown = header(parts, TOKEN_HEADER).map(hash) == Some(hash(&self.token));
        is_shown.then_some(()).ok_or(STRANGE_TOKEN)
    }

    /// Name and port that the browser asked for. HTTP/2 has them in the URI.
    fn host<'a>(&self, parts: &'a Parts) -> Result<&'a str, &'static str> {
        let host = parts.uri.authority().map(Authority::as_str).or(header(parts, HOST.as_str()));
        let is_trusted =
            |name: String| name.parse::<IpAddr>().is_ok() || self.names.contains(&name);
        host.filter(|host| name_of(host).is_some_and(is_trusted)).ok_or(STRANGE_HOST)
    }
}

fn header<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name)?.to_str().ok()
}

fn name_of(address: &str) -> Option<String> {
    let authority: Authority = address.parse().ok()?;
    Some(authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(uri: &str, host: &str, origin: &str) -> Result<(), &'static str> {
        let request = http::Request::post(uri).header(TOKEN_HEADER, "t");
        let request = request.header(HOST, host).header(ORIGIN, origin).body(()).unwrap();
        Guard::new("t".to_owned(), ["Node-A:4567"].into_iter()).check(&request.into_parts().0)
    }

    #[test]
    fn only_names_that_no_stranger_owns_are_trusted() {
        for host in ["127.0.0.1:4567", "[::1]:4567", "localhost:9", "node-a"] {
            assert_eq!(check("/", host, &format!("http://{host}")), Ok(()), "{host}");
        }
        for host in ["other.example", "127.0.0.1.other.example", "localhost.other.example:1", ""] {
            assert_eq!(check("/", host, &format!("http://{host}")), Err(STRANGE_HOST), "{host}");
        }
        assert_eq!(check("https://node-a:6567/", "", "https://node-a:6567"), Ok(()), "HTTP/2");
    }
}
