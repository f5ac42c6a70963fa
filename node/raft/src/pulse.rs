//! Pulses: the liveness messages that a node sends to each peer, instead of heartbeats for every
//! shard's group.
//!
//! Owns this node's *leadership claims*: the groups that it leads, with their terms. A pulse
//! carries them until the peer has them, and then only their version. A pulse that *renews* the
//! claims (`vouches` on the wire) acts as a heartbeat of each claimed group. Invariant: a node
//! renews its claims only while a majority responds to its pulses and its disk completes writes.
//! Must not know openraft, nor what a peer concludes (`peer_liveness`).

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tristream_base::tasks::Tasks;
use tristream_log::Log;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::Config;
use super::groups::Groups;
use super::network::Transport;

/// How many consecutive connections a peer's port must refuse before its process counts as dead,
/// and the pause between two attempts.
const REFUSALS: usize = 3;
const REFUSAL_PAUSE: Duration = Duration::from_millis(15);
/// How many connections the port may accept before that, because the kernel closes the sockets of a
/// dead process one by one.
const ACCEPTS: usize = 3;

/// The groups that this node leads and intends to keep leading.
pub(super) struct Claims(Mutex<Versioned>);

struct Versioned {
    version: u64,
    terms: BTreeMap<GroupId, u64>,
}

impl Claims {
    /// Versions start at a random `incarnation`, so that a peer does not confuse them with those of
    /// an earlier process.
    pub(super) fn new(incarnation: u64) -> Claims {
        Claims(Mutex::new(Versioned { version: incarnation, terms: BTreeMap::new() }))
    }

    /// Claims `group` for a term, or gives it up.
    pub(super) fn set(&self, group: GroupId, term: Option<u64>) {
        let mut claims = self.0.lock();
        let before = match term {
            Some(term) => claims.terms.insert(group, term),
            None => claims.terms.remove(&group),
        };
        if before != term {
            claims.version = claims.version.wrapping_add(1);
        }
    }

    pub(super) fn groups(&self) -> Vec<GroupId> {
        self.0.lock().terms.keys().copied().collect()
    }

    /// A pulse for a peer that has the claims of the version `known`.
    fn pulse(&self, known: Option<u64>, renews_claims: bool) -> wire::Pulse {
        let Versioned { version, terms } = &*self.0.lock();
        let claims = (known != Some(*version)).then(|| wire::Claims {
            groups: terms.keys().map(|group| group.0).collect(),
            terms: terms.values().copied().collect(),
        });
        wire::Pulse {
            claims_version: *version,
            claims,
            vouches: renews_claims,
            ..Default::default()
        }
    }
}

/// Sends pulses to every current peer until the node stops.
pub(super) async fn send_to_all(transport: Arc<Transport>, log: Log, config: Config, tasks: Tasks) {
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
    let liveness = &transport.liveness;
    let Some(peer) = liveness.get(to) else { return };
    let mut due = pin!(sleep_until(Instant::now()));
    let mut asked = FuturesUnordered::new();
    let mut known = None;
    loop {
        tokio::select! {
            () = &mut due => {
                due.as_mut().reset(tasks.next_tick(config.pulse()));
                let has_quorum_contact = liveness.are_majority(|peer| peer.has_responded(config.lease()));
                let renews_claims = config.knows_pulses && has_quorum_contact
                    && log.stalled_for() < liveness.monitor.limits.stalled;
                let is_starved = liveness.monitor.machine().is_starved();
                let pulse = wire::Pulse {
                    is_waiting: peer.is_waiting(),
                    received_bytes: Some(transport.channels.received_bytes(to)),
                    is_starved,
                    ..transport.claims.pulse(known, renews_claims)
                };
                let sent = Instant::now();
                let response = timeout(config.lease(), transport.pulse(to, pulse));
                asked.push(async move { (sent, response.await.ok().and_then(Result::ok)) });
            }
            Some((sent, response)) = asked.next() => {
                transport.witness.pulsed(to, sent, response.as_ref().and_then(|response| response.mark));
                if let Some(response) = response {
                    known = response.claims_version;
                    peer.record_response(response, sent.elapsed());
                }
            }
        }
    }
}

/// Checks whether the process of `node` has died, after one of its streams broke. If so, its port
/// refuses connections, and failover need not wait for its pulses to time out.
pub(super) async fn check_for_death(groups: &Groups, node: NodeId) {
    let Some(peer) = groups.neighbours().get(node) else { return };
    if !keeps_refusing(|| groups.peers().refuses_connections(node)).await {
        return;
    }
    if peer.last_response().is_some() {
        tracing::info!(%node, "a node's process died: taking over the groups that it led");
    }
    peer.died();
    groups.events().wake();
}

/// Whether a port refuses several connections in a row, now or very soon.
async fn keeps_refusing<F: Future<Output = bool>>(refuses: impl Fn() -> F) -> bool {
    let mut refusals = 0;
    let mut accepts = 0;
    loop {
        (refusals, accepts) =
            if refuses().await { (refusals + 1, accepts) } else { (0, accepts + 1) };
        if refusals == REFUSALS || accepts > ACCEPTS {
            return refusals == REFUSALS;
        }
        sleep(if refusals > 0 { REFUSAL_PAUSE } else { REFUSAL_PAUSE * accepts as u32 }).await;
    }
}

#[cfg(test)]
mod tests {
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
