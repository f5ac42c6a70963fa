//! Holds a starting node back while a peer runs a release that cannot run beside this one.
//!
//! Invariant: the node waits before it opens its log or joins a cluster, so its former binary can
//! still start on its directory.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tristream_base::net::{PeerChannel, Repeated, older_release};
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::{Others, PROBE_TIMEOUT, ProbeResponder, Responses, probe_all};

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
        let Some(name) = find_older(others, &responses, &request.cluster, me).await else {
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
async fn find_older<'a>(
    others: &'a Others,
    responses: &Responses,
    cluster: &str,
    me: &ProbeResponder,
) -> Option<&'a str> {
    for (name, channel) in others {
        let Some(response) = responses.get(name) else { continue };
        let is_foreign = !cluster.is_empty() && response.cluster != cluster;
        if !is_foreign && is_older(channel, response, me.cluster_version_max).await {
            return Some(name);
        }
    }
    None
}

async fn is_older(channel: &PeerChannel, response: &wire::ProbeResponse, own: u32) -> bool {
    if response.cluster_version_max >= own {
        return false;
    }
    if older_release::by_cluster_version(response.cluster_version_max, own) {
        return true;
    }

    // A node tells the number of its release only once it serves.
    let mut client = PeerClient::new(channel.open()).max_decoding_message_size(usize::MAX);
    let report = timeout(PROBE_TIMEOUT, client.led_groups(wire::LedGroupsRequest {})).await;
    matches!(report, Ok(Ok(report)) if older_release::by_number(&report.get_ref().version))
}
