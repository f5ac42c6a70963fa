//! Accepts the connections of a port and closes those that `admission` does not admit.
//!
//! Invariant: the listener never closes and never fills the log. Trouble that repeats is told once
//! a minute. Must not know what connections carry.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::connection_limit::{Admission, Place, Port};
use super::repeated::Repeated;
use super::{Listener, Ports, Signpost, Stream};
use crate::metrics::Metrics;

/// Pause after a failed accept.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);
/// Time in which a connection to the peer port must ask something; ...
const FIRST_QUESTION: Duration = Duration::from_secs(60);
/// ... a newcomer, which must show that a peer opened it, has less.
const INTRODUCTION: Duration = Duration::from_secs(1);
/// Time in which a refused newcomer is told why, before its connection is closed.
const LAST_WORDS: Duration = Duration::from_millis(100);

/// A bound port, and who may come in.
pub struct Acceptor {
    listener: Box<dyn Listener>,
    admission: Admission,
    port: Port,
    clients_max: usize,
    refusals: Arc<Refusals>,
    failures: Mutex<Repeated>,
    signpost: Arc<Signpost>,
}

struct Refusals {
    port: Port,
    metrics: Arc<Metrics>,
    repeated: Mutex<Repeated>,
}

impl Acceptor {
    /// Around a port that takes at most so many clients.
    pub fn new(
        listener: Box<dyn Listener>,
        port: Port,
        clients_max: usize,
        admission: &Admission,
        metrics: &Arc<Metrics>,
    ) -> Acceptor {
        let admission = admission.clone();
        let metrics = metrics.clone();
        let refusals = Arc::new(Refusals { port, metrics, repeated: Mutex::default() });
        let failures = Mutex::default();
        let signpost = Arc::new(Signpost::new(Ports::default()));
        Acceptor { listener, admission, port, clients_max, refusals, failures, signpost }
    }

    /// Directs clients that use the wrong scheme or port to these `ports`.
    pub fn beside(self, ports: Ports) -> Acceptor {
        Acceptor { signpost: Arc::new(Signpost::new(ports)), ..self }
    }

    /// What directs those clients.
    pub fn signpost(&self) -> Arc<Signpost> {
        self.signpost.clone()
    }

    /// The next connection that is admitted. It counts against the limit on connections until it is
    /// dropped.
    pub async fn next(&self) -> (Stream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, from)) => match self.admission.admit(self.port, self.clients_max) {
                    Some(place) => return (self.seat(stream, place), from),
                    None => self.refusals.add(),
                },
                Err(error) => {
                    // Out of file descriptors, or a client that went away at once.
                    if let Some(times) = self.failures.lock().again(Instant::now()) {
                        let port = self.port.name();
                        tracing::warn!(%error, port, times, "cannot accept connections");
                    }
                    sleep(ACCEPT_RETRY).await;
                }
            }
        }
    }

    fn seat(&self, mut stream: Stream, place: Place) -> Stream {
        let place = Arc::new(place);
        // The HTTP server has timeouts of its own.
        if self.port == Port::Peer {
            stream.eviction = Some(eviction(place.clone(), self.refusals.clone()));
            stream.caller.meter = Some(stream.meter.get_or_insert_default().clone());
        }
        stream.caller.place = Some(place);
        stream
    }
}

/// Resolves when a connection to the peer port must be closed: it was refused, or asked nothing in
/// time.
fn eviction(place: Arc<Place>, refusals: Arc<Refusals>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let is_newcomer = place.is_newcomer();
        let wait = if is_newcomer { INTRODUCTION } else { FIRST_QUESTION };
        let asked = timeout(wait, place.first_question()).await;
        if asked == Ok(true) {
            place.refusal().await;
        } else if is_newcomer {
            refusals.add();
        }
        if asked.is_ok() {
            sleep(LAST_WORDS).await;
        }
    })
}

impl Refusals {
    fn add(&self) {
        self.metrics.observe_refused_connection(self.port.name());
        if let Some(times) = self.repeated.lock().again(Instant::now()) {
            let port = self.port.name();
            tracing::warn!(
                port,
                times,
                "the client connection limit is reached: refused new connections"
            );
        }
    }
}
