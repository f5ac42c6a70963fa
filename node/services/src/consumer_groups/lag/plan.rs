//! Decides which checkpoints a seek writes.
//!
//! Pure. Invariant: after a seek, every descendant of an unfinished shard that was moved is unread,
//! so each key is still processed in order. Must not know how checkpoints are stored.

use std::collections::BTreeMap;

use tristream_proto::domain::{RecordPosition, Shard, ShardId, ShardMap};
use tristream_router::Error;

use super::progress::{Group, State};
use crate::consumer_groups::items::Target;

const UNREAD: Target = Target::At(RecordPosition { index: 0, position: 0 });

/// Where a seek points in one shard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    pub(super) position: RecordPosition,
    /// The shard is closed, and no record follows.
    pub(super) is_end: bool,
}

#[derive(Debug)]
pub(super) struct Plan<'a> {
    /// Parents come before their children.
    pub(super) moves: Vec<(&'a Shard, Target)>,
    /// A closed shard that the seek finishes or reopens.
    pub(super) crossed: Option<ShardId>,
}

/// Moves all shards. `places` has one for each shard of the map.
pub(super) fn whole<'a>(group: &Group, map: &'a ShardMap, places: &[Place]) -> Plan<'a> {
    let mut targets = BTreeMap::new();
    for (shard, place) in map.shards().iter().zip(places) {
        let target = match (waits(shard, &targets), place.is_end) {
            (true, _) => UNREAD,
            (false, true) => Target::Ended,
            (false, false) => Target::At(place.position),
        };
        targets.insert(shard.id, target);
    }
    complete(group, map, &targets)
}

/// Moves one shard. If it was finished, its descendants are read again.
pub(super) fn one<'a>(
    group: &Group,
    map: &'a ShardMap,
    id: ShardId,
    place: Place,
) -> Result<Plan<'a>, Error> {
    let mut targets = BTreeMap::new();
    match group.states(map).get(&id) {
        None => return Err(Error::NoShard(id)),
        Some(State::Waiting) => {
            let why = format!("{id} waits for an unfinished parent: seek the whole group instead");
            return Err(Error::Invalid(why));
        }
        Some(State::Finished) if place.is_end => {}
        // Even at the end of the shard it stays unfinished: its worker then creates the leases of
        // the children.
        Some(_) => drop(targets.insert(id, Target::At(place.position))),
    }
    for shard in map.shards() {
        if waits(shard, &targets) {
            targets.insert(shard.id, UNREAD);
        }
    }
    Ok(complete(group, map, &targets))
}

fn waits(shard: &Shard, targets: &BTreeMap<ShardId, Target>) -> bool {
    shard.parents.iter().any(|parent| matches!(targets.get(parent), Some(Target::At(_))))
}

/// Leaves out the targets that change nothing, and adds the leases that the KCL needs.
fn complete<'a>(group: &Group, map: &'a ShardMap, targets: &BTreeMap<ShardId, Target>) -> Plan<'a> {
    let states = group.states(map);
    let is_finished = |id: &ShardId| states.get(id) == Some(&State::Finished);
    let mut moves = BTreeMap::new();
    let mut crossed = None;
    for shard in map.shards() {
        let Some(&target) = targets.get(&shard.id) else { continue };
        let was_finished = is_finished(&shard.id);
        let is_ended = target == Target::Ended;
        if was_finished != is_ended {
            crossed.get_or_insert(shard.id);
        }
        // A member may begin a child before the seek is written, so a native group resets even
        // those without an item.
        let is_untouched = group.is_kcl() && !was_finished && !group.leases.contains_key(&shard.id);
        let waits = waits(shard, targets);
        if !((was_finished && is_ended) || (is_untouched && waits)) {
            moves.insert(shard.id, target);
        }
        // The KCL cannot finish one parent of a merge while the other has no lease.
        if waits && group.is_kcl() {
            for parent in &shard.parents {
                if is_finished(parent) && !group.leases.contains_key(parent) {
                    moves.entry(*parent).or_insert(Target::Ended);
                }
            }
        }
    }
    let moves = moves.into_iter().filter_map(|(id, target)| Some((map.get(id)?, target)));
    Plan { moves: moves.collect(), crossed }
}
