//! When a producer sends its next call, and how large the call and its records are.
//!
//! Invariant: at a fixed rate, each call has a planned start that no earlier call can move. A
//! producer that is late sends without a pause until it has caught up.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::Instant;
use tristream_checker::history::History;
use tristream_faults::script::Rate;

use crate::plan::shape::Shape;

/// A record is padded with fewer bytes than this.
pub(crate) const PADDING_SMALL: usize = 100;
/// The same where links are narrow or gray. Most such records exceed a packet.
pub(crate) const PADDING_LARGE: usize = 4_000;
/// The producers wait while so many records are not settled, which bounds the memory of a run.
pub(crate) const BACKLOG_MAX: usize = 2_000_000;
/// `--rate max` waits while a reader is further behind than either of these.
const LAG_RECORDS_MAX: u64 = 50_000;
const LAG_BYTES_MAX: u64 = 64 << 20;

/// How producers go about it.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Most records in a call.
    pub batch_max: usize,
    /// Between two calls.
    pub pause: Duration,
    /// Whether half of the records that failed are put once more, by a new call: they may then be
    /// stored twice.
    pub again: bool,
}

/// What all producers of a run have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Style {
    pub(crate) pace: Pace,
    pub(crate) padding: usize,
    /// Takes the place of the pace and the padding.
    pub(crate) shape: Option<Shape>,
    /// The keys of each producer.
    pub(crate) keys: u32,
    /// Whether the history is checked in rounds, so that waiting shortens it.
    pub(crate) has_rounds: bool,
}

impl Style {
    /// Enough that a producer has some keys in every one of a few shards.
    pub(crate) const KEYS: u32 = 8;

    pub(crate) fn at(pace: Pace) -> Style {
        Style { pace, padding: PADDING_SMALL, shape: None, keys: Style::KEYS, has_rounds: false }
    }

    pub(super) fn draw_count(&self, rng: &mut SmallRng) -> usize {
        match self.shape {
            Some(shape) => shape.batch as usize,
            None if rng.random_bool(0.5) => 1,
            None => rng.random_range(1..=self.pace.batch_max),
        }
    }

    /// The length of a record that begins with so many bytes.
    pub(super) fn draw_length(&self, head: usize, rng: &mut SmallRng) -> usize {
        match self.shape {
            Some(shape) => head.max(shape.bytes as usize),
            None => head + rng.random_range(0..self.padding),
        }
    }

    /// Whether the producers must wait for the readers or for the checks.
    pub(super) fn must_wait(&self, history: &History) -> bool {
        let outruns_readers = self.shape.is_some_and(|shape| {
            let lag_max = LAG_RECORDS_MAX.min(LAG_BYTES_MAX / shape.bytes);
            shape.rate == Rate::Max && history.reader_lag() as u64 > lag_max
        });
        outruns_readers || self.has_rounds && history.records().len() > BACKLOG_MAX
    }
}

/// The plan of one producer at a fixed rate. A record that fails keeps its turn.
#[derive(Clone, Copy)]
pub(super) struct Schedule {
    origin: Instant,
    seconds_per_record: f64,
    acked: u64,
}

impl Schedule {
    /// For the producer with this number. The producers' calls are spread evenly.
    pub(super) fn of(style: &Style, number: usize, producers: usize) -> Option<Schedule> {
        let Some(Shape { rate: Rate::PerSecond(rate), batch, .. }) = style.shape else {
            return None;
        };
        let offset = Duration::from_secs_f64(number as f64 * batch as f64 / rate as f64);
        let seconds_per_record = producers as f64 / rate as f64;
        Some(Schedule { origin: Instant::now() + offset, seconds_per_record, acked: 0 })
    }

    pub(super) fn next_start(&self) -> Instant {
        self.origin + Duration::from_secs_f64(self.acked as f64 * self.seconds_per_record)
    }

    pub(super) fn advance(&mut self, acked: usize) {
        self.acked += acked as u64;
    }
}
