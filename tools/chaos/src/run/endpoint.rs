//! `--load-only`: finds the outages of the endpoint.
//!
//! Invariant: an endpoint that passes a probe on to a failed node is not out. Its clients' waits
//! then still count, because it should have used another node.

use std::time::Duration;

use tokio::time::sleep;
use tristream_client::recording::{FaultKind, Note};

use crate::port::Port;
use crate::run::Run;
use crate::run::observations::{Foreign, Subject};
use crate::span::{OPEN, seconds};

const PAUSE: Duration = Duration::from_millis(100);
const PATIENCE: Duration = Duration::from_secs(1);

impl Run<'_> {
    /// Probes until it is dropped.
    pub(super) async fn monitor_endpoint(&self) {
        let Some(endpoint) = &self.cluster.endpoint else { return };
        if !self.is_load_only() {
            return;
        }

        let mut last_ms = self.now_ms();
        loop {
            let asked_ms = self.now_ms();
            if !endpoint.responds(PATIENCE).await && self.is_at_fault(endpoint, asked_ms).await {
                self.follow_outage(endpoint, asked_ms, asked_ms - last_ms).await;
                last_ms = self.now_ms();
            } else {
                last_ms = asked_ms;
            }
            sleep(PAUSE).await;
        }
    }

    /// Whether a probe has failed because of the endpoint itself.
    async fn is_at_fault(&self, endpoint: &Port, asked_ms: u64) -> bool {
        if !endpoint.is_open().await {
            return true;
        }
        for node in &self.cluster.nodes {
            if !node.port.responds(PATIENCE).await {
                return false;
            }
        }

        let fails_again = !endpoint.responds(PATIENCE).await;
        let monitor = self.observed.monitor.borrow();
        let mut other_causes = monitor.unhealthy.values().flatten().chain(&monitor.stalls);
        fails_again && other_causes.all(|span| span.end < asked_ms)
    }

    async fn follow_outage(&self, endpoint: &Port, at_ms: u64, precision_ms: u64) {
        let what = format!("the endpoint {} does not respond", endpoint.url());
        self.say(&format!("{what} (observed from {})", seconds(at_ms)));

        let place = self.observed.monitor.borrow().foreign.len();
        let id = format!("endpoint-{place}");
        self.observed.monitor.borrow_mut().foreign.push(Foreign {
            id: id.clone(),
            subject: Subject::Endpoint,
            at_ms,
            until_ms: OPEN,
            what: what.clone(),
            precision_ms: Some(precision_ms),
            ..Foreign::default()
        });
        let kind = FaultKind::Silent;
        self.observed
            .note_at(at_ms, Note::FaultBegins { id: id.clone(), kind, zones: Vec::new(), what });

        while !endpoint.responds(PATIENCE).await {
            sleep(PAUSE).await;
        }

        let until_ms = self.now_ms();
        self.observed.monitor.borrow_mut().foreign[place].until_ms = until_ms;
        self.observed.note_at(until_ms, Note::FaultEnds { id });
        self.say(&format!("  the endpoint is back to normal after {}", seconds(until_ms - at_ms)));
    }
}
