//! The machine: replayed commands, versions, checkpoints.

use std::collections::BTreeMap;

use proptest::prelude::*;
use tristream_proto::domain::{StreamName, Timestamp};
use tristream_raft::Machine as _;

use super::*;
use crate::metadata::cluster_version::NEWEST;
use crate::metadata::testing::{self, roll};
use crate::metadata::view::{StreamMode, StreamStatus};

fn at(index: u64) -> EntryId {
    EntryId { term: 1, node: NodeId(2), index }
}

fn name(text: &str) -> StreamName {
    text.parse().unwrap()
}

fn create(text: &str, shard_count: u32) -> Command {
    Command::CreateStream {
        name: name(text),
        shard_count,
        mode: StreamMode::OnDemand,
        now: Timestamp(1_790_000_000_000),
        record_bytes_max: 1 << 20,
        tags: BTreeMap::from([
            ("owner".to_owned(), "ü/b".to_owned()),
            ("x/y".to_owned(), "".into()),
        ]),
        nodes: [1, 2, 3].map(NodeId).to_vec(),
        settings: Default::default(),
    }
}

fn machine() -> Machine {
    Machine::new(NEWEST)
}

fn apply(machine: &mut Machine, index: u64, command: &Command) -> Outcome {
    machine.apply(at(index), &serde_json::to_vec(command).unwrap().into()).unwrap()
}

fn view(machine: &Machine) -> View {
    View::clone(&machine.watch().borrow())
}

#[test]
fn what_changes_nothing_moves_the_view_but_wakes_nobody() {
    let mut machine = machine();
    let mut watch = machine.watch();
    apply(&mut machine, 1, &create("a", 1));
    assert!(watch.has_changed().unwrap());
    watch.mark_unchanged();
    machine.advance(at(2));
    assert_eq!(apply(&mut machine, 3, &create("a", 1)), Outcome::AlreadyExists);
    assert_eq!(view(&machine).applied, 3);
    assert!(!watch.has_changed().unwrap());
}

#[test]
fn what_is_no_command_stops_the_machine() {
    let create = serde_json::to_value(create("a", 1)).unwrap();
    let mut extra = create.clone();
    extra["newer_field"] = 1.into();
    for bad in ["", "{}", "7", r#"{"command":"merge_clusters"}"#, &extra.to_string()] {
        let mut machine = machine();
        let done = machine.apply(at(1), &Bytes::copy_from_slice(bad.as_bytes()));
        assert!(done.is_err(), "{bad}");
        assert_eq!(view(&machine), View::default(), "{bad}");
    }
    let mut machine = machine();
    assert!(machine.apply(at(1), &create.to_string().into()).is_ok());
}

#[test]
fn a_node_stops_at_what_it_does_not_speak_and_says_so() {
    let raise = |to| serde_json::to_vec(&Command::RaiseClusterVersion { to }).unwrap().into();
    let speaking = |newest| Machine::new(newest);
    assert!(speaking(1).apply(at(1), &raise(2)).is_err(), "as an older program does");
    let told = speaking(2).apply(at(1), &raise(3)).unwrap_err().to_string();
    assert!(
        told.contains("this binary supports only versions up to 2: start the newer binary"),
        "{told}"
    );

    let mut machine = machine();
    assert_eq!(machine.apply(at(1), &raise(2)).unwrap(), Outcome::Done);
    assert_eq!(machine.apply(at(2), &raise(1)).unwrap(), Outcome::Done, "it never falls");
    assert_eq!(view(&machine).cluster_version, 2);
    let told = speaking(1).restore(machine.checkpoint().unwrap()).unwrap_err().to_string();
    assert!(told.contains("the cluster has version 2"), "{told}");
    assert!(speaking(2).restore(machine.checkpoint().unwrap()).is_ok());
}

#[test]
fn before_the_first_rise_a_checkpoint_is_that_of_older_programs() {
    let mut machine = machine();
    apply(&mut machine, 1, &create("a", 1));
    let checkpoint = machine.checkpoint().unwrap();
    assert!(!std::str::from_utf8(&checkpoint).unwrap().contains("cluster_version"));
}

#[test]
fn an_entry_is_never_applied_twice() {
    let mut machine = machine();
    apply(&mut machine, 5, &create("a", 1));
    let again: Bytes = serde_json::to_vec(&create("b", 1)).unwrap().into();
    assert!(machine.apply(at(5), &again).is_err());
    assert!(machine.apply(at(4), &again).is_err());
}

#[test]
fn a_bad_checkpoint_changes_nothing() {
    let mut machine = machine();
    apply(&mut machine, 1, &create("a", 7));
    let before = view(&machine);
    for bad in ["", "{}", r#"{"format":2,"next_group":1}"#] {
        assert!(machine.restore(Bytes::copy_from_slice(bad.as_bytes())).is_err(), "{bad}");
    }
    assert_eq!(view(&machine), before);
    machine.restore(Machine::new(NEWEST).checkpoint().unwrap()).unwrap();
    assert_eq!(view(&machine), View::default());
}

#[test]
fn what_was_written_before_there_were_reshards_still_loads() {
    let shard = r#"{"id":0,"group":1,"range":{"first":"0","last":"340282366920938463463374607431768211455"},"creation_second":7,"replicas":[1,2,3]}"#;
    let stream = r#""name":"a","incarnation":1,"status":"ACTIVE","mode":"PROVISIONED","created":10000,"retention_hours":24,"record_bytes_max":1048576"#;
    let counters = r#""next_group":2,"next_incarnation":2,"map_version":1"#;
    let map = format!("{{\"version\":1,\"shards\":[{shard}]}}");
    let last = r#""last":{"term":1,"node":2,"index":4}"#;
    let checkpoint = format!(
        "{{\"format\":1,{last},{counters},\"streams\":[{{{stream},\"tags\":{{}},\"map\":{map}}}]}}"
    );
    let mut machine = machine();
    machine.restore(checkpoint.into()).unwrap();

    let stream = view(&machine).streams[&name("a")].clone();
    assert_eq!((stream.status, stream.next_shard), (StreamStatus::Active, 0));
    let split = testing::split(&stream, 0, tristream_proto::domain::HashKey(9), false);
    assert_eq!(apply(&mut machine, 5, &split), Outcome::Done);
    let reshards = &view(&machine).streams[&name("a")].reshards;
    assert_eq!(reshards[0].id().index(), 1, "behind the last shard there was");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_view_is_rebuilt_from_any_checkpoint_and_the_commands_after_it(
        dice in proptest::collection::vec(any::<(u8, u32, u32)>(), 1..150),
        checkpointed in any::<prop::sample::Index>(),
    ) {
        let checkpointed = checkpointed.index(dice.len());
        let mut whole = machine();
        let mut rebuilt = machine();
        apply(&mut rebuilt, 1, &create("other", 7));
        for (i, dice) in dice.into_iter().enumerate() {
            let command = roll(&view(&whole), dice);
            apply(&mut whole, i as u64 + 1, &command);
            if i == checkpointed {
                rebuilt.restore(whole.checkpoint().unwrap()).unwrap();
            } else if i > checkpointed {
                apply(&mut rebuilt, i as u64 + 1, &command);
            }
        }
        prop_assert_eq!(view(&rebuilt), view(&whole));
    }
}
