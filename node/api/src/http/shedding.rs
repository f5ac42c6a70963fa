//! Sends clients away while this node fails its health check, for load balancers that never close a connection.
//!
//! Invariants: a call in flight is finished, and an event stream ends after a complete event. A connection and a
//! subscription each last a minimum time, so clients do not spin while every node fails its check. Must not know why
//! the check fails.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use http::header::CONNECTION;
use http::{HeaderValue, Version};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Body;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};
use tristream_base::tasks::Tasks;

use super::reply::{Answer, is_of_service};
use super::{Server, Standing};

const CHECK_EVERY: Duration = Duration::from_millis(200);
pub(super) const CONNECTION_LIFE_MIN: Duration = Duration::from_millis(250);
/// Any earlier, the shard's leader could also refuse the consumer's next subscription as a second one.
pub(super) const SUBSCRIPTION_LIFE_MIN: Duration = Duration::from_secs(5);

/// Keeps `server.is_unhealthy` current, so that no call has to run the check.
pub(super) async fn watch_health(server: Arc<Server>, tasks: Tasks) {
    loop {
        let now = (server.standing)() != Standing::Serving;
        server.is_unhealthy.send_if_modified(|old| std::mem::replace(old, now) != now);
        tasks.tick(CHECK_EVERY).await;
    }
}

/// Decides when one connection is closed.
pub(super) struct Shedding {
    accepted: Instant,
    closing: Notify,
}

impl Shedding {
    pub(super) fn new(accepted: Instant) -> Arc<Shedding> {
        Arc::new(Shedding { accepted, closing: Notify::new() })
    }

    /// Resolves when the connection should accept no further request.
    pub(super) async fn closing(&self) {
        self.closing.notified().await;
    }

    /// Makes `response` the last one of its connection, if the node is unhealthy before that response ends.
    pub(super) async fn apply(
        self: Arc<Self>,
        server: &Server,
        version: Version,
        mut response: Answer,
    ) -> Answer {
        if response.body().size_hint().exact().is_none() && is_of_service(&response) {
            let (mut health, began) = (server.is_unhealthy.subscribe(), Instant::now());
            let end = async move {
                sleep_until(began + SUBSCRIPTION_LIFE_MIN).await;
                let _ = health.wait_for(|is_unhealthy| *is_unhealthy).await;
                self.closing.notify_one();
            };
            return response
                .map(|body| StreamBody::new(BodyStream::new(body).take_until(end)).boxed_unsync());
        }
        let was_unhealthy = *server.is_unhealthy.borrow();
        if was_unhealthy && is_of_service(&response) && (server.standing)() != Standing::Serving {
            sleep_until(self.accepted + CONNECTION_LIFE_MIN).await;
            if version == Version::HTTP_2 {
                self.closing.notify_one();
            } else {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        response
    }
}
