//! The response to a request that the console cannot serve: `{"error": TEXT, "cause": CAUSE}`.
//!
//! Invariant: the error of an order also says whether it has taken effect. `reason` lacks that, for
//! an order that is one of several steps.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use tristream_console::{Console, Error};
use tristream_proto::domain::Retry;
use tristream_router as router;

use crate::http::faults::told;
use crate::http::reply::Answer;

/// Whether a request only looks, or changes something.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Question,
    Order,
}

pub(super) async fn response(console: &Arc<Console>, error: &Error, intent: Intent) -> Answer {
    let reason = match error.consequence() {
        Some(_) => console.explain(error).await,
        None => error.to_string(),
    };
    let text = match (intent, error.consequence()) {
        (Intent::Order, Some(consequence)) => format!("{reason}. {consequence}"),
        _ => reason.clone(),
    };
    told(status(error), &json!({ "error": text, "reason": reason, "cause": error.cause() }))
}

fn status(error: &Error) -> StatusCode {
    use router::Error::{NoShard, StreamNotFound};
    match error {
        Error::Unauthorized(_) => StatusCode::UNAUTHORIZED,
        Error::Declined { .. } => StatusCode::CONFLICT,
        Error::Silent { .. } | Error::Failed(_) => StatusCode::BAD_GATEWAY,
        Error::Partial(error) => status(error),
        Error::Router(StreamNotFound(_) | NoShard(_)) => StatusCode::NOT_FOUND,
        Error::Router(error) if error.retry() != Retry::Never => StatusCode::SERVICE_UNAVAILABLE,
        Error::Invalid(_) | Error::Router(_) => StatusCode::BAD_REQUEST,
    }
}
