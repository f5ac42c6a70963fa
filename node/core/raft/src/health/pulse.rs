//! Pulses: the liveness messages that a node sends to each peer, instead of heartbeats for every
//! shard's group.
//!
//! A pulse carries this node's leadership `claims`. A pulse that *renews* the
//! claims (`vouches` on the wire) acts as a heartbeat of each claimed group. Invariant: a node
//! renews its claims only while a majority responds to its pulses and its disk completes writes.
//! Must not know openraft, nor what a peer concludes (`peer_liveness`).

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tristream_base::tasks::Tasks;
use tristream_log::Log;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

use crate::config::Config;
use crate::groups::Groups;
use crate::replication::network::Transport;

/// How many consecutive connections a peer's port must refuse before its process counts as dead,
/// and the pause between two attempts.
const REFUSALS: usize = 3;
const REFUSAL_PAUSE: Duration = Duration::from_millis(15);
/// How many connections the port may accept before that, because the kernel closes the sockets of a
/// dead process one by one.
const ACCEPTS: usize = 3;

/// Sends pulses to every current peer until the node stops.
pub(crate) async fn send_to_all(transport: Arc<Transport>, log: Log, config: Config, tasks: Tasks) {
    let mut rosters = transport.roster.watch();
    loop {
        let peers = rosters.borrow_and_update().others().map(|peer| peer.node).collect::<Vec<_>>();
        let pulses = peers.into_iter().map(|to| send(&transport, to, &log, &config, &tasks));
        tokio::select! {
            _ = futures::future::join_all(pulses) => return,
            _ = rosters.changed() => {}
        }
    }
}

/// Sends pulses to one peer. A pulse does not wait for the response to the previous one, because
/// the round trip may be long.
async fn send(transport: &Transport, to: NodeId, log: &Log, config: &Config, tasks: &Tasks) {
    let Some(peer) = transport.liveness.get(to) else { return };
    let mut due = pin!(sleep_until(Instant::now()));
    let mut in_flight = FuturesUnordered::new();
    // The version of this node's claims that the peer has.
    let mut known_version = None;

    loop {
        tokio::select! {
            () = &mut due => {
                due.as_mut().reset(tasks.next_tick(config.pulse()));

                let renews_claims = may_renew_claims(transport, log, config);
                let is_starved = transport.liveness.monitor.machine().is_starved();
                let pulse = wire::Pulse {
                    is_waiting: peer.is_waiting(),
                    is_queued: peer.is_queued(),
                    received_bytes: Some(transport.channels.received_bytes(to)),
                    is_starved,
                    ..transport.claims.pulse(known_version, renews_claims)
                };

                let sent = Instant::now();
                let response = timeout(config.lease(), transport.pulse(to, pulse));
                in_flight.push(async move { (sent, response.await.ok().and_then(Result::ok)) });
            }
            Some((sent, response)) = in_flight.next() => {
                let mark = response.as_ref().and_then(|response| response.mark);
                transport.witness.pulsed(to, sent, mark);

                if let Some(response) = response {
                    known_version = response.claims_version;
                    peer.record_response(response, sent.elapsed());
                }
            }
        }
    }
}

/// Whether this node is fit to go on leading. If not, its peers soon elect other leaders. These are
/// the cases in which it could not hand its groups over (`groups/drain`).
fn may_renew_claims(transport: &Transport, log: &Log, config: &Config) -> bool {
    let liveness = &transport.liveness;
    let has_quorum_contact = liveness.are_majority(|peer| peer.has_responded(config.lease()));
    // Unlike an outage, this knows no leniency: another leader is better whatever the cause.
    let is_disk_stalled = log.stalled_for() >= liveness.monitor.limits.stalled;

    has_quorum_contact && !is_disk_stalled
}

/// Checks whether the process of `node` has died, after one of its streams broke. If so, its port
/// refuses connections, and failover need not wait for its pulses to time out.
pub(crate) async fn check_for_death(groups: &Groups, node: NodeId) {
    let Some(peer) = groups.liveness().get(node) else { return };
    if !keeps_refusing(|| groups.peers().refuses_connections(node)).await {
        return;
    }

    // The address of a node that was cut off earlier may now be another container's.
    if groups.liveness().responds(node) {
        tracing::info!(%node, "a node's port refuses connections: taking over the groups that it led");
    }
    peer.died();
    groups.events().wake();
}

/// Whether a port refuses several connections in a row, now or very soon.
async fn keeps_refusing<F: Future<Output = bool>>(refuses: impl Fn() -> F) -> bool {
    let mut refusals = 0;
    let mut accepts = 0;
    loop {
        if refuses().await {
            refusals += 1;
            if refusals == REFUSALS {
                return true;
            }
            sleep(REFUSAL_PAUSE).await;
        } else {
            refusals = 0;
            accepts += 1;
            if accepts > ACCEPTS {
                return false;
            }
            sleep(REFUSAL_PAUSE * accepts as u32).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// Each `x` is a refusal. All attempts must be made, and no more.
    async fn is_dead(attempts: &str) -> bool {
        let left = Mutex::new(attempts.chars());
        let refuses = || std::future::ready(left.lock().next().expect("no more attempts") == 'x');
        let is_dead = keeps_refusing(refuses).await;
        assert_eq!(left.lock().as_str(), "", "of {attempts}");
        is_dead
    }

    #[tokio::test(start_paused = true)]
    async fn a_death_is_noticed_also_if_the_port_closes_after_the_stream() {
        assert!(is_dead("xxx").await);
        assert!(is_dead(".xxx").await);
        assert!(is_dead("...xxx").await);
        assert!(!is_dead("....").await);
        assert!(!is_dead("xx.xx.x..").await);
    }
}
