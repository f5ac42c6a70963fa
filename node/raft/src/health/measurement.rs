//! One measurement of a direct link, and of the other paths with which it is compared.
//!
//! Probes keep the link busy, and every byte that it delivers counts, so the result is its capacity
//! whatever its load. On another path only the probe counts. Pure. Invariant: load therefore never
//! makes a link look worse than an equal path. Must not know what is decided from it.

use std::time::Duration;

use tokio::time::Instant;

use super::contact::{Contact, Reading};
use super::{Finding, Path};

/// Without counters, a probe is assumed to share its link with other connections, so many in all.
const UNMETERED_SHARES: u32 = 3;

#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) began: Reading,
    /// It began because the present route had failed.
    pub(super) is_urgent: bool,
    /// See [`Action::Load`](super::Action::Load).
    pub(super) enough: Duration,
    /// How long the first new connection took, or why the last attempt failed.
    pub(super) connected: Option<Result<Duration, String>>,
    /// The reading at which the probes had warmed up.
    pub(super) warm: Option<Reading>,
    /// The quickest probe toward this node, and toward the peer.
    probes: [Option<Duration>; 2],
    pub(super) rivals: Vec<Rival>,
}

/// Another path that is being timed.
#[derive(Debug)]
pub(super) struct Rival {
    pub(super) path: Path,
    pub(super) is_reached: bool,
    pub(super) ended: Option<Instant>,
    pub(super) time: Option<Duration>,
}

impl Measurement {
    pub(super) fn new(began: Reading, is_urgent: bool, enough: Duration) -> Measurement {
        let probes = [None; 2];
        Measurement {
            began,
            is_urgent,
            enough,
            connected: None,
            warm: None,
            probes,
            rivals: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, finding: Finding, now: Instant) {
        let rivals = self.rivals.iter_mut();
        match finding {
            Finding::Connected(_) if matches!(self.connected, Some(Ok(_))) => {}
            Finding::Connected(result) => {
                self.connected = Some(result.map(|()| now - self.began.at))
            }
            Finding::Carried { is_upload, time } => {
                let best = self.probes[usize::from(is_upload)].get_or_insert(time);
                *best = time.min(*best);
            }
            Finding::Reached(path) => {
                rivals.filter(|it| it.path == path).for_each(|it| it.is_reached = true);
            }
            Finding::Timed(path, time) => {
                rivals
                    .filter(|it| it.path == path)
                    .for_each(|it| (it.ended, it.time) = (Some(now), time));
            }
        }
    }

    pub(super) fn connect_time(&self) -> Option<Duration> {
        self.connected.as_ref()?.as_ref().ok().copied()
    }

    /// For how long the link has been counted.
    pub(super) fn window(&self, now: Instant) -> Duration {
        self.warm.map_or(Duration::ZERO, |warm| now - warm.at)
    }

    /// The time that the link needs for a probe's bytes in its worse direction. The counters are
    /// used once they cover `window_min`. `Err` has a lower bound, while nothing more is known.
    pub(super) fn time(
        &self,
        contact: &Contact,
        window_min: Duration,
        now: Instant,
    ) -> Result<Duration, Duration> {
        let shares = if contact.is_metered() { 1 } else { UNMETERED_SHARES };
        let warm = self.warm.filter(|_| contact.is_metered() && self.window(now) >= window_min);
        let counted = warm.map(|warm| contact.reading(now).times_since(warm));
        let [down, up] =
            [0, 1].map(|way| self.probes[way].into_iter().chain(counted.map(|it| it[way])).min());
        down.zip(up).map(|(down, up)| down.max(up) / shares).ok_or(self.window(now) / shares)
    }
}
