//! Counts a shard's writes and reads on this node, as CloudWatch defines them, and enforces its
//! read quota.
//!
//! Invariant: the counters only rise. Each node counts separately, and the shard's total is the sum
//! over all nodes. Must not know who asks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_base::quotas::{Figures, Reads};

/// The highest age of a record that was read is tracked in periods of this length. It is reported
/// for the rest of its period and for the next one.
const AGE_STANDS: Duration = Duration::from_secs(60);

/// The counters of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// Bytes (data and keys) and records that the shard's leader stored here.
    pub incoming_bytes: u64,
    #[expect(missing_docs, reason = "see above")]
    pub incoming_records: u64,
    /// Bytes (data and keys) and records that readers got here.
    pub outgoing_bytes: u64,
    #[expect(missing_docs, reason = "see above")]
    pub outgoing_records: u64,
    /// Records that the shard's leader refused here, because the write quota was used up.
    pub refused_records: u64,
    /// Reads that were refused here, because the read quota was used up.
    pub refused_reads: u64,
    /// The highest age of the last record of a read response, within the last minute or two.
    pub reader_age_ms: u64,
}

pub(super) struct Tally {
    told: Mutex<Told>,
    ages: Mutex<Ages>,
    /// The read quota, which is charged only on the shard's leader.
    reads: Option<Mutex<Reads>>,
    /// Until when the leader told this node to refuse reads, in milliseconds after `begun`.
    closed_until: AtomicU64,
    begun: Instant,
}

/// The highest ages of this minute and the one before.
#[derive(Default)]
struct Ages {
    minute: u64,
    highest: u64,
    before: u64,
}

impl Ages {
    fn turn(&mut self, minute: u64) {
        if minute > self.minute {
            self.before = if minute == self.minute + 1 { self.highest } else { 0 };
            self.minute = minute;
            self.highest = 0;
        }
    }
}

impl Tally {
    pub(super) fn new(figures: Option<&Arc<Figures>>) -> Tally {
        let begun = Instant::now();
        Tally {
            told: Mutex::default(),
            ages: Mutex::default(),
            reads: figures.map(|figures| Mutex::new(Reads::new(figures, begun))),
            closed_until: AtomicU64::new(0),
            begun,
        }
    }

    pub(super) fn told(&self) -> Told {
        let mut ages = self.ages.lock();
        ages.turn(self.minute());
        Told { reader_age_ms: ages.highest.max(ages.before), ..*self.told.lock() }
    }

    pub(super) fn stored(&self, records: usize, bytes: usize) {
        let mut told = self.told.lock();
        told.incoming_records += records as u64;
        told.incoming_bytes += bytes as u64;
    }

    pub(super) fn refused(&self, records: usize) {
        self.told.lock().refused_records += records as u64;
    }

    pub(super) fn read(&self, records: usize, bytes: u64, age_ms: Option<u64>) {
        let mut told = self.told.lock();
        told.outgoing_records += records as u64;
        told.outgoing_bytes += bytes;
        drop(told);
        if let Some(age_ms) = age_ms {
            let mut ages = self.ages.lock();
            ages.turn(self.minute());
            ages.highest = ages.highest.max(age_ms);
        }
    }

    pub(super) fn read_refused(&self) {
        self.told.lock().refused_reads += 1;
    }

    /// Charges a response to the read quota, or returns how long to wait. See [`Reads::admit`].
    pub(super) fn admit_read(&self, bytes: u64) -> Result<(), Duration> {
        match &self.reads {
            Some(reads) => reads.lock().admit(bytes, Instant::now()),
            None => Ok(()),
        }
    }

    pub(super) fn limits_reads(&self) -> bool {
        self.reads.is_some()
    }

    /// Refuses reads at this node for `time`.
    pub(super) fn close_reads(&self, time: Duration) {
        let until = (self.begun.elapsed() + time).as_millis() as u64;
        self.closed_until.fetch_max(until, Ordering::Relaxed);
    }

    pub(super) fn reads_are_closed(&self) -> bool {
        let until = self.closed_until.load(Ordering::Relaxed);
        until > 0 && self.begun.elapsed() < Duration::from_millis(until)
    }

    fn minute(&self) -> u64 {
        self.begun.elapsed().as_secs() / AGE_STANDS.as_secs()
    }
}
