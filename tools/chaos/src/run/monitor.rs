//! Observes the circumstances of a run: stalls of this process, the health of each node, and the
//! faults of other people.
//!
//! Invariant: a fault of this run is in [`Monitor::own`] before it is requested. Must not change
//! the cluster.

use std::collections::BTreeMap;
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
/// The pause and the patience of the probes when they are all that times the faults.
const CLOSELY: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// A pause that ends later than this is a stall.
const STALL_MS: u64 = 700;
/// Stands for the ID of a fault that a node cannot list, because it is down or paused.
const HALTED: u64 = u64::MAX;

/// One look at a node.
#[derive(Clone, Copy)]
struct Probe {
    asked_ms: u64,
    health: Health,
}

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
    pub(crate) async fn monitor(&self) -> ! {
        let nodes = join_all(self.cluster.nodes.iter().map(|node| self.monitor_node(node)));
        let endpoint = Box::pin(self.monitor_endpoint());
        let changes = Box::pin(self.monitor_health_changes());
        tokio::join!(self.monitor_stalls(), self.monitor_leaders(), nodes, endpoint, changes).0
    }

    async fn monitor_stalls(&self) -> ! {
        let mut from = self.now_ms();
        loop {
            sleep(PAUSE).await;
            let now = self.now_ms();
            if now - from > STALL_MS {
                self.observed.monitor.borrow_mut().stalls.push(from..now);
                let time = seconds(now - from);
                self.say(&format!("this command was stalled for {time}, which counts as no wait"));
            }
            from = now;
        }
    }

    async fn monitor_leaders(&self) {
        let mut leaders = self.leaders.subscribe();
        leaders.mark_changed();
        while leaders.changed().await.is_ok() {
            let now = leaders.borrow();
            let log = &mut self.observed.monitor.borrow_mut().leaders;
            now.keys().for_each(|shard| _ = log.entry(shard.clone()).or_default());
            for (shard, changes) in log {
                let leader = now.get(shard).cloned().flatten();
                if changes.last().is_none_or(|(_, last)| *last != leader) {
                    changes.push((self.now_ms(), leader));
                }
            }
        }
    }

    async fn monitor_node(&self, node: &Node) {
        // The node's faults by ID, each with its place among the foreign ones.
        let mut known = BTreeMap::<u64, Option<usize>>::new();
        let mut last = None::<Probe>;
        let mut recorded = Health::Serving;
        let mut alone_ms = None;
        // When the last probe began, if the node passed its check but did not list its faults.
        let mut unanswered_ms = None;
        let (pause, patience) = if self.is_load_only() { CLOSELY } else { (PAUSE, PATIENCE) };

        loop {
            let asked_ms = self.now_ms();
            let check = || node.port.health_in_words("/readyz?node", patience);
            let ((mut health, mut words), listed) = tokio::join!(check(), self.look_at(node));
            if health == Health::Gone && self.is_load_only() && !known.contains_key(&HALTED) {
                // A stall that is too short to be noted can still make one connection time out.
                (health, words) = check().await;
            }
            let passes = health == Health::Serving;
            let answered_ms = self.now_ms();
            self.observed.monitor.borrow_mut().note_health(node, passes, asked_ms, answered_ms);

            // After this pause, a stall that explains a timeout has been noted.
            sleep(pause).await;
            let was_stalled =
                self.observed.monitor.borrow().stalls.last().is_some_and(|it| it.end > asked_ms);
            if health != recorded && !was_stalled {
                let has_responded = matches!(health, Health::Serving | Health::Unhealthy);
                let at_ms = if has_responded { answered_ms } else { asked_ms };
                self.record_check(node, at_ms, health, &words);
                recorded = health;
            }
            let is_silent = matches!(health, Health::Gone | Health::Silent) && listed.is_none();

            // A node may fall silent between the two requests. The next probe shows that, but only
            // after this one has run out of patience.
            let first_asked_ms = unanswered_ms.take().filter(|_| is_silent).unwrap_or(asked_ms);
            if passes && listed.is_none() && self.cluster.lists_faults && !was_stalled {
                unanswered_ms = Some(asked_ms);
            }

            let mut faults: BTreeMap<u64, Value> = match listed {
                Some(all) => {
                    let ours = all.faults.into_iter().filter(|it| self.could_be_hit_by(it));
                    ours.filter_map(|it| Some((it["id"].as_u64()?, it))).collect()
                }
                None if was_stalled || !is_silent && !self.is_load_only() => continue,
                None => {
                    let kept = known.keys().filter(|id| health != Health::Gone && **id != HALTED);
                    kept.map(|id| (*id, Value::Null)).collect()
                }
            };

            // A tool that cuts only the links between the nodes shows in nothing but their health
            // checks.
            let was_serving = last.is_none_or(|it| it.health == Health::Serving);
            let is_unexplained = (was_serving || alone_ms.is_some())
                && !was_stalled
                && faults.values().all(|it| troubled_zones(node, it).is_empty());
            let mut is_out =
                self.is_load_only() && !passes && (is_unexplained || known.contains_key(&HALTED));
            if passes {
                alone_ms = None;
            } else if is_out && health == Health::Unhealthy && !known.contains_key(&HALTED) {
                is_out = !self.is_survivor(node, &mut alone_ms).await;
            }
            faults.extend((is_silent || is_out).then_some((HALTED, Value::Null)));

            for (_, place) in known.extract_if(.., |id, _| !faults.contains_key(id)) {
                place.inspect(|place| self.foreign_fault_ends(*place, answered_ms));
            }
            let probe = Probe { asked_ms: first_asked_ms, health };
            for (id, fault) in faults {
                known.entry(id).or_insert_with(|| {
                    let is_own = self.observed.monitor.borrow().is_own(node, id, asked_ms);
                    (!is_own).then(|| self.foreign_fault_begins(node, &fault, probe, last))
                });
            }
            if unanswered_ms.is_none() {
                last = Some(probe);
            }
        }
    }

    /// A fault that is confined to another stream neither counts nor excuses anything.
    fn could_be_hit_by(&self, fault: &Value) -> bool {
        self.stream
            .as_ref()
            .zip(fault["stream"].as_str())
            .is_none_or(|(own, its)| own.as_str() == its)
    }

    fn foreign_fault_begins(
        &self,
        node: &Node,
        fault: &Value,
        probe: Probe,
        last: Option<Probe>,
    ) -> usize {
        let only_fails = fault.is_null() && probe.health == Health::Unhealthy;
        let (kind, words) = match fault["words"].as_str() {
            None if only_fails => (FaultKind::Other, "the node fails its health check"),
            None => (FaultKind::Silent, "the node does not respond"),
            Some(words) if fault["fault"] == "partition" => (FaultKind::Cut, words),
            Some(words) => (FaultKind::Other, words),
        };
        let what = screen::harmless(&format!("{}: {words}", node.name));
        let at_ms = probe.asked_ms;
        self.say(&if self.is_load_only() {
            format!("{what} (observed from {})", seconds(at_ms))
        } else {
            format!("warning: this run did not cause this fault: {what}")
        });
        let foreign = &mut self.observed.monitor.borrow_mut().foreign;
        let id = self.note_id(foreign.len());
        let zones = vec![node.name.clone()];
        let note = Note::FaultBegins { id: id.clone(), kind, zones, what: what.clone() };
        self.observed.note_at(at_ms, note);

        let begun = Foreign {
            id: id.clone(),
            at_ms,
            until_ms: OPEN,
            what,
            node: node.name.clone(),
            precision_ms: last.filter(|_| !only_fails).map(|last| at_ms - last.asked_ms),
            zones: troubled_zones(node, fault),
            silent: fault.is_null().then(|| node.name.clone()),
            ..Foreign::default()
        };
        self.observed.note_at(at_ms, Note::FaultOnset { id, earlier_ms: at_ms - begun.onset_ms() });
        foreign.push(begun);
        foreign.len() - 1
    }

    fn foreign_fault_ends(&self, place: usize, at_ms: u64) {
        let mut monitor = self.observed.monitor.borrow_mut();
        monitor.foreign[place].until_ms = at_ms;
        with(&self.observed.history, |it| it.note(Note::FaultEnds { id: self.note_id(place) }));
        if self.is_load_only() {
            let fault = &monitor.foreign[place];
            let mut words = format!(
                "  {} is back to normal after {}",
                fault.node,
                seconds(at_ms - fault.at_ms)
            );
            let failover = monitor.failover_ms(fault).map(seconds);
            words.extend(
                failover.map(|time| format!("; new leaders of its shards were seen within {time}")),
            );
            self.say(&words);
        }
    }

    /// The report sets foreign faults apart, but those of `--load-only` are its subject.
    fn note_id(&self, place: usize) -> String {
        format!("{}-{place}", if self.is_load_only() { "observed" } else { "foreign" })
    }
}
