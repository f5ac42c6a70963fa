//! Draining: this node transfers its leaderships and accepts none, so that it can be stopped without a pause.
//!
//! Invariant: a drained node still votes, and stands for election when no other replica does. A drain ends by itself,
//! with its time or with the process. Must not know why the node is drained.

use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{Groups, YIELDS_AT_ONCE};

/// The pause between two passes over the groups of a drained node.
const PAUSE: Duration = Duration::from_millis(250);

impl Groups {
    /// Drains this node for so long from now. Zero ends a drain.
    pub fn drain(&self, time: Duration) {
        self.inner.drained_until.send_replace(Some(Instant::now() + time));
    }

    /// For how much longer this node is drained.
    pub fn drained_for(&self) -> Duration {
        let until = *self.inner.drained_until.borrow();
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }
}

/// Runs until the node has closed its groups.
pub(super) async fn run(
    mut drains: watch::Receiver<Option<Instant>>,
    groups: impl Fn() -> Option<Groups>,
) {
    while drains.changed().await.is_ok() {
        while let Some(groups) = groups().filter(|groups| !groups.drained_for().is_zero()) {
            let led = futures::stream::iter(groups.transport().claims.groups());
            let transfer = |id| groups.yield_leadership(id, groups.log(id).state().committed);
            led.for_each_concurrent(YIELDS_AT_ONCE, transfer).await;
            sleep(PAUSE).await;
        }
    }
}
