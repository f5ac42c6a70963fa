//! The order, the times and the targets of a run's faults, drawn from a seed or taken from a
//! script.
//!
//! Pure. Invariants: each round of a seed has every kind once, and no data is destroyed unless the
//! plan says so.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};

use crate::cluster::Node;
use crate::plan::fault::{Fault, Kind, Step, Target};
use crate::plan::script::Script;

const OF_MESSAGES: [Kind; 5] = [Kind::OneWay, Kind::Isolate, Kind::Bridge, Kind::Delay, Kind::Loss];
const OF_PROCESSES: [Kind; 4] = [Kind::Kill, Kind::Pause, Kind::KillTwo, Kind::Terminate];
/// In the first round these hit a leader for long enough to depose it, so that even a short run has
/// failovers.
const AIMED: [Kind; 4] = [Kind::Isolate, Kind::OneWay, Kind::Kill, Kind::Pause];

/// One of these outlasts the time in which clients must be served again, by this margin.
const LASTING: [Kind; 5] = [Kind::Bridge, Kind::Isolate, Kind::OneWay, Kind::Kill, Kind::Pause];
const MARGIN: Duration = Duration::from_secs(3);

/// Where the faults of a run come from.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Plan {
    /// The seed draws faults that destroy nothing.
    Random,
    /// The seed also draws wipes.
    RandomWithWipes,
    /// A script lists them.
    Script(Script),
    /// The user causes them, and the run only observes.
    #[doc(hidden)]
    LoadOnly,
}

impl Plan {
    /// The step that ends a round in a cluster with an archive.
    pub(crate) fn archive_outage(&self) -> Option<Step> {
        let is_random = matches!(self, Plan::Random | Plan::RandomWithWipes);
        is_random.then(|| vec![Fault::archive_outage(Duration::from_secs(3))])
    }

    /// The step of the first round that shows whether clients are served within `limit` while a
    /// fault lasts.
    pub(crate) fn lasting(&self, seed: u64, nodes: &[Node], limit: Duration) -> Option<Step> {
        let rng = &mut SmallRng::seed_from_u64(seed ^ 0x1a57);
        let kind = LASTING[rng.random_range(0..LASTING.len())];
        let mut fault =
            Fault { at: Duration::from_secs(1), ..draw(rng, nodes, kind, limit + MARGIN) };
        if AIMED.contains(&kind) {
            fault.targets[0].0 = Target::Leader;
        }
        matches!(self, Plan::Random | Plan::RandomWithWipes).then(|| vec![fault])
    }

    pub(crate) fn round(&self, rng: &mut SmallRng, nodes: &[Node], is_first: bool) -> Vec<Step> {
        let mut kinds = [&OF_MESSAGES[..], &OF_PROCESSES].concat();
        match self {
            Plan::Script(script) => return script.steps.clone(),
            Plan::RandomWithWipes => kinds.push(Kind::Wipe),
            Plan::LoadOnly => return Vec::new(),
            Plan::Random => {}
        }
        // A run begins with both cuts of a leader, before other faults slow the puts. They show
        // what a lower durability loses.
        kinds[if is_first { 2 } else { 0 }..].shuffle(rng);
        let step = |kind| {
            if is_first && AIMED.contains(&kind) {
                aimed(rng, kind)
            } else {
                step(rng, nodes, kind)
            }
        };
        kinds.into_iter().map(step).collect()
    }
}

fn aimed(rng: &mut SmallRng, kind: Kind) -> Step {
    let lasts = Duration::from_millis(rng.random_range(2_500..3_500));
    vec![Fault {
        at: Duration::from_millis(800),
        ..Fault::new(kind, vec![(Target::Leader, lasts)])
    }]
}

/// A fault, and sometimes a fault of messages at another node.
fn step(rng: &mut SmallRng, nodes: &[Node], kind: Kind) -> Step {
    // A process may return before the others have elected new leaders.
    let shortest = if OF_PROCESSES.contains(&kind) { 400 } else { 800 };
    let at = Duration::from_millis(rng.random_range(200..1_200));
    let lasts = Duration::from_millis(rng.random_range(shortest..3_000));
    let second = OF_MESSAGES[rng.random_range(0..OF_MESSAGES.len())];
    let [first, second] = [kind, second].map(|kind| Fault { at, ..draw(rng, nodes, kind, lasts) });
    let may_overlap =
        !matches!(kind, Kind::Wipe | Kind::KillTwo) && first.targets != second.targets;
    if rng.random_bool(0.25) && may_overlap { vec![first, second] } else { vec![first] }
}

fn draw(rng: &mut SmallRng, nodes: &[Node], kind: Kind, lasts: Duration) -> Fault {
    let node = &nodes[rng.random_range(0..nodes.len())];
    let others: Vec<&Node> = nodes.iter().filter(|other| other.zone != node.zone).collect();
    let other = Target::Name(others[rng.random_range(0..others.len())].name.clone());
    let mut targets = vec![(Target::Name(node.name.clone()), lasts)];
    targets.extend((kind == Kind::KillTwo).then(|| (other.clone(), lasts * 2 / 3)));
    let delay_ms = rng.random_range(10..400);
    Fault {
        peer: (kind == Kind::Bridge).then_some(other),
        is_inbound: rng.random_bool(0.5),
        delay_ms: (delay_ms, 2 * delay_ms),
        permille: 10 * rng.random_range(10..50),
        ..Fault::new(kind, targets)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::plan::fault::tests::nodes;

    fn round(seed: u64) -> Vec<Step> {
        Plan::Random.round(&mut SmallRng::seed_from_u64(seed), &nodes(), seed.is_multiple_of(2))
    }

    #[test]
    fn a_seed_is_a_schedule() {
        assert_eq!(round(7), round(7));
        assert_ne!(round(7), round(9));
    }

    #[test]
    fn a_round_has_every_kind_that_destroys_nothing() {
        for round in (0..100).map(round) {
            let kinds: BTreeSet<Kind> = round.iter().flatten().map(|fault| fault.kind).collect();
            assert_eq!(kinds.len(), 9);
            assert!(kinds.is_disjoint(&[Kind::Wipe, Kind::FlipBit].into()));
            for step in round {
                assert!(step.iter().all(|fault| fault.parts(&nodes(), "az-a").is_ok()));
                assert!(step[1..].iter().all(|second| second.targets != step[0].targets));
            }
        }
    }
}
