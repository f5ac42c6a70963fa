//! The rate and the percentiles of some puts, as numbers and in words. Pure.

use serde::Serialize;

use super::puts::{Put, Took};
use crate::report::wording;

/// With fewer calls, a median is mostly chance, and a p99 is only the slowest call.
const MEDIAN_CALLS_MIN: usize = 20;
const P99_CALLS_MIN: usize = 100;

pub(crate) const HEADINGS: [&str; 7] =
    ["Puts", "No ack", "Acked/s", "Put median", "Put p99", "Read median", "Read p99"];
pub(crate) const FEW: &str = "? This rests on too few calls: a median needs 20, and a p99 100.";
pub(crate) const NEVER: &str =
    "never: A put without an ack, or a record that a reader did not reach, counts as the slowest.";

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Figures {
    puts: usize,
    unacked_puts: usize,
    acked_per_second: Option<f64>,
    put_median: Option<Percentile>,
    put_p99: Option<Percentile>,
    read_median: Option<Percentile>,
    read_p99: Option<Percentile>,
}

#[derive(Clone, Copy, Debug, Serialize)]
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

impl Figures {
    pub(super) fn of<'a>(rate: Option<f64>, puts: impl Iterator<Item = &'a Put>) -> Figures {
        let puts = Vec::from_iter(puts);
        let latencies = puts.iter().map(|put| put.latency()).collect();
        let [put_median, put_p99] = median_and_p99(latencies, puts.len());

        // The records of a put travel together, so they count as one call.
        let read_calls = puts.iter().filter(|put| !put.reads.is_empty()).count();
        let delays = puts.iter().flat_map(|put| &put.reads).copied().collect();
        let [read_median, read_p99] = median_and_p99(delays, read_calls);

        Figures {
            puts: puts.len(),
            unacked_puts: puts.iter().filter(|put| !put.is_acked()).count(),
            acked_per_second: rate,
            put_median,
            put_p99,
            read_median,
            read_p99,
        }
    }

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

/// By the nearest rank, so that each is the time of a real call.
fn median_and_p99(mut times: Vec<Took>, calls: usize) -> [Option<Percentile>; 2] {
    times.sort_unstable();
    [(50, MEDIAN_CALLS_MIN), (99, P99_CALLS_MIN)].map(|(percent, calls_min)| {
        let rank = (times.len() * percent).div_ceil(100);
        let ms = match times[rank.checked_sub(1)?] {
            Took::Ms(ms) => Some(ms),
            Took::Forever => None,
        };
        Some(Percentile { ms, too_few: calls < calls_min })
    })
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
