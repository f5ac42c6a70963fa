//! What a restore changes in the metadata: it ends reshards, and gives every open shard a child.
//! Pure.

use tristream_base::members::NODE_IDS_MAX;
use tristream_proto::domain::{NodeId, Shard, ShardMap};
use tristream_state::metadata::{Stream, View, continuation};

pub(super) use continuation::{creation_second, settle};

/// The ids of the new nodes. They lie above those in the view, so that an id in a receipt or a log
/// means one node. A cluster that has used up many of its ids begins at 1 again, which is safe
/// because no old membership is restored.
pub(super) fn voters(view: &View) -> [NodeId; 3] {
    let shards = view.streams.values().flat_map(|stream| stream.all_shards());
    let replicas = shards.flat_map(|shard| &shard.replicas);
    let known = replicas.chain(view.successors.iter().map(|successor| &successor.node));
    let highest = known.map(|node| node.0).max().unwrap_or(0).max(3);
    let first = if highest < NODE_IDS_MAX / 2 { highest + 1 } else { 1 };
    [first, first + 1, first + 2].map(NodeId)
}

/// Closes the open shards of a settled stream, and gives each a child with the same range. Takes
/// the group ids and the map version from `view`, and places all shards on `voters`.
pub(super) fn continue_in_children(
    stream: &mut Stream,
    creation_second: u64,
    voters: [NodeId; 3],
    view: &mut View,
) -> anyhow::Result<()> {
    continuation::add_children(stream, |_| true, creation_second, view)?;
    let map = &stream.map;
    let place = |shard: &Shard| {
        let mut replicas = voters.to_vec();
        // The first replica is the preferred leader.
        replicas.rotate_left((shard.group.0 % 3) as usize);
        Shard { replicas, ..shard.clone() }
    };
    stream.map = ShardMap::new(map.version(), map.shards().iter().map(place).collect())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use tristream_proto::domain::{HashKey, Incarnation, ShardId, StreamName, Timestamp};

    use super::*;
    use tristream_base::members::Successor;
    use tristream_state::metadata::{self, Command, StreamMode, StreamStatus};

    /// A stream whose shards 0 and 1 are being split into 2, 3 and 4, 5.
    fn splitting() -> (View, Stream) {
        let name: StreamName = "orders".parse().unwrap();
        let incarnation = Incarnation(1);
        let now = Timestamp(50_000);
        let split = |shard: u32, at: u128| Command::SplitShard {
            name: name.clone(),
            incarnation,
            shard: shard.into(),
            at: HashKey(at),
            now,
            while_updating: true,
        };
        let create = Command::CreateStream {
            name: name.clone(),
            shard_count: 2,
            mode: StreamMode::Provisioned,
            now,
            record_bytes_max: 1,
            tags: BTreeMap::new(),
            nodes: [1, 2, 3].map(NodeId).into(),
            settings: Default::default(),
        };
        let activate = Command::ActivateStream { name: name.clone(), incarnation };
        let commands = [create, activate, split(0, 1 << 100), split(1, 3 << 126)];
        let apply = |view: View, command| metadata::apply(&view, command).0.unwrap();
        let view = commands.iter().fold(View::default(), apply);
        let stream = Stream::clone(&view.streams[&name]);
        (view, stream)
    }

    #[test]
    fn a_reshard_is_published_only_if_a_child_was_opened_and_every_open_shard_continues() {
        let (mut view, stream) = splitting();
        let voters = voters(&view);
        let mut stream = settle(&stream, &BTreeMap::from([(ShardId::from(5), 60)])).unwrap();
        continue_in_children(&mut stream, 90, voters, &mut view).unwrap();
        let row = |it: &Shard| {
            let parent = it.parents.first().map(|parent| parent.index());
            (it.id.index(), it.group.0, parent, it.creation_second, it.closed_second)
        };
        let expected = [
            (0, 1, None, 47, Some(89)),
            (1, 2, None, 47, Some(59)),
            (4, 5, Some(1), 60, Some(89)),
            (5, 6, Some(1), 60, Some(89)),
            (1_000_000, 7, Some(0), 90, None),
            (1_000_001, 8, Some(4), 90, None),
            (1_000_002, 9, Some(5), 90, None),
        ];
        assert_eq!(stream.all_shards().map(row).collect::<Vec<_>>(), expected);
        assert_eq!((stream.status, view.next_group), (StreamStatus::Active, 10));
        assert_eq!(stream.map.shards()[0].replicas, [5, 6, 4].map(NodeId));

        continue_in_children(&mut stream, 91, voters, &mut view).unwrap();
        assert_eq!(stream.map.open().next().unwrap().id.index(), 2_000_000);
        stream.next_shard = i32::MAX as u32 - 1;
        assert!(continue_in_children(&mut stream, 92, voters, &mut view).is_err());
    }

    #[test]
    fn children_are_younger_than_those_of_a_split_in_the_second_of_the_restore() {
        // A split in second 50 creates children of second 51.
        assert_eq!(creation_second([20, 50].into_iter(), Timestamp(50_900)), 52);
        assert_eq!(creation_second([70].into_iter(), Timestamp(50_900)), 71);
    }

    #[test]
    fn new_node_ids_follow_the_old_ones_until_they_become_scarce() {
        let first_after = |node| {
            let node = NodeId(node);
            let replaces = Some(NodeId(1));
            let successor = Successor { node, replaces, ..Successor::default() };
            voters(&View { successors: vec![successor], ..View::default() })[0].0
        };
        assert_eq!([9, NODE_IDS_MAX - 1].map(first_after), [10, 1]);
    }
}
