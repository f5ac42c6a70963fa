//! The machine: turns observations into the state of each peer and of this node, and gives each
//! change its reason.
//!
//! Pure. Invariants: this node gives way only to two zones with a better link between them, so a
//! cluster that is slow everywhere keeps its leaders. Down and isolated end at the first contact.
//! Must not know how an action is carried out.

mod words;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_base::members::{Member, Members};
use tristream_base::planted;
use tristream_proto::domain::NodeId;

use super::contact::{Contact, is_within, smoothed};
use super::link::{Flaw, Link, Scene};
use super::{Action, Observation, Outage, Path, Thresholds};

/// How a peer is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Direct,
    Relayed(NodeId),
    Down,
}

#[derive(Debug)]
pub(crate) struct Machine {
    limits: Thresholds,
    members: Arc<Members>,
    links: BTreeMap<NodeId, Link>,
    /// A peer has no state until its first response.
    pub(super) states: BTreeMap<NodeId, State>,
    pub(crate) outage: Option<Outage>,
    /// Whether this node should lead nothing. It does not end when another outage takes precedence.
    pub(crate) gives_way: bool,
    has_served: bool,
    ticked: Instant,
    /// When the last pause of this process ended.
    resumed: Option<Instant>,
    /// The moving average of how late the ticks are.
    lateness: Duration,
    /// The first and the last tick at which this process was starved.
    starved: Option<(Instant, Instant)>,
    /// When the other two zones were last known to be in prompt contact.
    had_pair: Option<Instant>,
    disk_wait: Duration,
    lags_since: Option<Instant>,
}

impl Machine {
    pub(super) fn new(limits: Thresholds, members: Arc<Members>, now: Instant) -> Machine {
        Machine {
            limits,
            members,
            links: BTreeMap::new(),
            states: BTreeMap::new(),
            outage: Some(Outage::Isolated),
            gives_way: false,
            has_served: false,
            ticked: now,
            resumed: None,
            lateness: Duration::ZERO,
            starved: None,
            had_pair: None,
            disk_wait: Duration::ZERO,
            lags_since: None,
        }
    }

    pub(super) fn step(&mut self, observation: Observation, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        match observation {
            Observation::Tick { members, disk_wait } => {
                self.members = members;
                self.disk_wait = disk_wait;
                self.note_tick(now);
                self.review_links(now, &mut actions);
                self.update_states(now, &mut actions);
            }
            Observation::MetadataLags(lags) => {
                self.lags_since = lags.then(|| self.lags_since.unwrap_or(now));
            }
            Observation::Peer(peer, sign) => {
                self.links.entry(peer).or_default().contact.note(sign, &self.limits, now);
                if self.outage == Some(Outage::Isolated) {
                    self.update_states(now, &mut actions);
                }
            }
            Observation::Probe(peer, finding) => {
                if let Some(Link { measurement: Some(it), .. }) = self.links.get_mut(&peer) {
                    it.note(finding, now);
                }
            }
        }
        actions
    }

    pub(crate) fn contact(&self, peer: NodeId) -> Option<&Contact> {
        self.links.get(&peer).map(|link| &link.contact)
    }

    /// Whether a peer's silence indicates a failure. It does not just after this process was
    /// paused, because pulses may be waiting in its sockets.
    pub(crate) fn can_detect_failures(&self, now: Instant) -> bool {
        now - self.ticked <= self.limits.paused && !is_within(self.resumed, self.limits.late, now)
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.starved.is_some()
    }

    /// The peers to which this node can relay.
    pub(crate) fn reaches(&self, now: Instant) -> Vec<u64> {
        let is_direct =
            |link: &Link| link.relay.is_none() && link.contact.is_prompt(&self.limits, now);
        self.peers().filter(|(_, link)| is_direct(link)).map(|(peer, _)| peer.node.0).collect()
    }

    fn peers(&self) -> impl Iterator<Item = (&Member, &Link)> {
        self.members.others().filter_map(|peer| Some((peer, self.links.get(&peer.node)?)))
    }

    fn is_elsewhere(&self, node: NodeId) -> bool {
        !self.members.share_zone(node, self.members.me)
    }

    fn note_tick(&mut self, now: Instant) {
        let limits = &self.limits;
        let gap = now - std::mem::replace(&mut self.ticked, now);
        self.resumed = (gap > limits.paused).then_some(now).or(self.resumed);
        // One pause, however long, is no starvation.
        self.lateness =
            smoothed(self.lateness, gap.min(limits.paused).saturating_sub(limits.pulse));
        self.starved = if self.lateness > limits.starved {
            Some((self.starved.map_or(now, |(first, _)| first), now))
        } else {
            self.starved.filter(|(_, last)| now - *last < limits.lost)
        };
    }

    fn are_most_starved(&self) -> bool {
        self.members.has_most_zones(|it| {
            if it.node == self.members.me {
                self.is_starved()
            } else {
                self.contact(it.node).is_some_and(|contact| contact.is_starved)
            }
        })
    }

    fn review_links(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let limits = self.limits;
        let members = self.members.clone();
        let listens = self.can_detect_failures(now);
        for (&peer, link) in &mut self.links {
            if !listens || members.is_gone(peer) {
                link.abandon(peer, actions);
            } else if (limits.pulse..limits.late).contains(&link.contact.wait) {
                actions.push(Action::Ping(peer));
            }
        }
        if self.peers().all(|(_, link)| link.is_calm(&limits, now)) {
            return;
        }
        let pair = self.pair(now);
        let is_starved = self.are_most_starved();
        self.had_pair = pair.map(|_| now).or(self.had_pair);
        let has_pair = is_within(self.had_pair, limits.lasting, now);
        // A starved process cannot measure, and need not: it knows that it is the cause.
        let is_cause =
            !is_starved && self.starved.is_some_and(|(first, last)| last - first >= limits.lasting);
        for link in self.links.values_mut().filter(|link| link.relay.is_none()) {
            if !has_pair || is_starved && link.flaw == Some(Flaw::Slow) {
                link.flaw = None;
            } else if is_cause
                && (link.contact.slow.is_some() || !link.contact.has_responded(limits.down, now))
            {
                link.set_flaw(Flaw::Slow, limits.down, now);
            }
        }
        let is_node_suspect =
            self.exits().any(|link| link.flaw.is_some() && !link.contact.gives_way);
        for peer in members.others().map(|it| it.node).filter(|_| listens) {
            let Some(link) = self.links.get(&peer) else { continue };
            let is_exit = link.relay.is_none() && self.is_elsewhere(peer);
            let is_node_suspect = is_node_suspect && is_exit;
            if link.is_calm(&limits, now) && !is_node_suspect {
                continue;
            }
            let prompt = self
                .peers()
                .filter(|(it, link)| it.node != peer && link.contact.is_prompt(&limits, now));
            let relay = link.relay.and_then(|relay| self.links.get(&relay));
            let relay = relay
                .filter(|it| it.contact.has_responded(limits.down, now) && !it.contact.gives_way);
            let scene = Scene {
                peer,
                limits: &limits,
                now,
                paths: self.relays(peer, link, now).chain(pair.filter(|_| is_exit)).collect(),
                usual_round_trip: prompt
                    .map(|(_, it)| it.contact.round_trip)
                    .max()
                    .unwrap_or_default(),
                relay_time: relay.map(|it| it.time),
                is_node_suspect,
                is_another_stuck: self
                    .peers()
                    .any(|(it, link)| it.node != peer && link.contact.was_stuck(limits.late, now)),
                is_starved,
            };
            self.links.entry(peer).or_default().tick(&scene, actions);
            // A relay that has just been better is no longer as narrow as it may once have been.
            if let Some(Action::Route { via: Some(relay), .. }) = actions.last() {
                self.links.entry(*relay).or_default().time = Duration::ZERO;
            }
        }
    }

    /// The nodes that could relay to `peer`. Those with a good direct link come first, in an order
    /// that spreads the load.
    fn relays(&self, peer: NodeId, link: &Link, now: Instant) -> impl Iterator<Item = Path> {
        let is_silent = !link.contact.has_responded(self.limits.late, now);
        let mut relays = Vec::from_iter(self.peers().filter(|(_, Link { contact, relay, .. })| {
            // A slow relay is no better than a slow link.
            let is_better = is_silent || contact.slow.is_none();
            is_better
                && contact.has_responded(self.limits.late, now)
                && contact.reaches.contains(&peer.0)
                && *relay != Some(peer)
        }));
        let first = (self.members.me.0 + peer.0).checked_rem(relays.len() as u64).unwrap_or(0);
        relays.rotate_left(first as usize);
        relays.sort_by_cached_key(|(it, to)| {
            (to.contact.gives_way, link.relay != Some(it.node), to.flaw.is_some())
        });
        let relays = relays.into_iter().filter(|_| !planted!(NoRelay));
        relays.take(Thresholds::RELAYS_MAX).map(|(it, _)| Path::Relay(it.node))
    }

    /// Two nodes of the other zones that are in service and in prompt contact, as far as they last
    /// said.
    fn pair(&self, now: Instant) -> Option<Path> {
        let useful =
            self.peers().filter(|(it, link)| self.is_elsewhere(it.node) && !link.contact.gives_way);
        let useful = Vec::from_iter(useful.map(|(it, link)| (it, &link.contact)));
        let is_down = |it: &Contact| !it.has_responded(self.limits.down, now);
        let pairs = useful.iter().flat_map(|one| useful.iter().map(move |other| (one, other)));
        let pairs = pairs.filter(|((one, says), (other, replies))| {
            one.az != other.az
                && says.reaches.contains(&other.node.0)
                && (replies.reaches.contains(&one.node.0) || is_down(replies))
        });
        let (one, other) = pairs.min_by_key(|(one, _)| is_down(one.1))?;
        Some(Path::Between(one.0.node, other.0.node))
    }

    /// The links on which this node reaches the other zones directly.
    fn exits(&self) -> impl Iterator<Item = &Link> {
        let is_exit =
            |node| self.states.get(&node) == Some(&State::Direct) && self.is_elsewhere(node);
        self.peers().filter(move |(peer, _)| is_exit(peer.node)).map(|(_, link)| link)
    }

    fn update_states(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let limits = self.limits;
        let members = self.members.clone();
        // Without CPU time, everything is late. That begins no outage, but it ends none either.
        let is_lenient = !self.can_detect_failures(now) || self.are_most_starved();
        self.states.retain(|peer, _| !members.is_gone(*peer));
        for peer in members.others() {
            let Some(link @ Link { contact, .. }) = self.links.get(&peer.node) else { continue };
            let before = self.states.get(&peer.node).copied();
            let is_excused = is_lenient
                && before != Some(State::Down)
                && contact.responded.is_some()
                && is_within(contact.called.max(contact.responded), limits.lost, now);
            let state = match contact.has_responded(limits.down, now) || is_excused {
                true => link.relay.map_or(State::Direct, State::Relayed),
                false if before.is_none() => continue,
                false => State::Down,
            };
            if state != before.unwrap_or(State::Direct) {
                let text = self.peer_reason(peer, link, before, state);
                actions
                    .push(Action::Report { text, is_warning: matches!(state, State::Relayed(_)) });
            }
            self.states.insert(peer.node, state);
        }
        let is_helped = |(peer, state): (&NodeId, &State)| matches!(state, State::Relayed(relay) if self.is_elsewhere(*peer) && !self.is_elsewhere(*relay));
        self.gives_way = self.exits().all(|link| link.flaw.is_some())
            && (self.gives_way || self.exits().next().is_some() && self.had_pair == Some(now))
            && !self.states.iter().any(is_helped);

        let limit = |outage, usual| {
            if is_lenient && self.outage != Some(outage) { limits.lost } else { usual }
        };
        // A node needs both directions: it forwards puts, and the leaders send it records.
        let is_in_touch = |node| {
            let called = self.contact(node).and_then(|it| it.called);
            self.states.get(&node).is_some_and(|it| *it != State::Down)
                && is_within(called, limit(Outage::Isolated, limits.lease), now)
        };
        let outage = if !members.has_most_zones(|it| it.node == members.me || is_in_touch(it.node))
        {
            Some(Outage::Isolated)
        } else if self.disk_wait >= limit(Outage::Stalled, limits.stalled) {
            Some(Outage::Stalled)
        } else if self.gives_way {
            Some(Outage::Slow)
        } else {
            let lasts = |since: &Instant| now - *since >= limit(Outage::Behind, limits.lasting);
            self.lags_since
                .filter(lasts)
                .map(|_| Outage::Behind)
                .filter(|_| !planted!(BacklogBlocks))
        };
        let before = std::mem::replace(&mut self.outage, outage);
        if before != outage && (self.has_served || outage.is_some()) {
            let text = self.node_reason(before);
            let is_warning = outage == Some(Outage::Slow);
            actions.push(Action::Report { text, is_warning });
        }
        self.has_served |= before != outage;
    }
}
