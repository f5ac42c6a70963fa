//! The state that `/readyz?node` reports: whether this node is starting, isolated, stalled, slow,
//! behind or stopping.
//!
//! This file only reports. The decision that a running node leaves service, and that it returns, is
//! made in `raft/src/health/machine/out_of_service.rs`.
//!
//! Invariant: the state of a shard never takes a node out of service, because it would take out all
//! of them. Must not know who asks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tristream_api::http::Standing;
use tristream_base::tasks::Kind;
use tristream_raft::Outage;

use super::boot::Boot;

/// A node that has opened its API has started once it is ready, or after this time if a shard is
/// stuck.
const READY_WAIT: Duration = Duration::from_secs(10);

/// Returns the function that tells the current state.
pub(super) fn watch(
    boot: &Boot,
    mut ready: watch::Receiver<Result<(), String>>,
    is_stopping: Arc<AtomicBool>,
) -> impl Fn() -> Standing + use<> {
    let started = Arc::new(OnceLock::new());
    let mut api = boot.api.subscribe();
    let slot = started.clone();
    boot.tasks.spawn(Kind::Helper, async move {
        if api.wait_for(Option::is_some).await.is_ok() {
            let _ = timeout(READY_WAIT, ready.wait_for(Result::is_ok)).await;
            slot.get_or_init(|| ());
        }
    });

    let layers = boot.layers.clone();
    move || {
        if is_stopping.load(Ordering::Relaxed) {
            return Standing::Stopping;
        }
        let Some(layers) = started.get().and(layers.get()) else { return Standing::Starting };
        match layers.groups.liveness().outage() {
            None => Standing::Serving,
            Some(Outage::Isolated) => Standing::Isolated,
            Some(Outage::Stalled) => Standing::Stalled,
            Some(Outage::Slow) => Standing::Slow,
            Some(Outage::Behind) => Standing::Behind,
        }
    }
}

/// Returns the function that tells for how much longer a hold keeps the node out of service.
pub(super) fn hold(boot: &Boot) -> impl Fn() -> Option<Duration> + use<> {
    let layers = boot.layers.clone();
    move || layers.get()?.groups.liveness().hold_left()
}
