//! Observes the circumstances of a run: stalls of this process, the health of each node, and the faults of other people.
//!
//! Invariant: a fault of this run is in [`Monitor::own`] before it is requested. Must not change the cluster.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use serde_json::Value;
use tokio::time::sleep;
use tristream_checker::history::with;
use tristream_cli::screen;
use tristream_client::recording::{FaultKind, Note};

use crate::cluster::Node;
use crate::port::Health;
use crate::run::Run;
use crate::run::deaths::PATIENCE;
use crate::run::observations::{Foreign, Monitor, troubled_zones};
use crate::span::{OPEN, seconds};

const PAUSE: Duration = Duration::from_millis(200);
/// A pause that ends later than this is a stall.
const STALL_MS: u64 = 700;
/// Stands for the ID of a fault that a node cannot list, because it is down or paused.
const HALTED: u64 = u64::MAX;

impl Monitor {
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
