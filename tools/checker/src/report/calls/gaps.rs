//! Measures the times without acks.
//!
//! Pure. Invariant: a gap lasts only while some producer tries, so the time between two commands of
//! a user is none. Must not know why there is one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Call;
use crate::report::Span;

/// A shorter time without an ack is no gap.
const GAP_MS_MIN: u64 = 250;
/// Of more gaps, the longest are kept.
const GAPS_MAX: usize = 5_000;

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::report) struct Gap {
    #[serde(flatten)]
    pub(in crate::report) span: Span,
    /// None: of all shards.
    shard: Option<String>,
}

/// The gaps so far.
#[derive(Default)]
pub(super) struct Gaps {
    /// Times in which no shard acked.
    of_all: Vec<Gap>,
    /// Times in which one shard acked nothing. Only an ack names the shard of a call.
    of_shards: Vec<Gap>,
    /// By shard: the time of its last ack.
    last_acks: BTreeMap<usize, u64>,
}

impl Gaps {
    /// Adds calls that have ended after all earlier ones, and are in the order of sending.
    pub(super) fn add(&mut self, calls: &[Call], names: &[String]) {
        let last_ack = self.last_acks.values().copied().max().unwrap_or_default();
        let silent = silences(calls, last_ack).into_iter();
        self.of_all.extend(silent.map(|span| Gap { span, shard: None }));

        let mut by_shard: BTreeMap<usize, Vec<Call>> = BTreeMap::new();
        for call in calls.iter().filter(|call| call.outcome.is_acked()) {
            by_shard.entry(call.detail).or_default().push(*call);
        }
        for (shard, calls) in by_shard {
            // A call that waited for its own node may be older than its shard, so a shard is
            // awaited from its first served call on.
            let first = calls.iter().min_by_key(|it| it.span.to).map_or(0, |it| it.span.from);
            let last = calls.iter().map(|call| call.span.to).max().unwrap_or_default();
            let since = self.last_acks.insert(shard, last).unwrap_or(first);

            let gap = |span| Gap { span, shard: Some(names[shard].clone()) };
            self.of_shards.extend(silences(&calls, since).into_iter().map(gap));
        }

        keep_longest(&mut self.of_all);
        keep_longest(&mut self.of_shards);
    }

    /// Those of all shards, and those of single ones.
    pub(super) fn finish(self) -> (Vec<Gap>, Vec<Gap>) {
        (self.of_all, self.of_shards)
    }
}

/// Of gaps that overlap, keeps the longest. Sorts them by time.
fn keep_longest(gaps: &mut Vec<Gap>) {
    gaps.sort_by_key(|gap| std::cmp::Reverse(gap.span.length()));
    let mut kept: BTreeMap<u64, Gap> = BTreeMap::new();
    for gap in gaps.drain(..) {
        let before = kept.range(..gap.span.to).next_back();
        let is_apart = before.is_none_or(|(_, before)| before.span.to <= gap.span.from);
        if is_apart && kept.len() < GAPS_MAX {
            kept.insert(gap.span.from, gap);
        }
    }
    gaps.extend(kept.into_values());
}

/// `calls` are in the order of sending. The time before `since` does not count.
fn silences(calls: &[Call], since: u64) -> Vec<Span> {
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
    for Span { from, to: end } in trying {
        let mut from = from.max(since);
        for to in std::iter::from_fn(|| acks.next_if(|ack| *ack <= end)).chain([end]) {
            silences.extend(Some(Span { from, to }).filter(|span| span.length() >= GAP_MS_MIN));
            from = to;
        }
    }
    silences
}
