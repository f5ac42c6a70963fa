//! When compaction runs: whenever entries may have become dead, and again after a pause if it has
//! *postponed* segments that it could not read.
//!
//! Invariant: a postponed segment holds up no other, and is tried again although nothing else
//! happens. Must not know how a segment is compacted.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout_at;
use tristream_base::backoff::Backoff;
use tristream_base::tasks::Kind;

use super::pick::compact;
use crate::Shared;

/// The pause before postponed segments are tried again. It grows while they stay unreadable.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs compaction passes until the node stops.
pub(crate) async fn run(shared: Arc<Shared>) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    loop {
        let notified = shared.compaction.notified();
        match backoff.due() {
            Some(due) => drop(timeout_at(due, notified).await),
            None => notified.await,
        }

        let tries_all = backoff.is_due();
        if tries_all {
            shared.state.lock().segments.values_mut().for_each(|known| known.is_postponed = false);
        }

        if let Err(error) = compact(&shared).await {
            if shared.state.lock().stop.is_none() {
                shared.tasks.failed(Kind::LogMaintenance, &error);
            }
            return;
        }

        let has_postponed = shared.state.lock().segments.values().any(|known| known.is_postponed);
        if !has_postponed {
            backoff.reset();
        } else if tries_all {
            backoff.failed();
        }
    }
}
