//! The review of all links at each tick: finds the other paths with which a link can be compared,
//! and then lets each link that needs attention apply its own rules (`link`).
//!
//! Another path is a relay to the same peer, or the link between the other two zones. A much better
//! relay takes over the link's traffic. A much better link between the other zones only gives the
//! link a flaw, which may take this node out of service. Pure. Must not know how a link is
//! measured.

use std::time::Duration;

use tokio::time::Instant;
use tristream_base::members::Member;
use tristream_base::planted;
use tristream_proto::domain::NodeId;

use super::Machine;
use crate::health::contact::{Contact, is_within};
use crate::health::link::{Link, LinkContext};
use crate::health::link_state::{Flaw, LinkState};
use crate::health::{Action, Path, Thresholds};

impl Machine {
    /// The peers to which this node can relay.
    pub(crate) fn reaches(&self, now: Instant) -> Vec<u64> {
        self.peers()
            .filter(|(_, link)| {
                link.state.relay().is_none() && link.contact.is_prompt(&self.limits, now)
            })
            .map(|(peer, _)| peer.node.0)
            .collect()
    }

    pub(super) fn review_links(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let can_detect_failures = self.can_detect_failures(now);
        for (&peer, link) in &mut self.links {
            let has_short_wait = (self.limits.pulse..self.limits.late).contains(&link.contact.wait);
            if !can_detect_failures || self.members.is_gone(peer) {
                // A measurement across a pause of this process would blame the link.
                link.abandon_measurement(peer, actions);
            } else if has_short_wait {
                // The wait may be that of a long poll, which must not count as stuck data.
                actions.push(Action::Ping(peer));
            }
        }

        if self.peers().all(|(_, link)| link.is_healthy(&self.limits, now)) {
            return;
        }

        let between_other_zones =
            self.link_between_other_zones(now, |contact| !contact.is_peer_slow);
        if between_other_zones.is_some() {
            self.other_zones_connected_at = Some(now);
        }
        self.update_flaws_without_measuring(now);

        if can_detect_failures {
            self.tick_links(between_other_zones, now, actions);
        }
    }

    /// Sets and clears the flaws of links without a relay, where no measurement is needed.
    fn update_flaws_without_measuring(&mut self, now: Instant) {
        let limits = self.limits;
        let were_other_zones_connected =
            is_within(self.other_zones_connected_at, limits.lasting, now);
        let are_most_starved = self.are_most_zones_starved();
        let is_starved_alone = !are_most_starved && self.process.has_starved_for(limits.lasting);

        for link in self.links.values_mut().filter(|link| link.state.relay().is_none()) {
            let is_slow_like_all = are_most_starved && link.state.flaw() == Some(&Flaw::Slow);
            let is_late = link.contact.is_slow() || !link.contact.has_responded(limits.down, now);

            if !were_other_zones_connected || is_slow_like_all {
                // A flaw means that something else is better, and now nothing is.
                link.state = LinkState::Direct;
            } else if is_starved_alone && is_late {
                // A starved process cannot measure, and need not: it knows that it is the cause.
                link.set_flaw(Flaw::Slow, limits.down, now);
            }
        }
    }

    /// Lets each link that needs attention take its next step.
    fn tick_links(
        &mut self,
        between_other_zones: Option<Path>,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let limits = self.limits;
        let members = self.members.clone();

        // If a bad link has no relay and its peer is not at fault, this node may be. Its other
        // direct links are then measured too.
        let unexplained = || {
            self.direct_links()
                .filter(|link| link.state.flaw().is_some() && !link.contact.is_peer_slow)
        };
        let has_unexplained_flaw = unexplained().next().is_some();
        let overload = unexplained().find_map(|link| link.overload_time(&limits, now));

        for peer in members.others().map(|member| member.node) {
            let Some(link) = self.links.get(&peer) else { continue };
            let is_direct_to_other_zone =
                link.state.relay().is_none() && self.is_in_other_zone(peer);
            let is_node_suspect = has_unexplained_flaw && is_direct_to_other_zone;
            if link.is_healthy(&limits, now) && !is_node_suspect {
                continue;
            }

            let mut paths = self.relays_to(peer, link, now);
            if is_direct_to_other_zone {
                paths.extend(between_other_zones);
            }
            let context = LinkContext {
                peer,
                limits: &limits,
                now,
                paths,
                usual_round_trip: self.usual_round_trip(peer, now),
                relay_time: link.state.relay().and_then(|relay| self.time_to_relay(relay, now)),
                is_node_suspect,
                suspect_overload: if is_node_suspect { overload } else { None },
                store_time: self.store_rate.time(limits.pulse),
                is_another_stuck: self
                    .other_links(peer)
                    .any(|other| other.contact.was_stuck(limits.late, now)),
                are_most_starved: self.are_most_zones_starved(),
            };
            let link = self.links.entry(peer).or_default();
            let relay_before = link.state.relay();
            link.tick(&context, actions);

            // A relay that has just been better is no longer as narrow as it may once have been.
            if let Some(relay) = link.state.relay()
                && link.state.relay() != relay_before
            {
                self.links.entry(relay).or_default().time = Duration::ZERO;
            }
        }
    }

    fn other_links(&self, except: NodeId) -> impl Iterator<Item = &Link> {
        self.peers().filter(move |(peer, _)| peer.node != except).map(|(_, link)| link)
    }

    /// The longest round trip among the prompt links to other peers.
    fn usual_round_trip(&self, except: NodeId, now: Instant) -> Duration {
        let prompt =
            self.other_links(except).filter(|link| link.contact.is_prompt(&self.limits, now));
        prompt.map(|link| link.contact.round_trip).max().unwrap_or_default()
    }

    /// The measured time of the link to a relay. `None` if that node is down or slow.
    fn time_to_relay(&self, relay: NodeId, now: Instant) -> Option<Duration> {
        let link = self.links.get(&relay)?;
        let is_usable =
            link.contact.has_responded(self.limits.down, now) && !link.contact.is_peer_slow;
        is_usable.then_some(link.time)
    }

    /// The nodes that could relay to `target`, in the order of preference.
    fn relays_to(&self, target: NodeId, link: &Link, now: Instant) -> Vec<Path> {
        if planted!(NoRelay) {
            return Vec::new();
        }

        let is_target_silent = !link.contact.has_responded(self.limits.late, now);
        let mut relays = Vec::new();
        for (relay, to_relay) in self.peers() {
            let responds = to_relay.contact.has_responded(self.limits.late, now);
            let reaches_target = to_relay.contact.reaches.contains(&target.0);
            let would_loop = to_relay.state.relay() == Some(target);
            // A slow relay is no better than a slow link, but better than none.
            let could_be_better = is_target_silent || !to_relay.contact.is_slow();

            if responds && reaches_target && could_be_better && !would_loop {
                relays.push((relay, to_relay));
            }
        }

        // Each pair of nodes begins with another relay, which spreads the load.
        let first = (self.members.me.0 + target.0).checked_rem(relays.len() as u64).unwrap_or(0);
        relays.rotate_left(first as usize);

        // Prefer a node in service, then the present relay, then a link without a flaw.
        relays.sort_by_cached_key(|(relay, to_relay)| {
            let is_new = link.state.relay() != Some(relay.node);
            (to_relay.contact.is_peer_slow, is_new, to_relay.state.flaw().is_some())
        });

        let best = relays.into_iter().take(Thresholds::RELAYS_MAX);
        best.map(|(relay, _)| Path::Relay(relay.node)).collect()
    }

    /// Two eligible nodes of the other two zones that are in prompt contact, as far as they
    /// last said. The first one will be asked to measure, so one that responds is preferred.
    pub(super) fn link_between_other_zones(
        &self,
        now: Instant,
        is_eligible: fn(&Contact) -> bool,
    ) -> Option<Path> {
        let candidates: Vec<(&Member, &Link)> = self
            .peers()
            .filter(|(peer, link)| self.is_in_other_zone(peer.node) && is_eligible(&link.contact))
            .collect();
        let responds = |link: &Link| link.contact.has_responded(self.limits.down, now);

        let mut fallback = None;
        for (first, to_first) in &candidates {
            for (second, to_second) in &candidates {
                let first_says_so = to_first.contact.reaches.contains(&second.node.0);
                // What a peer said before this node lost it is outdated, and contradicts nothing.
                let second_agrees =
                    to_second.contact.reaches.contains(&first.node.0) || !responds(to_second);
                if first.az == second.az || !first_says_so || !second_agrees {
                    continue;
                }

                let path = Path::Between(first.node, second.node);
                if responds(to_first) {
                    return Some(path);
                }
                fallback.get_or_insert(path);
            }
        }
        fallback
    }
}
