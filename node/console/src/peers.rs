//! Asks the other nodes at their HTTP ports. Faults spare those, so a zone that is cut off is still
//! seen, and healed.
//!
//! Invariant: only the addresses of members are called, within a bound on time and size. Must not
//! know what a report means.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::header::AUTHORIZATION;
use http::{Request, StatusCode, request};
use tristream_base::net::connect_to_node;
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
        join_all((0..self.members().len()).map(|zone| self.report_of(zone, PATIENCE))).await
    }

    /// Gives the running nodes time for a long report, without which the hour would be incomplete.
    pub(super) async fn await_samples_of_peers(self: &Arc<Self>) {
        let members = self.members();
        let reports = members.iter().enumerate().map(|(zone, member)| {
            let is_running = self.parts.handles.router.is_running(member.node);
            self.report_of(zone, if is_running { REPORT_TIME } else { PATIENCE })
        });
        join_all(reports).await;
    }

    async fn report_of(self: &Arc<Self>, zone: usize, patience: Duration) -> Option<Arc<Report>> {
        if zone == self.me() {
            return None;
        }
        let ask = self.clone().fetch_report(zone);
        let report = self.reports[zone].get(&self.parts.tasks, patience, ask).await.flatten();
        report.filter(|report| self.agrees_with(report))
    }

    pub(super) async fn fetch_report(self: Arc<Self>, zone: usize) -> Option<Arc<Report>> {
        let request = Request::get(self.report_path(zone));
        let request = self.signed(zone, request, b"").ok()?;
        let (_, body) = self.ask(zone, request, Bytes::new(), REPORT_TIME).await.ok()?;
        let mut report: Report = serde_json::from_slice(&body).ok()?;
        if report.cluster != self.parts.handles.router.members().cluster
            || report.zone != zone
            || !self.agrees_with(&report)
        {
            return None;
        }

        let now = self.parts.clock.now();
        let mut hour = self.samples();
        hour.add(zone, std::mem::take(&mut report.samples), now);
        for (place, samples) in std::mem::take(&mut report.fills) {
            hour.add(place, samples, now);
        }
        Some(Arc::new(report))
    }

    /// Asks a node for its own new samples, and for all others that this node lacks. A node that
    /// has restarted has lost its samples, but others may have kept them.
    fn report_path(&self, zone: usize) -> String {
        let hour = self.samples();
        let since = hour.newest(zone).map_or(0, |sample| sample.time + 1);

        let mut gaps = hour.gaps();
        gaps.retain(|gap| gap.place != zone || gap.times.start < since);
        let gaps: String = gaps.iter().map(|gap| format!("&gap={gap}")).collect();
        format!("/console/api/report?since={since}{gaps}")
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
        let member = self.member(zone);
        let address = &member.kinesis;
        let guard = &self.parts.guard;
        let needs_tls = guard.requires_tls() && has_token(&request);

        let connecting = async {
            let stream = self.parts.net.connect(address).await?;
            if !needs_tls {
                return Ok(stream);
            }
            Box::pin(connect_to_node(&guard.parts.trust, stream, &member.az)).await
        };
        let limits = Limits::new(limit, ANSWER_BYTES_MAX);
        request_over(connecting, address, request, body, limits).await
    }
}

/// Whether a request has a bearer token, which anyone who sees it can use.
fn has_token(request: &request::Builder) -> bool {
    let proof = request.headers_ref().and_then(|headers| headers.get(AUTHORIZATION));
    proof.is_some_and(|proof| proof.as_bytes().starts_with(b"Bearer "))
}
