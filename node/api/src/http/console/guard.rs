//! Keeps other sites in the same browser away from the node.
//!
//! Invariant: a change in the console needs a trusted `Host`, an `Origin` that is this host, and
//! the token of the cluster, which only pages of that origin can read. Must not know who the person
//! is: this is no login.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use http::request::Parts;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::access::Head;
use crate::http::faults::hash;
use crate::http::origins::{Origins, is_same_origin};

pub(super) const TOKEN_HEADER: &str = "x-tristream-console";
/// Shortest time between two warnings about foreign pages.
const WARNING_PAUSE: Duration = Duration::from_secs(10);

const STRANGE_ORIGIN: &str = "only the console's own pages may change something here, and the Origin of this request \
                              differs from its Host. A proxy must pass the browser's Host header with its port (nginx: \
                              proxy_set_header Host $http_host)";
const STRANGE_TOKEN: &str =
    "the token is not that of this cluster, or a node is starting: try again";

pub(super) struct Guard {
    /// The token until the node has joined its cluster.
    token: String,
    origins: Origins,
    warned: Mutex<Option<Instant>>,
}

impl Guard {
    pub(super) fn new(token: String, origins: Origins) -> Guard {
        Guard { token, origins, warned: Mutex::default() }
    }

    /// Refuses a request of a foreign page for anything but the console. Browsers hide the response
    /// from such a page, so the reason is logged too.
    pub(super) fn check_caller(&self, parts: &Parts, request_id: &str) -> Result<(), String> {
        self.origins.check_origin(parts).inspect_err(|reason| {
            if self.is_warning_due() {
                tracing::warn!(%request_id, %reason, "refused a request from a web page");
            }
        })
    }

    fn is_warning_due(&self) -> bool {
        let mut warned = self.warned.lock();
        let is_due = warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }

    /// Whether a request may read the console's data, or why not.
    pub(super) fn check_reader(&self, parts: &Parts) -> Result<(), String> {
        self.origins.check_reader(parts)
    }

    /// Whether a request may read the node's metrics and status, or why not. Prometheus shows only
    /// the status of a response, so the reason is logged too.
    pub(super) fn check_monitor(&self, parts: &Parts) -> Result<(), String> {
        self.origins.check_monitor(parts).inspect_err(|reason| {
            if self.is_warning_due() {
                tracing::warn!(%reason, "refused a request for the metrics or the status");
            }
        })
    }

    /// The token, for a page under a trusted name. All nodes have the same, so a load balancer may
    /// choose any.
    pub(super) fn token(&self, head: Head<'_>) -> Result<String, String> {
        self.origins.check_host(head.parts)?;
        Ok(match &*head.server.api.borrow() {
            Some(api) => BASE64_URL_SAFE_NO_PAD.encode(api.token_key.sign("console", &[])),
            None => self.token.clone(),
        })
    }

    /// Whether a request may change something, or why not.
    pub(super) fn check_change(&self, head: Head<'_>) -> Result<(), String> {
        let token = self.token(head)?;
        let parts = head.parts;
        if !is_same_origin(parts) {
            return Err(STRANGE_ORIGIN.to_owned());
        }
        let shown = parts.headers.get(TOKEN_HEADER).and_then(|value| value.to_str().ok());
        let is_shown = shown.map(hash) == Some(hash(&token));
        is_shown.then_some(()).ok_or_else(|| STRANGE_TOKEN.to_owned())
    }
}
