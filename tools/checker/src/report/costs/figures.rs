//! The rate and the percentiles of some puts, as numbers and in words. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::puts::{FOREVER, Put};
use crate::report::{Span, wording};

/// With fewer calls, a median is mostly chance, and a p99 is only the slowest call.
const MEDIAN_CALLS_MIN: usize = 20;
const P99_CALLS_MIN: usize = 100;

pub(crate) const HEADINGS: [&str; 7] =
    ["Puts", "No ack", "Acked/s", "Put median", "Put p99", "Read median", "Read p99"];
pub(crate) const FEW: &str = "? This rests on too few calls: a median needs 20, and a p99 100.";
pub(crate) const NEVER: &str =
    "never: A put without an ack, or a record that a reader did not reach, counts as the slowest.";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Figures {
    puts: usize,
    unacked_puts: usize,
    pub(crate) acked_per_second: Option<f64>,
    put_median: Option<Percentile>,
    put_p99: Option<Percentile>,
    read_median: Option<Percentile>,
    read_p99: Option<Percentile>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Percentile {
    /// `None` if the call of this rank never ended.
    pub(super) ms: Option<u64>,
    pub(super) too_few: bool,
}

/// A value in a table.
#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) number: Option<f64>,
}

/// The puts of one period.
#[derive(Default)]
pub(super) struct Tally {
    latencies: Times,
    delays: Times,
    /// The puts with a delay. Their records travel together, so each counts as one call.
    read_calls: usize,
    /// The puts that were acknowledged within the period.
    acks: usize,
}

/// How often each time was taken.
#[derive(Default)]
struct Times(BTreeMap<u64, usize>);

impl Tally {
    /// Adds a put that was under way in the period.
    pub(super) fn add(&mut self, put: &Put) {
        if put.has_ended_in_window {
            self.latencies.add(put.latency_ms, 1);
        }
        for (ms, count) in &put.reads {
            self.delays.add(*ms, *count);
        }
        self.read_calls += usize::from(!put.reads.is_empty());
    }

    pub(super) fn count_ack(&mut self, put: &Put, period: Span) {
        let is_within = period.from < put.span.to && put.span.to <= period.to;
        if is_within && put.has_ended_in_window && put.latency_ms != FOREVER {
            self.acks += 1;
        }
    }

    pub(super) fn sum(parts: &[Tally]) -> Tally {
        let mut sum = Tally::default();
        for part in parts {
            part.latencies.0.iter().for_each(|(ms, count)| sum.latencies.add(*ms, *count));
            part.delays.0.iter().for_each(|(ms, count)| sum.delays.add(*ms, *count));
            sum.read_calls += part.read_calls;
            sum.acks += part.acks;
        }
        sum
    }

    /// `active_ms` is the part of the period in which a producer ran.
    pub(super) fn figures(&self, active_ms: u64) -> Figures {
        let puts = self.latencies.count();
        let [put_median, put_p99] = self.latencies.median_and_p99(puts);
        let [read_median, read_p99] = self.delays.median_and_p99(self.read_calls);
        let rate = || (self.acks as f64 * 1e4 / active_ms as f64).round() / 10.0;

        Figures {
            puts,
            unacked_puts: self.latencies.0.get(&FOREVER).copied().unwrap_or_default(),
            acked_per_second: (active_ms > 0).then(rate),
            put_median,
            put_p99,
            read_median,
            read_p99,
        }
    }
}

impl Times {
    fn add(&mut self, ms: u64, count: usize) {
        *self.0.entry(ms).or_default() += count;
    }

    fn count(&self) -> usize {
        self.0.values().sum()
    }

    /// By the nearest rank, so that each is the time of a real call.
    fn median_and_p99(&self, calls: usize) -> [Option<Percentile>; 2] {
        [(50, MEDIAN_CALLS_MIN), (99, P99_CALLS_MIN)].map(|(percent, calls_min)| {
            let rank = (self.count() * percent).div_ceil(100);
            let mut so_far = 0;
            let (&ms, _) = self.0.iter().find(|(_, count)| {
                so_far += *count;
                so_far >= rank
            })?;
            Some(Percentile { ms: (ms != FOREVER).then_some(ms), too_few: calls < calls_min })
        })
    }
}

impl Figures {
    pub(super) fn times(&self) -> [Option<Percentile>; 4] {
        [self.put_median, self.put_p99, self.read_median, self.read_p99]
    }

    /// In the order of [`HEADINGS`].
    pub(crate) fn cells(&self) -> [Cell; 7] {
        let rate = |rate| Cell { text: format!("{rate:.1}"), number: Some(rate) };
        [
            Cell::of(self.puts),
            Cell::of(self.unacked_puts),
            self.acked_per_second.map(rate).unwrap_or_default(),
            Cell::of_time(self.put_median),
            Cell::of_time(self.put_p99),
            Cell::of_time(self.read_median),
            Cell::of_time(self.read_p99),
        ]
    }
}

impl Cell {
    pub(crate) fn of(text: impl ToString) -> Cell {
        Cell { text: text.to_string(), number: None }
    }

    fn of_time(time: Option<Percentile>) -> Cell {
        let Some(Percentile { ms, too_few }) = time else { return Cell::default() };
        let words = ms.map_or("never".to_owned(), wording::duration);
        let mark = if too_few { "?" } else { "" };
        Cell { text: words + mark, number: ms.map(|ms| ms as f64) }
    }
}

impl Default for Cell {
    fn default() -> Cell {
        Cell::of("-")
    }
}
