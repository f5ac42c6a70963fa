//! Shards of the streams in memory, and their splits and merges.

use tristream_proto::domain::{
    GroupId, HashKeyRange, MapVersion, NodeId, Shard, ShardId, ShardMap,
};
use tristream_state::metadata::{Reshard, Stream, StreamStatus};

pub(super) fn shards(first_group: u64, count: u32, second: u64) -> Vec<Shard> {
    let ranges = HashKeyRange::uniform(count).into_iter().enumerate();
    let shard = |(index, range): (usize, HashKeyRange)| Shard {
        id: ShardId::from(index as u32),
        group: GroupId(first_group + index as u64),
        range,
        creation_second: second - 3,
        parents: vec![],
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        closed_second: None,
    };
    ranges.map(shard).collect()
}

/// Publishes every reshard of the stream.
pub(super) fn finish_all(stream: &mut Stream, second: u64) {
    let mut shards = stream.map.shards().to_vec();
    for reshard in std::mem::take(&mut stream.reshards) {
        for parent in shards.iter_mut().filter(|shard| reshard.parents.contains(&shard.id)) {
            parent.closed_second = Some(second - 1);
        }
        let child = |child: Shard| Shard { creation_second: second, ..child };
        shards.extend(reshard.children.into_iter().map(child));
    }
    shards.sort_by_key(|shard| shard.id);
    let version = MapVersion(stream.map.version().0 + 1);
    stream.map = ShardMap::new(version, shards).unwrap();
    stream.status = StreamStatus::Active;
}

/// Begins a reshard, as the metadata group does.
pub(super) fn begin(stream: &mut Stream, parents: &[ShardId], ranges: &[HashKeyRange], group: u64) {
    let child = |(at, range): (u32, &HashKeyRange)| Shard {
        id: ShardId::from(stream.next_shard + at),
        group: GroupId(group + u64::from(at)),
        range: *range,
        creation_second: 0,
        parents: parents.to_vec(),
        replicas: vec![NodeId(1), NodeId(2), NodeId(3)],
        closed_second: None,
    };
    let children: Vec<Shard> = (0..).zip(ranges).map(child).collect();
    stream.next_shard += children.len() as u32;
    let begun = stream.created;
    stream.reshards.push(Reshard { parents: parents.to_vec(), children, begun });
    stream.status = StreamStatus::Updating;
}
