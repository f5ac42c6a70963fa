//! The load of the shards of on-demand streams as their leaders report it, for autoscaling and for
//! status pages.
//!
//! A shard begins to observe its load when it is first asked, so only shards of on-demand streams
//! are asked. Must not know how the loads are used.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tristream_proto::domain::{GroupId, HashKey};
use tristream_proto::wire;
use tristream_router::Router;
use tristream_state::metadata::{StreamMode, View};
use tristream_state::shard::Observed;

/// The most sampled hash keys per shard in a response to a client. This is enough to display the
/// load.
pub const CLIENT_KEYS_MAX: usize = 128;
/// The most sampled hash keys in one message, which amounts to 9 MB.
const MESSAGE_KEYS_MAX: usize = 500_000;

/// Adds the load that this node observed, if it leads the group.
pub(crate) fn with_load(router: &Router, group: wire::GroupStatus) -> wire::GroupStatus {
    let shard = router.local_shard(GroupId(group.group));
    let load = shard.and_then(|shard| shard.load()).map(to_wire);
    wire::GroupStatus { load, ..group }
}

/// Groups of the open shards of on-demand streams.
pub(crate) fn on_demand(view: &View) -> BTreeSet<u64> {
    let streams = view.streams.values().filter(|stream| stream.mode == StreamMode::OnDemand);
    streams.flat_map(|stream| stream.map.open().map(|shard| shard.group.0)).collect()
}

fn to_wire(load: Observed) -> wire::ShardLoad {
    let key = |key: HashKey| Bytes::copy_from_slice(&key.0.to_be_bytes());
    wire::ShardLoad {
        peak_bytes: load.peak_bytes,
        peak_records: load.peak_records,
        sampled_hash_keys: load.sampled.into_iter().map(key).collect(),
        observed_ms: load.observed.as_millis() as u64,
    }
}

/// A load from a wire message. Malformed hash keys are left out.
pub fn observed(load: wire::ShardLoad) -> Observed {
    Observed {
        peak_bytes: load.peak_bytes,
        peak_records: load.peak_records,
        sampled: tristream_proto::load::sampled_keys(&load),
        observed: Duration::from_millis(load.observed_ms),
    }
}

/// Thins the samples of these groups to `each_max` keys, and to `MESSAGE_KEYS_MAX` in all.
pub fn thin_all(groups: &mut [wire::GroupStatus], each_max: usize) {
    let loads = groups.iter_mut().filter_map(|group| group.load.as_mut());
    let sampled: Vec<_> = loads.filter(|load| !load.sampled_hash_keys.is_empty()).collect();
    let count = each_max.min(MESSAGE_KEYS_MAX / sampled.len().max(1));
    sampled.into_iter().for_each(|load| thin(load, count));
}

/// Keeps at most `count` keys. The keys are sorted, so an even selection keeps their distribution.
fn thin(load: &mut wire::ShardLoad, count: usize) {
    let keys = &mut load.sampled_hash_keys;
    let all = keys.len();
    if all > count {
        *keys = (0..count).map(|i| keys[i * all / count].clone()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_travel_and_clients_get_an_even_part_of_the_sample() {
        let load = Observed {
            peak_bytes: 1 << 20,
            peak_records: 900,
            sampled: (0..1024u128).map(|n| HashKey(n << 100)).collect(),
            observed: Duration::from_millis(1234),
        };
        assert_eq!(observed(to_wire(load.clone())), load);
        let mut thinned = to_wire(load.clone());
        thin(&mut thinned, CLIENT_KEYS_MAX);
        let thinned = observed(thinned);
        assert_eq!(thinned.sampled.len(), CLIENT_KEYS_MAX);
        assert_eq!(thinned.sampled[64], load.sampled[512]);
        let mut damaged = to_wire(load);
        damaged.sampled_hash_keys[0] = Bytes::from_static(b"short");
        assert_eq!(observed(damaged).sampled.len(), 1023);
    }
}
