//! Adds nodes, removals and losses to the faults of a seed, and spreads these faults over the nodes of each zone.
//!
//! Pure. Invariant: it has random numbers of its own, so the faults keep their kinds, zones and times. Must not know how a
//! fault is carried out.

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::fault::{Event, Fault, Milestone, Step, Victim, back_after};

/// Lets one seed of three grow to between four and nine nodes. A run that begins with `nodes` nodes adds none.
pub fn with_growth(
    mut events: Vec<Event>,
    seed: u64,
    span_ms: u64,
    nodes: Option<usize>,
) -> Vec<Event> {
    let random = &mut SmallRng::seed_from_u64(seed ^ 0x9207);
    let drawn = if seed % 9 < 6 { 3 } else { random.random_range(4..=9) };
    let (first, count) = nodes.map_or((3, drawn), |nodes| (nodes, nodes));
    if count <= 3 {
        return events;
    }
    let mut any_in = |zone: usize| zone + 3 * random.random_range(0..(count - zone).div_ceil(3));
    // Only one disk at a time may be damaged.
    let fragile = [0, 1, 2].map(&mut any_in);
    for Event { fault, .. } in &mut events {
        let damages =
            matches!(fault, Fault::Rot { .. } | Fault::LostDisk { .. } | Fault::OldDisk { .. });
        for node in fault.targets() {
            *node = if damages { fragile[*node] } else { any_in(*node) };
        }
    }
    let part = (span_ms / 10).max(1);
    for node in first..count {
        let at = random.random_range(0..2 * part);
        events.push(Event { at, fault: Fault::AddNode { node } });
    }
    events.push(Event { at: 3 * part, fault: Fault::Wait { until: Milestone::Admitted } });
    let mut staying: Vec<usize> = (0..count).collect();
    for _ in 0..random.random_range(1..=(count - 3).min(3)) {
        let has_another =
            |node: &usize| staying.iter().any(|other| other != node && other % 3 == node % 3);
        let spare: Vec<usize> = staying.iter().copied().filter(has_another).collect();
        let node = spare[random.random_range(0..spare.len())];
        staying.retain(|other| *other != node);
        let at = random.random_range(4 * part..9 * part);
        events.extend(departure(random, node).map(|fault| Event { at, fault }));
    }
    events.sort_by_key(|event| event.at);
    events
}

/// A node is removed or lost. Half of the time a crash hits one of its moves.
fn departure(random: &mut SmallRng, node: usize) -> impl Iterator<Item = Fault> + use<> {
    use {Step::*, Victim::*};
    let fault = match random.random_range(0..5) {
        0 | 1 => Fault::LostNode { node },
        2 => Fault::RemoveNode { node, cancel_after: Some(random.random_range(200..1_500)) },
        _ => Fault::RemoveNode { node, cancel_after: None },
    };
    let crash = Fault::CrashInMove {
        step: [LearnerAdded, Joint, Promoted, Finished][random.random_range(0..4)],
        victim: [Driver, Leader, Source, Successor][random.random_range(0..4)],
        skip: 0,
        back_after: back_after(random),
    };
    std::iter::once(fault).chain(random.random_bool(0.5).then_some(crash))
}

#[cfg(test)]
mod tests {
    use super::super::fault::{Storm, schedule};
    use super::*;

    #[test]
    fn two_seeds_of_three_keep_their_faults() {
        let is_kept = |seed, nodes| {
            let events = schedule(seed, 8_000, Storm::Mixed);
            with_growth(events.clone(), seed, 8_000, nodes) == events
        };
        assert_eq!((0..90).filter(|seed| is_kept(*seed, None)).count(), 60);
        assert!((0..90).all(|seed| is_kept(seed, Some(3)) && !is_kept(seed, Some(30))));
    }
}
