//! In every list of shards the ranges of the open ones tile [0, 2^128), and children own what their
//! parents owned. Only the end of a shard ever changes. A record lies in a shard whose range has
//! its hash key.

use std::collections::BTreeMap;

use tristream_client::domain::{HashKey, HashKeyRange};

use super::lineage::Lineage;
use super::{About, Verdict, short};
use crate::history::{Fact, History, Seen, ShardSeen, Source};

/// Judges a history.
pub fn check(history: &History) -> Verdict {
    let mut verdict = Verdict::new("ranges_tile");
    let mut known: BTreeMap<&str, &ShardSeen> = BTreeMap::new();
    // The open shards that each source saw last. Lists of different sources have no order.
    let mut open_last: BTreeMap<(Source, &str), bool> = BTreeMap::new();

    for (source, fact) in history.sourced() {
        let Fact::Map(listing) = fact else { continue };
        let map = &history[listing];
        let open = map.iter().filter(|seen| seen.open).map(|seen| seen.range);
        verdict.check(tile(open), || {
            format!("the open shards do not tile the key space: {}", tell(map))
        });

        for seen in map {
            let earlier = known.insert(&seen.shard, seen);
            let before = earlier.unwrap_or(seen);
            let same = (before.range, &before.parents) == (seen.range, &seen.parents);
            let was_open = open_last.insert((source, &seen.shard), seen.open);
            let holds = same && (was_open != Some(false) || !seen.open);
            verdict.check_if(earlier.is_some(), holds, || {
                (About::default(), format!("{} changed: {before:?}, then {seen:?}", seen.shard))
            });
        }
    }

    families(&mut verdict, &known);
    records_lie_in_their_shards(&mut verdict, history);
    verdict
}

fn records_lie_in_their_shards(verdict: &mut Verdict, history: &History) {
    let lineage = Lineage::of(history);
    // By sighting, so that a key is not hashed again for each reader.
    let mut is_inside = vec![None; history.sightings().len()];

    for (reader, seen) in history.reads() {
        let position = history.position(seen);
        let range = lineage.get(position.shard).map(|shard| shard.range);
        let holds = *is_inside[seen.index()]
            .get_or_insert_with(|| range.is_some_and(|it| it.contains(hash_key(history, seen))));

        verdict.check_if(range.is_some_and(|range| range != ALL), holds, || {
            let words = format!(
                "{reader} read {} (key {:?}, hash {}) at {position}, which owns {range:?}",
                short(&history[history[seen].data]),
                &history[history[seen].key],
                hash_key(history, seen),
            );
            (About::place(position).by(reader), words)
        });
    }
}

fn hash_key(history: &History, seen: Seen) -> HashKey {
    let explicit = history.record_of(seen).and_then(|id| history.hash_key(id));
    explicit.unwrap_or_else(|| HashKey::of(&history[history[seen].key]))
}

const ALL: HashKeyRange = HashKeyRange { first: HashKey(0), last: HashKey(u128::MAX) };

/// The children of the same parents together own what the parents owned. Parents may expire before
/// their children, and a list may show a parent before its children.
fn families(verdict: &mut Verdict, known: &BTreeMap<&str, &ShardSeen>) {
    let mut families: BTreeMap<Vec<&String>, Vec<HashKeyRange>> = BTreeMap::new();
    for seen in known.values().filter(|seen| !seen.parents.is_empty()) {
        let mut parents: Vec<&String> = seen.parents.iter().collect();
        parents.sort_unstable();
        families.entry(parents).or_default().push(seen.range);
    }
    for (parents, children) in families {
        let known_parents: Option<Vec<HashKeyRange>> =
            parents.iter().map(|parent| Some(known.get(parent.as_str())?.range)).collect();
        let Some(owned) = known_parents else { continue };
        let before = joined(owned);
        let after = joined(children);
        verdict.check(before.is_some() && before == after, || {
            format!("{parents:?} owned {before:?}, their children own {after:?}")
        });
    }
}

/// Whether these ranges cover the key space, each key once.
pub fn tile(ranges: impl IntoIterator<Item = HashKeyRange>) -> bool {
    joined(ranges) == Some(ALL)
}

/// The union of these ranges, if they have no gap and no overlap.
fn joined(ranges: impl IntoIterator<Item = HashKeyRange>) -> Option<HashKeyRange> {
    let mut ranges: Vec<HashKeyRange> = ranges.into_iter().collect();
    ranges.sort_by_key(|range| range.first);
    let mut ranges = ranges.into_iter();
    let first = ranges.next()?;
    ranges.try_fold(first, |before, range| {
        let follows = before.last.0.checked_add(1) == Some(range.first.0);
        (follows && range.first <= range.last)
            .then_some(HashKeyRange { first: before.first, last: range.last })
    })
}

fn tell(map: &[ShardSeen]) -> String {
    let open = map.iter().filter(|seen| seen.open);
    let words =
        open.map(|seen| format!("{} {}..={}", seen.shard, seen.range.first, seen.range.last));
    words.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::liars::{Story, seen};
    use super::*;
    use crate::history::Event;

    const MAX: u128 = u128::MAX;

    fn broken(maps: Vec<Vec<ShardSeen>>) -> u64 {
        let mut story = Story::new();
        maps.into_iter().for_each(|map| story.tell(Event::Map(map)));
        check(&story.0).broken
    }

    #[test]
    fn holes_overlaps_and_short_maps_are_noticed() {
        for (map, expected) in [
            (vec![seen("s0", 0..=9, &[], true), seen("s1", 10..=MAX, &[], true)], 0),
            (vec![seen("s0", 0..=8, &[], true), seen("s1", 10..=MAX, &[], true)], 1),
            (vec![seen("s0", 0..=10, &[], true), seen("s1", 10..=MAX, &[], true)], 1),
            (vec![seen("s0", 1..=MAX, &[], true)], 1),
            (vec![seen("s0", 0..=MAX - 1, &[], true)], 1),
            (vec![seen("s0", 0..=MAX, &[], true), seen("s1", 0..=MAX, &[], true)], 1),
            (vec![], 1),
        ] {
            assert_eq!(broken(vec![map.clone()]), expected, "{map:?}");
        }
    }

    #[test]
    fn every_map_counts() {
        let whole = vec![seen("s0", 0..=MAX, &[], true)];
        let gone = vec![seen("s0", 0..=MAX, &[], false)];
        assert_eq!(broken(vec![whole.clone(), gone.clone()]), 1);
        // A list without open shards is wrong, and so is a closed shard that opens again.
        assert_eq!(broken(vec![gone, whole]), 2);
    }

    #[test]
    fn children_that_own_something_else_are_noticed() {
        let map = |middle: u128| {
            vec![
                seen("s0", 0..=99, &[], false),
                seen("s1", 100..=MAX, &[], true),
                seen("s2", 0..=9, &["s0"], true),
                seen("s3", 10..=middle, &["s0"], true),
            ]
        };
        assert_eq!(broken(vec![map(99)]), 0);
        // The hole, and the family.
        assert_eq!(broken(vec![map(98)]), 2);
    }

    #[test]
    fn a_shard_that_moves_is_noticed() {
        let first = vec![seen("s0", 0..=9, &[], true), seen("s1", 10..=MAX, &[], true)];
        let then = vec![seen("s0", 0..=8, &[], true), seen("s1", 9..=MAX, &[], true)];
        assert_eq!(broken(vec![first, then]), 2);
    }

    #[test]
    fn parents_that_were_forgotten_are_not_asked() {
        let map = vec![seen("s3", 0..=9, &["s0"], true), seen("s4", 10..=MAX, &["s1", "s2"], true)];
        assert_eq!(broken(vec![map]), 0);
    }

    #[test]
    fn a_record_in_a_shard_that_does_not_own_it_is_noticed() {
        // MD5("a") begins with 0x0c, MD5("k") with 0x8c.
        let half = 1 << 127;
        let mut story = Story::new();
        story.tell(Event::Map(vec![
            seen("s", 0..=half - 1, &[], true),
            seen("t", half..=MAX, &[], true),
        ]));
        for (shard, key, expected) in [("s", "a", 0), ("t", "k", 0), ("t", "a", 1), ("u", "a", 2)] {
            story.read_all_of("one", shard, &[(1, key, "data")]);
            assert_eq!(check(&story.0).broken, expected, "{key} in {shard}");
        }
    }

    #[test]
    fn an_explicit_hash_decides() {
        for (hash, expected) in [(5, 0), (MAX, 1)] {
            let mut story = Story::new();
            story.tell(Event::Map(vec![
                seen("s", 0..=9, &[], true),
                seen("t", 10..=MAX, &[], true),
            ]));
            story.0.intend_at(Some("k".to_owned()), Some(HashKey(hash)), "data");
            story.read_all("one", &[(1, "k", "data")]);
            assert_eq!(check(&story.0).broken, expected, "{hash}");
        }
    }
}
