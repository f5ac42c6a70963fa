//! Keeps the limits that faults put on the links between nodes: a bandwidth, a largest message, a
//! delay, or a blocked port.
//!
//! Invariant: where faults overlap, the strictest limit applies. The links of clients have none.
//! Must not know how a connection obeys a limit.

use std::collections::BTreeMap;
use std::time::Duration;

use tristream_client::domain::GroupId;

use super::cluster::{Cluster, Undo};
use super::names::name;
use super::socket;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    Kbits(u64),
    BytesMax(usize),
    DelayMs(u64),
    /// Nothing reaches the peer port of this node.
    BlockedPort(usize),
}

/// A limit on every link that has these ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkFault {
    ends: [Option<usize>; 2],
    limit: Limit,
}

/// The ends of a fault that hits all links.
pub(super) const ALL_LINKS: [Option<usize>; 2] = [None; 2];

impl LinkFault {
    pub(super) fn ends(self) -> impl Iterator<Item = usize> {
        self.ends.into_iter().flatten()
    }

    pub(super) fn is_everywhere(self) -> bool {
        self.ends == ALL_LINKS
    }
}

#[derive(Default)]
pub(super) struct Links {
    pub(super) faults: Vec<LinkFault>,
    /// The terms at the start of a fault of all links.
    terms: BTreeMap<GroupId, u64>,
}

impl Links {
    pub(super) fn is_limited_everywhere(&self) -> bool {
        self.faults.iter().any(|fault| fault.is_everywhere())
    }
}

impl Cluster {
    /// Returns whether the given ends run.
    pub(super) fn limit_links(
        &mut self,
        ends: [Option<usize>; 2],
        limit: Limit,
        lasts: u64,
    ) -> bool {
        let fault = LinkFault { ends, limit };
        if fault.is_everywhere() {
            self.links.terms = self.terms();
        } else if ends[0] == ends[1] {
            return false;
        }
        self.links.faults.push(fault);
        self.apply_limits();
        self.after(lasts, Undo::Limit(fault));
        fault.ends().all(|node| self.runs(node))
    }

    pub(super) fn lift_limit(&mut self, fault: LinkFault) {
        if let Some(at) = self.links.faults.iter().position(|it| *it == fault) {
            self.links.faults.remove(at);
        }
        if let Limit::DelayMs(_) = fault.limit {
            (0..self.places.len()).for_each(|node| self.set_latency(node, self.latency_max));
        }
        self.apply_limits();
        if fault.is_everywhere() {
            for (group, term) in self.terms() {
                let Some(before) = self.links.terms.remove(&group) else { continue };
                self.count("leaders_kept_on_slow_links", (term == before).into());
                self.count("leaders_changed_on_slow_links", (term != before).into());
            }
        }
    }

    pub(super) fn apply_limits(&mut self) {
        for from in 0..self.places.len() {
            for to in self.others(from) {
                let hits = |fault: &&LinkFault| fault.ends().all(|end| end == from || end == to);
                let mut kbits = None::<u64>;
                let mut bytes_max = None::<usize>;
                let mut delay = None;
                let mut is_blocked = false;
                for fault in self.links.faults.iter().filter(hits) {
                    match fault.limit {
                        Limit::Kbits(it) => kbits = Some(it.min(kbits.unwrap_or(it))),
                        Limit::BytesMax(it) => bytes_max = Some(it.min(bytes_max.unwrap_or(it))),
                        Limit::DelayMs(it) => delay = delay.max(Some(it)),
                        Limit::BlockedPort(node) => is_blocked |= node == to,
                    }
                }
                let from = self.sim.lookup(name(from));
                let to = self.sim.lookup(name(to));
                socket::limit((from, to), kbits, bytes_max);
                socket::block_peer_port((from, to), is_blocked);
                if let Some(ms) = delay {
                    self.sim.set_link_latency(from, to, Duration::from_millis(ms));
                }
            }
        }
    }

    /// The highest term of each group that has committed something.
    fn terms(&self) -> BTreeMap<GroupId, u64> {
        let mut terms = BTreeMap::new();
        let replicas = self.places.iter().flat_map(|place| place.window().replicas());
        for (group, status) in replicas.filter(|(_, status)| status.committed.is_some()) {
            let term = terms.entry(group).or_default();
            *term = status.term.max(*term);
        }
        terms
    }
}
