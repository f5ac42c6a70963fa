//! Measures the times without acks.
//!
//! Pure. Invariant: a gap lasts only while some producer tries, so the time between two commands of
//! a user is none. Must not know why there is one.

use std::collections::BTreeMap;

use serde::Serialize;

use super::Span;
use super::calls::Call;

/// A shorter time without an ack is no gap.
const GAP_MS_MIN: u64 = 250;

#[derive(Debug, Serialize)]
pub(super) struct Gap {
    #[serde(flatten)]
    pub(super) span: Span,
    /// None: of all shards.
    shard: Option<String>,
}

/// Times in which no shard acked. `calls` are in the order of sending.
pub(super) fn of_all(calls: &[Call]) -> Vec<Gap> {
    silences(calls).into_iter().map(|span| Gap { span, shard: None }).collect()
}

/// Times in which one shard acked nothing; of those that overlap, the longest. Only an ack names
/// the shard of a call.
pub(super) fn of_shards(calls: &[Call], names: &[String]) -> Vec<Gap> {
    let mut by_shard: BTreeMap<usize, Vec<Call>> = BTreeMap::new();
    for call in calls.iter().filter(|call| call.outcome.is_acked()) {
        by_shard.entry(call.detail).or_default().push(*call);
    }
    // A call that waited for its own node may be older than its shard, so a shard is awaited from
    // its first served call on.
    for calls in by_shard.values_mut() {
        let first = calls.iter().min_by_key(|call| call.span.to).map_or(0, |call| call.span.from);
        calls.iter_mut().for_each(|call| call.span.from = call.span.from.max(first));
    }
    let all = by_shard
        .iter()
        .flat_map(|(shard, calls)| silences(calls).into_iter().map(|span| (span, *shard)));
    let mut all: Vec<(Span, usize)> = all.collect();
    all.sort_by_key(|(span, _)| std::cmp::Reverse(span.length()));
    let mut kept: BTreeMap<u64, Gap> = BTreeMap::new();
    for (span, shard) in all {
        if kept.range(..span.to).next_back().is_none_or(|(_, gap)| gap.span.to <= span.from) {
            kept.insert(span.from, Gap { span, shard: Some(names[shard].clone()) });
        }
    }
    kept.into_values().collect()
}

fn silences(calls: &[Call]) -> Vec<Span> {
    let mut trying: Vec<Span> = Vec::new();
    let mut until: u64 = 0;
    for call in calls {
        match trying.last_mut() {
            Some(last) if call.span.from <= until => last.to = last.to.max(call.span.to),
            _ => trying.push(call.span),
        }
        // A producer that pauses briefly after a failure still tries.
        let pause = if call.outcome.is_acked() { 0 } else { GAP_MS_MIN };
        until = until.max(call.span.to.saturating_add(pause));
    }
    let mut acks: Vec<u64> =
        calls.iter().filter(|call| call.outcome.is_acked()).map(|call| call.span.to).collect();
    acks.sort_unstable();
    let mut acks = acks.into_iter().peekable();
    let mut silences = Vec::new();
    for Span { mut from, to: end } in trying {
        for to in std::iter::from_fn(|| acks.next_if(|ack| *ack <= end)).chain([end]) {
            silences.extend(Some(Span { from, to }).filter(|span| span.length() >= GAP_MS_MIN));
            from = to;
        }
    }
    silences
}
