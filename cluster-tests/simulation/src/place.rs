//! What outlives a node's process: its disk and its clock. Starts one process after the other on
//! them.
//!
//! Invariant: nothing else outlives a process. Must not know faults.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tristream_base::disk::{Damage, SimulatedDisk};
use tristream_base::faults::{Faults, Host};
use tristream_base::identity::Identity;
use tristream_base::metrics::Metrics;
use tristream_base::world::World;
use tristream_client::domain::{Durability, NodeId};
use tristream_faults::Kind;
use tristream_server::config::{Config, Log, NodeAddress, Placement, Raft};
use tristream_server::node::Window;
use tristream_server::node::{self, Node};
use tristream_state::metadata::cluster_version;

use super::archive::Setting;
use super::encryption::SECRET_FILE;
use super::names::{AZS, KINESIS_PORT, PEER_PORT, first_in, kinesis_address, name, peer_address};
use super::scenario::host::Process;
use super::traps::Traps;
use super::watched::WatchedDisk;
use super::world::{SeededEntropy, SimulatedClock, SimulatedNet};

/// Shorter than some faults last, so that nodes also come back during their repair.
const REPAIR_AFTER_SECONDS: u64 = 3;
/// The window of the load of on-demand streams: shorter than a run, so that shards are also merged
/// again.
const ON_DEMAND_WINDOW_SECONDS: u64 = 10;
pub(super) const DATA_DIR: &str = "/data";
/// The reserve of free space on a disk.
pub(super) const RESERVE_BYTES: u64 = 64 << 20;
/// The directory of a node's log.
pub(super) const LOG_DIR: &str = "/data/log";
pub(super) const WATERMARK: &str = "/data/watermark";

/// Metrics of the nodes that count as coverage.
const COUNTED: [(&str, &str); 7] = [
    ("elections", "tristream_elections_total"),
    ("torn_tails", "tristream_torn_tails_total"),
    ("entries_faulty", "tristream_log_faulty_entries_total"),
    ("entries_repaired", "tristream_log_repaired_entries_total"),
    ("log_bytes_rewritten", "tristream_log_rewritten_bytes_total"),
    ("trims", "tristream_trims_total"),
    ("purges", "tristream_purges_total"),
];

/// The synced identity of a disk's data directory.
pub(super) fn identity_on(disk: &SimulatedDisk) -> Option<Identity> {
    toml::from_slice(&disk.synced(&Path::new(DATA_DIR).join("identity.toml")).ok()?).ok()
}

/// How a node stopped by itself.
pub(super) enum Ended {
    NotStarted(String),
    Failed(String),
    Stopped,
}

/// What outlives a node's process.
pub(super) struct Place {
    node: usize,
    seed: u64,
    log: Log,
    /// For how long records are kept; none: for longer than a run takes.
    retention_seconds: Option<u64>,
    disks: Mutex<Disks>,
    /// Set if the node's first process is one of an older program.
    begins_older: OnceLock<()>,
    /// The default, unless it is set before the first start.
    pub(super) durability: OnceLock<Durability>,
    /// Set if the node runs with faults enabled.
    pub(super) has_faults: OnceLock<()>,
    /// The disk with the secret file, if the node has that setting.
    pub(super) secrets: OnceLock<SimulatedDisk>,
    /// The archive, and whether the node's first process lacks that setting.
    pub(super) archive: OnceLock<(Setting, bool)>,
    pub(super) clock: Arc<SimulatedClock>,
    pub(super) stop: Notify,
    /// The failpoints of its processes.
    pub(super) traps: Arc<Traps>,
    pub(super) flags: Mutex<Flags>,
    pub(super) state: Mutex<State>,
    /// The counters of each process so far.
    metrics: Mutex<Vec<Arc<Metrics>>>,
}

/// How the operator starts the node.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    /// Whether the node is started with `--join`. The flag is kept for later starts.
    pub(super) join: bool,
    /// With `--rejoin`, as long as the directory has this id.
    pub(super) rejoin: Option<NodeId>,
}

/// The disk in use, and the node's own one while another is in use.
struct Disks {
    plugged: WatchedDisk,
    own: Option<WatchedDisk>,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) lives: u64,
    pub(super) running: bool,
    /// Shows what the process knows.
    pub(super) window: Window,
    pub(super) process: Process,
    /// The process ended with the power.
    pub(super) lost_power: bool,
    pub(super) ended: Option<Ended>,
    /// Kinds of faults that explain why the node stops itself or does not start. Those of syncs end
    /// with the process.
    pub(super) excuses: BTreeSet<&'static str>,
    /// The node was told to stop, and starts again after so many milliseconds.
    pub(super) back_after_stop: Option<u64>,
}

impl Place {
    pub(super) fn new(
        node: usize,
        seed: u64,
        log: Log,
        retention_seconds: Option<u64>,
        disk: WatchedDisk,
    ) -> Place {
        let clock = Arc::default();
        let stop = Notify::new();
        let state = Mutex::default();
        let disks = Mutex::new(Disks { plugged: disk, own: None });
        Place {
            node,
            seed,
            log,
            retention_seconds,
            disks,
            begins_older: Default::default(),
            durability: OnceLock::new(),
            has_faults: OnceLock::new(),
            secrets: OnceLock::new(),
            archive: OnceLock::new(),
            clock,
            stop,
            traps: Arc::default(),
            flags: Mutex::default(),
            state,
            metrics: Default::default(),
        }
    }

    /// Another machine with the same settings and this disk.
    pub(super) fn twin(&self, seed: u64, disk: WatchedDisk) -> Place {
        let twin = Place::new(self.node, seed, self.log.clone(), self.retention_seconds, disk);
        if let Some((setting, _)) = self.archive.get() {
            twin.archive.get_or_init(|| (setting.clone(), false));
        }
        Place { secrets: self.secrets.clone(), ..twin }
    }

    /// Shows what the running process knows.
    pub(super) fn window(&self) -> Window {
        self.state.lock().window.clone()
    }

    /// Whether the running process is one of an older program.
    pub(super) fn is_older(&self) -> bool {
        self.state.lock().lives == 1 && self.begins_older.get().is_some()
    }

    /// Whether the node gets the archive only with its next start.
    pub(super) fn awaits_archive(&self) -> bool {
        let is_first = self.state.lock().lives == 1;
        self.archive.get().is_some_and(|(_, is_late)| is_first && *is_late || self.is_older())
    }

    /// Replaces the node's disk for good. Only while no process runs.
    pub(super) fn swap(&self, disk: WatchedDisk) {
        self.disks.lock().plugged = disk;
    }

    /// The node id that the data directory has.
    pub(super) fn id(&self) -> Option<NodeId> {
        identity_on(&self.disk())?.node()
    }

    /// Runs an older program until the node restarts. Call it before the first start.
    pub(super) fn begin_older(&self) {
        self.begins_older.get_or_init(|| ());
    }

    /// The disk in use.
    pub(super) fn disk(&self) -> SimulatedDisk {
        self.watched().disk
    }

    /// The same, with its watchers.
    pub(super) fn watched(&self) -> WatchedDisk {
        self.disks.lock().plugged.clone()
    }

    /// Puts `empty` in the place of the node's disk. Only while no process runs.
    pub(super) fn unplug(&self, empty: WatchedDisk) {
        let mut disks = self.disks.lock();
        let plugged = std::mem::replace(&mut disks.plugged, empty);
        disks.own.get_or_insert(plugged);
    }

    /// Puts the node's own disk back, and gives the one that was in its place. Only while no
    /// process runs.
    pub(super) fn plug_own(&self) -> Option<WatchedDisk> {
        let mut disks = self.disks.lock();
        let own = disks.own.take()?;
        Some(std::mem::replace(&mut disks.plugged, own))
    }

    /// Sets the free space of the disk.
    pub(super) fn leave_room(&self, bytes: u64) {
        let disk = self.disk();
        disk.set_capacity(disk.used_bytes() + bytes);
    }

    /// Whether another disk is in the place of the node's own.
    pub(super) fn has_a_strange_disk(&self) -> bool {
        self.disks.lock().own.is_some()
    }

    /// What power losses have done to its own disk.
    pub(super) fn damage(&self) -> Damage {
        let disks = self.disks.lock();
        disks.own.as_ref().unwrap_or(&disks.plugged).disk.damage()
    }

    /// Runs the node's process once; the caller drops it when it ends.
    pub(super) async fn live(&self) {
        let life = {
            let mut state = self.state.lock();
            let mut excuses = std::mem::take(&mut state.excuses);
            excuses.remove("failed_sync");
            let lives = state.lives + 1;
            *state = State { lives, running: true, excuses, ..State::default() };
            lives
        };
        let ended = self.run(life).await;
        self.state.lock().ended = Some(ended);
        // Its remaining tasks end with the process, which the cluster kills at the end of this
        // step.
        std::future::pending::<()>().await;
    }

    async fn run(&self, life: u64) -> Ended {
        let mut disk = self.watched().restarted();
        disk.secrets = self.secrets.get().cloned();
        let secured = disk.secrets.is_some().then(|| disk.disk.clone());
        let process = life * 3 + self.node as u64 % 3 + ((self.node as u64 / 3) << 32);
        let world = World {
            disk: Arc::new(disk),
            net: Arc::new(SimulatedNet { secured }),
            clock: self.clock.clone(),
            entropy: SeededEntropy::new(self.seed.wrapping_mul(1_000_003).wrapping_add(process)),
            failpoints: self.traps.clone(),
        };

        let archive = if self.awaits_archive() { None } else { self.archive.get() };
        let options = node::Options::core_only().with_archive(archive.map(|it| it.0.of(process)));
        let node = match Node::start(self.config(), world, options).await {
            Ok(node) => node,
            Err(error) => return Ended::NotStarted(format!("{error:#}")),
        };

        self.metrics.lock().push(node.metrics());
        self.state.lock().window = node.window();

        let process = self.state.lock().process.clone();
        let failure = tokio::select! {
            biased;
            reason = node.failure() => Some(reason),
            () = self.stop.notified() => None,
            () = process.serve(node.faults()) => None,
        };
        process.close();

        if let Some(last) = node.faults().and_then(Faults::downtime_after_failed_sync) {
            let _ = process.halt(Kind::Kill, last).await;
        }
        match failure {
            Some(reason) => Ended::Failed(reason),
            None => {
                node.shutdown().await;
                Ended::Stopped
            }
        }
    }

    /// The counters of all processes of the node, by the names of coverage.
    pub(super) fn counted(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let texts: Vec<String> = self.metrics.lock().iter().map(|life| life.encode()).collect();
        COUNTED.into_iter().map(move |(what, metric)| {
            let of_life = |text: &String| -> u64 {
                let values = text.lines().filter_map(|line| line.strip_prefix(metric));
                values.filter_map(|value| value.trim().parse::<u64>().ok()).sum()
            };
            (what, texts.iter().map(of_life).sum())
        })
    }

    /// The process is gone.
    pub(super) fn end(&self) {
        let mut state = self.state.lock();
        state.running = false;
        state.ended = None;
    }

    fn config(&self) -> Config {
        let added = |node: usize| (node >= AZS.len()).then(|| name(node).to_owned());
        // The node must learn the addresses of all others from the cluster.
        let named: BTreeSet<usize> =
            (0..3).flat_map(|zone| [zone, first_in(zone)]).chain([self.node]).collect();
        let address = |node: usize| NodeAddress {
            az: AZS[node % 3].to_owned(),
            name: added(node),
            peer: peer_address(node),
            kinesis: kinesis_address(node),
        };

        let Flags { join, rejoin } = *self.flags.lock();
        Config {
            az: AZS[self.node % 3].to_owned(),
            name: added(self.node),
            data_dir: PathBuf::from(DATA_DIR),
            join: join && !self.has_a_strange_disk(),
            rejoin: rejoin.is_some() && rejoin == self.id(),
            kinesis_listen: Some(format!("0.0.0.0:{KINESIS_PORT}")),
            peer_listen: Some(format!("0.0.0.0:{PEER_PORT}")),
            tls_listen: None,
            tls_certificate: None,
            tls_key: None,
            tls_is_optional: false,
            allow_origins: vec![],
            account: "000000000000".to_owned(),
            region: "us-east-1".to_owned(),
            raft: Raft::default(),
            placement: Placement { repair_after_seconds: REPAIR_AFTER_SECONDS, balance: true },
            log: self.log.clone(),
            iterator_seconds: 300,
            aws_quirks: false,
            put_deadline_ms: 5_000,
            http_idle_seconds: 180,
            memory_limit_bytes: None,
            quotas: false.into(),
            deduplicate: true,
            durability: self.durability.get().copied().unwrap_or_default(),
            retention_override_seconds: self.retention_seconds,
            on_demand_window_seconds: ON_DEMAND_WINDOW_SECONDS,
            enable_faults: self.has_faults.get().is_some(),
            fault_token: None,
            secure: false,
            secret_file: self.secrets.get().map(|_| SECRET_FILE.into()),
            trusted_proxies: vec![],
            audit_data_calls: false,
            audit_stream: None,
            kms_endpoint: None,
            cluster_version_max: if self.is_older() {
                cluster_version::NEWEST - 1
            } else {
                cluster_version::NEWEST
            },
            nodes: named.into_iter().map(address).collect(),
        }
    }
}
