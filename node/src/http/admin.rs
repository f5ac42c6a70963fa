//! The node's own pages: `/healthz`, `/readyz`, `/metrics` and `/admin/v1/cluster`.
//!
//! Must not know how the cluster status is gathered. `tristream_proto::status` defines its JSON.

use http::{Method, StatusCode};
use tristream_proto::status::Cluster;

use super::reply::{Answer, answer};
use super::server::Server;

const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Answers a request for one of these pages; `None` when the path is no such page.
pub(super) async fn get(server: &Server, method: &Method, path: &str) -> Option<Answer> {
    if path.starts_with("/admin/") && path != "/admin/v1/cluster" {
        return Some(answer(StatusCode::NOT_FOUND, Some(TEXT), "no such page\n"));
    }
    if !matches!(path, "/healthz" | "/readyz" | "/metrics" | "/admin/v1/cluster") {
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
        "/readyz" => ready(server),
        "/metrics" => answer(StatusCode::OK, Some(OPEN_METRICS), server.metrics.encode()),
        _ => cluster(server).await,
    })
}

fn ready(server: &Server) -> Answer {
    let reason = server.ready.borrow().clone().err();
    match reason {
        None => answer(StatusCode::OK, Some(TEXT), "ready\n"),
        Some(why) => answer(StatusCode::SERVICE_UNAVAILABLE, Some(TEXT), format!("{why}\n")),
    }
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
