//! Injected faults: partitions, delays and losses between nodes, and the `local` faults of one
//! node.
//!
//! Owns the list of active faults, and ends each one when its time is over. Invariants: only a node
//! that was started to allow faults has any, and on all others no message passes through this code;
//! every fault ends by itself within ten minutes; at most [`FAULTS_MAX`] of each sort are active at
//! a time; network faults never affect clients. Must not know what messages contain.
//!
//! ```text
//!  http/faults.rs  --impose, heal-->  Faults  --active ones-->  FaultyNet  --wraps-->  connections to and from peers
//!  rpc/gate.rs     --who called--------------------------------^
//! ```

mod connection;
mod faulty_clock;
mod faulty_disk;
mod faulty_net;
mod local;
mod rule;
mod width;
mod zone_delay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tristream_faults::{Direction, Fault, Kind};

use self::rule::covers;
use crate::entropy::Entropy;
use crate::metrics::Metrics;
use crate::tasks::{self, Tasks};

pub use faulty_net::FaultyNet;
pub use local::{CallFault, Claim, Data, Declined, Host};
pub use rule::Flow;
pub use tristream_proto::processes::{Halt, Halted, Processes};

/// Most faults that are active at a time.
pub const FAULTS_MAX: usize = 32;

/// The faults that hold, delay or lose single messages. All others are `local`.
const OF_MESSAGES: [Kind; 3] = [Kind::Partition, Kind::Delay, Kind::Loss];

/// The faults of one node. Clones share them.
#[derive(Clone)]
pub struct Faults {
    inner: Arc<Inner>,
    zone_delay: Duration,
}

struct Inner {
    /// Addresses of the peers, with their zones.
    peers: Mutex<BTreeMap<String, String>>,
    others: Vec<String>,
    on: watch::Sender<Arc<Vec<On>>>,
    local: local::Local,
    power: faulty_disk::Power,
    made: AtomicU64,
    entropy: Arc<dyn Entropy>,
    metrics: Arc<Metrics>,
    tasks: Tasks,
}

/// An active fault.
#[derive(Clone)]
struct On {
    id: u64,
    fault: Arc<Fault>,
    until: Instant,
    hits: Arc<AtomicU64>,
    healed: CancellationToken,
}

/// An active fault as the API shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// Its number on this node.
    pub id: u64,
    /// Which kind.
    pub fault: Kind,
    /// The AZs that it affects.
    pub az: Vec<String>,
    /// The direction of the affected messages.
    pub direction: Direction,
    /// Of a delay: the fixed part, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
    /// Of a delay: the most of the random part, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub random_ms: Option<u64>,
    /// Of a loss: the share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// In how many milliseconds it heals by itself.
    pub heals_in_ms: u64,
    /// How many messages and connections it has affected.
    pub hits: u64,
    /// The fault in words.
    pub words: String,
}

/// Why a fault was not imposed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The request is invalid, and fails again when it is repeated.
    #[error("{0}")]
    Invalid(String),
    /// Try again when other faults have ended.
    #[error("{FAULTS_MAX} faults are already active: heal some first")]
    TooMany,
}

impl Faults {
    /// No fault is active yet. `peers` are the other nodes: gRPC address and AZ.
    pub fn new(
        peers: impl IntoIterator<Item = (String, String)>,
        entropy: Arc<dyn Entropy>,
        metrics: Arc<Metrics>,
        tasks: Tasks,
    ) -> Faults {
        let peers: BTreeMap<String, String> = peers.into_iter().collect();
        let mut others: Vec<String> = peers.values().cloned().collect();
        others.sort_unstable();
        others.dedup();
        let peers = Mutex::new(peers);
        let on = watch::Sender::new(Arc::default());
        let inner = Inner {
            peers,
            others,
            on,
            local: Default::default(),
            power: Default::default(),
            made: Default::default(),
            entropy,
            metrics,
            tasks,
        };
        Faults { inner: Arc::new(inner), zone_delay: Duration::ZERO }
    }

    /// Imposes a checked fault of messages at once. It ends by itself when its time is over.
    fn impose(&self, fault: Fault) -> Result<Status, Refused> {
        let on = On {
            id: self.inner.made.fetch_add(1, Ordering::Relaxed) + 1,
            until: Instant::now() + fault.last(),
            fault: Arc::new(fault),
            hits: Arc::default(),
            healed: CancellationToken::new(),
        };
        let status = on.status();

        let imposed = self.inner.on.send_if_modified(|all| {
            let room = all.len() < FAULTS_MAX;
            if room {
                Arc::make_mut(all).push(on.clone());
            }
            room
        });
        if !imposed {
            return Err(Refused::TooMany);
        }

        let seconds = on.fault.last().as_secs_f64();
        tracing::warn!(id = on.id, seconds, "FAULT injected: {}", status.words);
        self.inner.metrics.observe_fault(on.fault.fault.name());
        self.count();

        let faults = self.clone();
        self.inner.tasks.spawn(tasks::Kind::Helper, async move {
            tokio::select! {
                () = sleep_until(on.until) => faults.remove(|one| one.id == on.id, "expired"),
                () = on.healed.cancelled() => Vec::new(),
            };
        });
        Ok(status)
    }

    /// The active faults, the oldest first.
    pub fn list(&self) -> Vec<Status> {
        self.inner.on.borrow().iter().map(On::status).collect()
    }

    /// Ends the fault of this number, or all. Returns those that it ended.
    pub fn heal(&self, id: Option<u64>) -> Vec<Status> {
        self.remove(|one| id.is_none_or(|id| id == one.id), "on request")
    }

    fn remove(&self, which: impl Fn(&On) -> bool, why: &str) -> Vec<Status> {
        let mut gone = Vec::new();
        self.inner.on.send_if_modified(|all| {
            if !all.iter().any(&which) {
                return false;
            }
            let (out, stay) = all.iter().cloned().partition(&which);
            gone = out;
            *all = Arc::new(stay);
            true
        });
        for one in &gone {
            one.healed.cancel();
            let id = one.id;
            let words = one.fault.words();
            tracing::warn!(
                id,
                hits = one.hits.load(Ordering::Relaxed),
                "FAULT healed ({why}): {words}"
            );
        }
        self.count();
        gone.iter().map(On::status).collect()
    }

    fn count(&self) {
        let on = self.inner.on.borrow().clone();
        for kind in OF_MESSAGES {
            let count = on.iter().filter(|one| one.fault.fault == kind).count();
            self.inner.metrics.set_faults(kind.name(), count);
        }
    }

    /// The AZ of the peer at an address.
    fn zone_at(&self, address: &str) -> Option<String> {
        self.inner.peers.lock().get(address).cloned()
    }

    /// Notes a peer that the settings do not name. No fault applies within this node's own zone.
    fn introduce(&self, address: &str, zone: &str) {
        if self.inner.others.iter().any(|other| other == zone) {
            self.inner.peers.lock().insert(address.to_owned(), zone.to_owned());
        }
    }

    /// Waits until no partition holds messages between this node and `zone` in this direction.
    pub async fn wait_open(&self, zone: &str, flow: Flow) {
        let mut on = self.inner.on.subscribe();
        let mut met = None;
        loop {
            let cut = on.borrow_and_update().iter().find(|one| one.cuts(zone, flow)).cloned();
            let Some(cut) = cut else { return };
            // Counted once for each fault that held the message.
            if met != Some(cut.id) {
                met = Some(cut.id);
                self.hit(&cut);
            }
            if on.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until the peer port is open to `zone`.
    pub async fn wait_port_open(&self, zone: &str) {
        let is_other_zone = self.inner.others.iter().any(|other| other == zone);
        while let Some(block) = self.meet(Kind::BlockedPort, |_| is_other_zone) {
            block.healed.cancelled().await;
        }
    }

    /// How long faults delay one message; `None` if it is lost.
    fn message_delay(&self, zone: &str, flow: Flow) -> Option<Duration> {
        let on = self.inner.on.borrow().clone();
        let mut delay = Duration::ZERO;
        for one in on.iter().filter(|one| covers(&one.fault, zone, flow)) {
            let fault = &one.fault;
            match fault.fault {
                Kind::Delay => {
                    let fixed = Duration::from_millis(fault.delay_ms.unwrap_or_default());
                    let random = Duration::from_millis(fault.random_ms.unwrap_or_default());
                    delay += fixed + random.mul_f64(self.chance());
                    self.hit(one);
                }
                Kind::Loss if self.chance() < fault.share() => {
                    self.hit(one);
                    return None;
                }
                _ => {}
            }
        }
        Some(delay)
    }

    /// A random number from 0 to 1, 1 excluded.
    fn chance(&self) -> f64 {
        (self.inner.entropy.u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn hit(&self, one: &On) {
        one.hits.fetch_add(1, Ordering::Relaxed);
        self.inner.metrics.observe_fault_hit(one.fault.fault.name());
    }
}

impl On {
    fn cuts(&self, zone: &str, flow: Flow) -> bool {
        self.fault.fault == Kind::Partition && covers(&self.fault, zone, flow)
    }

    fn status(&self) -> Status {
        let fault = &self.fault;
        let is = |kind| fault.fault == kind;
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Status {
            id: self.id,
            fault: fault.fault,
            az: fault.zones().to_vec(),
            direction: fault.direction.unwrap_or_default(),
            delay_ms: is(Kind::Delay).then(|| fault.delay_ms.unwrap_or_default()),
            random_ms: is(Kind::Delay).then(|| fault.random_ms.unwrap_or_default()),
            share: fault.share,
            heals_in_ms: ms(self.until.saturating_duration_since(Instant::now())),
            hits: self.hits.load(Ordering::Relaxed),
            words: fault.words(),
        }
    }
}

#[cfg(test)]
mod tests;
