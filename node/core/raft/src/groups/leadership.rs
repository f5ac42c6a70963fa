//! Publishes a group's leader, and reports when its Raft instance has stopped.
//!
//! Invariant: `takeover` is notified of every change. Must not know what a group is for.

use std::sync::{Arc, atomic};

use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;

use super::Groups;
use crate::Leadership;
use crate::group::Inner;
use crate::group::dormancy::WakeReason;
use crate::types::{RaftLogId, RaftVote, Types};

impl Groups {
    /// Keeps `Inner::leadership` up to date, whenever openraft's vote or the newest applied term
    /// changes.
    pub(super) fn spawn_leadership(&self, inner: &Arc<Inner>) {
        let server = inner.raft.server_metrics();
        let applied = inner.shared.applied_leader.subscribe();
        let group = Arc::downgrade(inner);
        let metrics = self.inner.metrics.clone();
        let ends = self.inner.ends.clone();

        let parts = (server, applied, group, metrics, ends);
        self.inner.tasks.spawn_loop("leader publishing", parts, |parts| async move {
            let (mut server, mut applied, group, metrics, ends) = parts;
            let mut was_ready = false;
            loop {
                let Some(inner) = group.upgrade() else { return };
                let seen = role(&server.borrow_and_update());
                inner.transport.ack_tracker.set_voters(inner.id, &inner.voters());
                let now = inner.refresh_leadership();
                inner.events.changed(inner.id);

                if now.ready_here && !was_ready && inner.is_retired() {
                    inner.wake(WakeReason::Group);
                } else if now.ready_here && !was_ready {
                    metrics.observe_election();
                    tracing::info!(group = %inner.id, term = now.term, "leads");
                }
                was_ready = now.ready_here;
                drop(inner);

                let changed = tokio::select! {
                    changed = role_change(&mut server, &seen) => changed,
                    changed = applied.changed() => changed.is_ok(),
                };
                if !changed {
                    break;
                }
            }

            if let Some(inner) = group.upgrade() {
                inner.has_ended.store(true, atomic::Ordering::Relaxed);
                inner.leadership.send_modify(|now| {
                    *now = Leadership { leader: None, ready_here: false, ..*now };
                });
                inner.events.changed(inner.id);
                if inner.is_dormant() {
                    return;
                }
            }
            ends.send_modify(|count| *count += 1);
        });
    }
}

/// The relevant part of openraft's server metrics. The rest changes with every message from the
/// leader.
type Role = (RaftVote, Option<u64>, Option<RaftLogId>);

fn role(now: &RaftServerMetrics<Types>) -> Role {
    (now.vote, now.current_leader, *now.membership_config.log_id())
}

/// Waits until the role differs from `seen`. Returns `false` if consensus has ended.
async fn role_change(
    server: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>,
    seen: &Role,
) -> bool {
    while server.changed().await.is_ok() {
        if role(&server.borrow_watched()) != *seen {
            return true;
        }
    }
    false
}
