//! The active local faults of a node, and the JSON interface to faults of every kind.
//!
//! Invariants: a node halts only through a [`Host`] that its program has lent it, so an embedded
//! node never ends its process; a fault that destroys data runs only under a [`Claim`]. Must not
//! know how either works.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tristream_boxed::boxed;
use tristream_faults::{Fault, Kind};
use tristream_proto::domain::{ShardId, StreamName};

use super::width::Queues;
use super::{FAULTS_MAX, Faults, Halted, OF_MESSAGES, Refused};
use crate::tasks;

/// The least time before a halt, in which the response reaches the caller.
const RESPONSE_MS: u64 = 100;

/// The process that runs the node and nothing else.
pub trait Host: Send + Sync + 'static {
    /// Why this process cannot have such a fault now, if it cannot.
    fn check(&self, kind: Kind) -> Result<(), Declined>;

    /// Halts the process for `last`. Returns after a pause, or with an error.
    fn halt(&self, kind: Kind, last: Duration) -> BoxFuture<'_, anyhow::Result<()>>;

    /// How the node with this peer address has halted itself, if it has.
    fn halted<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, Option<Halted>>;

    /// Ends that halt, and returns whether there was one. `is_entitled` allows the use of this
    /// node's token.
    fn end_halt<'a>(&'a self, peer: &'a str, is_entitled: bool) -> BoxFuture<'a, bool>;

    /// What the fault API says about this process, so that a test can tell a fault from a crash.
    fn describe(&self) -> Value {
        Value::Null
    }
}

/// Keeps all other faults in the cluster from destroying data until it is dropped.
pub type Claim = Box<dyn Send + Sync>;

/// The streams and replicas of the node.
pub trait Data: Send + Sync + 'static {
    /// Fails unless the stream exists.
    fn find<'a>(&'a self, stream: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>>;

    /// Succeeds only while the other two zones have everything.
    fn claim(&self) -> BoxFuture<'_, Result<Claim, Declined>>;

    /// Corrupts a record of the stream that existed before the claim, and has the node detect it.
    fn flip_bit<'a>(&'a self, stream: &'a StreamName) -> BoxFuture<'a, Result<(), Declined>>;
}

/// Why a fault was not injected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Declined {
    /// It is invalid, or too many are active.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// The state of the cluster forbids it.
    #[error("{0}; nothing was changed, so try again later")]
    NotNow(String),
}

impl Declined {
    /// The same request would fail again.
    pub fn invalid(why: impl ToString) -> Declined {
        Refused::Invalid(why.to_string()).into()
    }
}

#[derive(Default)]
pub(super) struct Local {
    active: Mutex<Vec<Arc<Active>>>,
    host: OnceLock<Box<dyn Host>>,
    /// Weak, because the node's disk and network refer to the faults.
    data: OnceLock<Weak<dyn Data>>,
    has_archive: AtomicBool,
    /// The end of the fault that has failed a sync, and so stops this node.
    failed_sync_until: OnceLock<Instant>,
}

pub(super) struct Active {
    id: u64,
    pub(super) order: Fault,
    until: Instant,
    hits: AtomicU64,
    pub(super) healed: CancellationToken,
    pub(super) queues: Queues,
}

/// A fault that was chosen for a call. It has hit only if it changes what the client gets.
#[derive(Clone)]
pub struct CallFault {
    faults: Faults,
    active: Arc<Active>,
}

impl CallFault {
    /// Counts that the fault has changed a response.
    pub fn count_hit(&self) {
        self.faults.hit_local(&self.active);
    }

    /// Waits for the fault's delay, or until it ends.
    pub async fn delay(&self) {
        self.active.delay().await;
    }
}

impl Faults {
    /// Allows faults that kill or pause the whole process.
    pub fn lend_host(&self, host: impl Host) {
        self.inner.local.host.get_or_init(|| Box::new(host));
    }

    /// The host, if one was lent.
    pub fn host(&self) -> Option<&dyn Host> {
        self.inner.local.host.get().map(Box::as_ref)
    }

    /// Allows faults that name a stream or destroy data.
    pub fn lend_data(&self, data: Weak<dyn Data>) {
        self.inner.local.data.get_or_init(|| data);
    }

    /// Allows outages of the archive.
    pub fn allow_archive_outages(&self) {
        self.inner.local.has_archive.store(true, Ordering::Relaxed);
    }

    /// Whether an outage hits a call to the archive.
    pub fn hits_archive(&self) -> bool {
        self.meet(Kind::ArchiveOutage, |_| true).is_some()
    }

    /// Injects a fault of any kind, and returns its status.
    #[boxed]
    pub async fn inject(&self, order: &Value) -> Result<Value, Declined> {
        let order = Fault::deserialize(order).map_err(Declined::invalid)?;
        order.check_at(&self.inner.others).map_err(Declined::invalid)?;
        if OF_MESSAGES.contains(&order.fault) {
            return Ok(json!(self.impose(order)?));
        }

        let faults = self.clone();
        let (respond, response) = oneshot::channel();
        // In a task, so that a caller who disconnects leaves no fault half done.
        self.inner.tasks.spawn(tasks::Kind::Helper, async move {
            let begun = faults.begin(order).await;
            let _ = respond.send(begun.as_ref().map(|it| it.0.status()).map_err(Clone::clone));
            if let Ok((active, _claim)) = begun {
                faults.run(&active).await;
                faults.remove_local(Some(active.id), "expired");
            }
        });
        response.await.unwrap_or_else(|_| Err(Declined::NotNow("the node is stopping".to_owned())))
    }

    async fn begin(&self, order: Fault) -> Result<(Arc<Active>, Option<Claim>), Declined> {
        let kind = order.fault;
        let local = &self.inner.local;
        if kind.halts() || kind == Kind::FailedSync {
            let why = "this node is embedded in another program, whose process it never halts";
            self.host().ok_or_else(|| Declined::invalid(why))?.check(kind)?;
        }
        if kind == Kind::ArchiveOutage && !local.has_archive.load(Ordering::Relaxed) {
            return Err(Declined::invalid("this node has no archive: start it with --archive"));
        }

        let data = local.data.get().and_then(Weak::upgrade);
        let starting = || Declined::NotNow("the node is starting".to_owned());
        let data = || data.as_deref().ok_or_else(starting);
        check_room(&local.active.lock(), kind)?;

        let is_flip = kind == Kind::FlipBit;
        match &order.stream {
            Some(stream) if is_flip => data()?.flip_bit(stream).await?,
            Some(stream) => data()?.find(stream).await?,
            None => {}
        }
        let claim = if kind == Kind::Wipe { Some(data()?.claim().await?) } else { None };

        let mut all = local.active.lock();
        if is_flip {
            self.inner.metrics.observe_fault_hit(kind.name())
        } else {
            check_room(&all, kind)?
        }

        let id = self.inner.made.fetch_add(1, Ordering::Relaxed) + 1;
        let until = Instant::now() + notice(&order) + order.last();
        let seconds = order.last().as_secs_f64();
        tracing::warn!(id, seconds, "FAULT injected: {}", order.words());
        let hits = u64::from(is_flip).into();
        let healed = CancellationToken::new();
        let active = Arc::new(Active { id, order, until, hits, healed, queues: Queues::default() });

        all.push(active.clone());
        self.inner.metrics.observe_fault(kind.name());
        self.count_local(&all, kind);
        Ok((active, claim))
    }

    /// Returns when the fault is over.
    async fn run(&self, active: &Active) {
        let Active { order, healed, .. } = active;
        let Some(host) = self.host().filter(|_| order.fault.halts()) else {
            healed.run_until_cancelled(sleep_until(active.until)).await;
            return;
        };
        if healed.run_until_cancelled(sleep(notice(order))).await.is_some() {
            self.hit_local(active);
            if order.fault.cuts_power() {
                self.inner.power.cut(order.fault).await;
            }
            if let Err(error) = host.halt(order.fault, order.last()).await {
                tracing::error!(id = active.id, "FAULT failed: {error:#}");
            }
        }
    }

    /// The active local faults, the oldest first.
    pub fn list_local(&self) -> Vec<Value> {
        self.inner.local.active.lock().iter().map(|it| it.status()).collect()
    }

    /// The active faults of every kind, the oldest first.
    pub fn list_all(&self) -> Vec<Value> {
        let mut all: Vec<_> = self.list().iter().map(|it| json!(it)).collect();
        all.extend(self.list_local());
        all.sort_by_key(|it| it["id"].as_u64());
        all
    }

    /// Ends the fault of this number, whatever its kind, or all. Returns those that it ended.
    pub fn heal_any(&self, id: Option<u64>) -> Vec<Value> {
        let local = self.remove_local(id, "on request");
        self.heal(id).iter().map(|it| json!(it)).chain(local).collect()
    }

    /// Ends the local faults, because a node cannot stop while its disk is stalled.
    pub fn prepare_shutdown(&self) {
        self.remove_local(None, "the node is stopping");
    }

    fn remove_local(&self, id: Option<u64>, why: &str) -> Vec<Value> {
        let mut all = self.inner.local.active.lock();
        let gone: Vec<_> = all.extract_if(.., |it| id.is_none_or(|id| id == it.id)).collect();
        for one in &gone {
            one.healed.cancel();
            self.count_local(&all, one.order.fault);
            let hits = one.hits.load(Ordering::Relaxed);
            tracing::warn!(id = one.id, hits, "FAULT ended ({why}): {}", one.order.words());
        }
        gone.iter().map(|it| it.status()).collect()
    }

    fn count_local(&self, all: &[Arc<Active>], kind: Kind) {
        let count = all.iter().filter(|it| it.order.fault == kind).count();
        self.inner.metrics.set_faults(kind.name(), count);
    }

    /// Whether any active fault names a stream.
    pub fn names_streams(&self) -> bool {
        self.inner.local.active.lock().iter().any(|it| it.order.stream.is_some())
    }

    /// The newest fault of this kind whose share includes a call to the stream. `draw`, from 0 to
    /// 1, replaces the random choice. `shard` is that of the call's iterator. No hit is counted
    /// yet.
    pub fn choose_for_call(
        &self,
        kind: Kind,
        stream: &StreamName,
        shard: Option<ShardId>,
        draw: Option<f64>,
    ) -> Option<CallFault> {
        let applies = |order: &Fault| {
            order.fault == kind
                && order.stream.as_ref() == Some(stream)
                && order.shard_index.is_none_or(|only| shard == Some(only))
                && draw.unwrap_or_else(|| self.chance()) < order.share()
        };
        let active = self.inner.local.active.lock().iter().rfind(|it| applies(&it.order))?.clone();
        Some(CallFault { faults: self.clone(), active })
    }

    /// How much longer the node must stay down, if a fault has failed one of its syncs.
    pub fn downtime_after_failed_sync(&self) -> Option<Duration> {
        let until = self.inner.local.failed_sync_until.get()?;
        Some(until.saturating_duration_since(Instant::now()))
    }

    /// Whether a fault fails a sync now.
    pub(super) fn fails_sync(&self) -> bool {
        let Some(fault) = self.meet(Kind::FailedSync, |_| true) else { return false };
        self.inner.local.failed_sync_until.get_or_init(|| fault.until);
        true
    }

    /// Counts a hit of each fault for which `effect` has a value, and adds those values up.
    pub(super) fn meet_all(&self, effect: impl Fn(&Active) -> Option<i64>) -> i64 {
        let mut sum = 0;
        for active in self.inner.local.active.lock().iter() {
            if let Some(value) = effect(active) {
                self.hit_local(active);
                sum += value;
            }
        }
        sum
    }

    /// Counts a hit of the newest fault of this kind that `hits` accepts, and returns it.
    pub(super) fn meet(&self, kind: Kind, hits: impl Fn(&Fault) -> bool) -> Option<Arc<Active>> {
        let all = self.inner.local.active.lock();
        let met = all.iter().rfind(|it| it.order.fault == kind && hits(&it.order))?;
        self.hit_local(met);
        Some(met.clone())
    }

    fn hit_local(&self, active: &Active) {
        active.hits.fetch_add(1, Ordering::Relaxed);
        self.inner.metrics.observe_fault_hit(active.order.fault.name());
    }
}

/// The time until a fault begins.
fn notice(order: &Fault) -> Duration {
    let least = if order.fault.halts() { RESPONSE_MS } else { 0 };
    Duration::from_millis(order.after_ms.unwrap_or_default().max(least))
}

fn check_room(all: &[Arc<Active>], kind: Kind) -> Result<(), Declined> {
    if kind.halts() && all.iter().any(|it| it.order.fault.halts()) {
        return Err(Declined::NotNow("another fault is about to halt this node".to_owned()));
    }
    if all.len() < FAULTS_MAX { Ok(()) } else { Err(Refused::TooMany.into()) }
}

impl Active {
    /// The time since it began.
    pub(super) fn age(&self) -> Duration {
        let left = self.until.saturating_duration_since(Instant::now());
        self.order.last().saturating_sub(left)
    }

    /// Waits for its delay, or until it ends.
    pub(super) async fn delay(&self) {
        let delay = Duration::from_millis(self.order.delay_ms.unwrap_or_default());
        self.healed.run_until_cancelled(sleep(delay)).await;
    }

    /// Like a [`super::Status`]. Only the fault of a link names other zones.
    fn status(&self) -> Value {
        let left = self.until.saturating_duration_since(Instant::now());
        let mut status = json!(self.order);
        status["id"] = self.id.into();
        status["az"] = json!(self.order.zones());
        status["heals_in_ms"] = (left.as_millis() as u64).into();
        status["hits"] = self.hits.load(Ordering::Relaxed).into();
        status["words"] = self.order.words().into();
        status
    }
}
