//! Holds a starting node back while a peer runs a release that cannot run beside this one.
//!
//! Invariant: the node waits before it opens its log or joins a cluster, so its former binary can
//! still start on its directory.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_base::net::{Repeated, older_release};
use tristream_proto::wire;

use super::{Others, ProbeResponder, Responses, probe_all};

const PAUSE: Duration = Duration::from_secs(1);

/// Probes the other nodes until none that responds is too old. `waits` receives the reason for the
/// wait. Returns the result of the last [`probe_all`].
pub(super) async fn probe_without_older(
    others: &Others,
    request: &wire::ProbeRequest,
    me: &ProbeResponder,
    waits: &impl Fn(&str),
) -> (Responses, Vec<String>) {
    let mut reports = Repeated::default();
    loop {
        let (responses, missing) = probe_all(others, request).await;
        let Some(name) = find_older(others, &responses, &request.cluster, me) else {
            return (responses, missing);
        };

        let why = older_release::advice(name);
        if reports.again(Instant::now()).is_some() {
            tracing::error!("{why}. This node waits, and has not touched its log");
        }
        waits(&why);
        sleep(PAUSE).await;
    }
}

/// The name of a node that is too old. One of another `cluster` does not count, unless this node
/// has none yet.
fn find_older<'a>(
    others: &'a Others,
    responses: &Responses,
    cluster: &str,
    me: &ProbeResponder,
) -> Option<&'a str> {
    for (name, _) in others {
        let Some(response) = responses.get(name) else { continue };
        let is_foreign = !cluster.is_empty() && response.cluster != cluster;
        let is_older =
            older_release::by_cluster_version(response.cluster_version_max, me.cluster_version_max);
        if is_older && !is_foreign {
            return Some(name);
        }
    }
    None
}
