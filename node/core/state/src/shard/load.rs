//! The load of a shard that this node leads: its highest rate within a window, and a weighted
//! random sample of its hash keys.
//!
//! Owns the measurements with which `reshard` scales on-demand streams. An observation begins when
//! somebody asks for it, and ends when nobody has asked for a while or the leadership is lost. So a
//! shard that nobody watches pays one atomic read per put. Invariant: an observation takes about
//! 100 KiB, whatever the load. It is deterministic: the sample is drawn by a generator seeded with
//! the group and the term. Must not know streams, or who asks.
//!
//! Known errors of the result:
//! - a rate is the mean of five seconds, so a shorter burst is averaged (`peaks`);
//! - a peak can outlast the window by up to 1/64 of its length (at least 1 s), and a sampled key by
//!   up to 1/8;
//! - the first two seconds count for the sample but not for the peak: they bring the puts that
//!   waited for a leader;
//! - a put counts in the second in which it came, once it is stored or its outcome is unknown.
//!   Refused puts do not count, because their producers send them again.

mod peaks;
mod sample;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_proto::domain::limits::{SHARD_BYTES_PER_SECOND, SHARD_RECORDS_PER_SECOND};
use tristream_proto::domain::{GroupId, HashKey, Record};

use peaks::Peaks;
use sample::{Pick, Sample};

/// The first seconds of an observation, which do not count for the peak.
const SETTLING_SECONDS: u64 = 2;
/// An observation ends when nobody has asked for it for this long, or for the window if that is
/// longer.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The load of a shard within the window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// Highest bytes (data and keys) per second, over five seconds.
    pub peak_bytes: u64,
    /// Highest records per second. This peak may have occurred at a different time than
    /// `peak_bytes`.
    pub peak_records: u64,
    /// A sorted sample of at most 1,024 hash keys. The more of the shard's capacity a record uses,
    /// the more likely its key is to be included.
    pub sampled: Vec<HashKey>,
    /// How long the shard was observed, at most the window.
    pub observed: Duration,
}

/// The observation of one shard.
pub struct Load {
    window: Duration,
    seed: u64,
    /// Whether the shard is being observed. Every put reads this, without taking the lock.
    watched: AtomicBool,
    state: Mutex<Option<Box<State>>>,
}

struct State {
    term: u64,
    since: Instant,
    asked: Instant,
    peaks: Peaks,
    sample: Sample,
}

/// The size and sampled keys of a put, which are measured before it is stored and counted
/// afterwards.
#[derive(Debug)]
pub struct Glance {
    at: Instant,
    records: u64,
    bytes: u64,
    slice: u64,
    picks: Vec<Pick>,
}

impl Glance {
    /// Reduces the size to the part of the put that was stored. The sampled keys stay the same.
    pub fn cut(self, records: usize, bytes: usize) -> Glance {
        Glance { records: records as u64, bytes: bytes as u64, ..self }
    }
}

impl Load {
    /// Creates a `Load` that is idle until `observed` is called. `window` is raised to at least a
    /// second.
    pub fn new(group: GroupId, window: Duration) -> Load {
        let window = window.max(Duration::from_secs(1));
        Load { window, seed: group.0, watched: AtomicBool::new(false), state: Mutex::new(None) }
    }

    /// Measures a put that came at `at`. It counts only once `count` is called.
    pub fn glance(&self, at: Instant, records: &[Record]) -> Option<Glance> {
        if !self.watched.load(Ordering::Relaxed) {
            return None;
        }
        let mut glance = Glance {
            at,
            records: records.len() as u64,
            bytes: records.iter().map(|record| record.bytes() as u64).sum(),
            slice: 0,
            picks: vec![],
        };
        let mut state = self.state.lock();
        let state = state.as_mut()?;
        glance.slice = state.sample.advance(at.saturating_duration_since(state.since));
        for record in records {
            if let Some(rank) = state.sample.draw(weight(record)) {
                glance.picks.push(Pick { rank, key: record.hash_key() });
            }
        }
        Some(glance)
    }

    /// Counts a put that the leader of `term` has stored or may have stored.
    pub fn count(&self, term: u64, glance: Option<Glance>) {
        let Some(glance) = glance else { return };
        let mut state = self.state.lock();
        let Some(now) = state.as_mut().filter(|state| state.term == term) else { return };
        if glance.at > now.asked + FORGOTTEN_AFTER.max(self.window) {
            *state = None;
            self.watched.store(false, Ordering::Relaxed);
            return;
        }
        let second = glance.at.saturating_duration_since(now.since).as_secs();
        if second >= SETTLING_SECONDS {
            now.peaks.add(second, glance.bytes, glance.records);
        }
        now.sample.insert(glance.slice, glance.picks);
    }

    /// The load while this node led in `term`. The first call in a term begins the observation.
    pub fn observed(&self, term: u64, now: Instant) -> Observed {
        let mut state = self.state.lock();
        if state.as_ref().is_none_or(|state| state.term != term) {
            *state = Some(Box::new(State {
                term,
                since: now,
                asked: now,
                peaks: Peaks::new(self.window),
                // The seed differs between terms, and is the same in every run of a simulation.
                sample: Sample::new(self.window, self.seed << 32 ^ term),
            }));
            self.watched.store(true, Ordering::Relaxed);
        }
        let Some(state) = state.as_mut() else { return Observed::default() };
        state.asked = now;
        let elapsed = now.saturating_duration_since(state.since);
        let (peak_bytes, peak_records) = state.peaks.largest(elapsed.as_secs());
        state.sample.advance(elapsed);
        let sampled = state.sample.keys();
        Observed { peak_bytes, peak_records, sampled, observed: elapsed.min(self.window) }
    }

    /// Ends the observation, because this node does not lead.
    pub fn forget(&self) {
        if self.watched.swap(false, Ordering::Relaxed) {
            *self.state.lock() = None;
        }
    }
}

/// The share of the shard's capacity per second that a record takes: of its bytes or of its
/// records, whichever is larger. So a split at the median of the sample halves the load, whether it
/// consists of few large records or of many small ones.
fn weight(record: &Record) -> f64 {
    let bytes = record.bytes() as f64 / SHARD_BYTES_PER_SECOND as f64;
    bytes.max(1.0 / SHARD_RECORDS_PER_SECOND as f64)
}
