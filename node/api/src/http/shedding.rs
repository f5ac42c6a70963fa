//! Sends clients away while this node fails its health check, for load balancers that never close a
//! connection.
//!
//! Invariants: a call in flight is finished, and an event stream ends after a complete event. A
//! connection and a subscription each last a minimum time, so clients do not spin while every node
//! fails its check. Must not know why the check fails.
//!
//! Older JavaScript SDKs abandon the calls of a connection when it gets a GOAWAY, even if their
//! responses have arrived. They use a connection for one or two calls, so a GOAWAY waits for those,
//! but not for a connection that carries more.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use http::header::CONNECTION;
use http::{HeaderValue, Version};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::Body;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tristream_base::tasks::Tasks;

use super::reply::{Answer, is_of_service, map_complete};
use super::{Server, Standing};

const CHECK_EVERY: Duration = Duration::from_millis(200);
pub(super) const CONNECTION_LIFE_MIN: Duration = Duration::from_millis(250);
/// Any earlier, the shard's leader could also refuse the consumer's next subscription as a second
/// one.
pub(super) const SUBSCRIPTION_LIFE_MIN: Duration = Duration::from_secs(5);
/// A GOAWAY waits for the calls of a connection that has carried at most so many.
const AWAITED_CALLS_MAX: usize = 2;
/// How long a client gets to send its first request, or to read its last response, before its
/// connection is closed.
pub(super) const GRACE: Duration = Duration::from_millis(500);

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
    calls: AtomicUsize,
    /// Has a receiver for each awaited call whose response has not been written.
    awaited: watch::Sender<()>,
    closing: Notify,
    /// Notified once the close need not wait for any call.
    prompt: Notify,
}

/// A call on a connection.
pub(super) struct Call {
    shedding: Arc<Shedding>,
    version: Version,
    awaited: Option<watch::Receiver<()>>,
}

/// The body of an awaited response. HTTP/2 drops it when flow control has let its last byte pass.
struct AwaitedBody {
    data: Bytes,
    _awaited: watch::Receiver<()>,
}

impl AsRef<[u8]> for AwaitedBody {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Shedding {
    pub(super) fn new(accepted: Instant) -> Arc<Shedding> {
        Arc::new(Shedding {
            accepted,
            calls: AtomicUsize::new(0),
            awaited: watch::Sender::new(()),
            closing: Notify::new(),
            prompt: Notify::new(),
        })
    }

    /// How many calls have begun.
    pub(super) fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    /// Notes that the head of a request has arrived.
    pub(super) fn begin(self: Arc<Self>, version: Version) -> Call {
        let awaited_max = if version == Version::HTTP_2 { AWAITED_CALLS_MAX } else { 0 };
        let earlier = self.calls.fetch_add(1, Ordering::Relaxed);
        if earlier == awaited_max {
            self.prompt.notify_one();
        }
        let awaited = (earlier < awaited_max).then(|| self.awaited.subscribe());
        Call { shedding: self, version, awaited }
    }

    /// Resolves when the connection should accept no further request, because the node is unhealthy
    /// or stops.
    pub(super) async fn closing(&self, stop: &CancellationToken) {
        stop.run_until_cancelled(self.closing.notified()).await;
        let quiet = async {
            let mut seen = None;
            while seen != Some(self.calls()) {
                seen = Some(self.calls());
                self.awaited.closed().await;
                sleep(GRACE).await;
            }
        };
        tokio::select! {
            () = self.prompt.notified() => {}
            () = quiet => {}
        }
    }
}

impl Call {
    /// Makes `response` the last one of its connection, if the node is unhealthy before that
    /// response ends.
    pub(super) async fn finish(self, server: &Server, mut response: Answer) -> Answer {
        let Call { shedding, version, awaited } = self;
        let is_complete = response.body().size_hint().exact().is_some();
        if !is_complete && is_of_service(&response) {
            let mut health = server.is_unhealthy.subscribe();
            let began = Instant::now();
            let end = async move {
                sleep_until(began + SUBSCRIPTION_LIFE_MIN).await;
                let _ = health.wait_for(|is_unhealthy| *is_unhealthy).await;
                shedding.closing.notify_one();
                // Otherwise the consumer would renew its subscription on this connection.
                shedding.prompt.notify_one();
            };
            return response
                .map(|body| StreamBody::new(BodyStream::new(body).take_until(end)).boxed_unsync());
        }
        let was_unhealthy = *server.is_unhealthy.borrow();
        if was_unhealthy && is_of_service(&response) && (server.standing)() != Standing::Serving {
            sleep_until(shedding.accepted + CONNECTION_LIFE_MIN).await;
            if version == Version::HTTP_2 {
                shedding.closing.notify_one();
            } else {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        match awaited.filter(|_| is_complete) {
            Some(it) => {
                map_complete(response, |data| Bytes::from_owner(AwaitedBody { data, _awaited: it }))
            }
            None => response,
        }
    }
}
