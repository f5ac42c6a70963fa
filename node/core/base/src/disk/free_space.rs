//! Free disk space: whether the disk of this node, or of a peer, is nearly full.
//!
//! Invariants: replicas ask before they store records, and never for anything that must go on
//! (votes, seals, trims, deletes, metadata); what a silent peer said expires. Must not know groups,
//! or how peers talk.

mod reserve;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tristream_proto::domain::NodeId;

use super::Disk;
use crate::metrics::Metrics;
use crate::tasks::{Kind, Tasks};

pub use reserve::Reserve;

/// How often the free space is measured. Much less than the reserve can be written meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long a peer's word counts. It repeats it with every answer, several times a second.
const WORD_LASTS: Duration = Duration::from_secs(3);

/// Free space of this node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Storage {
    /// Bytes that can still be written.
    pub free_bytes: u64,
    /// Size of the disk.
    pub total_bytes: u64,
    /// Bytes that are kept free.
    pub reserve_bytes: u64,
    /// Whether the disk is nearly full.
    pub is_low: bool,
}

/// What this node knows of free disk space in the cluster. Clones share it.
#[derive(Clone, Default)]
pub struct FreeSpace {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    is_low: AtomicBool,
    is_short: AtomicBool,
    measured_low: Notify,
    /// The newest measurement; `None` before the first.
    storage: Mutex<Option<Storage>>,
    /// Peers whose disks are low, and when they last said so.
    low_peers: Mutex<BTreeMap<NodeId, Instant>>,
    /// When each peer last said that it is short of space.
    short_peers: Mutex<BTreeMap<NodeId, Instant>>,
}

impl FreeSpace {
    /// Refuses nothing until `watch` or a peer reports a disk that is low.
    pub fn new() -> FreeSpace {
        FreeSpace::default()
    }

    /// Measures the disk that holds `dir` at once, and then several times a second.
    pub async fn watch(
        &self,
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        reserve: Reserve,
        tasks: &Tasks,
        metrics: Arc<Metrics>,
    ) {
        self.measure(&*disk, &dir, reserve, &metrics).await;

        let free_space = self.clone();
        let ticks = tasks.clone();
        tasks.spawn(Kind::FreeSpace, async move {
            loop {
                ticks.tick(LOOK_EVERY).await;
                free_space.measure(&*disk, &dir, reserve, &metrics).await;
            }
        });
    }

    async fn measure(&self, disk: &dyn Disk, dir: &Path, reserve: Reserve, metrics: &Metrics) {
        let space = match disk.space(dir).await {
            Ok(space) => space,
            // The last measurement stays valid.
            Err(error) => return tracing::warn!(%error, "cannot measure the free disk space"),
        };

        let storage = Storage {
            free_bytes: space.free_bytes,
            total_bytes: space.total_bytes,
            reserve_bytes: reserve.bytes(space),
            is_low: reserve.is_low(self.is_low(), space),
        };
        metrics.set_disk(storage.free_bytes, storage.reserve_bytes, storage.is_low);
        self.seen(storage);
    }

    fn seen(&self, storage: Storage) {
        let was_low = self.inner.is_low.swap(storage.is_low, Ordering::Relaxed);
        *self.inner.storage.lock() = Some(storage);
        if storage.is_low {
            self.inner.measured_low.notify_waiters();
        }
        let Storage { free_bytes, reserve_bytes, .. } = storage;
        self.inner.is_short.store(free_bytes / 2 < reserve_bytes, Ordering::Relaxed);
        match (was_low, storage.is_low) {
            (false, true) => {
                tracing::warn!(
                    free_bytes,
                    reserve_bytes,
                    "the disk is nearly full: this node stores no new records"
                );
            }
            (true, false) => tracing::info!(free_bytes, "the disk has space for puts again"),
            _ => {}
        }
    }

    /// Whether this node's disk is low. This node tells its peers.
    pub fn is_low(&self) -> bool {
        self.inner.is_low.load(Ordering::Relaxed)
    }

    /// Waits for the next measurement that finds this node's disk low.
    pub async fn measured_low(&self) {
        self.inner.measured_low.notified().await;
    }

    /// The newest measurement of this node's disk.
    pub fn storage(&self) -> Option<Storage> {
        *self.inner.storage.lock()
    }

    /// A peer says whether its disk is low.
    pub fn heard(&self, peer: NodeId, is_low: bool) {
        let mut low = self.inner.low_peers.lock();
        if !is_low {
            low.remove(&peer);
        } else if low.insert(peer, Instant::now()).is_none() {
            tracing::warn!(%peer, "a peer's disk is nearly full");
        }
    }

    /// Whether a peer has recently said that its disk is low.
    pub fn is_low_at(&self, peer: NodeId) -> bool {
        self.inner.low_peers.lock().get(&peer).is_some_and(|said| said.elapsed() < WORD_LASTS)
    }

    /// Whether this node is short of space: less than twice its reserve is free. This node tells
    /// its peers.
    pub fn is_short(&self) -> bool {
        self.inner.is_short.load(Ordering::Relaxed)
    }

    /// A peer says that it is short of space.
    pub fn heard_short(&self, peer: NodeId) {
        self.inner.short_peers.lock().insert(peer, Instant::now());
    }

    /// The peers that have recently said so.
    pub fn short_peers(&self) -> Vec<NodeId> {
        let mut peers = self.inner.short_peers.lock();
        peers.retain(|_, said| said.elapsed() < WORD_LASTS);
        peers.keys().copied().collect()
    }

    /// Names a low disk, if this node or one of the peers that `has_replica` accepts has one.
    pub fn refusal(&self, has_replica: impl Fn(NodeId) -> bool) -> Option<String> {
        if self.is_low() {
            let of = self.storage().map(|storage| {
                let Storage { free_bytes, total_bytes, reserve_bytes, .. } = storage;
                format!(
                    ": {free_bytes} of {total_bytes} bytes are free, {reserve_bytes} are reserved"
                )
            });
            let of = of.unwrap_or_default();
            return Some(format!("the disk of the shard's leader is nearly full{of}"));
        }
        let low = self.inner.low_peers.lock();
        let (peer, _) =
            low.iter().find(|(peer, said)| said.elapsed() < WORD_LASTS && has_replica(**peer))?;
        Some(format!("the disk of node {peer}, which has a replica, is nearly full"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Open, SimulatedDisk};
    use bytes::Bytes;

    const PEER: NodeId = NodeId(2);

    #[tokio::test(start_paused = true)]
    async fn puts_are_refused_below_the_reserve_and_taken_again_above_it() {
        let disk = SimulatedDisk::new();
        let free_space = FreeSpace::new();
        let tasks = Tasks::new();
        disk.set_capacity(1000);
        disk.create_dir_all(Path::new("/d")).unwrap();
        let reserve = Reserve { configured: Some(400), segment_bytes: 1 };
        let watched = Arc::new(disk.clone());
        let metrics = Arc::new(Metrics::new());
        free_space.watch(watched, "/d".into(), reserve, &tasks, metrics.clone()).await;
        assert_eq!(free_space.refusal(|_| true), None);
        let told = free_space.storage().unwrap();
        assert_eq!((told.free_bytes, told.total_bytes, told.reserve_bytes), (1000, 1000, 400));

        let file = disk.open(Path::new("/d/f"), Open::New).unwrap();
        file.write_at(0, vec![Bytes::from(vec![1; 601])]).await.unwrap();
        tokio::time::sleep(2 * LOOK_EVERY).await;
        let refusal = free_space.refusal(|_| true).unwrap();
        assert!(refusal.contains("399 of 1000 bytes are free"), "{refusal}");
        assert!(metrics.encode().contains("tristream_disk_low 1"), "{}", metrics.encode());

        file.set_len(560).await.unwrap();
        tokio::time::sleep(2 * LOOK_EVERY).await;
        assert!(free_space.is_low(), "hardly more than the reserve is not enough");
        file.set_len(500).await.unwrap();
        tokio::time::sleep(2 * LOOK_EVERY).await;
        assert_eq!(free_space.refusal(|_| true), None);
        tasks.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_that_is_full_at_the_start_is_seen_at_once() {
        let disk = SimulatedDisk::new();
        let free_space = FreeSpace::new();
        let tasks = Tasks::new();
        disk.set_capacity(0);
        let reserve = Reserve { configured: Some(1), segment_bytes: 1 };
        free_space
            .watch(Arc::new(disk), "/d".into(), reserve, &tasks, Arc::new(Metrics::new()))
            .await;
        assert!(free_space.is_low());
        tasks.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_shortage_at_a_peer_refuses_nothing_and_expires() {
        let free_space = FreeSpace::new();
        free_space.heard_short(PEER);
        assert_eq!(free_space.short_peers(), [PEER]);
        assert_eq!(free_space.refusal(|_| true), None);
        tokio::time::sleep(WORD_LASTS).await;
        assert!(free_space.short_peers().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_peers_word_counts_until_it_is_taken_back_or_old() {
        let free_space = FreeSpace::new();
        free_space.heard(PEER, true);
        assert!(free_space.refusal(|_| true).unwrap().contains("node 2"));
        assert!(!free_space.is_low(), "peers are told of the own disk only");
        free_space.heard(PEER, false);
        assert_eq!(free_space.refusal(|_| true), None);
        free_space.heard(PEER, true);
        tokio::time::sleep(WORD_LASTS).await;
        assert_eq!(free_space.refusal(|_| true), None, "a dead node stops nobody");
    }
}
