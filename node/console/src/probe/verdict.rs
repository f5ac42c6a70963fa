//! The outcome of a probe for the audit log, which is known only after the response.
//!
//! Invariant: a probe succeeds only if its node reports that every put was acknowledged.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};
use tristream_base::tasks::Kind;
use tristream_services::access::Call;

use super::{DEADLINE, Probe};
use crate::Console;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long after a put's deadline its node may still report the outcome.
const REPORT_TIME: Duration = Duration::from_secs(2);

const REFUSED: &str = "PutRefused";
const UNKNOWN: &str = "OutcomeUnknown";

impl Console {
    /// Audits the `call` that began `probe`, once its puts have ended.
    pub fn audit_probe(self: &Arc<Self>, probe: Probe, call: Call) {
        if !call.is_audited() {
            return;
        }

        let console = self.clone();
        self.parts.tasks.spawn(Kind::Helper, async move {
            let running = call.begin(|| probe.parameters());
            running.finish(console.error_code_of(&probe).await);
        });
    }

    async fn error_code_of(&self, probe: &Probe) -> Option<&'static str> {
        let until = Instant::now() + DEADLINE + REPORT_TIME;
        while Instant::now() < until {
            let outcomes = self.outcomes_of(probe).await.unwrap_or_default();
            let has = |outcome: &str| outcomes.iter().any(|it| it == outcome);
            if outcomes.is_empty() || has("waiting") {
                sleep(POLL_INTERVAL).await;
            } else if has("unknown") {
                return Some(UNKNOWN);
            } else {
                return has("refused").then_some(REFUSED);
            }
        }
        Some(UNKNOWN)
    }

    async fn outcomes_of(&self, probe: &Probe) -> Option<Vec<Value>> {
        let group = self.known_stream(&probe.stream).ok()?.map.get(probe.shard)?.group;
        let log = self.log_tail(group, Some(probe.node.clone())).await.ok()?;
        let puts = log["puts"].as_array()?.iter().filter(|put| put["id"] == probe.id);
        Some(puts.map(|put| put["outcome"].clone()).collect())
    }
}
