//! The state that `/readyz?node` reports: whether this node is starting, isolated, stalled, slow, behind or stopping.
//!
//! Invariant: the state of a shard never keeps a node out, because it would keep out all of them. Must not know who asks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tristream_api::http::Standing;
use tristream_base::tasks::Kind;

use super::boot::Boot;

/// A node that has opened its API has started once it is ready, or after this time if a shard is stuck.
const READY_WAIT: Duration = Duration::from_secs(10);

/// Returns the function that tells the current state.
pub(super) fn watch(
    boot: &Boot,
    mut ready: watch::Receiver<Result<(), String>>,
    is_stopping: Arc<AtomicBool>,
) -> impl Fn() -> Standing + use<> {
    let started = Arc::new(OnceLock::new());
    let (mut api, slot) = (boot.api.subscribe(), started.clone());
    boot.tasks.spawn(Kind::Helper, async move {
        if api.wait_for(Option::is_some).await.is_ok() {
            let _ = timeout(READY_WAIT, ready.wait_for(Result::is_ok)).await;
            slot.get_or_init(|| ());
        }
    });
    let (routers, floors) = (boot.rpc.router.subscribe(), boot.floors.clone());
    let silence_max = Duration::from_millis(boot.config.raft.election_timeout_ms_max);
    move || {
        if is_stopping.load(Ordering::Relaxed) {
            return Standing::Stopping;
        }
        let members = routers.borrow().as_ref().map(|router| router.members());
        let (Some(()), Some(members), Some(floors)) = (started.get(), members, floors.get()) else {
            return Standing::Starting;
        };
        // A node needs both directions: it forwards puts, and the leaders send it records.
        let peers = floors.groups.neighbours();
        let is_in_touch = |node| {
            node == members.me || peers.responds(node) && peers.has_called(node, silence_max)
        };
        match members.has_most_zones(|member| is_in_touch(member.node)) {
            true if floors.groups.is_stalled() => Standing::Stalled,
            true if floors.groups.is_slow() => Standing::Slow,
            true if floors.is_behind.load(Ordering::Relaxed) => Standing::Behind,
            true => Standing::Serving,
            false => Standing::Isolated,
        }
    }
}
