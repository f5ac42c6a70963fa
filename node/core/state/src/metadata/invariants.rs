//! What no command may do to the view. It is checked only in the simulation and in tests.

use std::collections::BTreeSet;
use std::sync::Arc;

use tristream_proto::domain::Shard;

use super::responding::places_groups;
use super::{Command, View};

/// The first invariant that `command` has broken by turning `before` into `after`.
pub(super) fn broken(before: &View, command: &Command, after: &View) -> Option<&'static str> {
    let counters = |it: &View| {
        [it.next_group, it.next_incarnation, it.map_version, u64::from(it.cluster_version)]
    };
    if counters(before).into_iter().zip(counters(after)).any(|(old, new)| new < old) {
        return Some("an id or a version went back");
    }
    if after.next_group > before.next_group && !places_groups(command) {
        return Some("groups were placed without a check of which nodes respond");
    }
    after.streams.values().find_map(|new| {
        let old = before.streams.get(&new.name).filter(|it| it.incarnation == new.incarnation);
        if old.is_some_and(|old| Arc::ptr_eq(old, new)) {
            return None;
        }
        let known: BTreeSet<_> =
            old.iter().flat_map(|it| it.all_shards()).map(|it| (it.id, it.group)).collect();
        new.all_shards().find_map(|shard| {
            let is_fresh = (before.next_group..after.next_group).contains(&shard.group.0);
            if !is_fresh && !known.contains(&(shard.id, shard.group)) {
                return Some("the id of a group was used again");
            }
            broken_by_shard(after, old.and_then(|it| it.map.get(shard.id)), shard)
        })
    })
}

/// `old` is the shard as it was published before, if it was.
fn broken_by_shard(view: &View, old: Option<&Shard>, new: &Shard) -> Option<&'static str> {
    let mut zones = BTreeSet::new();
    if !new.replicas.iter().filter_map(|node| view.node(*node)).all(|row| zones.insert(&row.az)) {
        return Some("a shard has two replicas in one zone");
    }
    let old = old?;
    if old.range != new.range || old.creation_second != new.creation_second {
        return Some("the keys or the sequence numbers of a published shard changed");
    }
    if !old.is_open() && old.closed_second != new.closed_second {
        return Some("the end of a closed shard changed");
    }
    let left = old.replicas.iter().filter(|node| !new.replicas.contains(node));
    (left.count() > 1).then_some("a shard moved in two zones at once")
}

#[cfg(test)]
mod tests {
    use tristream_proto::domain::{GroupId, NodeId, ShardMap};

    use super::super::StreamMode;
    use super::super::testing::{Trial, name};
    use super::*;

    #[test]
    fn a_harmful_change_is_named() {
        let before = Trial::with(1, StreamMode::Provisioned).view;
        let verdict = |after: &View| broken(&before, &Command::Enforce, after).unwrap_or_default();
        let changed = |change: fn(&mut Shard)| {
            let mut after = before.clone();
            let stream = Arc::make_mut(after.streams.get_mut(&name("a")).unwrap());
            let mut shards = stream.map.shards().to_vec();
            change(&mut shards[0]);
            stream.map = ShardMap::new(stream.map_version(), shards).unwrap();
            verdict(&after)
        };
        assert_eq!(changed(|it| it.replicas[0] = NodeId(4)), "");
        assert!(changed(|it| it.replicas = [1, 5, 6].map(NodeId).into()).contains("two zones"));
        assert!(changed(|it| it.creation_second += 1).contains("sequence numbers"));
        assert!(changed(|it| it.group = GroupId(9)).contains("used again"));
        assert!(verdict(&View { next_group: 0, ..before.clone() }).contains("went back"));
        assert!(verdict(&View { next_group: 9, ..before.clone() }).contains("respond"));
    }
}
