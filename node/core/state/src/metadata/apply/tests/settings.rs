//! Changes of a stream's settings, and of accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tristream_proto::domain::{HashKey, Timestamp};

use super::*;
use crate::metadata::StreamMode::{OnDemand, Provisioned};
use crate::metadata::settings::{Commitment, Distribution, ShardMetric};
use crate::metadata::testing::{START, Trial, create};

fn hour(hours: u64) -> Timestamp {
    START.after(Duration::from_secs(3600 * hours))
}

fn change_at(stream: &Stream, change: Change, now: Timestamp) -> Command {
    let Stream { name, incarnation, .. } = stream.clone();
    Command::ChangeStream { name, incarnation, change, now, limited: true }
}

fn change(stream: &Stream, change: Change) -> Command {
    change_at(stream, change, START)
}

fn tags(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn tag(consumer: Option<u64>, set: &[(&str, &str)], remove: &[&str]) -> Change {
    let remove = remove.iter().map(|key| key.to_string()).collect();
    Change::Tags { consumer, set: tags(set), remove }
}

fn register(name: &str) -> Change {
    Change::Register { consumer: name.to_owned(), tags: tags(&[]) }
}

#[test]
fn tags_are_added_replaced_and_removed_one_by_one() {
    let mut trial = Trial::with(1, Provisioned);
    trial.done(&change(&trial.a(), tag(None, &[("a", "1"), ("b", "2")], &[])));
    trial.done(&change(&trial.a(), tag(None, &[("b", "3"), ("c", "")], &["a", "none"])));
    assert_eq!(trial.a().tags, tags(&[("b", "3"), ("c", "")]));
    trial.nothing(&change(&trial.a(), tag(None, &[], &["a"])));
    let keys: Vec<String> = (0..49).map(|n| n.to_string()).collect();
    let many: Vec<(&str, &str)> = keys.iter().map(|key| (key.as_str(), "")).collect();
    let refused = trial.refused(&change(&trial.a(), tag(None, &many, &[])));
    assert!(matches!(refused, Outcome::ChangeLimit { .. }), "51 tags: {refused:?}");
    trial.done(&change(&trial.a(), tag(None, &many[1..], &[])));
}

#[test]
fn consumers_have_tags_and_policies_of_their_own_and_ids_that_no_other_ever_gets() {
    let mut trial = Trial::with(1, Provisioned);
    for name in ["b", "a"] {
        trial.done(&change(&trial.a(), register(name)));
    }
    assert_eq!(trial.refused(&change(&trial.a(), register("a"))), Outcome::AlreadyExists);
    let ids = |trial: &Trial| -> Vec<(String, u64)> {
        let consumers = trial.a().settings.consumers;
        consumers.into_iter().map(|consumer| (consumer.name, consumer.id)).collect()
    };
    assert_eq!(ids(&trial), [("a".to_owned(), 3), ("b".to_owned(), 2)]);
    trial.done(&change(&trial.a(), tag(Some(3), &[("k", "v")], &[])));
    let policy = Change::Policy { consumer: Some(2), text: Some("{}".to_owned()) };
    trial.done(&change(&trial.a(), policy));
    let settings = trial.a().settings;
    assert_eq!(settings.consumer("a").map(|a| a.tags.clone()), Some(tags(&[("k", "v")])));
    assert_eq!(settings.consumer("b").and_then(|b| b.policy.clone()).as_deref(), Some("{}"));
    assert_eq!((trial.a().tags, settings.policy), (tags(&[]), None));

    let gone = Change::Deregister { consumer: 3 };
    trial.done(&change(&trial.a(), gone.clone()));
    assert_eq!(trial.refused(&change(&trial.a(), gone)), Outcome::NotFound);
    trial.done(&change(&trial.a(), register("a")));
    assert_eq!(ids(&trial)[0], ("a".to_owned(), 4));
}

#[test]
fn a_stream_has_twenty_consumers_and_fifty_under_a_commitment() {
    let mut trial = Trial::with(1, Provisioned);
    let add = |trial: &mut Trial, from: usize, to: usize| {
        for n in from..to {
            trial.done(&change(&trial.a(), register(&n.to_string())));
        }
        let refused = trial.refused(&change(&trial.a(), register("one more")));
        assert!(matches!(refused, Outcome::ChangeLimit { .. }), "{refused:?}");
    };
    add(&mut trial, 0, 20);
    let commit = Command::SetCommitment { account: String::new(), enabled: true, now: START };
    trial.done(&commit);
    add(&mut trial, 20, 50);
}

#[test]
fn a_commitment_holds_for_a_day_at_least() {
    let mut trial = Trial::default();
    let set = |enabled, now| Command::SetCommitment { account: "1".to_owned(), enabled, now };
    let now = |trial: &Trial| trial.view.commitments["1"];
    trial.nothing(&set(false, START));
    trial.done(&set(true, START));
    trial.nothing(&set(true, hour(1)));
    trial.done(&set(false, hour(2)));
    assert_eq!(now(&trial), Commitment { started: START, ends: Some(hour(24)) });
    assert_eq!([hour(23), hour(24)].map(|at| now(&trial).holds(at)), [true, false]);
    trial.done(&set(true, hour(3)));
    assert_eq!(now(&trial), Commitment { started: START, ends: None });
    trial.done(&set(false, hour(30)));
    assert_eq!(now(&trial).ends, Some(hour(30)));
    trial.done(&set(true, hour(40)));
    assert_eq!(now(&trial), Commitment { started: hour(40), ends: None });
}

#[test]
fn what_needs_an_active_stream_is_refused_of_another_unless_nothing_changes() {
    let mut trial = Trial::with(2, OnDemand);
    let split_one = Command::SplitShard {
        name: trial.a().name,
        incarnation: trial.a().incarnation,
        shard: Default::default(),
        at: HashKey(9),
        now: START,
        while_updating: true,
    };
    let changes = || {
        let metrics = BTreeSet::from([ShardMetric::IncomingBytes]);
        [
            Change::Retention { hours: 48 },
            Change::RecordSize { bytes_max: 2 << 20 },
            Change::ShardMetrics { enable: metrics, disable: BTreeSet::new() },
            Change::Encryption { key: Some("k".to_owned()) },
            Change::Distribution { distribution: Distribution::Auto },
            Change::WarmThroughput { mib_per_second: 3 },
        ]
    };
    trial.done(&split_one);
    for of in changes() {
        assert_eq!(trial.refused(&change(&trial.a(), of)), Outcome::NotActive);
    }
    trial.nothing(&change(&trial.a(), Change::Retention { hours: 24 }));
    trial.done(&change(&trial.a(), register("while it is updating")));

    let mut trial = Trial::with(2, OnDemand);
    for of in changes() {
        trial.done(&change(&trial.a(), of.clone()));
        trial.nothing(&change(&trial.a(), of));
    }
    let mut creating = Trial::default();
    creating.done(&create("a", 1, Provisioned));
    assert_eq!(creating.refused(&change(&creating.a(), register("x"))), Outcome::NotActive);
    creating.done(&change(&creating.a(), tag(None, &[("a", "1")], &[])));
}

#[test]
fn only_streams_on_demand_distribute_records_or_are_kept_warm() {
    let mut trial = Trial::with(1, Provisioned);
    for of in [
        Change::Distribution { distribution: Distribution::Auto },
        Change::WarmThroughput { mib_per_second: 3 },
        Change::Retention { hours: 23 },
        Change::Retention { hours: 8_761 },
    ] {
        let refused = trial.refused(&change(&trial.a(), of));
        assert!(matches!(refused, Outcome::Invalid { .. }), "{refused:?}");
    }
}

#[test]
fn a_stream_that_is_provisioned_again_neither_distributes_records_nor_is_kept_warm() {
    let mut trial = Trial::with(1, OnDemand);
    trial.done(&change(&trial.a(), Change::Distribution { distribution: Distribution::Auto }));
    trial.done(&change(&trial.a(), Change::WarmThroughput { mib_per_second: 3 }));
    let Stream { name, incarnation, .. } = trial.a();
    trial.done(&Command::SetMode {
        name,
        incarnation,
        mode: Provisioned,
        now: START,
        limited: true,
    });
    assert_eq!(trial.a().settings, Default::default());
}

#[test]
fn encryption_may_change_25_times_a_day() {
    let mut trial = Trial::with(1, Provisioned);
    let to = |n: u64| Change::Encryption { key: Some(n.to_string()) };
    for n in 0..25 {
        trial.done(&change_at(&trial.a(), to(n), hour(0)));
    }
    let refused = trial.refused(&change_at(&trial.a(), to(25), hour(23)));
    assert!(matches!(refused, Outcome::ChangeLimit { .. }), "{refused:?}");
    trial.nothing(&change_at(&trial.a(), to(24), hour(23)));
    trial.done(&change_at(&trial.a(), to(25), hour(24)));
}

#[test]
fn streams_that_told_no_regions_apart_are_found_from_all() {
    let mut trial = Trial::with(1, Provisioned);
    let there = |plain: &str| name(plain).within("123456789012", "eu-west-1").unwrap();
    assert!(trial.view.stream(&name("a")).is_some());
    assert!(trial.view.stream(&there("a")).is_some());

    let mut regional = create("b", 1, Provisioned);
    if let Command::CreateStream { settings, .. } = &mut regional {
        settings.regional = true;
    }
    assert_eq!((create("c", 1, Provisioned).since(), regional.since()), (1, 3));
    trial.done(&regional);
    assert!(trial.view.stream(&name("b")).is_some());
    assert!(trial.view.stream(&there("b")).is_none());
}
