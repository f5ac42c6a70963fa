//! Asks the other nodes at their HTTP ports. Faults spare those, so a zone that is cut off is still
//! seen, and healed.
//!
//! Invariant: only the addresses of members are called, within a bound on time and size. Must not
//! know what a report means.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::{Request, StatusCode, request};
use tristream_http::{Limits, request_over, sign};

use super::Console;
use super::report::Report;

/// How long a page waits for a report. After that it gets the one before.
const PATIENCE: Duration = Duration::from_millis(100);
const REPORT_TIME: Duration = Duration::from_secs(2);
/// Several times the report of a node that leads 10,000 groups, with an hour of samples.
const ANSWER_BYTES_MAX: usize = 8 << 20;

impl Console {
    /// By zone; `None` for this node, for one that is away, and for a program without a console.
    pub(super) async fn reports_of_peers(self: &Arc<Self>) -> Vec<Option<Arc<Report>>> {
        let report = |zone: usize| async move {
            let ask = (zone != self.me()).then(|| self.clone().fetch_report(zone))?;
            let report = self.reports[zone].get(&self.parts.tasks, PATIENCE, ask).await.flatten();
            report.filter(|report| self.agrees_with(report))
        };
        join_all((0..self.members().len()).map(report)).await
    }

    async fn fetch_report(self: Arc<Self>, zone: usize) -> Option<Arc<Report>> {
        let since = self.samples().newest(zone).map_or(0, |sample| sample.time + 1);
        let request = Request::get(format!("/console/api/report?since={since}"));
        let request = self.signed(zone, request, b"").ok()?;
        let (_, body) = self.ask(zone, request, Bytes::new(), REPORT_TIME).await.ok()?;
        let mut report: Report = serde_json::from_slice(&body).ok()?;
        if report.cluster != self.parts.handles.router.members().cluster
            || report.zone != zone
            || !self.agrees_with(&report)
        {
            return None;
        }
        self.samples().add(zone, std::mem::take(&mut report.samples), self.parts.clock.now());
        Some(Arc::new(report))
    }

    /// Whether the places in a report mean the same nodes as here.
    fn agrees_with(&self, report: &Report) -> bool {
        report.names == self.names()
    }

    /// Signs a request as a node, if this one has the secret.
    pub(super) fn signed(
        &self,
        zone: usize,
        request: request::Builder,
        body: &[u8],
    ) -> anyhow::Result<request::Builder> {
        let Some(secret) = self.parts.guard.common_secret() else { return Ok(request) };
        sign(request, &self.member(zone).kinesis, body, &secret.node_key(), self.parts.clock.now())
    }

    /// One request on a connection of its own.
    pub(super) async fn ask(
        &self,
        zone: usize,
        request: request::Builder,
        body: Bytes,
        limit: Duration,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let address = &self.member(zone).kinesis;
        let limits = Limits::new(limit, ANSWER_BYTES_MAX);
        request_over(self.parts.net.connect(address), address, request, body, limits).await
    }
}
