//! The pure parts: decoding leases, matching streams, states, plans and gauges.

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::{Value, json};
use tristream_base::metrics::Metrics;
use tristream_proto::domain::{
    GroupId, HashKey, HashKeyRange, MapVersion, RecordPosition, SequenceNumber, Shard, ShardId,
    ShardMap,
};
use tristream_proto::wire::GroupLag;
use tristream_state::metadata::{Stream, View};

use super::find::{Filter, candidates};
use super::metrics::Gauges;
use super::plan::{self, Place, Plan};
use super::progress::{Checkpoint, Group, Lease, Source, State};
use super::{Table, kcl};
use crate::consumer_groups::items::Target;

const HOME: (&str, &str) = ("000000000000", "us-east-1");
const CREATED: u64 = 1_790_000_000;
const UNREAD: Target = Target::At(RecordPosition { index: 0, position: 0 });
const MIDDLE: RecordPosition = RecordPosition { index: 7, position: 0 };

/// Shard 0 was split into 1 and 2, which were merged into 3.
fn map(created: u64) -> ShardMap {
    let shard = |index: u32, (first, last), parents: &[u32]| Shard {
        id: index.into(),
        group: GroupId(u64::from(index) + 1),
        range: HashKeyRange { first: HashKey(first), last: HashKey(last) },
        creation_second: created + u64::from(index),
        parents: parents.iter().map(|it| ShardId::from(*it)).collect(),
        replicas: vec![],
        closed_second: (index < 3).then_some(created + 3),
    };
    let all = (0, u128::MAX);
    let low = (0, 9);
    let high = (10, u128::MAX);
    let shards =
        vec![shard(0, all, &[]), shard(1, low, &[0]), shard(2, high, &[0]), shard(3, all, &[1, 2])];
    ShardMap::new(MapVersion(1), shards).expect("the open shard has all keys")
}

fn stream(name: &str, created: u64) -> Stream {
    let stream = json!({
        "name": name, "incarnation": 1, "status": "ACTIVE", "mode": "PROVISIONED",
        "created": created * 1_000, "retention_hours": 24, "record_bytes_max": 1,
        "map": { "version": 1, "shards": [] }, "settings": { "regional": true },
    });
    Stream { map: map(created), ..serde_json::from_value(stream).expect("a stream") }
}

fn table() -> Table {
    Table { account: HOME.0.into(), region: HOME.1.into(), name: "billing".into() }
}

fn application(checkpoints: &[(u32, &str)]) -> Group {
    let lease = |(index, text): &(u32, &str)| {
        (ShardId::from(*index), Lease { checkpoint: (*text).into(), ..Lease::default() })
    };
    Group {
        name: "billing".to_owned(),
        source: Source::Kcl { table: table(), stream_id: None },
        streams: vec![],
        leases: checkpoints.iter().map(lease).collect(),
    }
}

fn number(index: u32) -> String {
    let start = SequenceNumber::start_of(index.into(), CREATED + u64::from(index));
    SequenceNumber { counter: MIDDLE.counter(), ..start }.to_string()
}

fn decoded(items: &[Value]) -> kcl::Streams {
    let mut streams = kcl::Streams::new();
    items.iter().for_each(|item| kcl::add(&mut streams, item));
    streams
}

fn summary(plan: &Plan<'_>) -> (Vec<(u32, Target)>, bool) {
    let moves = plan.moves.iter().map(|(shard, target)| (shard.id.index(), *target));
    (moves.collect(), plan.crossed.is_some())
}

#[test]
fn leases_of_every_version_are_decoded_and_other_entities_skipped() {
    let text = |text: &str| json!({ "S": text });
    let streams = decoded(&[
        json!({
            "leaseKey": text("shardId-000000000001"), "checkpoint": text(&number(1)),
            "checkpointSubSequenceNumber": { "N": "4" }, "leaseCounter": { "N": "9" },
            "leaseOwner": text("next"), "checkpointOwner": text("current"),
            "entityType": text("LEASE"),
        }),
        json!({ "leaseKey": text("shardId-000000000002"), "checkpoint": text("AT_TIMESTAMP") }),
        json!({ "leaseKey": text("1:orders:5:shardId-000000000000"), "checkpoint": text("LATEST") }),
        json!({ "leaseKey": text("shardId-000000000003"), "entityType": text("STREAM") }),
        json!({ "leaseKey": text("worker-7") }),
        json!({ "leaseKey": { "N": "7" } }),
    ]);
    let single: Vec<&Lease> = streams[&None].values().collect();
    let first = Lease {
        owner: Some("current".to_owned()),
        checkpoint: Checkpoint::After(number(1).parse().unwrap()),
        sub_sequence_number: 4,
        counter: 9,
        ..Lease::default()
    };
    let second =
        Lease { checkpoint: Checkpoint::Unknown("AT_TIMESTAMP".into()), ..Lease::default() };
    assert_eq!(single, [&first, &second]);
    let multi = &streams[&Some("1:orders:5".to_owned())];
    assert_eq!(multi[&ShardId::from(0)].checkpoint, Checkpoint::Latest);
}

#[test]
fn a_stream_is_matched_by_creation_second_range_and_account() {
    let mut view = View::default();
    let streams = [("a", CREATED), ("b", CREATED + 9), ("111111111111/eu-west-1/c", CREATED)];
    for (name, created) in streams {
        view.streams.insert(name.parse().unwrap(), Arc::new(stream(name, created)));
    }
    let names = |group: &Group| -> Vec<String> {
        let found = candidates(group, &view, &Filter::default(), HOME);
        found.iter().map(|stream| stream.name.to_string()).collect()
    };
    assert_eq!(names(&application(&[(3, &number(3))])), ["a"]);
    assert_eq!(names(&application(&[(3, "LATEST")])), ["a", "b"]);
    assert!(names(&application(&[(4, "LATEST")])).is_empty(), "no stream ever had this shard");
    assert!(names(&application(&[])).is_empty());

    let mut group = application(&[(3, "LATEST")]);
    group.source = Source::Kcl { table: table(), stream_id: Some("000000000000:b:1".into()) };
    assert_eq!(names(&group), ["b"]);
    group.leases.values_mut().for_each(|it| it.range = Some(map(CREATED).shards()[1].range));
    assert!(names(&group).is_empty());
}

#[test]
fn a_stream_that_has_a_leased_shard_is_preferred_to_one_whose_shards_have_expired() {
    let mut view = View::default();
    let mut old = stream("old", CREATED - 9);
    old.map = ShardMap::new(MapVersion(1), old.map.shards()[3..].to_vec()).unwrap();
    for stream in [old, stream("new", CREATED)] {
        view.streams.insert(stream.name.clone(), Arc::new(stream));
    }
    let found = candidates(&application(&[(0, &number(0))]), &view, &Filter::default(), HOME);
    assert_eq!(Vec::from_iter(found.iter().map(|stream| stream.name.as_str())), ["new"]);
}

#[test]
fn a_shard_without_a_lease_is_finished_only_before_a_shard_that_has_one() {
    use State::{Finished, Readable, Waiting};
    let states = |leases| Vec::from_iter(application(leases).states(&map(CREATED)).into_values());
    assert_eq!(states(&[(0, "TRIM_HORIZON")]), [Readable, Waiting, Waiting, Waiting]);
    assert_eq!(states(&[(1, "SHARD_END")]), [Finished, Finished, Readable, Waiting]);
    assert_eq!(states(&[(3, "LATEST")]), [Finished, Finished, Finished, Readable]);
    assert_eq!(states(&[(0, "LATEST"), (3, "LATEST")]), [Readable, Waiting, Waiting, Waiting]);
}

#[test]
fn a_seek_into_one_parent_of_a_merge_recreates_the_leases_of_both() {
    let map = map(CREATED);
    let group = application(&[(3, &number(3))]);
    let within = Place { position: MIDDLE, is_end: false };
    let end = Place { position: MIDDLE, is_end: true };
    let back = (vec![(1, Target::Ended), (2, Target::At(MIDDLE)), (3, UNREAD)], true);
    assert_eq!(summary(&plan::whole(&group, &map, &[end, end, within, within])), back);
    assert_eq!(summary(&plan::one(&group, &map, 2.into(), within).unwrap()), back);
    let near = (vec![(3, Target::At(MIDDLE))], false);
    assert_eq!(summary(&plan::whole(&group, &map, &[end, end, end, within])), near);
    assert_eq!(summary(&plan::one(&group, &map, 2.into(), end).unwrap()), (vec![], false));

    let group = application(&[(0, "TRIM_HORIZON")]);
    let last = (vec![(0, Target::At(MIDDLE))], false);
    assert_eq!(summary(&plan::one(&group, &map, 0.into(), end).unwrap()), last);
    assert!(plan::one(&group, &map, 1.into(), within).is_err(), "it waits for its parent");
}

#[test]
fn a_seek_is_split_into_transactions_that_fence_the_owners() {
    let map = map(CREATED);
    let moves = vec![(&map.shards()[1], Target::Ended); 101];
    let calls = table().seek(Some("1:a:5"), &moves, map.shards(), |_| None);
    assert_eq!(calls.len(), 2);
    let body: Value = serde_json::from_slice(&calls[1].body).unwrap();
    let update = &body["TransactItems"][0]["Update"];
    assert_eq!(update["Key"]["leaseKey"]["S"], "1:a:5:shardId-000000000001");
    let values = &update["ExpressionAttributeValues"];
    assert_eq!(values[":parentShardId"]["SS"], json!(["shardId-000000000000"]));
    assert_eq!(values[":childShardIds"]["SS"], json!(["shardId-000000000003"]));
    let (_, removed) = update["UpdateExpression"].as_str().unwrap().split_once("REMOVE").unwrap();
    assert!(removed.contains("#leaseOwner, #checkpointOwner, #pendingCheckpoint"), "{removed}");
}

#[test]
fn gauges_are_bounded_and_keep_the_groups_that_lag_most() {
    let metrics = Metrics::new();
    let gauges = Gauges::default();
    metrics.register_collector(gauges.clone());
    let group = |lag_ms: u64| GroupLag {
        name: format!("g{lag_ms}"),
        kind: "kcl".to_owned(),
        stream: "a".to_owned(),
        lag_ms: Some(lag_ms),
        retention_ms: 4_000,
        ..GroupLag::default()
    };
    gauges.set((0..=2_000).chain([2_000]).map(group).collect());
    let page = metrics.encode();
    let count = |text: &str| page.matches(text).count();
    assert_eq!(count("tristream_consumer_lag_seconds{"), 1_000);
    assert_eq!(count(r#"lag_seconds{consumer="g2000",kind="kcl",stream="a"} 2.0"#), 1);
    assert_eq!(count(r#"retention_ratio{consumer="g2000",kind="kcl",stream="a"} 0.5"#), 1);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_item_is_decoded_within_bounds(
        key in "(.{0,9}:){0,3}(shardId-0{11}[0-9]|.{0,9})",
        text in "[0-9]{0,60}|.{0,300}",
    ) {
        let mut item = json!({ "leaseKey": { "S": key } });
        for name in ["checkpoint", "leaseOwner", "leaseCounter", "startingHashKey", "endingHashKey"] {
            item[name] = json!({ "S": text, "N": text });
        }
        for leases in decoded(&[item]).values() {
            kcl::fit(leases, &stream("a", CREATED));
            let is_short = |it: &Lease| it.owner.iter().all(|it| it.chars().count() <= 256);
            prop_assert!(leases.values().all(is_short));
        }
    }

    /// Whatever the leases were, the group afterwards resumes exactly where the seek points.
    #[test]
    fn after_a_seek_children_wait_unread_for_their_parents(
        leases in proptest::collection::btree_map(0..4u32, "SHARD_END|LATEST", 0..=4),
        ends in proptest::array::uniform3(any::<bool>()),
    ) {
        let map = map(CREATED);
        let leases: Vec<_> = leases.iter().map(|(index, text)| (*index, text.as_str())).collect();
        let mut group = application(&leases);
        let ends = ends.into_iter().chain([false]);
        let places: Vec<_> = ends.map(|is_end| Place { position: MIDDLE, is_end }).collect();
        for (shard, target) in plan::whole(&group, &map, &places).moves {
            let checkpoint = Checkpoint::of_target(shard, target);
            group.leases.insert(shard.id, Lease { checkpoint, ..Lease::default() });
        }
        for ((id, state), place) in group.states(&map).into_iter().zip(places) {
            let checkpoint = group.leases.get(&id).map(|lease| &lease.checkpoint);
            prop_assert!(match (state, checkpoint) {
                (State::Finished, _) => place.is_end,
                (State::Waiting, None | Some(Checkpoint::TrimHorizon)) => true,
                (State::Readable, Some(Checkpoint::After(it))) => it.position_after() == MIDDLE,
                _ => false,
            }, "{} is {:?} at {:?}", id, state, checkpoint);
        }
    }
}

/// The writes that clamp these leases if shard 2 has lost all its records.
fn clamped(leases: &[(u32, &str)]) -> Vec<Value> {
    let item = |(index, checkpoint): &(u32, &str)| {
        let key = ShardId::from(*index).to_string();
        json!({ "leaseKey": { "S": key }, "checkpoint": { "S": checkpoint } })
    };
    let stream = Stream { next_shard: 1_000_000, ..stream("orders", CREATED) };
    let view =
        View { streams: [(stream.name.clone(), Arc::new(stream))].into(), ..View::default() };
    let items = Vec::from_iter(leases.iter().map(item));
    let ends = [(GroupId(3), None)].into();
    let calls = super::clamp::table((HOME.0, HOME.1, "billing"), &items, &view, &ends).calls;
    let bodies = calls.iter().map(|call| serde_json::from_slice::<Value>(&call.body).unwrap());
    bodies.flat_map(|body| body["TransactItems"].as_array().unwrap().clone()).collect()
}

#[test]
fn a_clamp_reopens_a_finished_shard_only_if_its_children_were_lost() {
    assert!(clamped(&[(1, &number(1)), (2, "SHARD_END")]).is_empty());
    let writes = clamped(&[(1, &number(1)), (2, "SHARD_END"), (4, &number(4))]);
    let [lost, parent] = &writes[..] else { panic!("{writes:?}") };
    assert_eq!(lost["Delete"]["Key"]["leaseKey"]["S"], "shardId-000000000004");
    assert_eq!(parent["Update"]["Key"]["leaseKey"]["S"], "shardId-000000000002");
    assert_eq!(parent["Update"]["ExpressionAttributeValues"][":checkpoint"]["S"], "TRIM_HORIZON");
}
