//! One measurement of a direct link, and of the other paths with which it is compared.
//!
//! Probes keep the link busy, and every byte that it delivers counts, so the result is its capacity
//! whatever its load. On another path only the probe counts. Pure. Invariant: load therefore never
//! makes a link look worse than an equal path. Must not know what is decided from it.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::NodeId;

use super::contact::{Contact, Reading};
use super::{Path, ProbeResult};

/// Without counters, a probe is assumed to share its link with other connections, so many in all.
const UNMETERED_SHARES: u32 = 3;

#[derive(Debug)]
pub(super) struct Measurement {
    pub(super) began: Reading,
    /// It began because the present route had failed.
    pub(super) is_urgent: bool,
    /// See [`Action::Load`](super::Action::Load).
    pub(super) enough: Duration,
    /// If the link is measured against a load: the longest time with which it can carry that.
    pub(super) time_for_load: Option<Duration>,
    /// How long the first new connection took, or why the last attempt failed.
    pub(super) connected: Option<Result<Duration, String>>,
    /// The reading at which the probes had warmed up.
    pub(super) warm: Option<Reading>,
    /// The time of the quickest probe toward this node.
    best_download: Option<Duration>,
    /// The same toward the peer.
    best_upload: Option<Duration>,
    pub(super) alternatives: Vec<Alternative>,
}

/// Another path that is being timed.
#[derive(Debug)]
pub(super) struct Alternative {
    pub(super) path: Path,
    /// Whether a connection on this path has reached the peer.
    is_reached: bool,
    pub(super) ended: Option<Instant>,
    /// `None` until it has ended, and if it has failed.
    pub(super) time: Option<Duration>,
}

/// The time that a link needs for a probe's bytes in its worse direction.
#[derive(Clone, Copy, Debug)]
pub(super) enum Estimate {
    Known(Duration),
    /// In one direction, nothing has arrived yet.
    AtLeast(Duration),
}

impl Estimate {
    pub(super) fn known(self) -> Option<Duration> {
        match self {
            Estimate::Known(time) => Some(time),
            Estimate::AtLeast(_) => None,
        }
    }

    pub(super) fn lower_bound(self) -> Duration {
        let (Estimate::Known(time) | Estimate::AtLeast(time)) = self;
        time
    }
}

impl Measurement {
    pub(super) fn new(
        began: Reading,
        is_urgent: bool,
        enough: Duration,
        time_for_load: Option<Duration>,
    ) -> Measurement {
        Measurement {
            began,
            is_urgent,
            enough,
            time_for_load,
            connected: None,
            warm: None,
            best_download: None,
            best_upload: None,
            alternatives: Vec::new(),
        }
    }

    pub(super) fn note(&mut self, result: ProbeResult, now: Instant) {
        match result {
            ProbeResult::Connected(_) if matches!(self.connected, Some(Ok(_))) => {}
            ProbeResult::Connected(result) => {
                self.connected = Some(result.map(|()| now - self.began.at));
            }
            ProbeResult::Carried { is_upload, time } => {
                let best = if is_upload { &mut self.best_upload } else { &mut self.best_download };
                *best = shorter(*best, Some(time));
            }
            ProbeResult::Reached(path) => {
                if let Some(alternative) = self.alternative(path) {
                    alternative.is_reached = true;
                }
            }
            ProbeResult::Timed(path, time) => {
                if let Some(alternative) = self.alternative(path) {
                    alternative.ended = Some(now);
                    alternative.time = time;
                }
            }
        }
    }

    fn alternative(&mut self, path: Path) -> Option<&mut Alternative> {
        self.alternatives.iter_mut().find(|alternative| alternative.path == path)
    }

    /// Returns whether the path is new to this measurement.
    pub(super) fn add_alternative(&mut self, path: Path) -> bool {
        let is_new = self.alternative(path).is_none();
        if is_new {
            self.alternatives.push(Alternative {
                path,
                is_reached: false,
                ended: None,
                time: None,
            });
        }
        is_new
    }

    /// Whether the timing of every other path ended at least `time` ago.
    pub(super) fn have_alternatives_ended(&self, time: Duration, now: Instant) -> bool {
        self.alternatives
            .iter()
            .all(|alternative| alternative.ended.is_some_and(|at| now - at >= time))
    }

    /// The preferred relay among those that have not failed, once it has reached the peer.
    pub(super) fn working_relay(&self) -> Option<NodeId> {
        let has_not_failed = |it: &&Alternative| it.is_reached || it.ended.is_none();
        match self.alternatives.iter().find(has_not_failed)? {
            Alternative { path: Path::Relay(relay), is_reached: true, .. } => Some(*relay),
            _ => None,
        }
    }

    pub(super) fn connect_time(&self) -> Option<Duration> {
        self.connected.as_ref()?.as_ref().ok().copied()
    }

    /// For how long the link's bytes have been counted.
    pub(super) fn window(&self, now: Instant) -> Duration {
        self.warm.map_or(Duration::ZERO, |warm| now - warm.at)
    }

    /// The link's time, by its quickest probes, or by its byte counters once they cover
    /// `window_min`.
    pub(super) fn time(&self, contact: &Contact, window_min: Duration, now: Instant) -> Estimate {
        let mut download = self.best_download;
        let mut upload = self.best_upload;

        let can_count = contact.is_metered() && self.window(now) >= window_min;
        if can_count && let Some(warm) = self.warm {
            let reading = contact.reading(now);
            download = shorter(download, Some(reading.download_time_since(warm)));
            upload = shorter(upload, Some(reading.upload_time_since(warm)));
        }

        let shares = if contact.is_metered() { 1 } else { UNMETERED_SHARES };
        match (download, upload) {
            (Some(download), Some(upload)) => Estimate::Known(download.max(upload) / shares),
            _ => Estimate::AtLeast(self.window(now) / shares),
        }
    }
}

/// The shorter of the times that are known.
fn shorter(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}
