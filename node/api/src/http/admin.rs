//! The node's own pages: `/healthz`, `/readyz`, `/metrics`, `/admin/v1/cluster` and
//! `/admin/v1/queues`.
//!
//! Must not know how the cluster status is gathered. `tristream_proto::status` defines its JSON.

use std::time::Duration;

use http::{Method, StatusCode};
use tristream_proto::status::{Cluster, shortfall};

use super::access::Head;
use super::reply::{Answer, answer};
use super::server::Server;

const QUEUES: &str = "/admin/v1/queues";
const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// A replica keeps up if it receives within this time what was committed before.
const CATCH_UP_TIME: Duration = Duration::from_millis(250);

/// Answers a request for one of these pages; `None` when the path is no such page.
pub(super) async fn get(head: Head<'_>) -> Option<Answer> {
    let server = head.server;
    let method = &head.parts.method;
    let uri = &head.parts.uri;
    let path = uri.path();

    let is_admin_page = matches!(path, "/admin/v1/cluster" | QUEUES);
    if path.starts_with("/admin/") && !is_admin_page {
        return Some(answer(StatusCode::NOT_FOUND, Some(TEXT), "no such page\n"));
    }
    if !matches!(path, "/healthz" | "/readyz" | "/metrics") && !is_admin_page {
        return None;
    }

    if method != Method::GET && method != Method::HEAD {
        // Kinesis takes a POST on any path, but not on the node's own pages.
        return path.starts_with("/admin/").then(|| {
            answer(StatusCode::METHOD_NOT_ALLOWED, Some(TEXT), "this page is read-only\n")
        });
    }

    Some(match path {
        "/healthz" => answer(StatusCode::OK, Some(TEXT), "ok\n"),
        "/readyz" => ready(server, uri.query().unwrap_or_default()).await,
        "/metrics" => {
            let page =
                |_| async { answer(StatusCode::OK, Some(OPEN_METRICS), server.metrics.encode()) };
            head.observe("GetMetrics", page).await
        }
        QUEUES => {
            let site = server.console.as_ref()?;
            head.observe("GetQueues", |_| site.queues()).await
        }
        _ => head.observe("GetCluster", |_| cluster(server)).await,
    })
}

async fn ready(server: &Server, query: &str) -> Answer {
    let asks = |name| query.split('&').any(|pair| pair.split('=').next() == Some(name));
    let mut reason = if asks("node") && !asks("whole") {
        super::standing::complaint(server)
    } else {
        server.ready.borrow().clone().err()
    };
    if reason.is_none() && asks("whole") {
        reason = Box::pin(not_whole(server)).await.map(|why| format!("whole=no: this node {why}"));
    }
    match reason {
        None => answer(StatusCode::OK, Some(TEXT), "ready\n"),
        Some(why) => answer(StatusCode::SERVICE_UNAVAILABLE, Some(TEXT), format!("{why}\n")),
    }
}

/// Why this node does not vote in every group or does not keep up; `None` if it does both.
async fn not_whole(server: &Server) -> Option<String> {
    let Some(api) = server.api.borrow().clone() else { return Some("is starting".to_owned()) };
    let _permit = server.whole_checks.acquire().await;
    let earlier = api.streams.cluster_status().await;
    // An idle node needs no second status.
    shortfall(&earlier, &earlier, earlier.collected_by)?;
    tokio::time::sleep(CATCH_UP_TIME).await;
    shortfall(&earlier, &api.streams.cluster_status().await, earlier.collected_by)
}

async fn cluster(server: &Server) -> Answer {
    let Some(api) = server.api.borrow().clone() else {
        let why = r#"{"error":"the node has not yet joined its cluster"}"#;
        return answer(StatusCode::SERVICE_UNAVAILABLE, Some(JSON), why);
    };
    let status = Cluster::from(api.streams.cluster_status().await);
    match serde_json::to_vec(&status) {
        Ok(body) => answer(StatusCode::OK, Some(JSON), body),
        Err(error) => {
            tracing::error!(%error, "cannot write the cluster view");
            answer(StatusCode::INTERNAL_SERVER_ERROR, None, "")
        }
    }
}
