//! Which shard came from which, from the lists of shards in a history.
//!
//! Must not judge.

use std::collections::BTreeMap;

use crate::history::{History, Map, Name, Position, SequenceNumber, Set, ShardSeen};

/// Shards and their parents.
pub struct Lineage<'a> {
    shards: Map<Name, Member<'a>>,
}

struct Member<'a> {
    seen: &'a ShardSeen,
    parents: Vec<Name>,
    generation: usize,
}

impl<'a> Lineage<'a> {
    /// From all lists of shards. Each shard is as it was seen first; `ranges_tile` checks that only
    /// its end changes.
    pub fn of(history: &'a History) -> Lineage<'a> {
        let mut listed = BTreeMap::new();
        for seen in history.listings().iter().flatten() {
            listed.entry(seen.shard.as_str()).or_insert(seen);
        }

        // Ids rise from parents to children.
        let mut lineage = Lineage { shards: Map::default() };
        for (shard, seen) in listed {
            let parents = Vec::from_iter(seen.parents.iter().map(|parent| Name::of(parent)));
            let generations = parents.iter().map(|parent| lineage.generation(*parent) + 1);
            let generation = generations.max().unwrap_or_default();
            lineage.shards.insert(Name::of(shard), Member { seen, parents, generation });
        }
        lineage
    }

    /// A shard that some list showed.
    pub(crate) fn get(&self, shard: Name) -> Option<&'a ShardSeen> {
        self.shards.get(&shard).map(|member| member.seen)
    }

    pub(super) fn parents(&self, shard: Name) -> &[Name] {
        self.shards.get(&shard).map_or(&[], |member| &member.parents)
    }

    /// How many generations came before a shard. A shard that no list showed has no parents.
    pub(super) fn generation(&self, shard: Name) -> usize {
        self.shards.get(&shard).map_or(0, |member| member.generation)
    }

    /// All shards from which this one came.
    pub fn ancestors(&self, shard: Name) -> Set<Name> {
        self.ancestors_since(shard, 0)
    }

    /// Whether `shard` is `ancestor`, or came from it.
    pub(crate) fn descends(&self, shard: Name, ancestor: Name) -> bool {
        shard == ancestor
            || self.ancestors_since(shard, self.generation(ancestor)).contains(&ancestor)
    }

    /// Leaves out the generations before `oldest`.
    fn ancestors_since(&self, shard: Name, oldest: usize) -> Set<Name> {
        let mut found = Set::default();
        let mut open = vec![shard];
        while let Some(child) = open.pop() {
            // The lists may contradict each other, so a parent counts only if it is older.
            let elders = oldest..self.generation(child);
            for &parent in self.parents(child) {
                if elders.contains(&self.generation(parent)) && found.insert(parent) {
                    open.push(parent);
                }
            }
        }
        found
    }

    /// Orders the places of one key, whose shards descend from each other.
    pub(super) fn place(&self, position: &Position) -> (usize, SequenceNumber) {
        (self.generation(position.shard), position.number)
    }
}

#[cfg(test)]
mod tests {
    use super::super::liars::{Story, seen};
    use super::*;
    use crate::history::Event;

    #[test]
    fn descent_goes_through_splits_and_merges() {
        let mut story = Story::new();
        story.tell(Event::Map(vec![
            seen("s0", 0..=9, &[], false),
            seen("s1", 0..=4, &["s0"], false),
            seen("s2", 5..=9, &["s0"], false),
            seen("s3", 0..=9, &["s1", "s2"], true),
        ]));
        let lineage = Lineage::of(&story.0);
        for (shard, ancestor, is) in [
            ("s3", "s0", true),
            ("s3", "s2", true),
            ("s2", "s2", true),
            ("s1", "s2", false),
            ("s0", "s3", false),
            ("s9", "s0", false),
        ] {
            assert_eq!(
                lineage.descends(shard.into(), ancestor.into()),
                is,
                "{shard} from {ancestor}"
            );
        }
        assert_eq!(
            ["s0", "s2", "s3", "s9"].map(|shard| lineage.generation(shard.into())),
            [0, 1, 2, 0]
        );
    }

    #[test]
    fn a_shard_that_is_its_own_parent_ends_no_test() {
        let mut story = Story::new();
        story.tell(Event::Map(vec![
            seen("s0", 0..=9, &["s1"], true),
            seen("s1", 0..=9, &["s0"], true),
        ]));
        let lineage = Lineage::of(&story.0);
        assert!(!lineage.descends("s1".into(), "s9".into()));
        assert!(lineage.descends("s1".into(), "s0".into()));
    }
}
