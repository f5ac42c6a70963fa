//! Runs the machine: gives it the time and the counters, and carries out its actions.
//!
//! Invariant: nothing is decided here, and a probe that was ended reports nothing more. Must not
//! know why an action is taken.

use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join, poll_fn, try_join};
use tokio::time::{Instant, sleep, timeout};
use tristream_base::metrics::Metrics;
use tristream_base::net::Peers;
use tristream_base::tasks::{Kind, Tasks};
use tristream_log::Log;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;

use super::machine::State;
use super::monitor::Monitor;
use super::{Action, Observation, Path, ProbeResult, Signal, Thresholds};
use crate::groups::Groups;
use crate::replication::network::Transport;

/// The one loop that drives the machine.
pub(crate) struct Driver {
    pub(crate) peers: Peers,
    pub(crate) transport: Arc<Transport>,
    pub(crate) log: Log,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) tasks: Tasks,
}

impl Driver {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let monitor = self.monitor();
        let mut probes = Vec::new();
        let mut warning_count = 0;

        loop {
            let members = self.transport.roster.now();
            let disk_wait = self.transport.liveness.without_pause(self.log.stalled_for());
            for peer in members.others() {
                self.observe_traffic(peer.node);
            }

            let stored_bytes = self.metrics.log_user_bytes();
            for action in monitor.observe(Observation::Tick { members, disk_wait, stored_bytes }) {
                self.act(action, &mut probes);
            }

            warning_count = self.publish_warnings(warning_count);
            // A log file on a stalled disk would block the node, which then could not report that
            // disk.
            if disk_wait < monitor.limits.stalled {
                monitor.log_changes();
            }

            // The probes run inside this task until the next tick, so dropping one ends it at once.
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

    fn observe_traffic(&self, peer: NodeId) {
        let received = self.peers.received_bytes(peer);
        let wait = self.peers.take_longest_wait(peer);
        let is_queued = self.peers.take_was_queued(peer);
        self.monitor()
            .observe(Observation::Peer(peer, Signal::Traffic { received, wait, is_queued }));
    }

    fn monitor(&self) -> &Monitor {
        &self.transport.liveness.monitor
    }

    fn act<'a>(&'a self, action: Action, probes: &mut Vec<(NodeId, BoxFuture<'a, ()>)>) {
        match action {
            Action::Load { peer, enough } => {
                let both = join(self.load(peer, true, enough), self.load(peer, false, enough));
                probes.push((peer, both.map(drop).boxed()));
            }
            Action::Time { peer, path, within } => {
                let report = move |time| self.found(peer, ProbeResult::Timed(path, time));
                probes.push((peer, self.time(peer, path, within).map(report).boxed()));
            }
            Action::EndProbes(peer) => probes.retain(|(it, _)| *it != peer),
            Action::Ping(peer) => self.ping(peer),
            Action::Route { peer, via } => self.peers.set_route(peer, via),
            Action::Report { .. } => {}
        }
    }

    fn ping(&self, peer: NodeId) {
        let Some(channel) = self.peers.requests(peer) else { return };
        let deadline = self.monitor().limits.stalled;

        self.tasks.spawn(Kind::Helper, async move {
            let mut client = PeerClient::new(channel);
            let _ = timeout(deadline, client.probe(wire::ProbeRequest::default())).await;
        });
    }

    /// Replaces so many `earlier` warnings, and updates the metric. Returns the number of warnings.
    fn publish_warnings(&self, earlier: usize) -> usize {
        let machine = self.monitor().machine();
        let relayed = machine.states.values().filter(|state| matches!(state, State::Relayed(_)));
        self.metrics.set_relayed_peers(relayed.count());

        let texts = machine.warnings(Instant::now());
        let count = texts.len();
        let warnings = self.metrics.warnings();
        let subject = |place| format!("the links {place}");
        for place in count..earlier {
            warnings.clear(&subject(place));
        }
        for (place, text) in texts.into_iter().enumerate() {
            warnings.set(&subject(place), text);
        }
        count
    }

    fn found(&self, peer: NodeId, finding: ProbeResult) {
        self.monitor().observe(Observation::Probe(peer, finding));
    }

    /// Keeps one direction of the direct link busy, until a probe is quick `enough`.
    async fn load(&self, peer: NodeId, is_upload: bool, enough: Duration) {
        loop {
            let probe = self.peers.open_probe(peer, None).await;
            let connected = probe.as_ref().map(drop).map_err(io::Error::to_string);
            self.found(peer, ProbeResult::Connected(connected));

            while let Ok(probe) = &probe
                && let Ok(time) = probe.carry(is_upload, Thresholds::PROBE_BYTES).await
            {
                self.found(peer, ProbeResult::Carried { is_upload, time });
                if time <= enough {
                    return;
                }
            }

            // The connection has failed, or was never made.
            sleep(self.monitor().limits.pulse).await;
        }
    }

    /// Times another path. `None` if it fails, or takes longer than `within`.
    async fn time(&self, peer: NodeId, path: Path, within: Duration) -> Option<Duration> {
        let limits = &self.monitor().limits;
        match path {
            Path::Relay(relay) => {
                self.peers.test_route(peer, Some(relay)).await.ok()?;
                self.found(peer, ProbeResult::Reached(path));
                let bytes = Thresholds::PROBE_BYTES;
                time_route(&self.peers, peer, Some(relay), bytes, within, limits.late).await
            }
            Path::Between(from, to) => {
                let request = self.transport.test_link(from, to, within);
                let response = timeout(within + limits.lasting, request).await.ok()??;
                response.probe_micros.map(Duration::from_micros)
            }
        }
    }
}

/// The time in which a route carries so many bytes each way, unless that takes longer than
/// `within`.
///
/// A time of a few milliseconds is easily spoiled, by a new connection or a busy core. So a probe
/// that is too slow is repeated until the path is `late`.
async fn time_route(
    peers: &Peers,
    to: NodeId,
    via: Option<NodeId>,
    bytes: u64,
    within: Duration,
    late: Duration,
) -> Option<Duration> {
    let probe = peers.open_probe(to, via).await.ok()?;

    let attempts = async {
        loop {
            let both = try_join(probe.carry(false, bytes), probe.carry(true, bytes));
            let (download, upload) = both.await.ok()?;
            let time = download.max(upload);
            if time <= within {
                return Some(time);
            }
        }
    };
    timeout(within.max(late), attempts).await.ok()?
}

/// Times the direct link to another node, for a peer that compares its own links with it.
pub(crate) async fn time_for_peer(
    groups: &Groups,
    request: &wire::ReplicateFrame,
) -> wire::AppendAnswer {
    let to = NodeId(request.test_link_to);
    let monitor = &groups.liveness().monitor;
    let bytes = Thresholds::PROBE_BYTES;
    let within = Duration::from_micros(request.test_micros_max).min(monitor.limits.lost);

    let time = time_route(groups.peers(), to, None, bytes, within, monitor.limits.late).await;
    let probe_micros = time.map(|time| time.as_micros() as u64);
    wire::AppendAnswer { probe_micros, ..Default::default() }
}
