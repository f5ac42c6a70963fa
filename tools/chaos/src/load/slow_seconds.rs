//! Finds the seconds in which puts were slow. Pure.
//!
//! A producer sends fewer puts while they are slow, so this goes by the time that they took and not
//! by their number.

use std::collections::BTreeMap;

use crate::span::{Span, overlap};

pub(crate) const SECOND: u64 = 1_000;
/// The usual latency is the lowest median of so many consecutive puts.
const USUAL_PUTS: usize = 100;
/// A put is slow if it exceeds the usual latency both by this factor and by this time.
const SLOW_FACTOR: u64 = 3;
const SLOW_MS: u64 = 50;
/// A second is slow if each eight producers together spent this long in slow puts.
const WAITED_MS_MIN: u64 = 1_500;

#[derive(Clone, Debug, Default)]
pub(crate) struct SlowSeconds {
    usual_ms: Option<u64>,
    /// In order.
    pub(crate) seconds: Vec<u64>,
}

impl SlowSeconds {
    /// Adds the puts of a round, which so many producers have sent.
    pub(crate) fn add(&mut self, mut puts: Vec<Span>, producers: usize) {
        puts.sort_by_key(|put| put.start);
        let (stretches, _) = puts.as_chunks::<USUAL_PUTS>();
        self.usual_ms = stretches.iter().map(|puts| median(puts)).chain(self.usual_ms).min();
        let Some(limit) = self.limit_ms() else { return };

        let mut waited = BTreeMap::<u64, u64>::new();
        for put in puts.iter().filter(|put| put.end - put.start > limit) {
            for second in put.start / SECOND..=put.end / SECOND {
                *waited.entry(second).or_default() += overlap(put, &span_of(second, second));
            }
        }

        waited.retain(|_, ms| *ms >= WAITED_MS_MIN * producers.div_ceil(8) as u64);
        self.seconds.extend(waited.into_keys());
        self.seconds.sort_unstable();
        self.seconds.dedup();
    }

    /// A put that takes longer is slow. `None` if there were too few puts to tell.
    pub(crate) fn limit_ms(&self) -> Option<u64> {
        self.usual_ms.map(|usual| (usual * SLOW_FACTOR).max(usual + SLOW_MS))
    }
}

pub(crate) fn span_of(first_second: u64, last_second: u64) -> Span {
    first_second * SECOND..(last_second + 1) * SECOND
}

fn median(puts: &[Span]) -> u64 {
    let mut latencies = Vec::from_iter(puts.iter().map(|put| put.end - put.start));
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}
