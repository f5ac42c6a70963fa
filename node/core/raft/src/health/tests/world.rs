//! A model of three nodes and their links, in which node 1 runs the machine. Connections share a
//! link equally.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_base::members::{Members, Roster};
use tristream_proto::domain::NodeId;

use crate::health::machine::Machine;
use crate::health::{Action, Observation, Path, ProbeResult, Signal, Thresholds};

const STEP_MS: u64 = 10;
/// The links to the nodes 2 and 3 have the indexes 0 and 1. This is the one between those nodes.
pub(super) const BETWEEN: usize = 2;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Wire {
    /// Toward node 1, and away from it. With 0, only pulses and handshakes pass.
    pub(super) kbits: [u64; 2],
    pub(super) round_trip_ms: u64,
    /// What load adds to the round trip.
    pub(super) queue_ms: u64,
    pub(super) is_cut: bool,
}

/// One direction of a probe.
struct Flow {
    peer: NodeId,
    path: Option<Path>,
    wires: Vec<usize>,
    way: usize,
    /// When it is connected, or begins its next probe.
    from: u64,
    left: u64,
    is_warm: bool,
    /// The time that is `enough`, or `within` which it must arrive.
    time: Duration,
}

pub(super) struct World {
    pub(super) machine: Machine,
    pub(super) wires: [Wire; 3],
    /// For each link and direction, the connections that send as fast as they can.
    pub(super) load: [[u64; 2]; 3],
    /// Whether that load is live traffic. If not, replicas catch up.
    pub(super) is_load_live: bool,
    /// The rate at which node 1 stores entries.
    pub(super) stored_kbits: u64,
    /// Whether the peers cannot call node 1, although they respond to it.
    pub(super) is_port_blocked: bool,
    pub(super) is_peer_out_of_service: [bool; 2],
    pub(super) are_peers_older: bool,
    pub(super) are_peers_starved: bool,
    pub(super) disk_wait: Duration,
    /// The time and the text of each report.
    pub(super) reports: Vec<(u64, String)>,
    pub(super) is_relayed: [bool; 2],
    pub(super) measurements: usize,
    pub(super) ms: u64,
    start: Instant,
    members: Arc<Members>,
    stored_bytes: u64,
    bytes: [[u64; 2]; 3],
    flows: Vec<Flow>,
}

impl World {
    pub(super) fn new(wire: Wire) -> World {
        let start = Instant::now();
        let members = Roster::of(3).now();
        let mut world = World {
            machine: Machine::new(Thresholds::usual(), members.clone(), start),
            wires: [wire; 3],
            load: Default::default(),
            is_load_live: false,
            stored_kbits: 0,
            is_port_blocked: false,
            is_peer_out_of_service: [false; 2],
            stored_bytes: 0,
            are_peers_older: false,
            are_peers_starved: false,
            disk_wait: Duration::ZERO,
            reports: Vec::new(),
            is_relayed: [false; 2],
            measurements: 0,
            ms: 0,
            start,
            members,
            bytes: Default::default(),
            flows: Vec::new(),
        };
        world.run(3_000);
        world
    }

    pub(super) fn now(&self) -> Instant {
        self.start + ms(self.ms)
    }

    pub(super) fn run(&mut self, time_ms: u64) {
        for _ in 0..time_ms / STEP_MS {
            self.ms += STEP_MS;
            self.stored_bytes += self.stored_kbits * STEP_MS / 8;
            self.carry();
            if self.ms.is_multiple_of(100) {
                self.pulses();
                self.tick();
            }
        }
    }

    pub(super) fn tick(&mut self) {
        self.observe(Observation::Tick {
            members: self.members.clone(),
            disk_wait: self.disk_wait,
            stored_bytes: self.stored_bytes,
        });
    }

    pub(super) fn pulses(&mut self) {
        for (index, peer) in [NodeId(2), NodeId(3)].into_iter().enumerate() {
            let wait = ms(if self.connections(index, 1) > 0 { 2_000 } else { 0 });
            let is_queued = self.is_load_live && self.connections(index, 1) > 0;
            let mut signs =
                vec![Signal::Traffic { received: self.bytes[index][0], wait, is_queued }];
            if let Some(round_trip) = self.round_trip(&self.route(index)).filter(|it| *it <= 1_000)
            {
                let is_prompt = self.round_trip(&[BETWEEN]).is_some_and(|it| it <= 360);
                let reaches = Vec::from_iter(is_prompt.then_some(5 - peer.0));
                let delivered = (!self.are_peers_older).then_some(self.bytes[index][1]);
                let is_waiting =
                    self.connections(index, 0) > 0 && self.wires[index].kbits[0] < 1_000_000;
                let is_starved = self.are_peers_starved;
                let is_queued = self.is_load_live && self.connections(index, 0) > 0;
                if !self.is_port_blocked {
                    signs.push(Signal::Called);
                    signs.push(Signal::Pulse { delivered, is_waiting, is_queued, is_starved });
                }
                signs.push(Signal::Response {
                    round_trip: ms(round_trip),
                    reaches,
                    is_slow: false,
                    is_out_of_service: self.is_peer_out_of_service[index],
                });
            }
            signs.into_iter().for_each(|sign| self.observe(Observation::Peer(peer, sign)));
        }
    }

    pub(super) fn observe(&mut self, observation: Observation) {
        for action in self.machine.step(observation, self.now()) {
            match action {
                Action::Load { peer, enough } => self.probe(peer, None, enough),
                Action::Time { peer, path, within } => self.probe(peer, Some(path), within),
                Action::EndProbes(peer) => self.flows.retain(|it| it.peer != peer),
                Action::Route { peer, via } => self.is_relayed[peer.0 as usize - 2] = via.is_some(),
                Action::Report { text, .. } => self.reports.push((self.ms, text)),
                Action::Ping(_) => {}
            }
        }
    }

    fn route(&self, index: usize) -> Vec<usize> {
        if self.is_relayed[index] { vec![1 - index, BETWEEN] } else { vec![index] }
    }

    /// The load of a link, which follows the routes.
    fn connections(&self, wire: usize, way: usize) -> u64 {
        let takes = |index: usize| {
            if index == BETWEEN || !self.is_relayed[index] { index == wire } else { index != wire }
        };
        (0..3).filter(|index| takes(*index)).map(|index| self.load[index][way]).sum()
    }

    fn round_trip(&self, wires: &[usize]) -> Option<u64> {
        let one = |&index: &usize| {
            let wire = self.wires[index];
            let is_loaded = (0..2).any(|way| self.connections(index, way) > 0);
            (!wire.is_cut).then_some(wire.round_trip_ms + u64::from(is_loaded) * wire.queue_ms)
        };
        wires.iter().map(one).sum()
    }

    fn probe(&mut self, peer: NodeId, path: Option<Path>, time: Duration) {
        let wires = match path {
            None => vec![peer.0 as usize - 2],
            Some(Path::Relay(relay)) => vec![relay.0 as usize - 2, BETWEEN],
            Some(Path::Between(..)) => vec![BETWEEN],
        };
        self.measurements += usize::from(path.is_none());
        let handshake = self.round_trip(&wires).map_or(500, |it| 2 * it);
        let from = self.ms + handshake.next_multiple_of(STEP_MS);
        let left = Thresholds::PROBE_BYTES;
        let flow =
            |way| Flow { peer, path, wires: wires.clone(), way, from, left, is_warm: false, time };
        self.flows.extend([0, 1].map(flow));
    }

    fn carry(&mut self) {
        let is_sending = |world: &World, it: &Flow| {
            let trips = if it.is_warm { 1 } else { 5 };
            world.round_trip(&it.wires).is_some_and(|time| world.ms >= it.from + trips * time)
        };

        let mut shares = [[0; 2]; 3];
        let wires = self.wires;
        for (wire, way) in (0..6).map(|at| (at / 2, at % 2)).filter(|it| !wires[it.0].is_cut) {
            let load = self.connections(wire, way);
            let probes = self
                .flows
                .iter()
                .filter(|it| it.way == way && it.wires.contains(&wire) && is_sending(self, it));
            shares[wire][way] =
                self.wires[wire].kbits[way] * STEP_MS / 8 / (load + probes.count() as u64).max(1);
            self.bytes[wire][way] += load * shares[wire][way];
        }

        let mut flows = std::mem::take(&mut self.flows);
        let mut findings = Vec::new();
        let now = self.ms;
        for it in flows.iter_mut().filter(|it| it.from <= now) {
            let is_open = self.round_trip(&it.wires).is_some();
            if is_sending(self, it) {
                let sent =
                    it.wires.iter().map(|wire| shares[*wire][it.way]).fold(it.left, u64::min);
                it.wires.iter().for_each(|wire| self.bytes[*wire][it.way] += sent);
                it.left -= sent;
            }

            let time = ms(self.ms - it.from);
            let mut found = |finding| findings.push((it.peer, finding));
            match it.path {
                None if time.is_zero() => {
                    found(ProbeResult::Connected(is_open.then_some(()).ok_or("timed out".into())))
                }
                Some(path @ Path::Relay(_)) if time.is_zero() && is_open => {
                    found(ProbeResult::Reached(path))
                }
                None if it.left == 0 => {
                    found(ProbeResult::Carried { is_upload: it.way == 1, time });
                    if time > it.time {
                        it.from = self.ms;
                        it.left = Thresholds::PROBE_BYTES;
                        it.is_warm = true;
                    }
                }
                Some(path) if it.left == 0 || time > it.time || !is_open => {
                    found(ProbeResult::Timed(
                        path,
                        (std::mem::take(&mut it.left) == 0).then_some(time),
                    ));
                }
                _ => {}
            }
        }

        flows.retain(|it| it.left > 0);
        // Another path reports once both of its directions have ended.
        findings.retain(|(peer, finding)| match finding {
            ProbeResult::Timed(path, _) => {
                !flows.iter().any(|it| (it.peer, it.path) == (*peer, Some(*path)))
            }
            _ => true,
        });
        self.flows = flows;
        findings
            .into_iter()
            .for_each(|(peer, finding)| self.observe(Observation::Probe(peer, finding)));
    }
}
