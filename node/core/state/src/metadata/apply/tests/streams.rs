//! Streams that are created, activated and deleted.

use std::collections::BTreeMap;

use tristream_proto::domain::limits::RETENTION_HOURS_DEFAULT;
use tristream_proto::domain::{HashKeyRange, NodeId, Timestamp};

use super::*;
use crate::metadata::StreamMode;

fn create(text: &str, shard_count: u32) -> Command {
    Command::CreateStream {
        name: name(text),
        shard_count,
        mode: StreamMode::Provisioned,
        now: Timestamp(1_790_000_000_999),
        record_bytes_max: 1 << 20,
        tags: BTreeMap::new(),
        nodes: [1, 2, 3].map(NodeId).to_vec(),
        settings: Default::default(),
    }
}

fn activate(text: &str, incarnation: u64) -> Command {
    Command::ActivateStream { name: name(text), incarnation: Incarnation(incarnation) }
}

fn delete(text: &str) -> Command {
    Command::DeleteStream { name: name(text), incarnation: None }
}

fn forget(text: &str, incarnation: u64) -> Command {
    Command::ForgetStream { name: name(text), incarnation: Incarnation(incarnation) }
}

/// Applies commands in turn; gives the view and, for each, its outcome and whether the view
/// changed.
fn run(commands: &[Command]) -> (View, Vec<(Outcome, bool)>) {
    let mut view = View::default();
    let mut outcomes = Vec::new();
    for command in commands {
        let (after, outcome) = apply(&view, command);
        outcomes.push((outcome, after.is_some()));
        if let Some(after) = after {
            assert_ne!(after, view, "{command:?} says that it changed something");
            view = after;
        }
    }
    (view, outcomes)
}

/// `name/incarnation STATUS vVERSION groups` of every stream.
fn picture(view: &View) -> Vec<String> {
    let groups = |stream: &Stream| {
        let ids = stream.map.shards().iter().map(|shard| shard.group.to_string());
        ids.collect::<Vec<_>>().join(",")
    };
    let line = |s: &Arc<Stream>| {
        format!("{}/{} {:?} v{} {}", s.name, s.incarnation, s.status, s.map_version(), groups(s))
    };
    view.streams.values().map(line).collect()
}

#[test]
fn a_late_deletion_spares_the_stream_that_was_created_anew() {
    let late = |incarnation| Command::DeleteStream {
        name: name("a"),
        incarnation: Some(Incarnation(incarnation)),
    };
    let (view, outcomes) =
        run(&[create("a", 1), late(1), forget("a", 1), create("a", 1), late(1), late(2)]);
    assert_eq!(outcomes[4], (Outcome::NotFound, false));
    assert_eq!(outcomes[5], (Outcome::Done, true));
    assert_eq!(picture(&view), ["a/2 Deleting v2 2"]);
}

#[test]
fn walks_through_a_streams_life() {
    use Outcome::{AlreadyExists, Done, NotFound};
    let invalid = || Outcome::Invalid { reason: "the stream is not being deleted".to_owned() };
    type Walk<'a> = (&'a [Command], &'a [(Outcome, bool)], &'a [&'a str]);
    let walks: [Walk<'_>; 9] = [
        (&[create("a", 2)], &[(Done, true)], &["a/1 Creating v1 1,2"]),
        (
            &[create("a", 2), create("a", 3), create("b", 1)],
            &[(Done, true), (AlreadyExists, false), (Done, true)],
            &["a/1 Creating v1 1,2", "b/2 Creating v2 3"],
        ),
        (
            &[create("a", 1), activate("a", 1), activate("a", 1)],
            &[(Done, true), (Done, true), (Done, false)],
            &["a/1 Active v1 1"],
        ),
        (
            &[create("a", 1), activate("a", 7), activate("b", 1)],
            &[(Done, true), (NotFound, false), (NotFound, false)],
            &["a/1 Creating v1 1"],
        ),
        (
            &[create("a", 1), delete("a"), delete("a"), activate("a", 1), create("a", 1)],
            &[(Done, true), (Done, true), (Done, false), (Done, false), (AlreadyExists, false)],
            &["a/1 Deleting v1 1"],
        ),
        (&[delete("a"), forget("a", 1)], &[(NotFound, false), (NotFound, false)], &[]),
        (
            &[create("a", 1), forget("a", 1), activate("a", 1), forget("a", 1)],
            &[(Done, true), (invalid(), false), (Done, true), (invalid(), false)],
            &["a/1 Active v1 1"],
        ),
        (
            &[create("a", 1), delete("a"), forget("a", 2), forget("a", 1), forget("a", 1)],
            &[(Done, true), (Done, true), (NotFound, false), (Done, true), (NotFound, false)],
            &[],
        ),
        // Ids, incarnations and map versions rise across delete and re-create.
        (
            &[create("a", 3), delete("a"), forget("a", 1), create("a", 1), forget("a", 1)],
            &[(Done, true), (Done, true), (Done, true), (Done, true), (NotFound, false)],
            &["a/2 Creating v2 4"],
        ),
    ];
    for (commands, outcomes, streams) in walks {
        let (view, found) = run(commands);
        assert_eq!(found, outcomes, "{commands:?}");
        assert_eq!(picture(&view), streams, "{commands:?}");
    }
}

#[test]
fn a_stream_is_made_as_asked() {
    let (view, _) = run(&[create("a", 4)]);
    let stream = &view.streams[&name("a")];
    assert_eq!(stream.retention_hours, RETENTION_HOURS_DEFAULT);
    assert_eq!(stream.created, Timestamp(1_790_000_000_999));
    let ranges: Vec<_> = stream.map.shards().iter().map(|shard| shard.range).collect();
    assert_eq!(ranges, HashKeyRange::uniform(4));
    assert!(stream.map.shards().iter().all(|shard| shard.creation_second == 1_789_999_997));
    assert_eq!((view.next_group, view.next_incarnation, view.map_version), (5, 2, 1));
}

#[test]
fn leaders_spread_within_a_stream_and_over_streams() {
    let (view, _) = run(&[create("a", 6), create("b", 1), create("c", 1), create("d", 1)]);
    let mut led = BTreeMap::new();
    for stream in view.streams.values() {
        for shard in stream.map.shards() {
            let mut sorted = shard.replicas.clone();
            sorted.sort();
            assert_eq!(sorted, [1, 2, 3].map(NodeId));
            *led.entry(shard.replicas[0]).or_insert(0) += 1;
        }
    }
    assert_eq!(led, BTreeMap::from([(NodeId(1), 3), (NodeId(2), 3), (NodeId(3), 3)]));
}

#[test]
fn shards_are_limited_and_those_being_deleted_count() {
    let limit = crate::metadata::View::default().shards_max();
    let refused = |open| (Outcome::ShardLimit { open, limit }, false);
    let rest = limit as u32 - 10;
    let (view, outcomes) = run(&[
        create("too-large", limit as u32 + 1),
        create("huge", u32::MAX),
        create("a", 10),
        create("b", rest + 1),
        create("b", rest),
        delete("a"),
        create("c", 1),
        forget("a", 1),
        create("c", 10),
        create("d", 1),
    ]);
    let done = || (Outcome::Done, true);
    assert_eq!(
        outcomes,
        [
            refused(0),
            refused(0),
            done(),
            refused(10),
            done(),
            done(),
            refused(limit),
            done(),
            done(),
            refused(limit)
        ]
    );
    assert_eq!(view.open_shards(), limit);
}

/// A log in which an older program has refused a stream gives the same group ids when it is applied
/// again.
#[test]
fn the_limit_on_shards_rises_with_the_cluster_version() {
    let raise = Command::RaiseClusterVersion { to: crate::metadata::cluster_version::PULSES };
    let (view, outcomes) = run(&[create("a", 201), raise, create("b", 10_001), create("c", 201)]);
    assert_eq!(outcomes[0].0, Outcome::ShardLimit { open: 0, limit: 200 });
    assert_eq!(outcomes[2].0, Outcome::ShardLimit { open: 0, limit: 10_000 });
    assert_eq!(view.open_shards(), 201);
}

#[test]
fn nonsense_is_refused_and_changes_nothing() {
    let spoils: [fn(&mut Command); 4] = [
        |c| {
            if let Command::CreateStream { shard_count, .. } = c {
                *shard_count = 0
            }
        },
        |c| {
            if let Command::CreateStream { nodes, .. } = c {
                nodes.clear()
            }
        },
        |c| {
            if let Command::CreateStream { nodes, .. } = c {
                nodes.push(NodeId(1))
            }
        },
        |c| {
            if let Command::CreateStream { record_bytes_max, .. } = c {
                *record_bytes_max = 0
            }
        },
    ];
    for spoil in spoils {
        let mut command = create("a", 1);
        spoil(&mut command);
        let (after, outcome) = apply(&View::default(), &command);
        assert!(matches!(outcome, Outcome::Invalid { .. }), "{command:?}: {outcome:?}");
        assert_eq!(after, None);
    }
}

/// The creation second of the last stream `a`, after these commands on a cluster of this version.
fn creation_second(version: u32, commands: &[Command]) -> u64 {
    let (view, _) = run(&[&[Command::RaiseClusterVersion { to: version }], commands].concat());
    view.streams[&name("a")].map.shards()[0].creation_second
}

#[test]
fn a_stream_begins_after_every_shard_of_its_predecessor() {
    let first = creation_second(10, &[create("a", 1)]);
    let twice = [create("a", 1), delete("a"), forget("a", 1), create("a", 1)];
    assert_eq!(creation_second(10, &twice), first + 1);
    assert_eq!(creation_second(9, &twice), first, "as an older node applies them");

    let other_name = [create("b", 1), delete("b"), forget("b", 1), create("a", 1)];
    assert_eq!(creation_second(10, &other_name), first);

    let name = name("a");
    let incarnation = Incarnation(1);
    let split = Command::SplitShard {
        name: name.clone(),
        incarnation,
        shard: 0.into(),
        at: tristream_proto::domain::HashKey(7),
        now: Timestamp(0),
        while_updating: false,
    };
    let finish =
        Command::FinishReshard { name, incarnation, reshard: 1.into(), creation_second: first + 4 };
    let resharded = [&[create("a", 1), activate("a", 1), split, finish], &twice[1..]].concat();
    assert_eq!(creation_second(10, &resharded), first + 5);
}

#[test]
fn a_call_is_remembered_for_ten_minutes_and_only_for_its_retries() {
    let attempt = |is_retry, minute: u64| Command::OfCall {
        attempt: crate::metadata::Attempt {
            call: tristream_proto::domain::CallId([1; 16]),
            is_retry,
            number: None,
            has_unique_id: false,
        },
        name: name("a"),
        now: Timestamp(minute * 60_000),
        change: Box::new(create("a", 1)),
    };
    let commands = [attempt(false, 0), attempt(true, 10), attempt(false, 10), attempt(true, 11)];
    let refused = (Outcome::AlreadyExists, false);
    let expected = [(Outcome::Done, true), (Outcome::Done, false), refused.clone(), refused];
    assert_eq!(run(&commands).1, expected);
}

/// An attempt of the one call of a client that counts them, and may have copies.
fn counted(number: u32) -> crate::metadata::Attempt {
    let call = tristream_proto::domain::CallId([1; 16]);
    let is_retry = number > 1;
    crate::metadata::Attempt { call, is_retry, number: Some(number), has_unique_id: false }
}

/// The streams differ only so that each attempt would succeed.
fn creating(attempt: crate::metadata::Attempt, stream: &str) -> Command {
    let change = Box::new(create(stream, 1));
    Command::OfCall { attempt, name: name(stream), now: Timestamp(0), change }
}

fn ended(attempt: crate::metadata::Attempt) -> Command {
    Command::EndAttempts { attempt, now: Timestamp(0) }
}

fn created(commands: &[Command]) -> Vec<String> {
    run(commands).0.streams.keys().map(ToString::to_string).collect()
}

#[test]
fn only_one_first_attempt_is_taken_for_the_original_of_a_retry() {
    let commands =
        [creating(counted(2), "a"), creating(counted(1), "b"), creating(counted(1), "c")];
    assert_eq!(created(&commands), ["a", "c"]);
}

#[test]
fn a_refused_retry_stops_each_earlier_attempt_once() {
    let commands = [
        ended(counted(3)),
        creating(counted(1), "late"),
        creating(counted(2), "late"),
        creating(counted(1), "copy"),
    ];
    assert_eq!(created(&commands), ["copy"]);
    assert_eq!(run(&commands).1[1].0, Outcome::Superseded);
}

#[test]
fn a_copy_that_was_taken_for_a_late_attempt_succeeds_with_its_retry_and_holds_up_no_other() {
    let commands = [
        ended(counted(2)),
        ended(counted(3)),
        creating(counted(1), "refused"),
        creating(counted(2), "a"),
        creating(counted(1), "b"),
    ];
    assert_eq!(created(&commands), ["a", "b"]);
}

#[test]
fn a_refusal_stops_all_requests_with_a_unique_id_up_to_its_number() {
    let unique = |number| crate::metadata::Attempt {
        is_retry: true,
        number,
        has_unique_id: true,
        ..counted(1)
    };
    for number in [None, Some(1)] {
        let late = creating(unique(number), "late");
        let next = creating(unique(Some(2)), "next");
        assert_eq!(created(&[ended(unique(number)), late.clone(), late, next]), ["next"]);
    }
}
