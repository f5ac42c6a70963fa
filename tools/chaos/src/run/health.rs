//! Records why the health of the nodes changes, from their status and their health checks.
//!
//! Invariant: no verdict depends on these notes.

use std::time::Duration;

use tokio::time::sleep;
use tristream_client::recording::Note;

use crate::cluster::Node;
use crate::port::Health;
use crate::run::Run;

/// A node lists only its last few changes, and forgets them when it is killed.
const STATUS_PAUSE: Duration = Duration::from_millis(500);

impl Run<'_> {
    /// Follows the changes that the nodes report, until it is dropped.
    pub(super) async fn monitor_health_changes(&self) {
        loop {
            let asked_ms = self.now_ms();
            if let Ok(status) = self.cluster.client.cluster_status().await {
                let log = &mut self.observed.monitor.borrow_mut().health_log;
                log.add(asked_ms..self.now_ms(), status.health_changes);
            }
            sleep(STATUS_PAUSE).await;
        }
    }

    /// Adds them to the history, once the monitor has ended.
    pub(super) fn record_health_changes(&self) {
        for (at_ms, note) in self.observed.monitor.borrow().health_log.notes() {
            self.observed.note_at(at_ms, note);
        }
    }

    /// Notes a health check whose result differs from that of the last one.
    pub(super) fn record_check(&self, node: &Node, at_ms: u64, health: Health, response: &str) {
        let what = match (health, response.trim().strip_prefix("node=no: ")) {
            (Health::Serving, _) => "passes its health check".to_owned(),
            (Health::Unhealthy, Some(why)) => format!("fails its health check, because {why}"),
            (Health::Unhealthy, None) => "fails its health check".to_owned(),
            (Health::Silent, _) => "does not respond, although its port is open".to_owned(),
            (Health::Gone, _) => "takes no connections".to_owned(),
        };
        let suspect = (health != Health::Serving).then(|| node.name.clone());
        self.observed.note_at(at_ms, Note::Health { node: node.name.clone(), what, suspect });
    }
}
