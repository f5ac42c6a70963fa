//! Whether this node's view is recent enough to verify the keys of users.
//!
//! Invariant: a user's key is accepted only within a minute of a view that a quorum has confirmed,
//! so a revocation also takes effect at a node that is cut off or has just restarted. Must not know
//! how a view is confirmed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_base::trust::Stage;
use tristream_boxed::boxed;

use super::Guard;

/// For how long a confirmed view counts as current.
const CURRENT_FOR: Duration = Duration::from_secs(60);
/// The pause between two confirmations, so that a view is recent when an outage begins.
const CONFIRM_EVERY: Duration = Duration::from_secs(3);

impl Guard {
    /// Confirms the view regularly, once the cluster is enforced. Never returns.
    #[boxed]
    pub async fn stay_current(self: Arc<Guard>) {
        self.parts.trust.when(|posture| posture.stage == Stage::Enforced).await;
        loop {
            self.confirm().await;
            sleep(CONFIRM_EVERY).await;
        }
    }

    /// For how much longer the view is current, or `None` if it is not.
    pub(super) fn current_for(&self) -> Option<Duration> {
        let confirmed_at = (*self.confirmed_at.read())?;
        CURRENT_FOR.checked_sub(confirmed_at.elapsed())
    }

    pub(super) fn is_current(&self) -> bool {
        self.current_for().is_some()
    }

    /// Brings the view up to date, and returns whether a quorum has confirmed it.
    #[boxed]
    pub(super) async fn confirm(&self) -> bool {
        let Some(metadata) = self.metadata.get() else { return false };
        let asked_at = Instant::now();
        let is_confirmed = (metadata.confirm)().await;

        if is_confirmed {
            let mut confirmed_at = self.confirmed_at.write();
            *confirmed_at = confirmed_at.max(Some(asked_at));
        }
        is_confirmed
    }
}
