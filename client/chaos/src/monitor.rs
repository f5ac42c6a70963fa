//! Observes the circumstances of a run: stalls of this process, the health of each node, and the faults of other people.
//!
//! Invariant: a fault of this run is in [`Monitor::own`] before it is requested. Must not change the cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use serde::Serialize;
use serde_json::Value;
use tokio::time::sleep;
use tristream_checker::history::with;
use tristream_cli::screen;
use tristream_client::recording::{FaultKind, Note};

use crate::availability::{Conditions, OPEN, Span, Trouble};
use crate::cluster::Node;
use crate::deaths::Death;
use crate::port::Health;
use crate::run::Run;
use crate::summary::seconds;

const PAUSE: Duration = Duration::from_millis(200);
/// A pause that ends later than this is a stall.
const STALL_MS: u64 = 700;
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
/// Stands for the ID of a fault that a node cannot list, because it is down or paused.
const HALTED: u64 = u64::MAX;
/// Messages or disks that are no slower than this excuse nothing.
const HARMLESS_DELAY_MS: u64 = 100;

/// What has been observed so far.
#[derive(Default)]
pub(crate) struct Monitor {
    stalls: Vec<Span>,
    unhealthy: BTreeMap<String, Vec<Span>>,
    pub(crate) own: Vec<Own>,
    pub(crate) foreign: Vec<Foreign>,
    /// By node: its lineage, and when it was last seen.
    pub(crate) lineages: BTreeMap<String, (u32, u64)>,
    pub(crate) deaths: Vec<Death>,
}

/// The part of one of this run's faults at one node.
pub(crate) struct Own {
    pub(crate) node: String,
    /// `None` until the node has responded, and for a fault that halts it.
    pub(crate) id: Option<u64>,
    pub(crate) trouble: Trouble,
    /// Whether the node lacks data until the cluster is whole again.
    pub(crate) is_wipe: bool,
}

/// A fault that this run did not inject.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Foreign {
    pub(crate) at_ms: u64,
    pub(crate) until_ms: u64,
    pub(crate) what: String,
    #[serde(skip)]
    pub(crate) zones: Vec<String>,
    /// The node, if all that is known is that it does not respond.
    #[serde(skip)]
    pub(crate) silent: Option<String>,
}

impl Foreign {
    pub(crate) fn span(&self) -> Span {
        self.at_ms..self.until_ms
    }
}

/// The [`Trouble::zones`] of a request to the fault API, or of a fault that a node lists. Empty if it is no trouble.
pub(crate) fn troubled_zones(node: &Node, fault: &Value) -> Vec<String> {
    let delay_ms: u64 = ["delay_ms", "random_ms"].iter().filter_map(|it| fault[it].as_u64()).sum();
    match fault["fault"].as_str().unwrap_or_default() {
        "throttle" | "lost_response" | "archive_outage" | "flip_bit" => Vec::new(),
        "delay" | "slow_disk" if delay_ms <= HARMLESS_DELAY_MS => Vec::new(),
        _ => {
            let other_end = fault["az"][0].as_str().filter(|_| fault["az"][1].is_null());
            other_end.into_iter().chain([&*node.zone]).map(str::to_owned).collect()
        }
    }
}

impl Monitor {
    /// `whole_at` has the times at which every replica had caught up.
    pub(crate) fn conditions(&self, whole_at: &[u64]) -> Conditions {
        let own = self.own.iter().map(|Own { node, trouble, is_wipe, .. }| {
            let Span { start, end } = trouble.span;
            let whole = whole_at.iter().copied().find(|at| *at >= end).unwrap_or(OPEN);
            let end = if *is_wipe { whole } else { self.end_of_recovery(node, end) };
            Trouble { span: start..end, ..trouble.clone() }
        });
        // A node that dies by itself excuses nothing.
        let unexpected = || self.deaths.iter().filter(|death| !death.allowed);
        let foreign =
            self.foreign.iter().filter(|it| !unexpected().any(|death| death.explains(it)));
        let foreign = foreign.map(|it| Trouble { span: it.span(), zones: it.zones.clone() });
        let troubles = own.chain(foreign).filter(|it| !it.zones.is_empty()).collect();
        Conditions { stalls: self.stalls.clone(), unhealthy: self.unhealthy.clone(), troubles }
    }

    /// When a fault that ended at `end` stops counting. If the next one begins before its node has passed a health check, the
    /// two overlap for a moment. Waits then start anew, but a node that stays unhealthy excuses nothing more.
    fn end_of_recovery(&self, node: &str, end: u64) -> u64 {
        let next = self.own.iter().map(|it| it.trouble.span.start).find(|start| *start >= end);
        let unhealthy =
            self.unhealthy.get(node).and_then(|all| all.iter().find(|it| it.contains(&end)));
        let is_alone = self.own.iter().all(|it| !it.trouble.span.contains(&end));
        next.filter(|next| is_alone && unhealthy.is_some_and(|it| it.contains(next)))
            .map_or(end, |next| next + 1)
    }

    fn is_own(&self, node: &Node, id: u64, since_ms: u64) -> bool {
        let mut active = self.own.iter().rev().filter(|it| it.trouble.span.end >= since_ms);
        active.any(|it| it.node == node.name && it.id.is_none_or(|own| own == id))
    }

    /// Notes a health check that began at `asked_ms`.
    fn note_health(&mut self, node: &Node, passes: bool, asked_ms: u64, now_ms: u64) {
        let spans = self.unhealthy.entry(node.name.clone()).or_default();
        match spans.last_mut().filter(|last| last.end == OPEN) {
            Some(last) if passes => last.end = now_ms,
            None if !passes => spans.push(asked_ms.saturating_sub(PAUSE.as_millis() as u64)..OPEN),
            _ => {}
        }
    }
}

impl Run<'_> {
    /// Observes until it is dropped.
    pub(crate) async fn monitor(&self) -> Infallible {
        let nodes = join_all(self.cluster.nodes.iter().map(|node| self.monitor_node(node)));
        tokio::join!(self.monitor_stalls(), nodes).0
    }

    async fn monitor_stalls(&self) -> Infallible {
        let mut from = self.now_ms();
        loop {
            sleep(PAUSE).await;
            let now = self.now_ms();
            if now - from > STALL_MS {
                self.monitor.borrow_mut().stalls.push(from..now);
                let time = seconds(now - from);
                self.say(&format!("this command was stalled for {time}, which counts as no wait"));
            }
            from = now;
        }
    }

    async fn monitor_node(&self, node: &Node) {
        // The node's faults by ID, each with its place among the foreign ones.
        let mut known = BTreeMap::<u64, Option<usize>>::new();
        loop {
            let asked_ms = self.now_ms();
            let (health, listed) =
                tokio::join!(node.port.health("/readyz?node", PATIENCE), self.look_at(node));
            let passes = health == Health::Serving;
            self.monitor.borrow_mut().note_health(node, passes, asked_ms, self.now_ms());
            // After this pause, a stall that explains a timeout has been noted.
            sleep(PAUSE).await;
            let was_stalled =
                self.monitor.borrow().stalls.last().is_some_and(|it| it.end > asked_ms);
            let faults: BTreeMap<u64, Value> = match (listed, health) {
                (Some(all), _) => {
                    all.faults.into_iter().filter_map(|it| Some((it["id"].as_u64()?, it))).collect()
                }
                (_, Health::Gone | Health::Silent) if !was_stalled => {
                    let kept = known.keys().filter(|_| health == Health::Silent);
                    kept.chain([&HALTED]).map(|id| (*id, Value::Null)).collect()
                }
                _ => continue,
            };
            for (_, place) in known.extract_if(.., |id, _| !faults.contains_key(id)) {
                place.inspect(|place| self.foreign_fault_ends(*place, asked_ms));
            }
            for (id, fault) in faults {
                known.entry(id).or_insert_with(|| {
                    let is_own = self.monitor.borrow().is_own(node, id, asked_ms);
                    (!is_own).then(|| self.foreign_fault_begins(node, &fault, asked_ms))
                });
            }
        }
    }

    fn foreign_fault_begins(&self, node: &Node, fault: &Value, at_ms: u64) -> usize {
        let words = fault["words"].as_str().unwrap_or("the node does not respond");
        let what = screen::harmless(&format!("{}: {words}", node.name));
        self.say(&format!("warning: this run did not cause this fault: {what}"));
        let foreign = &mut self.monitor.borrow_mut().foreign;
        let kind = match fault["fault"].as_str() {
            None => FaultKind::Silent,
            Some("partition") => FaultKind::Cut,
            Some(_) => FaultKind::Other,
        };
        let (id, zones) = (format!("foreign-{}", foreign.len()), vec![node.name.clone()]);
        with(&self.history, |it| {
            it.note(Note::FaultBegins { id, kind, zones, what: what.clone() })
        });
        let (zones, silent) =
            (troubled_zones(node, fault), fault.is_null().then(|| node.name.clone()));
        foreign.push(Foreign { at_ms, until_ms: OPEN, what, zones, silent });
        foreign.len() - 1
    }

    fn foreign_fault_ends(&self, place: usize, at_ms: u64) {
        self.monitor.borrow_mut().foreign[place].until_ms = at_ms;
        with(&self.history, |it| it.note(Note::FaultEnds { id: format!("foreign-{place}") }));
    }
}

#[cfg(test)]
#[allow(clippy::single_range_in_vec_init)]
mod tests {
    use super::*;
    use crate::availability::Experience;

    #[test]
    fn a_wait_starts_anew_if_a_fault_begins_while_another_zone_still_recovers() {
        for (healthy_at, served_at, broken) in
            [(11, 20, 1), (13, 20, 0), (OPEN, 20, 0), (OPEN, 30, 1)]
        {
            let own = [("a", 0..10), ("b", 12..40)].map(|(node, span)| {
                let trouble = Trouble { span, zones: vec![node.into()] };
                Own { node: node.into(), id: None, trouble, is_wipe: false }
            });
            let unhealthy = [("a".to_owned(), vec![0..healthy_at])].into();
            let monitor = Monitor { own: own.into(), unhealthy, ..Monitor::default() };
            let client = Experience { waits: vec![0..served_at], ..Experience::default() };
            let verdict = monitor.conditions(&[]).check(&[client], &[], 15);
            assert_eq!(verdict.broken, broken, "{healthy_at} {served_at}");
        }
    }
}
