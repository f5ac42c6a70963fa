//! When this node leaves service, when it gives up its leaderships, and when it returns.
//!
//! A node is out of service for as long as it is isolated, its disk is stalled, its links are slow,
//! or its metadata is behind. Its health check then fails, so that a load balancer avoids it. Pure.
//! Invariant: a node leaves as slow only in favor of two zones with a better link between them, so
//! a cluster that is slow everywhere keeps its leaders. Must not know who reads the result.

use std::time::Duration;

use tokio::time::Instant;
use tristream_base::planted;
use tristream_proto::domain::NodeId;

use super::{Machine, State};
use crate::health::contact::is_within;
use crate::health::{Action, Leading, Outage};

impl Machine {
    pub(super) fn update_service(&mut self, now: Instant, actions: &mut Vec<Action>) {
        self.is_slow = self.judge_slowness(now);

        let before = self.outage;
        self.outage = self.find_outage(now);
        if self.outage.is_some() {
            self.out_of_service_since.get_or_insert(now);
        } else {
            self.out_of_service_since = None;
        }
        self.leading = self.judge_leading(now);

        if self.outage != before {
            self.report_change(before, actions);
        }
    }

    fn report_change(&mut self, before: Option<Outage>, actions: &mut Vec<Action>) {
        // A node begins as isolated, and the normal end of that is no news.
        let is_normal_start = !self.has_left_first_state && self.outage.is_none();
        if !is_normal_start {
            let text = self.node_reason(before);
            let is_warning = self.outage == Some(Outage::Slow);
            actions.push(Action::Report { text, is_warning });
        }
        self.has_left_first_state = true;
    }

    /// A node that is out of service would hold up the groups that it leads, even if it can still
    /// renew its claims. The wait of a lease spares a node that is only starting, or has lost a few
    /// pulses. A slow node has had its wait, and knows that the other zones are connected.
    fn judge_leading(&self, now: Instant) -> Leading {
        if self.is_slow {
            return Leading::MustHandOver;
        }

        let has_lasted =
            self.out_of_service_since.is_some_and(|since| now - since >= self.limits.lease);
        if !has_lasted || planted!(OutOfServiceLeads) {
            Leading::Allowed
        } else if self.can_other_zones_elect(now) {
            Leading::MustHandOver
        } else {
            Leading::Avoided
        }
    }

    /// Whether nodes of the other two zones are in service and in contact with each other.
    fn can_other_zones_elect(&self, now: Instant) -> bool {
        self.link_between_other_zones(now, |contact| !contact.is_out_of_service).is_some()
    }

    /// For how much longer this node stays out of service although a link is good again.
    pub(crate) fn hold_left(&self, now: Instant) -> Option<Duration> {
        if self.outage != Some(Outage::Slow) {
            return None;
        }
        self.direct_links().filter_map(|link| link.hold_left(now)).min()
    }

    /// The first cause that applies.
    fn find_outage(&self, now: Instant) -> Option<Outage> {
        if self.is_isolated(now) {
            Some(Outage::Isolated)
        } else if self.disk_wait >= self.limit_for(Outage::Stalled, self.limits.stalled, now) {
            Some(Outage::Stalled)
        } else if self.is_slow {
            Some(Outage::Slow)
        } else if self.is_behind(now) && !planted!(BacklogBlocks) {
            Some(Outage::Behind)
        } else {
            None
        }
    }

    /// How long the cause of an outage must last. Leniency delays the beginning of an outage, but
    /// does not end one.
    fn limit_for(&self, outage: Outage, usual: Duration, now: Instant) -> Duration {
        let has_begun = self.outage == Some(outage);
        if self.is_lenient(now) && !has_begun { self.limits.lost } else { usual }
    }

    /// Whether this node and the peers with which it has two-way contact lack a majority of zones.
    fn is_isolated(&self, now: Instant) -> bool {
        let silence_max = self.limit_for(Outage::Isolated, self.limits.lease, now);
        !self.members.has_most_zones(|member| {
            member.node == self.members.me
                || self.has_two_way_contact(member.node, silence_max, now)
        })
    }

    /// A node needs both directions: it forwards puts, and the leaders send it records.
    fn has_two_way_contact(&self, peer: NodeId, silence_max: Duration, now: Instant) -> bool {
        let responds = self.states.get(&peer).is_some_and(|state| *state != State::Down);
        let last_call = self.contact(peer).and_then(|contact| contact.called);
        responds && is_within(last_call, silence_max, now)
    }

    fn is_behind(&self, now: Instant) -> bool {
        let Some(since) = self.metadata_lags_since else { return false };
        now - since >= self.limit_for(Outage::Behind, self.limits.lasting, now)
    }

    /// Whether this node is the cause of its bad links, so that no relay can help. It ends when one
    /// direct link has lost its flaw: after its hold, or at once when the other zones are no longer
    /// connected (`relays`).
    fn judge_slowness(&self, now: Instant) -> bool {
        // This also holds without any direct link, so a slow node that loses its last peer for a
        // moment stays slow.
        let all_direct_links_are_bad = self.direct_links().all(|link| link.state.flaw().is_some());
        let has_direct_link = self.direct_links().next().is_some();

        // Leaving service helps only if the other two zones can serve without this node. The review
        // of the links has just noted whether they can, in the same tick.
        let are_other_zones_connected = self.other_zones_connected_at == Some(now);
        let may_leave = has_direct_link && are_other_zones_connected;

        all_direct_links_are_bad && (self.is_slow || may_leave) && !self.has_relay_in_own_zone()
    }

    /// Whether a node of this zone relays to another zone. That is a good way out, even if no
    /// direct link is.
    fn has_relay_in_own_zone(&self) -> bool {
        self.states.iter().any(|(peer, state)| {
            let State::Relayed(relay) = state else { return false };
            self.is_in_other_zone(*peer) && !self.is_in_other_zone(*relay)
        })
    }
}
