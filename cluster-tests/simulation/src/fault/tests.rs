//! The faults that seeds draw.

use super::*;
use std::collections::BTreeSet;

fn mixed(seed: u64) -> Vec<Event> {
    schedule(seed, 20_000, Storm::Mixed)
}

#[test]
fn a_seed_means_one_schedule() {
    assert_eq!(mixed(7), mixed(7));
    assert_ne!(mixed(7), mixed(8));
}

#[test]
fn power_fails_everywhere_in_every_storm_that_is_to_have_it() {
    for seed in 0..200 {
        let events = schedule(seed, 20_000, Storm::PowerLossAll);
        let everywhere = |event: &&Event| event.fault.kind() == "power_loss_everywhere";
        let early = events.iter().filter(everywhere).filter(|event| event.at < 16_000);
        assert!(early.count() >= 2, "seed {seed}: {events:?}");
        assert!(events.len() > mixed(seed).len(), "seed {seed} has no other faults");
        assert!(events.is_sorted_by_key(|event| event.at));
    }
    let without = (0..200).filter(|seed| {
        !mixed(*seed).iter().any(|event| event.fault.kind() == "power_loss_everywhere")
    });
    assert!(without.count() > 20, "the other storms do not all have it");
}

#[test]
fn every_kind_is_drawn() {
    let events =
        (0..200).flat_map(|seed| super::super::with_growth(mixed(seed), seed, 20_000, None));
    let events = events.chain(super::super::with_recovery(1, 20_000));
    let of_disks = (0..20).flat_map(|seed| crate::with_disk_faults(Vec::new(), seed, 20_000, 3));
    let events = events.chain(of_disks);
    let drawn: BTreeSet<&str> = events.map(|event| event.fault.kind()).collect();
    assert_eq!(drawn, Fault::kinds().chain(["wait"]).collect());
}

#[test]
fn one_disk_of_a_run_rots() {
    let nodes_of = |seed| {
        let rotten = mixed(seed).into_iter().filter_map(|event| match event.fault {
            Fault::Rot { node, .. } => Some(node),
            _ => None,
        });
        rotten.collect::<Vec<_>>()
    };
    let all: Vec<Vec<usize>> = (0..100).map(nodes_of).collect();
    assert!(all.iter().any(|nodes| nodes.len() > 1));
    for nodes in &all {
        assert!(nodes.windows(2).all(|pair| pair[0] == pair[1]), "{nodes:?}");
    }
    let nodes: BTreeSet<usize> = all.into_iter().flatten().collect();
    assert_eq!(nodes.len(), 3);
}

#[test]
fn a_script_is_what_was_written() {
    let events = mixed(3);
    let text = serde_json::to_string(&events).unwrap();
    assert_eq!(serde_json::from_str::<Vec<Event>>(&text).unwrap(), events);
}
