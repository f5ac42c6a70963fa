//! Runs a script of version 2, as `tristream chaos` does on a real cluster.
//!
//! Invariant: the nodes inject its faults themselves, with the code that real nodes use. Only the
//! end or the pause of a process is simulated. An event that cannot be run is refused before the
//! run.

pub(super) mod host;
pub(super) mod script_expectations;

use anyhow::ensure;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tristream_client::domain::Shard;
use tristream_client::recording::{FaultKind, Note};
use tristream_faults::Kind;
use tristream_faults::script::{self, Action, Event, Member};

use super::board::Board;
use super::cluster::Cluster;
use super::fault::{self, Fault, Milestone};
use super::names::{AZS, name};
use host::Order;
use script_expectations::Outcome;

/// How long the run waits for a leader, for a node or for the recovery between two steps.
const WAIT_MAX_MS: u64 = 60_000;

/// The number of a node.
struct Node(usize);

impl Member for Node {
    fn name(&self) -> &str {
        name(self.0)
    }

    fn zone(&self) -> &str {
        AZS[self.0 % 3]
    }
}

fn nodes(count: usize) -> Vec<Node> {
    let mut nodes = Vec::from_iter((0..count).map(Node));
    nodes.sort_by_key(|node| node.0 % 3);
    nodes
}

/// The events of version 2 in a run with so many nodes. Fails if one of them cannot be run.
pub(super) fn events(script: &[fault::Event], node_count: usize) -> anyhow::Result<Vec<Event>> {
    let mut events = Vec::new();
    for written in script {
        let Fault::Scenario { event } = &written.fault else { continue };
        let event = Event::parse(event.clone())?;
        event.check(&nodes(node_count))?;
        events.push(event);
    }

    let is_mixed = !events.is_empty() && events.len() < script.len();
    ensure!(!is_mixed, "a script cannot mix the events of both versions");
    Ok(events)
}

/// Runs all events, and adds what each did to `outcomes`. `tick` advances the simulation.
pub(super) fn run(
    events: Vec<Event>,
    cluster: &mut Cluster,
    board: &Board,
    tick: impl Fn(&mut Cluster) -> Result<(), String>,
    outcomes: &mut Vec<Outcome>,
) -> Result<(), String> {
    for mut waiting in script::steps(events) {
        recover(cluster, &tick)?;
        let start = cluster.now();
        let mut running = Vec::new();

        while !waiting.is_empty() || !running.is_empty() {
            for event in std::mem::take(&mut waiting) {
                let due = start + event.at.saturating_sub(event.notice()).as_millis() as u64;
                if cluster.now() > due + WAIT_MAX_MS {
                    return Err(format!("the simulation stopped: no node could take {event:?}"));
                }
                let begun = if cluster.now() >= due {
                    Running::begin(&event, cluster, board)
                } else {
                    None
                };
                match begun {
                    Some(begun) => running.push(begun),
                    None => waiting.push(event),
                }
            }

            tick(cluster)?;
            for mut event in std::mem::take(&mut running) {
                if event.is_over(cluster, board)? {
                    outcomes.push(event.end(cluster, board));
                } else {
                    running.push(event);
                }
            }
        }
    }
    Ok(())
}

/// Waits until every node is a member, and every replica has what its group has committed by now.
fn recover(
    cluster: &mut Cluster,
    tick: &impl Fn(&mut Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let end = cluster.now() + WAIT_MAX_MS;
    let before = cluster.census();

    while cluster.now() < end {
        let has_caught_up = cluster.census().iter().all(|now| {
            let earlier = before.iter().filter(|then| then.group == now.group);
            let committed =
                earlier.flat_map(|then| &then.replicas).filter_map(|it| it.committed).max();
            now.replicas.iter().filter(|replica| replica.last >= committed).count() >= AZS.len()
        });
        if has_caught_up && cluster.awaits(Milestone::Whole).is_none() {
            return Ok(());
        }
        tick(cluster)?;
    }
    Err("the simulation stopped: the cluster did not recover between two steps".to_owned())
}

/// An event that has been requested.
struct Running {
    outcome: Outcome,
    /// Its nodes, and the shards that they led.
    nodes: Vec<usize>,
    led: Vec<Shard>,
    /// Each node that still has the fault will say whether it hit.
    replies: Vec<oneshot::Receiver<Result<bool, String>>>,
    hits: usize,
    deadline_ms: u64,
}

impl Running {
    /// `None` while it lacks a leader, or one of its nodes is down.
    fn begin(event: &Event, cluster: &mut Cluster, board: &Board) -> Option<Running> {
        let all = nodes(cluster.places.len());
        let leaders = cluster.leaders(board);
        let count =
            |node: &Node| leaders.iter().filter(|(_, leader)| *leader == Some(node.0)).count();
        let leader = all.iter().max_by_key(|node| count(node))?;
        if event.needs_leader() && count(leader) == 0 {
            return None;
        }

        let parts = event.parts(&all, leader.name()).ok()?;
        let nodes = Vec::from_iter(parts.iter().map(|part| part.node.0));
        if !nodes.iter().all(|node| cluster.takes_faults(*node)) {
            return None;
        }
        let is_hit =
            |(_, leader): &(Shard, Option<usize>)| leader.is_some_and(|it| nodes.contains(&it));
        let led = Vec::from_iter(leaders.into_iter().filter(is_hit).map(|(shard, _)| shard));

        let mut replies = Vec::new();
        let mut hits = 0;
        for part in &parts {
            let Some(fault) = event.order(part, Some(&board.stream)) else {
                let shard = led.first().map(|shard| shard.id.index());
                let merge = Fault::Merge { shard: None, adjacent: None };
                let is_merge = event.action == Action::Merge;
                cluster.inflict(&if is_merge { merge } else { Fault::Split { shard } }, board);
                continue;
            };

            // The simulator cannot stop the timers of one node, but nobody hears from it.
            if fault.fault == Kind::Pause {
                let lasts = part.lasts.as_millis() as u64;
                let isolate = Fault::Isolate { node: part.node.0, clients: true, lasts };
                cluster.inflict(&isolate, board);
                hits += 1;
                continue;
            }

            let (reply, replied) = oneshot::channel();
            cluster.request(part.node.0, Order { fault, lasts: part.lasts, reply });
            replies.push(replied);
        }

        let what = event.describe(&parts, Some(&board.stream));
        tracing::info!(what, "fault");
        let outcome = Outcome::new(event.clone(), what, cluster.now(), board);
        let longest = parts.iter().map(|part| part.lasts).max()?;
        let deadline_ms = cluster.now() + longest.as_millis() as u64 + WAIT_MAX_MS;
        let running = Running { outcome, nodes, led, replies, hits, deadline_ms };

        if let Some(id) = running.note_id() {
            let zones = running.nodes.iter().map(|node| name(*node).to_owned()).collect();
            let what = running.outcome.what.clone();
            board.aside(Note::FaultBegins { id, kind: event.effect(), zones, what });
        }
        Some(running)
    }

    /// Its ID in the recording. The observer itself notes reshards, and nodes that go down.
    fn note_id(&self) -> Option<String> {
        let Outcome { event, what, at_ms, .. } = &self.outcome;
        let is_observed = event.kind().is_none() || event.effect() == FaultKind::Down;
        (!is_observed).then(|| format!("{at_ms} {what}"))
    }

    /// Takes note of new leaders and of the nodes' replies.
    fn is_over(&mut self, cluster: &Cluster, board: &Board) -> Result<bool, String> {
        if self.outcome.failover_ms.is_none() && self.has_new_leaders(cluster, board) {
            self.outcome.failover_ms = Some(cluster.now().saturating_sub(self.outcome.at_ms));
        }

        let what = &self.outcome.what;
        for mut reply in std::mem::take(&mut self.replies) {
            match reply.try_recv() {
                Ok(Ok(hit)) => self.hits += usize::from(hit),
                Ok(Err(why)) => return Err(format!("the simulation stopped: {what}: {why}")),
                // The fault has ended with its process.
                Err(TryRecvError::Closed) => self.hits += 1,
                Err(TryRecvError::Empty) => self.replies.push(reply),
            }
        }
        if cluster.now() > self.deadline_ms {
            return Err(format!("the simulation stopped: {what} did not end"));
        }

        if self.outcome.event.kind().is_none() {
            return Ok(board.reshards().queue.is_empty());
        }
        if self.outcome.event.kind() == Some(Kind::Pause) {
            return Ok(cluster.now() + WAIT_MAX_MS >= self.deadline_ms);
        }
        let are_back = self.nodes.iter().all(|node| cluster.takes_faults(*node));
        Ok(self.replies.is_empty() && (are_back || !self.outcome.event.stops_nodes()))
    }

    fn has_new_leaders(&self, cluster: &Cluster, board: &Board) -> bool {
        let mut leaders = cluster.leaders(board);
        leaders.retain(|(shard, _)| self.led.iter().any(|led| led.id == shard.id));
        let is_new =
            |leader: &Option<usize>| leader.is_some_and(|node| !self.nodes.contains(&node));
        !leaders.is_empty() && leaders.iter().all(|(_, leader)| is_new(leader))
    }

    fn end(mut self, cluster: &mut Cluster, board: &Board) -> Outcome {
        if let Some(id) = self.note_id() {
            board.aside(Note::FaultEnds { id });
        }

        if let Some(kind) = self.outcome.event.kind() {
            let needed = if self.outcome.event.needs_one_hit() { 1 } else { self.nodes.len() };
            self.outcome.hit = self.hits >= needed;
            cluster.count(&format!("fault_{}", kind.name()), self.outcome.hit.into());
        }
        self.outcome.until_ms = cluster.now();
        self.outcome
    }
}
