//! The reasons of the machine's states, as the log, `status` and the console show them.
//!
//! Pure. Invariant: nothing is decided here. Must not know who reads them.

use tokio::time::Instant;
use tristream_base::members::Member;
use tristream_proto::domain::NodeId;

use super::{Machine, State};
use crate::health::Outage;
use crate::health::link::Link;
use crate::health::link_state::Flaw;

impl Machine {
    pub(super) fn peer_reason(
        &self,
        peer: &Member,
        link: &Link,
        before: Option<State>,
        state: State,
        now: Instant,
    ) -> String {
        let name = &peer.name;
        let own_pause = self.pause_within(self.limits.late, now);
        match state {
            State::Down if link.contact.responded.is_none() => {
                format!("lost {name}, because its port refuses connections")
            }
            State::Down if !own_pause.is_zero() => {
                let seconds = own_pause.as_secs();
                format!("lost {name}, because this node itself did not run for {seconds} s")
            }
            State::Down => {
                format!(
                    "lost {name}, because it responded to no pulse for {} ms",
                    self.limits.down.as_millis()
                )
            }
            State::Relayed(relay) => {
                let relay = self.members.name_of(relay);
                let (cause, _) = self.flaw(peer, link);
                format!("began using a relay to {name} ({relay}), because {cause}")
            }
            State::Direct if before == Some(State::Down) => {
                format!("regained {name}, because it responded to a pulse")
            }
            State::Direct if link.has_proved_good => {
                format!("stopped relaying to {name}, because the direct link works again")
            }
            State::Direct => format!("stopped relaying to {name}, because the relay failed"),
        }
    }

    pub(super) fn node_reason(&self, before: Option<Outage>) -> String {
        let cause = match (self.outage, before) {
            (Some(Outage::Isolated), _) => "it has no two-way contact with another zone",
            (Some(Outage::Stalled), _) => "its disk completes no write",
            (Some(Outage::Slow), _) => &self.slowness(),
            (Some(Outage::Behind), _) => "its metadata lags behind the leader's",
            (None, Some(Outage::Stalled)) => "its disk completes writes again",
            (None, Some(Outage::Slow)) => "it is no longer slower than the other zones",
            (None, Some(Outage::Behind)) => "its metadata has caught up",
            (None, _) => "it has contact with another zone again",
        };
        let change = if self.outage.is_some() { "went out of" } else { "returned to" };
        format!("{change} service, because {cause}")
    }

    /// The warnings that hold now, each with its remedy.
    pub(in crate::health) fn warnings(&self, now: Instant) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.outage == Some(Outage::Slow) {
            warnings.push(self.slow_node_warning(now));
        }

        for (peer, link) in self.peers() {
            if let Some(State::Relayed(relay)) = self.states.get(&peer.node) {
                warnings.push(self.relay_warning(peer, link, *relay));
            }
        }
        warnings
    }

    fn slow_node_warning(&self, now: Instant) -> String {
        if let Some(left) = self.hold_left(now) {
            let seconds = left.as_secs();
            return format!(
                "this node leads nothing and fails its health check until its links have been back \
                 for a while: it returns in {seconds} s if they stay good"
            );
        }

        format!(
            "{}, so this node leads nothing and fails its health check: check its network \
         (latency, MTU and bandwidth) and its load",
            self.slowness()
        )
    }

    fn relay_warning(&self, peer: &Member, link: &Link, relay: NodeId) -> String {
        let cause = if link.state.holding_since().is_some() {
            format!("the direct link has been back for less than {} s", link.hold.as_secs())
        } else {
            let (cause, remedy) = self.flaw(peer, link);
            format!("{cause}: {remedy}")
        };

        let relay = self.members.name_of(relay);
        format!("this node reaches {} through {relay}, because {cause}", peer.name)
    }

    fn flaw(&self, peer: &Member, link: &Link) -> (String, &'static str) {
        match link.state.flaw() {
            Some(Flaw::Cut(why)) => (
                format!("it does not respond at {} ({why})", peer.peer),
                "correct the address, or check what blocks it",
            ),
            Some(Flaw::Slow) => (
                format!(
                    "round trips on the direct link take more than {} ms",
                    self.limits.round_trip_max.as_millis()
                ),
                "check its latency and load",
            ),
            Some(Flaw::Overloaded(_)) => (
                "the direct link cannot carry its load".to_owned(),
                "give it more bandwidth, or reduce the load",
            ),
            _ => (
                "the direct link does not carry large messages".to_owned(),
                "check its MTU and bandwidth",
            ),
        }
    }

    fn slowness(&self) -> String {
        let limit = self.limits.round_trip_max.as_millis();
        let are_all_slow = self.direct_links().all(|link| link.state.flaw() == Some(&Flaw::Slow));
        let is_one_overloaded =
            self.direct_links().any(|link| matches!(link.state.flaw(), Some(Flaw::Overloaded(_))));

        if is_one_overloaded {
            "the links to the other zones cannot carry the load".to_owned()
        } else if !are_all_slow {
            "the links to the other zones do not carry large messages".to_owned()
        } else if self.is_starved() {
            "the process gets too little CPU time".to_owned()
        } else {
            format!("round trips to the other zones take more than {limit} ms")
        }
    }
}
