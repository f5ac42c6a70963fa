//! Plans a rescale: which splits and merges lead from a shard map to a given number of shards.
//!
//! Growth splits every open shard once, and all of them again while the target is more than double;
//! then neighbours are merged until the target is left. Shrinking only merges. AWS does the same:
//! its totals are in docs/reference/kinesis-api.md.
//!
//! Pure. Must not know how a split or merge is carried out.

use std::collections::BTreeMap;

use tristream_proto::domain::limits::ACCOUNT_SHARDS_MAX;
use tristream_proto::domain::{HashKey, HashKeyRange, Shard, ShardId, ShardMap};

use super::view::{Goal, Stream, StreamStatus};

/// Uniform ranges of different counts are rounded differently: a boundary this near to the edge of
/// a shard is that edge, and no place for a split. More than `ACCOUNT_SHARDS_MAX`, and next to
/// nothing of the key space.
const ROUNDING_KEYS: u128 = 1 << 16;

const _: () = assert!((ACCOUNT_SHARDS_MAX as u128) < ROUNDING_KEYS);

/// A split or merge that can begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Split `shard` so that the second child begins at `at`.
    Split {
        /// The shard.
        shard: ShardId,
        /// First key of the second child.
        at: HashKey,
    },
    /// Merge two neighbours.
    Merge {
        /// The one with the lower range.
        shard: ShardId,
        /// The one whose range follows.
        adjacent: ShardId,
    },
}

/// The splits and merges that bring `map` to `target` open shards, as uniform as the splits allow.
/// A target above the limit on shards, which no stream will be given, is left without steps.
pub fn goal(map: &ShardMap, target: u32) -> Goal {
    if target as usize > ACCOUNT_SHARDS_MAX {
        return Goal { target, splits: vec![], keep: vec![] };
    }
    let ideal: Vec<HashKey> = HashKeyRange::uniform(target).iter().map(|r| r.first).collect();
    let mut pieces: Vec<HashKeyRange> = map.by_range().iter().map(|shard| shard.range).collect();
    let mut splits = vec![];
    // Ends: among fewer pieces than the limit, one is large enough to be split.
    while pieces.len() < ideal.len() {
        let points: Vec<_> = pieces.iter().map(|piece| split_point(*piece, &ideal)).collect();
        pieces = pieces.iter().zip(&points).flat_map(|(piece, at)| halves(*piece, *at)).collect();
        splits.extend(points.into_iter().flatten());
    }
    if pieces.len() > ACCOUNT_SHARDS_MAX {
        // Refused by its splits alone.
        return Goal { target, splits, keep: vec![] };
    }
    let edges: Vec<HashKey> = pieces.iter().map(|piece| piece.first).collect();
    Goal { target, splits, keep: nearest(&edges, &ideal) }
}

/// A piece after its split, if it is split.
fn halves(piece: HashKeyRange, at: Option<HashKey>) -> impl Iterator<Item = HashKeyRange> {
    let HashKeyRange { first, last } = piece;
    let (lower, upper) = match at {
        None => (piece, None),
        Some(at) => {
            let lower = HashKeyRange { first, last: HashKey(at.0 - 1) };
            (lower, Some(HashKeyRange { first: at, last }))
        }
    };
    std::iter::once(lower).chain(upper)
}

/// The ideal boundary in the piece that is nearest to its middle; the middle when it holds none.
fn split_point(piece: HashKeyRange, ideal: &[HashKey]) -> Option<HashKey> {
    let keys = piece.last.0 - piece.first.0;
    if keys < 3 {
        return None;
    }
    let middle = HashKey(piece.first.0 + keys / 2 + 1);
    let inside = |at: &&HashKey| {
        piece.contains(**at)
            && at.0 - piece.first.0 > ROUNDING_KEYS
            && piece.last.0 - at.0 > ROUNDING_KEYS
    };
    let from_first = &ideal[ideal.partition_point(|at| *at < piece.first)..];
    let nearest = from_first
        .iter()
        .take_while(|at| **at <= piece.last)
        .filter(inside)
        .min_by_key(|at| at.0.abs_diff(middle.0));
    Some(*nearest.unwrap_or(&middle)).filter(|&at| piece.can_split_at(at))
}

/// As many of `edges` as there are `ideal` ones, so that the distances between the two, pair by
/// pair, make the smallest sum. Both rise and begin with key 0; there are at least as many edges.
fn nearest(edges: &[HashKey], ideal: &[HashKey]) -> Vec<HashKey> {
    let (Some((zero, edges)), Some((_, ideal))) = (edges.split_first(), ideal.split_first()) else {
        return vec![];
    };
    // Shifted so that a sum of as many as there can be shards does not overflow.
    let distance = |edge: HashKey, ideal: HashKey| edge.0.abs_diff(ideal.0) >> 16;
    // least[s]: the smallest sum for the ideal ones so far, if up to s edges are skipped.
    let mut least = vec![0u128; edges.len().saturating_sub(ideal.len()) + 1];
    // takes[i][s]: whether that sum takes edge i + s for ideal one i.
    let mut takes = vec![];
    for (i, &want) in ideal.iter().enumerate() {
        let mut best = u128::MAX;
        let row = least.iter_mut().zip(edges.iter().skip(i)).map(|(sum, &edge)| {
            let taken = *sum + distance(edge, want);
            let is_better = taken < best;
            best = best.min(taken);
            *sum = best;
            is_better
        });
        takes.push(row.collect::<Vec<bool>>());
    }
    let mut keep = vec![];
    let mut skipped = least.len() - 1;
    for (i, row) in takes.iter().enumerate().rev() {
        skipped = row.iter().take(skipped + 1).rposition(|takes| *takes).unwrap_or(0);
        keep.extend(edges.get(i + skipped));
    }
    keep.push(*zero);
    keep.reverse();
    keep
}

/// The steps of the stream's goal that can begin now, side by side. A long run of neighbours is
/// merged in pairs, then in pairs of pairs.
pub fn next(stream: &Stream) -> Vec<Step> {
    let (Some(goal), StreamStatus::Updating) = (&stream.goal, stream.status) else {
        return vec![];
    };
    let mut steps = vec![];
    let splits = splits(goal);
    // The shard before, if it may be merged with the one that follows.
    let mut before: Option<&Shard> = None;
    for shard in stream.map.by_range() {
        if stream.reshard_of(shard.id).is_some() {
            before = None;
        } else if let Some(at) = pending(&splits, shard) {
            steps.push(Step::Split { shard: shard.id, at });
            before = None;
        } else if let Some(lower) = before
            && !is_kept(goal, shard)
        {
            steps.push(Step::Merge { shard: lower.id, adjacent: shard.id });
            before = None;
        } else {
            before = Some(shard);
        }
    }
    steps
}

/// Whether nothing is left to do for the stream's goal. The result decides whether a Raft command
/// is refused, so it must be equal on every replica.
pub(super) fn is_reached(stream: &Stream, goal: &Goal) -> bool {
    let stays = |shard: &&Shard| shard.range.first.0 == 0 || is_kept(goal, shard);
    let splits = splits(goal);
    stream.reshards.is_empty()
        && stream.map.open().all(|shard| pending(&splits, shard).is_none() && stays(&shard))
}

fn is_kept(goal: &Goal, shard: &Shard) -> bool {
    goal.keep.binary_search(&shard.range.first).is_ok()
}

/// The points of the goal's splits, each with its place in the goal.
fn splits(goal: &Goal) -> BTreeMap<HashKey, usize> {
    goal.splits.iter().copied().zip(0..).collect()
}

/// Where the shard is still to be split. In order of the goal, which has the points of a shard
/// before those of its parts. A point that no longer fits is passed over.
fn pending(splits: &BTreeMap<HashKey, usize>, shard: &Shard) -> Option<HashKey> {
    let inside = splits.range(shard.range.first..=shard.range.last);
    let fitting = inside.filter(|(at, _)| shard.range.can_split_at(**at));
    fitting.min_by_key(|(_, place)| **place).map(|(at, _)| *at)
}

/// Why a goal, made elsewhere, does not fit the map: carrying it out must leave its target.
pub(super) fn check(map: &ShardMap, goal: &Goal) -> Result<(), &'static str> {
    let mut pieces: BTreeMap<HashKey, HashKeyRange> =
        map.open().map(|shard| (shard.range.first, shard.range)).collect();
    for &at in &goal.splits {
        let piece = pieces.range_mut(..=at).next_back().filter(|(_, piece)| piece.can_split_at(at));
        let (_, lower) = piece.ok_or("a shard cannot be split there")?;
        let upper = HashKeyRange { first: at, last: lower.last };
        lower.last = HashKey(at.0 - 1);
        pieces.insert(at, upper);
    }
    let rises = goal.keep.windows(2).all(|pair| pair[0] < pair[1]);
    if !rises || goal.keep.first() != Some(&HashKey(0)) || goal.keep.len() != goal.target as usize {
        return Err("what is kept does not make the target");
    }
    if goal.keep.iter().any(|first| !pieces.contains_key(first)) {
        return Err("no shard begins where one is kept");
    }
    Ok(())
}

/// Whether AWS lets a stream go from `open` shards to `target` in one change.
pub fn is_between_half_and_double(open: usize, target: usize) -> bool {
    open <= target.saturating_mul(2) && target <= open.saturating_mul(2)
}

#[cfg(test)]
mod tests;
