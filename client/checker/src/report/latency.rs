//! How long each put took, from its first attempt to its first ack, or else to its last failure.
//!
//! Invariant: in a long run, a put is left out only if a similar one is kept that took at least as
//! long. Must not judge.

use std::cmp::Reverse;
use std::collections::HashMap;

use serde::Serialize;
use tristream_client::recording::Event;

use super::Timeline;

const PUTS_MAX: usize = 50_000;

/// When it was sent, how long it took, and whether it was acked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Put(pub(super) u64, pub(super) u64, pub(super) bool);

/// By the time of sending. Records that were sent together and ended alike are one put.
pub(super) fn of(run: &Timeline<'_>) -> Vec<Put> {
    let mut records = HashMap::new();
    for (at, by, event) in run.events() {
        let (record, end, is_acked) = match event {
            // Without a response, it waits for as long as its recorder runs.
            Event::Invoke { record, .. } | Event::Again { record } => (record, run.ends[by], false),
            Event::Refused { record, .. } | Event::Unknown { record, .. } => (record, at, false),
            Event::Ok { record, .. } => (record, at, true),
            _ => continue,
        };
        let put = records.entry((by, record)).or_insert(Put(at, 0, false));
        if let Put(sent, _, false) = *put {
            *put = Put(sent, end.saturating_sub(sent), is_acked);
        }
    }
    thinned(records.into_values().collect(), PUTS_MAX)
}

/// At most so many. Puts are similar if they were sent at about the same time, and their latencies
/// are within 19%.
pub(super) fn thinned(mut puts: Vec<Put>, most: usize) -> Vec<Put> {
    for grain in 0..u64::BITS {
        if puts.len() <= most {
            break;
        }
        let key = |&Put(sent, took, is_acked): &Put| {
            (sent >> grain, ((took as f64).log2() * 4.0) as u8, is_acked)
        };
        puts.sort_by_cached_key(|put| (key(put), Reverse(put.1), put.0));
        puts.dedup_by_key(|put| key(put));
    }
    puts.sort_unstable();
    puts.dedup();
    puts
}
