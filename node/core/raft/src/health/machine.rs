//! The machine: turns observations into the state of each peer and of this node.
//!
//! Each tick takes three steps: it reviews the links (`relays`), decides which peers are down (this
//! file), and decides whether this node is in service (`out_of_service`). Pure. Invariant: a peer
//! that is down, and a node that is isolated, return at the first contact. Must not know how an
//! action is carried out.

mod out_of_service;
mod own_process;
mod reasons;
mod relays;
mod store_rate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_base::members::{Member, Members};
use tristream_proto::domain::NodeId;

use super::contact::{Contact, is_within};
use super::link::Link;
use super::{Action, Leading, Observation, Outage, Thresholds};
use own_process::OwnProcess;
use store_rate::StoreRate;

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
    /// Why this node is out of service. A node begins as isolated.
    pub(crate) outage: Option<Outage>,
    /// Whether this node's links are so bad that it should lead nothing. This stays set while
    /// another outage takes precedence over [`Outage::Slow`].
    pub(crate) is_slow: bool,
    pub(crate) leading: Leading,
    /// Since when this node has been out of service, for one reason or another.
    out_of_service_since: Option<Instant>,
    /// Whether `outage` has ever changed.
    has_left_first_state: bool,
    process: OwnProcess,
    store_rate: StoreRate,
    /// When the other two zones were last known to be in prompt contact with each other. It is
    /// updated only while a link needs attention.
    other_zones_connected_at: Option<Instant>,
    /// The age of the disk's oldest unfinished write.
    disk_wait: Duration,
    metadata_lags_since: Option<Instant>,
}

impl Machine {
    pub(super) fn new(limits: Thresholds, members: Arc<Members>, now: Instant) -> Machine {
        Machine {
            limits,
            members,
            links: BTreeMap::new(),
            states: BTreeMap::new(),
            outage: Some(Outage::Isolated),
            is_slow: false,
            leading: Leading::Allowed,
            out_of_service_since: Some(now),
            has_left_first_state: false,
            process: OwnProcess::new(now),
            store_rate: StoreRate::default(),
            other_zones_connected_at: None,
            disk_wait: Duration::ZERO,
            metadata_lags_since: None,
        }
    }

    pub(super) fn step(&mut self, observation: Observation, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();

        match observation {
            Observation::Tick { members, disk_wait, stored_bytes } => {
                self.members = members;
                self.disk_wait = disk_wait;
                self.process.note_tick(&self.limits, now);
                self.store_rate.note_tick(stored_bytes);

                self.review_links(now, &mut actions);
                self.update_peer_states(now, &mut actions);
                self.update_service(now, &mut actions);
            }
            Observation::MetadataLags(true) => {
                self.metadata_lags_since.get_or_insert(now);
            }
            Observation::MetadataLags(false) => self.metadata_lags_since = None,
            Observation::Peer(peer, signal) => {
                self.links.entry(peer).or_default().contact.note(signal, &self.limits, now);

                // An isolated node returns at once, without waiting for the next tick.
                if self.outage == Some(Outage::Isolated) {
                    self.update_peer_states(now, &mut actions);
                    self.update_service(now, &mut actions);
                }
            }
            Observation::Probe(peer, result) => {
                if let Some(Link { measurement: Some(measurement), .. }) = self.links.get_mut(&peer)
                {
                    measurement.note(result, now);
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
        !self.process.was_just_paused(&self.limits, now)
    }

    /// The length of this process's last pause, if that has ended within `time`.
    pub(crate) fn pause_within(&self, time: Duration, now: Instant) -> Duration {
        self.process.pause_within(time, &self.limits, now)
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.process.is_starved()
    }

    /// The current peers of which anything was observed.
    fn peers(&self) -> impl Iterator<Item = (&Member, &Link)> {
        self.members.others().filter_map(|peer| Some((peer, self.links.get(&peer.node)?)))
    }

    fn is_in_other_zone(&self, node: NodeId) -> bool {
        !self.members.share_zone(node, self.members.me)
    }

    /// The links on which this node reaches the other zones without a relay. A link to a peer that
    /// is down is not among them.
    fn direct_links(&self) -> impl Iterator<Item = &Link> {
        self.peers()
            .filter(|(peer, _)| self.states.get(&peer.node) == Some(&State::Direct))
            .filter(|(peer, _)| self.is_in_other_zone(peer.node))
            .map(|(_, link)| link)
    }

    fn are_most_zones_starved(&self) -> bool {
        self.members.has_most_zones(|member| {
            if member.node == self.members.me {
                self.is_starved()
            } else {
                self.contact(member.node).is_some_and(|contact| contact.is_starved)
            }
        })
    }

    /// Whether delays say little now, because this process was just paused, or because most zones
    /// lack CPU time. Only a delay of [`Thresholds::lost`] then begins a failure, but no failure
    /// ends for that reason.
    fn is_lenient(&self, now: Instant) -> bool {
        !self.can_detect_failures(now) || self.are_most_zones_starved()
    }

    fn update_peer_states(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let members = self.members.clone();
        let is_lenient = self.is_lenient(now);
        self.states.retain(|peer, _| !members.is_gone(*peer));

        for peer in members.others() {
            let Some(link) = self.links.get(&peer.node) else { continue };
            let before = self.states.get(&peer.node).copied();

            let state = if self.is_up(&link.contact, before, is_lenient, now) {
                link.state.relay().map_or(State::Direct, State::Relayed)
            } else if before.is_some() {
                State::Down
            } else {
                // A peer that has never responded is not reported as lost.
                continue;
            };

            if state != before.unwrap_or(State::Direct) {
                let text = self.peer_reason(peer, link, before, state, now);
                let is_warning = matches!(state, State::Relayed(_));
                actions.push(Action::Report { text, is_warning });
            }
            self.states.insert(peer.node, state);
        }
    }

    /// A peer is up while it responds to pulses.
    fn is_up(
        &self,
        contact: &Contact,
        before: Option<State>,
        is_lenient: bool,
        now: Instant,
    ) -> bool {
        if contact.has_responded(self.limits.down, now) {
            return true;
        }

        // Leniency does not cover a peer that is already down, or whose process has died.
        let may_be_excused =
            is_lenient && before != Some(State::Down) && contact.responded.is_some();
        may_be_excused && is_within(contact.last_heard(), self.limits.lost, now)
    }
}
