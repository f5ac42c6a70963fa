//! The nodes on their simulated disks: starts them, ends their faults, and restarts those that are
//! down.
//!
//! Owns turmoil's simulation. Invariant: a node that stops by itself is a violation, unless a fault
//! of its disk explains it. A failed read explains only a start that fails. Must not know what
//! clients do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;
use tristream_base::disk::{Damage, SimulatedDisk};
use tristream_base::spin;
use tristream_server::config::Log;
use turmoil::Sim;

use super::archive::Archive;
use super::blocks::Copy;
use super::board::Board;
use super::census::Observer;
use super::encryption::Decryptor;
use super::fault::Fault;
use super::growth::Growth;
use super::inject::{ReadFault, SOON_MS, STOP_MAX_MS};
use super::links::{LinkFault, Links};
use super::names::{AZS, name};
use super::onlooker::Onlooker;
use super::place::{Ended, Place, RESERVE_BYTES};
use super::recovery::Recovery;
use super::replacement::Replacement;
use super::reshards::Reshards;
use super::watched::WatchedDisk;

/// The host of all clients.
pub(super) const CLIENTS: &str = "clients";
/// The length of a tick. Every tick costs time on every host.
const TICK: Duration = Duration::from_millis(2);
pub(super) const LATENCY_MIN: Duration = Duration::from_micros(300);
/// The time of a sync on a healthy disk.
pub(super) const SYNC_MIN: Duration = Duration::from_micros(100);
const SYNC_MAX_MS: [u64; 4] = [1, 3, 10, 30];
/// The excuse of a node that cannot start because its reads fail.
pub(super) const FAILED_READS: &str = "failed_reads";

/// A host's name in a run with so many nodes. The clients come after the last one.
pub(super) fn host(number: usize, nodes: usize) -> &'static str {
    if number < nodes { name(number) } else { CLIENTS }
}

/// The disk fault that a node names when it stops by itself.
fn excuse(faults: &BTreeSet<&'static str>, reason: &str) -> Option<&'static str> {
    let words = |fault: &str| match fault {
        "failed_sync" => "injected I/O error in sync",
        "full_disk" => "no storage space",
        "empty_disk" => "this data directory is empty",
        _ => unreachable!("{fault} lets no node end"),
    };
    let mut fatal = faults.iter().copied().filter(|fault| *fault != FAILED_READS);
    fatal.find(|fault| reason.contains(words(fault)))
}

/// Whether a start has failed because of a failed read. A node that has started must survive one.
fn is_unreadable_at_start(faults: &BTreeSet<&'static str>, ended: &Ended) -> bool {
    let reason = match ended {
        Ended::NotStarted(reason) => reason,
        // The last part of a start runs in a task of this kind.
        Ended::Failed(reason) if reason.starts_with("Boot: ") => reason,
        Ended::Failed(_) | Ended::Stopped => return false,
    };
    faults.contains(FAILED_READS) && reason.contains("Input/output error")
}

/// Gets every record that a node's disk has synced, with its place in its shard's log.
pub(super) type Tell = Arc<dyn Fn(&'static str, &Copy) + Send + Sync>;

/// A client of the cluster. Its error stops the simulation.
pub(super) type Client = LocalBoxFuture<'static, turmoil::Result>;

/// How a fault ends when its time is over.
#[derive(Clone, Copy, Debug)]
pub(super) enum Undo {
    Start(usize),
    Join(usize, usize),
    Latency(usize),
    Loss(usize),
    Limit(LinkFault),
    SyncTime(usize),
    Release(usize),
    FreeSpace(usize),
    Reads(usize),
    OwnDisk(usize),
    Kill(usize),
    /// Restarts a node on the earlier copy of its disk.
    Restore,
    StartCopy,
    /// Cancels the removal of a node.
    Removal(usize),
    /// Kills the life of this number, if it has not stopped.
    StopByForce(usize, u64),
}

impl Undo {
    /// The node whose own fault this ends.
    fn faulty_node(self) -> Option<usize> {
        match self {
            Undo::Start(node)
            | Undo::Latency(node)
            | Undo::Loss(node)
            | Undo::SyncTime(node)
            | Undo::Release(node)
            | Undo::FreeSpace(node)
            | Undo::Reads(node)
            | Undo::OwnDisk(node)
            | Undo::StopByForce(node, _) => Some(node),
            Undo::Join(..)
            | Undo::Limit(_)
            | Undo::Kill(_)
            | Undo::Restore
            | Undo::StartCopy
            | Undo::Removal(_) => None,
        }
    }
}

/// A cluster under simulation.
pub(super) struct Cluster {
    pub(super) sim: Sim<'static>,
    pub(super) places: Vec<Arc<Place>>,
    pub(super) random: SmallRng,
    tell: Tell,
    pub(super) decryptor: Arc<Decryptor>,
    pub(super) latency_max: Duration,
    pub(super) sync_max: Duration,
    pub(super) now: u64,
    undo: BTreeMap<(u64, u64), Undo>,
    undo_made: u64,
    /// Until when nothing passes from one host to another.
    pub(super) cuts: BTreeMap<(usize, usize), u64>,
    pub(super) links: Links,
    /// The only node whose disk is damaged.
    pub(super) rotten: Option<usize>,
    /// Whether, besides payloads, footers are damaged; otherwise the heads of entries.
    pub(super) footers_rot: Option<bool>,
    /// The nodes whose reads fail.
    pub(super) read_faults: BTreeMap<usize, ReadFault>,
    /// Power losses that wait for unsynced bytes.
    pub(super) armed: Vec<Fault>,
    pub(super) replacement: Replacement,
    pub(super) growth: Growth,
    pub(super) recovery: Recovery,
    pub(super) reshards: Reshards,
    pub(super) archive: Option<Archive>,
    pub(super) observer: Observer,
    coverage: BTreeMap<String, u64>,
    /// Violations by the nodes.
    pub(super) violations: Vec<String>,
    /// Only of a run that is recorded.
    pub(super) onlooker: Option<Onlooker>,
}

impl Cluster {
    /// So many nodes with empty disks, of which three start. They keep records for so long, or for
    /// longer than a run takes if none is given.
    pub(super) fn new(
        seed: u64,
        nodes: usize,
        retention_seconds: Option<u64>,
        tell: Tell,
    ) -> Cluster {
        let mut random = SmallRng::seed_from_u64(seed ^ 0xc1);
        let latency_max = Duration::from_millis(random.random_range(2..30));
        let sync_max = Duration::from_millis(SYNC_MAX_MS[random.random_range(0..4)]);

        let mut builder = turmoil::Builder::new();
        builder
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(3600))
            .min_message_latency(LATENCY_MIN)
            .max_message_latency(latency_max)
            .tcp_capacity(1 << 16);
        if random.random() {
            builder.enable_random_order();
        }

        // Small, so that segments fill and cold reads happen.
        let tail_bytes = [64 << 10, 1 << 20, 128 << 20][random.random_range(0..3)];
        let log = Log {
            segment_bytes: 1 << 20,
            tail_bytes,
            reserve_bytes: Some(RESERVE_BYTES),
            ..Log::default()
        };

        let mut cluster = Cluster {
            sim: builder.build(),
            places: Vec::new(),
            random,
            tell,
            decryptor: Arc::default(),
            latency_max,
            sync_max,
            now: 0,
            undo: BTreeMap::new(),
            undo_made: 0,
            cuts: BTreeMap::new(),
            links: Links::default(),
            rotten: None,
            footers_rot: None,
            read_faults: BTreeMap::new(),
            armed: Vec::new(),
            replacement: Replacement::default(),
            growth: Growth::new(nodes),
            recovery: Recovery::default(),
            reshards: Reshards::default(),
            archive: None,
            observer: Observer::default(),
            coverage: BTreeMap::new(),
            violations: Vec::new(),
            onlooker: None,
        };

        (0..nodes).for_each(|node| cluster.add_place(node, seed, log.clone(), retention_seconds));
        cluster
    }

    fn add_place(&mut self, node: usize, seed: u64, log: Log, retention_seconds: Option<u64>) {
        let disk = SimulatedDisk::new();
        disk.set_sync_latency(self.random.random(), SYNC_MIN, self.sync_max);
        let disk = self.watch(node, disk);
        let place = Arc::new(Place::new(node, seed, log, retention_seconds, disk));
        self.places.push(place.clone());
        self.decryptor.places.lock().push(Arc::downgrade(&place));
        self.add_host(name(node), place);
        if node >= AZS.len() {
            self.sim.crash(name(node));
        }
    }

    pub(super) fn add_host(&mut self, name: &str, place: Arc<Place>) {
        self.sim.host(name, move || {
            let place = place.clone();
            async move {
                place.live().await;
                Ok(())
            }
        });
    }

    /// The disk of this node, or one that is put in its place.
    pub(super) fn watch(&self, node: usize, disk: SimulatedDisk) -> WatchedDisk {
        let tell = self.tell.clone();
        let decryptor = self.decryptor.clone();
        let tell =
            move |copy: &_| decryptor.records(copy).iter().for_each(|it| tell(name(node), it));
        WatchedDisk::new(disk, Arc::new(tell))
    }

    /// What each node's disk keeps, by name.
    pub(super) fn kept(&self) -> impl Iterator<Item = (&'static str, Vec<Copy>)> {
        let records = |place: &Arc<Place>| {
            place.watched().kept().iter().flat_map(|copy| self.decryptor.records(copy)).collect()
        };
        (0..self.places.len()).map(name).zip(self.places.iter().map(records))
    }

    /// Adds all clients, on one host: every host costs time in every tick. Clients are cut off and
    /// delayed together.
    pub(super) fn add_clients(&mut self, clients: Vec<Client>) {
        self.sim.client(CLIENTS, async move {
            let mut running = JoinSet::new();
            for client in clients {
                running.spawn_local(spin::guarded("client", client));
            }
            while let Some(ended) = running.join_next().await {
                ended??;
            }
            Ok(())
        });
    }

    /// Milliseconds since the beginning.
    pub(super) fn now(&self) -> u64 {
        self.now
    }

    /// When the next tick begins and ends, in ms, whatever the nodes' clocks show.
    pub(super) fn times(&self) -> (u64, u64) {
        (self.now, self.now + TICK.as_millis() as u64)
    }

    /// Counts of events so far.
    pub(super) fn coverage(&self) -> BTreeMap<String, u64> {
        let mut coverage = self.coverage.clone();
        let damage = self.damage().into_iter();
        coverage.extend(damage.map(|(what, times)| (format!("writes_{what}"), times)));
        for (what, times) in self.places.iter().flat_map(|place| place.counted()) {
            *coverage.entry(what.to_owned()).or_default() += times;
        }
        coverage
    }

    /// What power losses have done to unsynced writes so far.
    pub(super) fn damage(&self) -> [(&'static str, u64); 3] {
        let of_all = |count: fn(Damage) -> u32| {
            self.places.iter().map(|place| u64::from(count(place.damage()))).sum()
        };
        [
            ("lost", of_all(|damage| damage.lost)),
            ("kept", of_all(|damage| damage.kept)),
            ("torn", of_all(|damage| damage.torn)),
        ]
    }

    pub(super) fn host(&self, number: usize) -> &'static str {
        host(number, self.places.len())
    }

    /// All nodes except this one.
    pub(super) fn others(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.places.len()).filter(move |other| *other != node)
    }

    pub(super) fn runs(&self, node: usize) -> bool {
        self.places[node].state.lock().running
    }

    /// Runs one tick.
    pub(super) fn step(&mut self, board: &Board) -> turmoil::Result {
        tristream_interpose::set_clock(self.sim.elapsed());
        self.sim.step()?;
        self.now = self.sim.elapsed().as_millis() as u64;
        let is_news = self.follow_view(board);
        self.observe(board, is_news);
        // A node that is about to lose power may be the only one to know the key of what it has
        // just written.
        if self.places[0].secrets.get().is_some() {
            self.decryptor.learn();
        }
        self.follow_reshards(board);
        self.spring_traps();
        (0..self.places.len()).for_each(|node| self.heed_halt(node));
        (0..self.places.len()).for_each(|node| self.heed_end(node));
        while let Some(entry) = self.undo.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let undo = entry.remove();
            self.undo(undo);
        }
        self.fire_armed();
        self.operate();
        self.follow_recovery(board);
        self.check_archive(board);
        Ok(())
    }

    pub(super) fn count(&mut self, what: &str, times: u64) {
        *self.coverage.entry(what.to_owned()).or_default() += times;
    }

    /// Notes a violation once, however often it happens.
    pub(super) fn violate(&mut self, what: String) {
        if !self.violations.contains(&what) {
            self.violations.push(what);
        }
    }

    pub(super) fn after(&mut self, ms: u64, undo: Undo) {
        self.undo_made += 1;
        self.undo.insert((self.now + ms, self.undo_made), undo);
    }

    fn undo(&mut self, undo: Undo) {
        match undo {
            Undo::Start(node) if !self.runs(node) && self.growth.is_present(node) => {
                self.count("restarts", 1);
                tracing::info!(node, "restart");
                if !self.read_faults.contains_key(&node) {
                    self.places[node].state.lock().excuses.remove(FAILED_READS);
                }
                self.sim.bounce(name(node));
            }
            Undo::Start(_) => {}
            Undo::Join(from, to) => {
                if self.cuts.get(&(from, to)).is_some_and(|until| *until <= self.now) {
                    self.cuts.remove(&(from, to));
                    self.sim.repair_oneway(self.host(from), self.host(to));
                }
            }
            Undo::Latency(node) => self.set_latency(node, self.latency_max),
            Undo::Limit(fault) => self.lift_limit(fault),
            Undo::Loss(node) => self.set_loss(node, 0.0),
            Undo::SyncTime(node) => {
                let seed = self.random.random();
                self.places[node].disk().set_sync_latency(seed, SYNC_MIN, self.sync_max);
            }
            Undo::Release(node) => {
                if self.places[node].disk().waiting_syncs() > 0 {
                    self.count("fault_stalled_sync", 1);
                }
                self.places[node].disk().release_syncs();
            }
            Undo::FreeSpace(node) => self.make_room(node),
            Undo::Reads(node) => self.end_read_fault(node),
            Undo::OwnDisk(node) => self.plug_own_disk(node),
            Undo::Kill(node) => {
                self.process_crash(node, SOON_MS);
            }
            Undo::Restore => self.restore(),
            Undo::StartCopy => self.start_copy(),
            Undo::Removal(node) => self.growth.cancel_removal(node),
            Undo::StopByForce(node, life) => {
                if self.runs(node) && self.places[node].state.lock().lives == life {
                    self.violations
                        .push(format!("{} did not stop within {STOP_MAX_MS} ms", name(node)));
                    self.process_crash(node, 0);
                }
            }
        }
    }

    /// A node that ended by itself is gone like any process, and is started again.
    fn heed_end(&mut self, node: usize) {
        let (ended, excuses, back_after) = {
            let mut state = self.places[node].state.lock();
            (state.ended.take(), state.excuses.clone(), state.back_after_stop)
        };
        let Some(ended) = ended else { return };

        match ended {
            Ended::Stopped => self.count("stops_to_the_end", 1),
            _ if is_unreadable_at_start(&excuses, &ended) => {
                tracing::info!(node, "not started, because a read failed");
                self.count("starts_with_failed_reads", 1);
            }
            Ended::Failed(reason) | Ended::NotStarted(reason)
                if let Some(why) = excuse(&excuses, &reason) =>
            {
                tracing::info!(node, reason, "ended by a fault of its disk");
                self.count(&format!("fault_{why}"), 1);
                self.make_room(node);
            }
            Ended::Failed(reason) | Ended::NotStarted(reason)
                if reason.contains("is stale") && self.is_stale(node) =>
            {
                self.count("stale_directories_refused", 1);
                self.rejoin();
            }
            Ended::Failed(reason) | Ended::NotStarted(reason)
                if reason.contains("was removed") && self.growth.was_asked_to_leave(node) =>
            {
                self.count("removed_nodes_stopped", 1);
            }
            Ended::Failed(reason) | Ended::NotStarted(reason)
                if self.replace_damaged(node, &reason) => {}
            Ended::Failed(reason) if self.recovery.explains(&reason) => {
                self.count("recovery_restarts", 1);
            }
            Ended::Failed(reason) => {
                self.violate(format!("{} stopped itself: {reason}", name(node)));
            }
            Ended::NotStarted(reason) => {
                self.violate(format!("{} did not start: {reason}", name(node)));
            }
        }

        let by_itself = self.random.random_range(20..1_000);
        self.process_crash(node, back_after.unwrap_or(by_itself));
    }

    /// Lets these nodes run an older program until they restart.
    pub(super) fn begin_older(&self, nodes: &[usize]) {
        nodes
            .iter()
            .filter_map(|node| self.places.get(*node))
            .for_each(|place| place.begin_older());
    }

    /// Lets a power loss take synced writes, too.
    pub(super) fn let_disks_lie(&self) {
        self.places.iter().for_each(|place| place.disk().lie());
    }

    /// Ends the faults of all nodes outside `zone` and of the links between them. The others stay
    /// until [`Cluster::mend`].
    ///
    /// A fault of all links stays too. There is then no faster path around a faulty node, so the
    /// nodes of `zone` only stay down.
    pub(super) fn mend_all_but(&mut self, zone: usize) {
        const NEVER_MS: u64 = 1 << 40;
        tracing::info!(zone = AZS[zone], "the faults of one zone stay");
        let nodes = self.places.len();
        let is_everywhere = self.links.is_limited_everywhere();
        let is_inside = |host: usize| !is_everywhere && host < nodes && host % 3 == zone;

        self.armed.clear();
        self.places.iter().for_each(|place| place.traps.clear());

        for ((at, number), undo) in std::mem::take(&mut self.undo) {
            let stays = match undo {
                Undo::Limit(fault) => Some(fault.is_everywhere() || fault.ends().any(is_inside)),
                Undo::Start(node) => Some(node % 3 == zone),
                _ => undo.faulty_node().map(is_inside),
            };
            match (undo, stays) {
                (Undo::Join(..), _) | (_, Some(true)) => {
                    self.undo.insert((NEVER_MS + at, number), undo);
                }
                (Undo::StopByForce(..), _) | (_, None) => {
                    self.undo.insert((at, number), undo);
                }
                (_, Some(false)) => self.undo(undo),
            }
        }

        for ((from, to), until) in std::mem::take(&mut self.cuts) {
            if is_inside(from) || is_inside(to) {
                self.cuts.insert((from, to), until);
            } else {
                self.sim.repair_oneway(self.host(from), self.host(to))
            }
        }

        (0..nodes).filter(|node| !is_inside(*node)).for_each(|node| self.heal_disk(node));
    }

    /// The nodes whose faults have not ended, once for each fault.
    pub(super) fn faulty(&self) -> Vec<usize> {
        self.undo.values().filter_map(|undo| undo.faulty_node()).collect()
    }

    /// Ends all faults: every node runs, every link works, disks are fast and reliable. Clocks stay
    /// as they were set.
    pub(super) fn mend(&mut self) {
        tracing::info!("calm");
        self.armed.clear();
        self.archive.iter().for_each(|archive| archive.bucket.lock().troubles.clear());
        self.places.iter().for_each(|place| place.traps.clear());
        for undo in std::mem::take(&mut self.undo).into_values() {
            if !matches!(undo, Undo::StopByForce(..)) {
                self.undo(undo);
            }
        }
        for (from, to) in std::mem::take(&mut self.cuts).into_keys() {
            self.sim.repair_oneway(self.host(from), self.host(to));
        }
        for node in 0..self.places.len() {
            self.heal_disk(node);
            self.places[node].clock.drift(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_fault_that_a_node_names_excuses_it() {
        let faults = BTreeSet::from(["failed_sync", "full_disk"]);
        let synced = "Committer: injected I/O error in sync";
        assert_eq!(excuse(&faults, synced), Some("failed_sync"));
        assert_eq!(excuse(&faults, "Committer: no storage space"), Some("full_disk"));
        assert_eq!(excuse(&faults, "this data directory is empty, but"), None);
        assert_eq!(excuse(&BTreeSet::new(), synced), None);
    }

    #[test]
    fn a_failed_read_excuses_only_a_start() {
        let faults = BTreeSet::from([FAILED_READS]);
        let reason = |prefix: &str| format!("{prefix}: Input/output error (os error 5)");

        let not_started = Ended::NotStarted(reason("cannot read identity.toml"));
        assert!(is_unreadable_at_start(&faults, &not_started));
        assert!(is_unreadable_at_start(&faults, &Ended::Failed(reason("Boot"))));
        assert!(!is_unreadable_at_start(&BTreeSet::new(), &not_started));

        let while_running = reason("LogMaintenance");
        assert_eq!(excuse(&faults, &while_running), None);
        assert!(!is_unreadable_at_start(&faults, &Ended::Failed(while_running)));
    }
}
