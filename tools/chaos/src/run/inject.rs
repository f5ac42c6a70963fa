//! Injects one fault through the fault API, observes whether it hits, and waits for its end.
//!
//! Invariants: every fault expires at its node, even if this process dies. Only faults of this run
//! are healed. A hit is observed: the port closed, the node was silent or was replaced, or it
//! counted something that met the fault.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::{join_all, try_join_all};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tristream_checker::history::{Shared, with};
use tristream_checker::recording::FaultNote;
use tristream_client::domain::StreamName;
use tristream_client::recording::{FaultKind, Note};
use tristream_faults as faults;
use tristream_faults::script::Event;
use tristream_faults::script::GRACE;

use crate::cluster::{Node, RECOVERY_LIMIT, eventually, unstalled};
use crate::load::reading;
use crate::plan::fault::{Action, Part, names};
use crate::port::{Health, Response};
use crate::run::Run;
use crate::run::fault_window::Injected;
use crate::run::judge::PowerLoss;
use crate::run::leaders::{Leaders, led_by};
use crate::run::observations::{Own, Trouble, troubled_zones};
use crate::span::OPEN;

/// A fault that ends by more than this before its time gets a warning.
const EARLY: Duration = Duration::from_secs(1);
/// How long old records are read to provoke a fault, and the pause after that.
const READ_TIME: Duration = Duration::from_millis(500);
const PROBE_PAUSE: Duration = Duration::from_millis(20);
const POLL_PAUSE: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Waits for the time of the fault, and returns when it is over.
    pub(crate) async fn inject(&self, fault: &Event) -> anyhow::Result<()> {
        let Some(parts) = self.stop.run_until_cancelled(self.prepare(fault)).await else {
            return Ok(());
        };
        let parts = parts?;
        let what = fault.describe(&parts, self.affected_stream());
        let led = parts.iter().flat_map(|part| led_by(&self.leaders.borrow(), &part.node.name));
        let led: Vec<String> = led.collect();
        let done = match Action::of(fault) {
            Action::Split | Action::Merge => Box::pin(self.reshard(fault, &led, &what)).await,
            Action::Fault(_) => self.carry_out(fault, &parts, &led, &what).await,
        };
        done.with_context(|| format!("\"{what}\" failed"))
    }

    pub(super) fn affected_stream(&self) -> Option<&StreamName> {
        self.stream.as_ref().or(self.watched.as_ref())
    }

    /// Has a node do what the fault affects, if it may have no other reason to for minutes.
    async fn provoke(&self, fault: &Event, node: &Node) {
        match (fault.kind(), self.affected_stream()) {
            (Some(faults::Kind::ArchiveOutage), _) => {
                let _ = self.cluster.write_point(node).await;
            }
            (Some(faults::Kind::FailedReads), Some(stream)) => {
                let ignored = Shared::default();
                let read = reading::read_all(&node.port, stream.as_str(), "this command", &ignored);
                let _ = timeout(READ_TIME, Box::pin(read)).await;
                sleep(READ_TIME).await;
            }
            _ => {}
        }
    }

    async fn prepare(&self, fault: &Event) -> anyhow::Result<Vec<Part<'_>>> {
        sleep(fault.at.saturating_sub(fault.notice())).await;
        let nodes = &self.cluster.nodes;
        let leader = eventually(async || {
            let count = |name| led_by(&self.leaders.borrow(), name).len();
            let most = nodes.iter().map(|node| (count(&node.name), &node.name)).max();
            let most = most.filter(|(count, _)| *count > 0 || !fault.needs_leader());
            most.context("no shard has a leader")
        });
        let parts = fault.parts(nodes, leader.await?.1)?;
        if Action::of(fault).is_fault() {
            try_join_all(parts.iter().map(|part| part.node.wait_serving())).await?;
        }
        Ok(parts)
    }

    async fn carry_out(
        &self,
        fault: &Event,
        parts: &[Part<'_>],
        led: &[String],
        what: &str,
    ) -> anyhow::Result<()> {
        let kind = Action::of(fault);
        let halts_before = self.count_halts(fault, parts).await;
        let begins = Instant::now() + fault.notice();
        let ids = join_all(parts.iter().map(|part| self.begin(fault, part))).await;

        // If only some nodes have accepted it, it still has to end at those.
        let accepted = parts.iter().zip(&ids);
        let accepted =
            Vec::from_iter(accepted.filter_map(|(it, id)| Some((it, (*id.as_ref().ok()?)?))));
        let refusal = ids.into_iter().try_for_each(|id| id.map(drop));
        if accepted.is_empty() {
            return refusal;
        }

        sleep_until(begins).await;
        let what = what.to_owned();
        let id = self.observed.notes.borrow().len().to_string();
        let zones: Vec<String> = parts.iter().map(|part| part.node.name.clone()).collect();
        let effect = fault.effect();
        let hurt = zones.clone();
        let begins = Note::FaultBegins { id: id.clone(), kind: effect, zones, what: what.clone() };
        let at_ms = self.note(format!("begins: {what}"), begins);
        self.say(&what);

        let is_everywhere = accepted.len() == self.cluster.nodes.len();
        if kind.cuts_power() {
            self.observed.power_losses.borrow_mut().push(PowerLoss { at_ms, is_everywhere });
        }

        let has_hit = Cell::new(false);
        let mut failover_ms = None;
        let failover = async {
            failover_ms = self.failover(led, &hurt, at_ms).await;
            std::future::pending().await
        };
        let hits = tokio::select! {
            hits = join_all(accepted.iter().map(|(part, begun)| self.outlast(fault, part, *begun, &has_hit))) => hits,
            never = failover => never,
        };
        self.note(format!("over: {what}"), Note::FaultEnds { id: id.clone() });

        let mut hit = hits.iter().all(|hit| !matches!(hit, Ok(false)));
        // On a busy machine, a short halt can pass between two probes.
        if !hit && let Some(before) = halts_before {
            let after = self.count_halts(fault, parts).await;
            hit =
                after.is_some_and(|after| after.iter().zip(before).all(|(now, then)| *now > then));
        }

        let interrupted = self.stop.is_cancelled();
        let expect = fault.expect.clone();
        let event = Injected::new(kind, &what, at_ms..self.now_ms());
        let event = Injected { id, hit, failover_ms, interrupted, expect, ..event };
        self.observed.events.borrow_mut().push(event);
        hits.into_iter().try_for_each(|hit| hit.map(drop))?;

        let end = match kind {
            _ if !hit => "was not seen to be affected",
            Action::Fault(faults::Kind::Wipe) => "joined as a new node",
            Action::Fault(faults::Kind::FlipBit) => "detected the corruption",
            Action::Fault(faults::Kind::Pause) => "resumed",
            _ if effect == FaultKind::Down => "restarted",
            _ => "healed",
        };
        self.say(&format!("  {} {end}", names(parts.iter().map(|part| part.node))));
        refusal
    }

    /// How often each node has been halted, if this kind of fault does that.
    async fn count_halts(&self, fault: &Event, parts: &[Part<'_>]) -> Option<Vec<u64>> {
        let counts =
            fault.stops_nodes().then(|| parts.iter().map(|part| self.cluster.halts(part.node)))?;
        join_all(counts).await.into_iter().collect()
    }

    /// Tells the monitor of a part, and requests it. Returns what [`Self::request`] does, with the
    /// part's place there.
    async fn begin(&self, fault: &Event, part: &Part<'_>) -> anyhow::Result<Option<(u64, usize)>> {
        let zones = troubled_zones(part.node, &json!(fault.order(part, None)));
        let node = part.node.name.clone();
        let trouble = Trouble { span: self.now_ms()..OPEN, zones };
        let place = self.observed.monitor.borrow().own.len();
        let is_wipe = Action::of(fault) == Action::Fault(faults::Kind::Wipe);
        self.observed.monitor.borrow_mut().own.push(Own { node, id: None, trouble, is_wipe });
        let id = self.request(fault, part).await;
        let own = &mut self.observed.monitor.borrow_mut().own[place];
        match id {
            Ok(Some(id)) => own.id = (!fault.stops_nodes()).then_some(id),
            _ => own.trouble.span.end = self.now_ms(),
        }
        Ok(id?.map(|id| (id, place)))
    }

    /// Observes a part, and tells the monitor of its end.
    async fn outlast(
        &self,
        fault: &Event,
        part: &Part<'_>,
        (id, place): (u64, usize),
        has_hit: &Cell<bool>,
    ) -> anyhow::Result<bool> {
        let due = Instant::now() + part.lasts;
        let hit = self.observe(fault, part, id, has_hit).await?;
        if Instant::now() + EARLY < due && !self.stop.is_cancelled() {
            self.say(&format!(
                "  warning: a heal or a restart ended the fault at {} early",
                part.node.name
            ));
        } else if Action::of(fault).cuts_power() {
            self.say(&format!("  {} has power again", part.node.name));
        }
        self.observed.monitor.borrow_mut().own[place].trouble.span.end = self.now_ms();
        Ok(hit)
    }

    /// Returns the id of the fault, or for a wipe that of the node; `None` if the run was stopped
    /// first.
    async fn request(&self, fault: &Event, part: &Part<'_>) -> anyhow::Result<Option<u64>> {
        let order = json!(fault.order(part, self.affected_stream()));
        let wiped = match Action::of(fault) {
            Action::Fault(faults::Kind::Wipe) => {
                Some(eventually(async || self.cluster.id(part.node).await).await?)
            }
            _ => None,
        };
        let mut spent = Duration::ZERO;
        while !self.stop.is_cancelled() {
            let begun = Instant::now();
            let is_patient = spent < RECOVERY_LIMIT;
            let response = match self.cluster.inject(part.node, order.to_string()).await {
                // The node may just have been killed by somebody else.
                Err(_) if is_patient => Response::new(503, false, b""),
                response => response?,
            };
            let status = response.status;
            let body = response.body();
            match status {
                200..300 => return wiped.or(body["id"].as_u64()).context("it has no ID").map(Some),
                // The node is starting, or it destroys nothing until the other zones have caught
                // up.
                409 | 503 if is_patient => sleep(5 * POLL_PAUSE).await,
                _ => bail!("{} refused it ({status}): {}", part.node.name, body["error"]),
            }
            spent += unstalled(begun, RECOVERY_LIMIT);
        }
        Ok(None)
    }

    /// Waits for the end of the fault at one node, and returns whether it hit. `has_hit` says
    /// whether it has done so at any of its nodes.
    async fn observe(
        &self,
        fault: &Event,
        part: &Part<'_>,
        id: u64,
        has_hit: &Cell<bool>,
    ) -> anyhow::Result<bool> {
        let node = part.node;
        let end = Instant::now() + part.lasts;
        let mut hit = false;

        let symptom = match fault.effect() {
            FaultKind::Down => Health::Gone,
            FaultKind::Paused => Health::Silent,
            _ => {
                let lasting = async {
                    while !hit && Instant::now() < end + GRACE {
                        sleep(POLL_PAUSE).await;
                        self.provoke(fault, node).await;
                        hit = self.cluster.has_hit(node, id).await;
                        has_hit.set(has_hit.get() || hit);
                        hit |= fault.needs_one_hit() && has_hit.get();
                    }

                    // The fault also ends with the node's process, or when somebody else heals it.
                    let gone = async {
                        while self.cluster.still_has(node, id).await {
                            sleep(POLL_PAUSE).await;
                        }
                    };
                    let _ = timeout_at(end, gone).await;
                };

                self.stop.run_until_cancelled(lasting).await;
                // A node that does not respond has lost the fault with its process, or lets it
                // expire.
                let _ = self.cluster.heal(node, id).await;
                return Ok(hit);
            }
        };

        while !hit && Instant::now() < end + GRACE {
            let patience = (part.lasts / 3).min(Duration::from_secs(2));
            hit = node.port.health("/healthz", patience).await == symptom;
            sleep(PROBE_PAUSE).await;
        }

        // Somebody else may heal the node before its time.
        let returned = async {
            while node.port.health("/healthz", GRACE).await != Health::Serving {
                sleep(POLL_PAUSE).await;
            }
        };
        if self.stop.run_until_cancelled(timeout_at(end, returned)).await.is_none() {
            let name = &node.name;
            let left = end.saturating_duration_since(Instant::now()).as_secs();
            self.say(&format!("  unless {name} accepts the fault token, it returns in {left} s"));
            // A killed node accepts this only once its next process runs.
            while Instant::now() < end && !self.cluster.end_halt(node).await {
                // Its confirmation is a datagram, which may come too late, and a running node sends
                // no other.
                if node.port.health("/healthz", EARLY).await == Health::Serving {
                    break;
                }
                sleep(POLL_PAUSE).await;
            }
        }

        node.wait_serving().await?;
        if Action::of(fault) == Action::Fault(faults::Kind::Wipe) {
            eventually(async || {
                ensure!(self.cluster.id(node).await? > id, "{} was not replaced", node.name);
                Ok(())
            })
            .await?;
        }
        Ok(hit)
    }

    /// Waits until the shards in `led` have closed or have leaders other than `hurt`.
    async fn failover(&self, led: &[String], hurt: &[String], since_ms: u64) -> Option<u64> {
        let is_new = |leader: &Option<String>| leader.as_ref().is_some_and(|it| !hurt.contains(it));
        let is_over = |now: &Leaders| led.iter().filter_map(|shard| now.get(shard)).all(is_new);
        let now = self.leaders.subscribe().wait_for(is_over).await.ok()?.clone();
        let shards = match led.iter().filter(|shard| now.contains_key(*shard)).count() {
            0 => return None,
            1 => "1 shard".to_owned(),
            count => format!("{count} shards"),
        };
        let took_ms = self.now_ms() - since_ms;
        self.say(&format!("  {shards} had a new leader after {:.1} s", took_ms as f64 / 1000.0));
        Some(took_ms)
    }

    /// Returns the time of the note, which every output then gives to its event.
    fn note(&self, what: String, note: Note) -> u64 {
        with(&self.observed.history, |history| {
            let after = history.facts().len();
            let at = history.age();
            self.observed.notes.borrow_mut().push(FaultNote { after, at, what });
            history.note_at(at, note);
            at.as_millis() as u64
        })
    }
}
