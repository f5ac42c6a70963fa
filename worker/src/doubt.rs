//! Decides whose fault a failure is when the destination has not said so, as with a closed
//! connection or a gateway's 502.
//!
//! Invariant: such a failure counts against records only if it keeps recurring directly after the
//! destination has answered probes, which are requests without those records. The probes come
//! first, because a record may crash its server.

use std::time::Duration;

use http::StatusCode;
use tokio::sync::Mutex;

/// The probes before each repeat. One would not reveal a load balancer that has lost some of its
/// servers.
const PROBES: usize = 8;
/// How many repeats must fail although all of their probes were answered.
pub(crate) const STRIKES: usize = 3;
const PAUSE: Duration = Duration::from_millis(100);

/// Whether a status describes the destination, whatever the request contains.
pub(crate) fn is_outage(status: StatusCode) -> bool {
    matches!(status.as_u16(), 401 | 404 | 407 | 408 | 429 | 503)
}

/// The evidence about one request, which is kept between its attempts.
#[derive(Default)]
pub(crate) struct Doubt {
    is_raised: bool,
    strikes: usize,
}

impl Doubt {
    /// Returns the last result of `send`, and whether it is an unclear failure that the records
    /// have caused. Repeats that share `trials` take turns, so that one which crashes the server
    /// does not incriminate the others.
    pub(crate) async fn attempt<T, S: Future<Output = T>, P: Future<Output = bool>>(
        &mut self,
        trials: Option<&Mutex<()>>,
        send: impl Fn() -> S,
        is_unclear: impl Fn(&T) -> bool,
        probe: impl Fn() -> P,
    ) -> (T, bool) {
        loop {
            let is_repeat = self.is_raised;
            let mut answers = 0;
            let _trial = match trials {
                Some(trials) if is_repeat => Some(trials.lock().await),
                _ => None,
            };
            while is_repeat && answers < PROBES && Box::pin(probe()).await {
                answers += 1;
            }
            // It is sent in any case, because a destination may be unable to answer probes.
            let result = Box::pin(send()).await;
            if !is_unclear(&result) {
                return (result, false);
            }
            self.is_raised = true;
            self.strikes = match answers {
                0 => self.strikes,
                PROBES => self.strikes + 1,
                _ => 0,
            };
            if answers < PROBES || self.strikes >= STRIKES {
                return (result, answers == PROBES);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Whether the records may be the reason that the destination is down.
    pub(crate) fn suspects_records(&self) -> bool {
        self.strikes > 0
    }
}
