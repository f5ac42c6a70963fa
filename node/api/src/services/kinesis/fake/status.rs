//! The status of the imagined cluster.

use tristream_proto::wire;

pub(super) fn cluster() -> wire::ClusterStatusResponse {
    let group = |group, stream: &str, leader| wire::GroupStatus {
        group,
        stream: stream.to_owned(),
        shard_index: 2,
        leader,
        term: 4,
        members: vec![1, 2, 3],
        committed: 17,
        replicas: vec![wire::ReplicaStatus { node: 2, matched: 16, lag: 1 }],
        ..Default::default()
    };

    let node = wire::NodeStatus {
        id: 1,
        az: "az-a".to_owned(),
        name: "az-a".to_owned(),
        kinesis: "127.0.0.1:4567".to_owned(),
        peer: "127.0.0.1:5567".to_owned(),
        alive: true,
        version: "0.1.0".to_owned(),
        storage: Some(wire::StorageStatus {
            free_bytes: 40,
            total_bytes: 100,
            reserve_bytes: 5,
            low: false,
        }),
        cluster_version_max: 2,
        warnings: vec![],
        ..Default::default()
    };

    wire::ClusterStatusResponse {
        cluster: "otter".to_owned(),
        nodes: vec![node],
        groups: vec![group(0, "", 3), group(9, "orders", 0)],
        dormant_groups: vec![],
        cluster_version: 1,
        ..Default::default()
    }
}
