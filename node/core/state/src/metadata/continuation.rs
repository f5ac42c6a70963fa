//! How a stream continues after a restore or a recovery: its reshards end, and shards get a child.
//! Pure.
//!
//! Invariant: a child has a later creation second than its parent, and an id far above those of its
//! stream. So none of its sequence numbers was given out before, and no consumer has a checkpoint
//! under its id.

use std::collections::BTreeMap;

use anyhow::ensure;
use tristream_proto::domain::{GroupId, MapVersion, Shard, ShardId, Timestamp};

use super::{Stream, StreamStatus, View};

/// The ids of new shards begin at a multiple of this, and skip at least half as many.
const SHARD_ID_STEP: u32 = 1_000_000;

/// The stream without work in progress. A reshard is published if one of its children was opened,
/// which `opened` gives with its creation second, because that child may hold records. Otherwise it
/// is dropped.
pub fn settle(stream: &Stream, opened: &BTreeMap<ShardId, u64>) -> anyhow::Result<Stream> {
    let mut map = stream.map.clone();
    for reshard in &stream.reshards {
        if let Some(&creation_second) = reshard.children.iter().find_map(|it| opened.get(&it.id)) {
            let children =
                reshard.children.iter().map(|it| Shard { creation_second, ..it.clone() });
            map = map.succeeded(map.version(), &reshard.parents, children.collect())?;
        }
    }
    let status = StreamStatus::Active;
    let next_shard = stream.free_index();
    Ok(Stream { map, status, next_shard, reshards: Vec::new(), goal: None, ..stream.clone() })
}

/// The creation second of the new children, given the seconds in which their parents were closed.
/// The lost cluster may have created shards until `now`, and the creation second of a shard can be
/// one ahead of the clock.
pub fn creation_second(closed: impl Iterator<Item = u64>, now: Timestamp) -> u64 {
    closed.fold(now.seconds() + 1, u64::max) + 1
}

/// Closes the open shards of a settled stream that `ends` accepts, and gives each a child with the
/// same range and replicas. Takes the group ids and the map version from `view`.
pub fn add_children(
    stream: &mut Stream,
    ends: impl Fn(&Shard) -> bool,
    creation_second: u64,
    view: &mut View,
) -> anyhow::Result<()> {
    let ending = || stream.map.open().filter(|shard| ends(shard));
    let parents: Vec<ShardId> = ending().map(|shard| shard.id).collect();
    if parents.is_empty() {
        return Ok(());
    }
    let first = (stream.next_shard + SHARD_ID_STEP / 2).next_multiple_of(SHARD_ID_STEP);
    stream.next_shard = first + parents.len() as u32;
    ensure!(i32::try_from(stream.next_shard).is_ok(), "the stream has used up its shard ids");
    let child = |((id, group), parent): ((u32, u64), &Shard)| Shard {
        id: ShardId::from(id),
        group: GroupId(group),
        creation_second,
        parents: vec![parent.id],
        ..parent.clone()
    };
    let children = (first..).zip(view.next_group..).zip(ending()).map(child).collect();
    view.next_group += parents.len() as u64;
    view.map_version += 1;
    stream.map = stream.map.succeeded(MapVersion(view.map_version), &parents, children)?;
    Ok(())
}
