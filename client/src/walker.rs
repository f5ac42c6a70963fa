//! Decides in which order the shards of a stream are read. The pure core of the consumer.
//!
//! Invariant: each shard is read once, and only after all its parents were read to their ends,
//! except expired ones. So the records of a key come in the order in which they were stored,
//! through any number of splits and merges. Must not know how a shard is read.
//!
//! Rule: a shard waits for every shard with a lower id whose range overlaps its own. Of two shards
//! that overlap, the one with the lower id is the older, so its records come first. The rule does
//! not use parent links. If a shard's parent is not known yet, an older ancestor is still unread,
//! so the shard waits; the end of that ancestor then names its children. The rule also holds if
//! shards in between have expired.
//!
//! The walker learns of shards in two ways: the end of a shard names its children, and a listing
//! has all shards of one shard map. A listing may come from a node that lags, and name shards that
//! have expired.
//!
//! Memory: the walker keeps every shard that is still to be read, and about forty bytes for each
//! finished one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use tristream_proto::domain::{HashKeyRange, Shard, ShardId};

use crate::subscription::Start;

#[derive(Clone, Debug)]
pub struct Walker {
    start: Start,
    shards: BTreeMap<ShardId, Known>,
    /// The shards that may be read next.
    ready: BTreeSet<ShardId>,
    /// Shards that were read to their ends, or lie before the start.
    done: BTreeMap<ShardId, HashKeyRange>,
}

#[derive(Clone, Debug)]
struct Known {
    shard: Shard,
    state: State,
    /// Whether the shard was in the initial listing.
    first: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// An older shard that overlaps it has not been read to its end.
    Waiting,
    /// May be read next.
    Ready,
    /// Is being read.
    Open,
    /// Cannot be read to its end, so its children are never read.
    Lost,
}

impl Walker {
    /// Makes a walker for the shards in `listing` that may have records from `start` on, and for
    /// all their descendants. The caller must not pass a sequence number as `start`, because that
    /// belongs to a single shard.
    pub fn new<'a>(listing: impl IntoIterator<Item = &'a Shard>, start: Start) -> Walker {
        let mut walker = Walker {
            start,
            shards: BTreeMap::new(),
            ready: BTreeSet::new(),
            done: BTreeMap::new(),
        };
        for shard in listing {
            let belongs = match start {
                Start::Latest => shard.is_open(),
                // No record of a closed shard has a timestamp after the second in which it closed.
                Start::Timestamp(time) => {
                    shard.closed_second.is_none_or(|closed| closed >= time.seconds())
                }
                _ => true,
            };
            if belongs {
                walker.add(shard, true);
            } else {
                walker.done.insert(shard.id, shard.range);
            }
        }
        walker.promote(None);
        walker
    }

    /// Adds the shards of a listing, which may be older than what the walker knows.
    pub(crate) fn learn<'a>(&mut self, listing: impl IntoIterator<Item = &'a Shard>) {
        let mut listing: Vec<&Shard> = listing.into_iter().collect();
        // Add children first, because a shard is skipped if one of its children has been started.
        listing.sort_by_key(|shard| std::cmp::Reverse(shard.id));
        listing.into_iter().for_each(|shard| self.hear(shard));
        self.promote(None);
    }

    /// Records that `shard` was read to its end, and adds the `children` that its last event named.
    /// For an expired shard `children` is empty, because a listing has already named them.
    pub fn ended(&mut self, shard: ShardId, children: &[Shard]) {
        self.ready.remove(&shard);
        let range = self.shards.remove(&shard).map(|known| known.shard.range);
        if let Some(range) = range {
            self.done.insert(shard, range);
        }
        children.iter().for_each(|child| self.hear(child));
        self.promote(range);
    }

    /// The shard cannot be read to its end, so its descendants are left out.
    pub(crate) fn lost(&mut self, shard: ShardId) {
        if let Some(known) = self.shards.get_mut(&shard) {
            known.state = State::Lost;
            self.ready.remove(&shard);
        }
    }

    /// The next shard to read, and where to begin.
    #[expect(clippy::should_implement_trait, reason = "more shards may follow a `None`")]
    pub fn next(&mut self) -> Option<(Shard, Start)> {
        let known = self.shards.get_mut(&self.ready.pop_first()?)?;
        known.state = State::Open;
        let start = match self.start {
            Start::Latest if !known.first => Start::TrimHorizon,
            // A child keeps a start time instead of beginning at its first record, which may be
            // older than that time.
            start => start,
        };
        Some((known.shard.clone(), start))
    }

    fn add(&mut self, shard: &Shard, first: bool) {
        let known = Known { shard: shard.clone(), state: State::Waiting, first };
        self.shards.insert(shard.id, known);
    }

    /// Adds a shard that may be new.
    fn hear(&mut self, shard: &Shard) {
        if self.shards.contains_key(&shard.id) || self.done.contains_key(&shard.id) {
            return;
        }
        if self.is_past(shard) {
            // The shard expired before the walker reached it, and was named by a node that lags.
            self.done.insert(shard.id, shard.range);
        } else {
            self.add(shard, false);
        }
    }

    /// Whether a descendant of the shard is being read or was read.
    fn is_past(&self, shard: &Shard) -> bool {
        let after = (Excluded(shard.id), Unbounded);
        let given = |known: &Known| known.state != State::Waiting;
        let read = self.done.range(after).map(|(_, range)| range);
        let reading = self.shards.range(after).map(|(_, known)| known).filter(|known| given(known));
        read.chain(reading.map(|known| &known.shard.range)).any(|r| overlap(r, &shard.range))
    }

    /// Makes the shards `Ready` for which no older one has to be read first. With `within`, checks
    /// only those that overlap this range.
    fn promote(&mut self, within: Option<HashKeyRange>) {
        // The hash key ranges of the older unfinished shards, merged so that none overlap: first
        // key to last key.
        let mut taken = BTreeMap::new();
        for known in self.shards.values_mut() {
            let mut range = known.shard.range;
            let mut is_free = true;
            while let Some((&first, &last)) = taken.range(..=range.last).next_back()
                && last >= range.first
            {
                taken.remove(&first);
                range = HashKeyRange { first: range.first.min(first), last: range.last.max(last) };
                is_free = false;
            }
            taken.insert(range.first, range.last);
            if (is_free || tristream_proto::planted!(ReaderDoesNotWait))
                && known.state == State::Waiting
                && within.is_none_or(|within| overlap(&within, &range))
            {
                known.state = State::Ready;
                self.ready.insert(known.shard.id);
            }
        }
    }
}

fn overlap(a: &HashKeyRange, b: &HashKeyRange) -> bool {
    a.first <= b.last && b.first <= a.last
}

#[cfg(test)]
mod tests;
