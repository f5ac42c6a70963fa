//! The rule of autoscaling: which splits and merges make an on-demand stream fit its load.
//!
//! Pure. The *need* of a shard is a number of shards: twice its highest rate within the window,
//! divided by the capacity of a shard (1 MiB/s or 1,000 records/s). The factor leaves room for
//! twice the peak.
//!
//! ```text
//!  a shard needs more than 1                split it at the median of the hash keys that came in
//!  the stream has fewer shards than 4, or   split the one that needs most
//!  than its warm throughput in MiB/s
//!  two neighbours together need <= 0.6      merge them, once both were observed for a whole window
//!  a shard needs > 1, nearly all on one key report the key: no split helps
//! ```
//!
//! If a stream needs more shards than it has, at least one of its shards needs more than 1, so the
//! rule for splits can ignore the stream's total. The rule never alternates between splitting and
//! merging: the children of a split need more than 1 together and are merged only after a whole
//! window at 0.6 or less, and the child of a merge is split only after its need has risen by two
//! thirds. Repeated splitting ends, because each split takes a need of at least 1/4 off the busier
//! child. Must not know how loads are gathered or how steps are carried out.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tristream_proto::domain::limits::{SHARD_BYTES_PER_SECOND, SHARDS_DEFAULT};
use tristream_proto::domain::{GroupId, HashKey, Shard, ShardId};
use tristream_proto::load::{self, Cut, SPLIT_ABOVE, need};
use tristream_state::metadata::rescale_plan::Step;
use tristream_state::metadata::{Stream, StreamMode, StreamStatus};
use tristream_state::shard::Observed;

pub use tristream_proto::load::HotKey;

/// The number of shards of a new on-demand stream. A stream with fewer shards is split until it has
/// this many.
pub(crate) const SHARDS_MIN: usize = SHARDS_DEFAULT as usize;

/// Neighbours that need no more than this together are merged.
const MERGE_BELOW: f64 = 0.6;
/// The most reshards that one stream may have in progress.
const RESHARDS_MAX: usize = 8;

/// What autoscaling does for a stream.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    /// The number of shards that the stream needs for its peak load, capped by the cluster's limit.
    pub wanted: usize,
    /// Splits and merges to begin at once.
    pub steps: Vec<Step>,
    /// Overloaded shards that no split can help.
    pub hot_keys: Vec<(ShardId, HotKey)>,
}

/// Decides for one stream. `loads` are those of its shards, observed over `window`; `room` is how
/// many more open shards the cluster allows. Does nothing for a provisioned stream, nor while
/// `UpdateShardCount` changes the stream.
pub fn decide(
    stream: &Stream,
    loads: &BTreeMap<GroupId, Observed>,
    window: Duration,
    room: usize,
) -> Decision {
    let serves = matches!(stream.status, StreamStatus::Active | StreamStatus::Updating);
    if stream.mode != StreamMode::OnDemand || !serves || stream.goal.is_some() {
        return Decision::default();
    }
    let mut plan = Plan::new(stream, loads, room);
    plan.split_hot();
    plan.split_to_floor();
    if plan.steps.is_empty() && plan.all_known() {
        plan.merge_cold(window);
    }
    let hot_keys = plan.hot_keys().collect();
    Decision { wanted: plan.wanted, steps: plan.steps, hot_keys }
}

/// The fewest shards that a stream may have: `SHARDS_MIN`, or more if its warm throughput needs
/// them.
fn floor(stream: &Stream) -> usize {
    let warm = u64::from(stream.settings.warm_mib_per_second.unwrap_or_default()) << 20;
    SHARDS_MIN.max(warm.div_ceil(SHARD_BYTES_PER_SECOND) as usize)
}

fn cut(load: &Observed) -> Cut {
    load::cut(need(load.peak_bytes, load.peak_records), &load.sampled, load.observed)
}

/// The key that overloads the shard, if no split can help.
pub fn hot_key(load: &Observed) -> Option<HotKey> {
    match cut(load) {
        Cut::HotKey(hot) => Some(hot),
        _ => None,
    }
}

/// An open shard and its load.
struct ShardLoad<'a> {
    shard: &'a Shard,
    load: Option<&'a Observed>,
    need: f64,
    cut: Cut,
    /// It is being resharded, or this decision reshards it.
    is_busy: bool,
}

/// A decision while it is being made.
struct Plan<'a> {
    /// The open shards, sorted by hash key range.
    shards: Vec<ShardLoad<'a>>,
    /// Number of open shards once all reshards, under way and chosen, are finished.
    planned: usize,
    /// The fewest shards that the stream may have.
    floor: usize,
    wanted: usize,
    /// How many more shards are allowed.
    room: usize,
    /// How many more reshards may begin.
    starts: usize,
    steps: Vec<Step>,
}

impl<'a> Plan<'a> {
    fn new(stream: &'a Stream, loads: &'a BTreeMap<GroupId, Observed>, room: usize) -> Plan<'a> {
        let watched = |shard: &'a Shard| {
            let load = loads.get(&shard.group);
            ShardLoad {
                shard,
                load,
                need: load.map_or(0.0, |load| need(load.peak_bytes, load.peak_records)),
                cut: load.map_or(Cut::None, cut),
                is_busy: stream.reshard_of(shard.id).is_some(),
            }
        };
        let mut shards: Vec<ShardLoad> = stream.map.open().map(watched).collect();
        shards.sort_by_key(|watched| watched.shard.range.first);
        let under_way = stream.reshards.iter().fold(shards.len(), |count, reshard| {
            (count + reshard.children.len()).saturating_sub(reshard.parents.len())
        });
        let starts = RESHARDS_MAX.saturating_sub(stream.reshards.len());
        let floor = floor(stream);
        let wanted = wanted(&shards).max(floor).min(under_way + room);
        Plan { shards, planned: under_way, floor, wanted, room, starts, steps: vec![] }
    }

    /// Whether the leader of every shard has reported its load.
    fn all_known(&self) -> bool {
        self.shards.iter().all(|watched| watched.load.is_some())
    }

    fn hot_keys(&self) -> impl Iterator<Item = (ShardId, HotKey)> {
        self.shards.iter().filter_map(|watched| match watched.cut {
            Cut::HotKey(hot) => Some((watched.shard.id, hot)),
            _ => None,
        })
    }

    /// Indexes in `shards` of those that can be split: the highest need first, then the widest
    /// range.
    fn neediest(&self) -> Vec<usize> {
        let mut free: Vec<usize> =
            (0..self.shards.len()).filter(|&at| !self.shards[at].is_busy).collect();
        let width = |at: usize| {
            let range = self.shards[at].shard.range;
            range.last.0 - range.first.0
        };
        free.sort_by(|&a, &b| {
            let needs = self.shards[b].need.total_cmp(&self.shards[a].need);
            needs.then(width(b).cmp(&width(a)))
        });
        free
    }

    fn split_hot(&mut self) {
        for place in self.neediest() {
            if let Cut::At(at) = self.shards[place].cut {
                self.split(place, at);
            }
        }
    }

    /// Splits shards until the stream has its minimum number.
    fn split_to_floor(&mut self) {
        for place in self.neediest() {
            let ShardLoad { shard, load, need, cut, .. } = &self.shards[place];
            if self.planned >= self.floor || matches!(cut, Cut::HotKey(_)) {
                continue;
            }
            let at = load.and_then(|load| load::median_key(&load.sampled, load.observed));
            // Without a median, an overloaded shard waits for a larger sample. Any other is split
            // in the middle.
            let half = (*need <= SPLIT_ABOVE).then(|| middle(shard)).flatten();
            if let Some(at) = at.or(half) {
                self.split(place, at);
            }
        }
    }

    fn split(&mut self, place: usize, at: HashKey) {
        let ShardLoad { shard, is_busy, .. } = &mut self.shards[place];
        let is_inside = shard.range.first < at && at <= shard.range.last;
        if self.room == 0 || self.starts == 0 || !is_inside {
            return;
        }
        *is_busy = true;
        self.steps.push(Step::Split { shard: shard.id, at });
        self.room -= 1;
        self.starts -= 1;
        self.planned += 1;
    }

    /// Merges the neighbours with the lowest need first, each shard once, down to the number that
    /// the stream needs.
    fn merge_cold(&mut self, window: Duration) {
        let mut pairs: Vec<(f64, usize)> = (1..self.shards.len())
            .filter_map(|at| Some((together(&self.shards[at - 1], &self.shards[at], window)?, at)))
            .filter(|(need, _)| *need <= MERGE_BELOW)
            .collect();
        pairs.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let mut taken = BTreeSet::new();
        for (_, at) in pairs {
            let is_free = !taken.contains(&(at - 1)) && !taken.contains(&at);
            if self.planned <= self.wanted || self.starts == 0 || !is_free {
                continue;
            }
            taken.extend([at - 1, at]);
            let shard = self.shards[at - 1].shard.id;
            let adjacent = self.shards[at].shard.id;
            self.steps.push(Step::Merge { shard, adjacent });
            self.starts -= 1;
            self.planned -= 1;
        }
    }
}

/// Number of shards that the whole stream needs by its load. A shard with a hot key counts as one,
/// because more shards would not help it.
fn wanted(shards: &[ShardLoad]) -> usize {
    let is_hot_key = |watched: &&ShardLoad| matches!(watched.cut, Cut::HotKey(_));
    let hot_keys = shards.iter().filter(is_hot_key).count();
    let rest = shards.iter().filter(|watched| !is_hot_key(watched)).filter_map(|w| w.load);
    // The peaks may come from different seconds, so the sum is an upper bound.
    let (bytes, records) = rest.fold((0, 0), |(bytes, records), load| {
        (bytes + load.peak_bytes, records + load.peak_records)
    });
    need(bytes, records).ceil() as usize + hot_keys
}

/// The need of two neighbours together; `None` while one of them is resharded or was not observed
/// for a window.
fn together(one: &ShardLoad, other: &ShardLoad, window: Duration) -> Option<f64> {
    let left = one.load?;
    let right = other.load?;
    let is_seen = left.observed >= window && right.observed >= window;
    (is_seen && !one.is_busy && !other.is_busy)
        .then(|| need(left.peak_bytes + right.peak_bytes, left.peak_records + right.peak_records))
}

fn middle(shard: &Shard) -> Option<HashKey> {
    let first = shard.range.first.0;
    let last = shard.range.last.0;
    (first < last).then(|| HashKey(first + (last - first) / 2 + 1))
}
