//! Runs the machine: gives it the time and the counters, and carries out its actions.
//!
//! Invariant: nothing is decided here, and a probe that was ended reports nothing more. Must not
//! know why an action is taken.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join, poll_fn, try_join};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};
use tristream_base::members::{Members, NODES_MAX};
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::Log;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::machine::State;
use super::{Action, Finding, Machine, Observation, Path, Sign, Thresholds};
use crate::Groups;
use crate::network::Transport;

/// How many changes of state are shown, and for how long.
const CHANGES_MAX: usize = 8;
const CHANGE_LIFE: Duration = Duration::from_secs(600);
/// How many are kept for the log: enough for the loss of every peer at once.
const KEPT_MAX: usize = 2 * NODES_MAX;
/// The size of the small probe that older releases ask for.
const SMALL_PROBE_BYTES: u64 = 12 << 10;

/// The machine, as its observers and readers share it.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) limits: Thresholds,
    machine: Mutex<Machine>,
    changes: Mutex<VecDeque<Change>>,
}

#[derive(Debug)]
struct Change {
    at: Instant,
    text: String,
    is_warning: bool,
    is_logged: bool,
}

impl Monitor {
    pub(crate) fn new(limits: Thresholds, members: Arc<Members>) -> Monitor {
        let machine = Mutex::new(Machine::new(limits, members, Instant::now()));
        Monitor { limits, machine, changes: Mutex::default() }
    }

    pub(crate) fn machine(&self) -> MutexGuard<'_, Machine> {
        self.machine.lock()
    }

    /// Steps the machine, and keeps its reports. Only a tick has other actions, which are returned.
    pub(crate) fn observe(&self, observation: Observation) -> Vec<Action> {
        let mut machine = self.machine.lock();
        let at = Instant::now();
        let mut actions = machine.step(observation, at);
        actions.retain_mut(|action| {
            let Action::Report { text, is_warning } = action else { return true };
            let mut changes = self.changes.lock();
            changes.truncate(KEPT_MAX - 1);
            changes.push_front(Change {
                at,
                text: std::mem::take(text),
                is_warning: *is_warning,
                is_logged: false,
            });
            false
        });
        actions
    }

    /// The recent changes of state, newest first.
    pub(crate) fn changes(&self, node: &str) -> Vec<wire::HealthChange> {
        let changes = self.changes.lock();
        let recent = changes.iter().take(CHANGES_MAX).filter(|it| it.at.elapsed() < CHANGE_LIFE);
        recent
            .map(|it| wire::HealthChange {
                age_ms: it.at.elapsed().as_millis() as u64,
                text: it.text.clone(),
                node: node.to_owned(),
            })
            .collect()
    }

    fn log_changes(&self) {
        let mut new = Vec::new();
        for change in self.changes.lock().iter_mut().take_while(|it| !it.is_logged) {
            change.is_logged = true;
            new.push((change.text.clone(), change.is_warning));
        }
        for (text, is_warning) in new.into_iter().rev() {
            if is_warning {
                tracing::warn!("this node {text}")
            } else {
                tracing::info!("this node {text}")
            }
        }
    }
}

/// The one loop that drives the machine.
pub(crate) struct Driver {
    pub(crate) peers: Peers,
    pub(crate) transport: Arc<Transport>,
    pub(crate) log: Log,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tasks: Tasks,
    /// Tests turn this off to imitate an older release.
    pub(crate) sends_probes: bool,
}

impl Driver {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let monitor = self.monitor();
        let mut probes = Vec::new();
        let mut warned = 0;
        loop {
            let members = self.transport.roster.now();
            let disk_wait = self.log.stalled_for();
            for peer in members.others().map(|it| it.node) {
                let received = self.peers.received_bytes(peer);
                let wait = self.peers.take_longest_wait(peer);
                monitor.observe(Observation::Peer(peer, Sign::Traffic { received, wait }));
            }
            for action in monitor.observe(Observation::Tick { members, disk_wait }) {
                self.act(action, &mut probes);
            }
            warned = self.warn(warned);
            // A log file on a stalled disk would block the node, which then could not report that
            // disk.
            if disk_wait < monitor.limits.stalled {
                monitor.log_changes();
            }
            let probing = poll_fn(|cx| {
                probes.retain_mut(|(_, probe)| probe.poll_unpin(cx).is_pending());
                Poll::Pending
            });
            tokio::select! {
                biased;
                () = probing => {}
                () = self.tasks.tick(monitor.limits.pulse) => {}
            }
        }
    }

    fn monitor(&self) -> &Monitor {
        &self.transport.liveness.monitor
    }

    fn act<'a>(&'a self, action: Action, probes: &mut Vec<(NodeId, BoxFuture<'a, ()>)>) {
        match action {
            _ if !self.sends_probes => {}
            Action::Load { peer, enough } => {
                let both = join(self.load(peer, true, enough), self.load(peer, false, enough));
                probes.push((peer, both.map(drop).boxed()));
            }
            Action::Time { peer, path, within } => {
                let report = move |time| self.found(peer, Finding::Timed(path, time));
                probes.push((peer, self.time(peer, path, within).map(report).boxed()));
            }
            Action::EndProbes(peer) => probes.retain(|(it, _)| *it != peer),
            Action::Ping(peer) => {
                let (Some(channel), time) =
                    (self.peers.requests(peer), self.monitor().limits.stalled)
                else {
                    return;
                };
                self.tasks.spawn(Kind::Helper, async move {
                    let _ = timeout(
                        time,
                        PeerClient::new(channel).probe(wire::ProbeRequest::default()),
                    )
                    .await;
                });
            }
            Action::Route { peer, via } => self.peers.set_route(peer, via),
            Action::Report { .. } => {}
        }
    }

    /// Replaces so many `earlier` warnings, and updates the metric. Returns the number of warnings.
    fn warn(&self, earlier: usize) -> usize {
        let machine = self.monitor().machine();
        self.metrics.set_relayed_peers(
            machine.states.values().filter(|it| matches!(it, State::Relayed(_))).count(),
        );
        let texts = machine.warnings();
        let warnings = self.metrics.warnings();
        let count = texts.len();
        let subject = |place| format!("the links {place}");
        (count..earlier).for_each(|place| warnings.clear(&subject(place)));
        texts.into_iter().enumerate().for_each(|(place, text)| warnings.set(&subject(place), text));
        count
    }

    fn found(&self, peer: NodeId, finding: Finding) {
        self.monitor().observe(Observation::Probe(peer, finding));
    }

    /// Keeps one direction of the direct link busy, until a probe is quick `enough`.
    async fn load(&self, peer: NodeId, is_upload: bool, enough: Duration) {
        loop {
            let probe = self.peers.open_probe(peer, None).await;
            self.found(
                peer,
                Finding::Connected(probe.as_ref().map(drop).map_err(io::Error::to_string)),
            );
            while let Ok(probe) = &probe
                && let Ok(time) = probe.carry(is_upload, Thresholds::PROBE_BYTES).await
            {
                self.found(peer, Finding::Carried { is_upload, time });
                if time <= enough {
                    return;
                }
            }
            sleep(self.monitor().limits.pulse).await;
        }
    }

    async fn time(&self, peer: NodeId, path: Path, within: Duration) -> Option<Duration> {
        let limits = &self.monitor().limits;
        match path {
            Path::Relay(relay) => {
                self.peers.test_route(peer, Some(relay)).await.ok()?;
                self.found(peer, Finding::Reached(path));
                time_route(&self.peers, peer, Some(relay), Thresholds::PROBE_BYTES, within).await
            }
            Path::Between(from, to) => {
                let response =
                    timeout(within + limits.lasting, self.transport.test_link(from, to, within))
                        .await
                        .ok()??;
                // An older release says only whether the probe went there and back within a third
                // of `down`.
                let older = (response.is_link_fast == Some(true)).then_some(limits.down / 6);
                response.probe_micros.map(Duration::from_micros).or(older)
            }
        }
    }
}

/// The time in which a route carries so many bytes each way, unless that takes longer than
/// `within`.
async fn time_route(
    peers: &Peers,
    to: NodeId,
    via: Option<NodeId>,
    bytes: u64,
    within: Duration,
) -> Option<Duration> {
    let probe = peers.open_probe(to, via).await.ok()?;
    let both = try_join(probe.carry(false, bytes), probe.carry(true, bytes));
    timeout(within, both).await.ok()?.ok().map(|(down, up)| down.max(up))
}

/// Times the direct link to another node, for a peer that compares its own links with it.
pub(crate) async fn time_for_peer(
    groups: &Groups,
    request: &wire::ReplicateFrame,
) -> wire::AppendAnswer {
    let to = NodeId(request.test_link_to);
    let monitor = &groups.neighbours().monitor;
    let round_trip = monitor.machine().contact(to).map(|it| it.round_trip).unwrap_or_default();
    let down = monitor.limits.down;
    let warm_up = Thresholds::WARM_UP_TRIPS * round_trip;
    // An older release names no time, and expects these.
    let (bytes, within) = match request.test_micros_max {
        0 if request.is_small_test => (SMALL_PROBE_BYTES, down * 2 / 3 + warm_up),
        0 => (Thresholds::PROBE_BYTES, down / 6 + warm_up),
        micros => (Thresholds::PROBE_BYTES, Duration::from_micros(micros).min(monitor.limits.lost)),
    };
    let time = time_route(groups.peers(), to, None, bytes, within).await;
    let probe_micros = time.map(|time| time.as_micros() as u64);
    wire::AppendAnswer { is_link_fast: Some(time.is_some()), probe_micros, ..Default::default() }
}
