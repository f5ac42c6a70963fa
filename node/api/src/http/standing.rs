//! Whether a load balancer should use this node, and when the node gives up a call that another
//! node could serve.
//!
//! Invariant: a call is given up only if it came through a proxy and its client will repeat it.
//! Must not know how isolation is detected.

use std::time::Duration;

use http::header::FORWARDED;
use http::request::Parts;
use tokio::time::sleep;
use tristream_aws::Exception;

use super::Server;
use crate::services::Attempts;

/// A call is given up after so many checks in a row have found the node isolated. By then the load
/// balancer has noticed, so the client does not use up its attempts on this node.
const CHECKS: u32 = 6;
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// The state of the node itself, whatever the state of its shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It does not serve yet.
    Starting,
    /// It serves whatever the cluster can serve.
    Serving,
    /// It is in touch with no other zone.
    Isolated,
    /// It is shutting down.
    Stopping,
    /// Its disk completes no write, so it learns of no new records or streams.
    Stalled,
    /// Its links to the other zones are too slow, or carry no data.
    Slow,
    /// It stays behind a commit of the metadata that it knows of.
    Behind,
}

/// Marks a request that a TCP proxy has relayed.
#[derive(Clone, Copy)]
pub(super) struct Relayed;

impl Standing {
    fn complaint(self) -> Option<&'static str> {
        match self {
            Standing::Serving => None,
            Standing::Starting => Some("node=no: this node is starting"),
            Standing::Isolated => Some("node=no: this node is isolated from both other zones"),
            Standing::Stopping => Some("node=no: this node is stopping"),
            Standing::Stalled => Some("node=no: the disk of this node completes no write"),
            Standing::Behind => Some("node=no: this node has not caught up with the metadata"),
            Standing::Slow => Some("node=no: this node is slow to reach the other zones"),
        }
    }
}

/// Why `/readyz?node` fails, if it does.
pub(super) fn complaint(server: &Server) -> Option<String> {
    let standing = (server.standing)();
    if standing == Standing::Slow
        && let Some(left) = (server.hold)()
    {
        let seconds = left.as_secs();
        return Some(format!(
            "node=no: this node was slow to reach the other zones, and returns to service in \
             {seconds} s if its links stay good"
        ));
    }
    standing.complaint().map(str::to_owned)
}

/// Resolves with the error for a call once it should be given up.
pub(super) async fn give_up(server: &Server, parts: &Parts) -> Exception {
    let is_proxied = parts.extensions.get::<Relayed>().is_some()
        || parts.headers.contains_key(FORWARDED)
        || parts.headers.contains_key("x-forwarded-for");
    if !is_proxied || !Attempts::of(parts).will_repeat {
        return std::future::pending().await;
    }
    let mut checks = 0;
    while checks < CHECKS {
        sleep(CHECK_EVERY).await;
        checks = if (server.standing)() == Standing::Isolated { checks + 1 } else { 0 };
    }
    Exception::internal().with_message(
        "This node is isolated from both other zones, so it has no majority. The call may have \
         taken effect. Retry it, and see `tristream status` if the error persists.",
    )
}
