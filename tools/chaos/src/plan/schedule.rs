//! The order, the times and the targets of a run's faults, drawn from a seed or taken from a
//! script.
//!
//! Pure. Invariants: each round of a seed has every kind once, and no data is destroyed unless the
//! plan says so.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tristream_faults::script::{Event, Target};
use tristream_faults::{Direction, Fault, Kind};

use crate::cluster::Node;
use crate::plan::fault::Step;
use crate::plan::script::Script;

/// What a random run draws: a fault, and how it is aimed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// A node is cut off from the other zones.
    Isolate,
    /// One direction between a node and the other zones is cut.
    OneWay,
    /// A node is cut off from one zone.
    Bridge,
    Delay,
    Loss,
    Kill,
    /// Nodes of two zones are killed at once.
    KillTwo,
    Pause,
    Terminate,
    Wipe,
}

const OF_MESSAGES: [Shape; 5] =
    [Shape::OneWay, Shape::Isolate, Shape::Bridge, Shape::Delay, Shape::Loss];
const OF_PROCESSES: [Shape; 4] = [Shape::Kill, Shape::Pause, Shape::KillTwo, Shape::Terminate];
/// In the first round these hit a leader for long enough to depose it, so that even a short run has
/// failovers.
const AIMED: [Shape; 4] = [Shape::Isolate, Shape::OneWay, Shape::Kill, Shape::Pause];

/// One of these outlasts the time in which clients must be served again, by this margin.
const LASTING: [Shape; 5] =
    [Shape::Bridge, Shape::Isolate, Shape::OneWay, Shape::Kill, Shape::Pause];
const MARGIN: Duration = Duration::from_secs(3);

/// Where the faults of a run come from.
#[derive(Clone, Debug)]
pub enum Plan {
    /// The seed draws faults that destroy nothing.
    Random,
    /// The seed also draws wipes.
    RandomWithWipes,
    /// A script lists them.
    Script(Script),
    /// The user causes them, and the run only observes.
    LoadOnly,
    /// The seed draws faults of these kinds, one at a time.
    Chosen(Vec<Kind>),
}

impl Plan {
    /// The kinds that the user has asked for.
    pub(crate) fn named_kinds(&self) -> BTreeSet<Kind> {
        match self {
            Plan::Script(script) => script.events().filter_map(Event::kind).collect(),
            Plan::Chosen(kinds) => kinds.iter().copied().collect(),
            Plan::Random | Plan::RandomWithWipes | Plan::LoadOnly => BTreeSet::new(),
        }
    }

    /// Whether it has a fault that small records would not notice.
    pub(crate) fn needs_large_records(&self) -> bool {
        let kinds = self.named_kinds();
        kinds.contains(&Kind::NarrowLink) || kinds.contains(&Kind::GrayLink)
    }

    /// The step that ends a round in a cluster with an archive.
    pub(crate) fn archive_outage(&self) -> Option<Step> {
        let is_random = matches!(self, Plan::Random | Plan::RandomWithWipes);
        let targets = Target::all_zones([Duration::from_secs(3); 3]);
        let outage = Event::inject(Fault::new(Kind::ArchiveOutage), targets);
        is_random.then(|| vec![outage])
    }

    /// The step of the first round that shows whether clients are served within `limit` while a
    /// fault lasts.
    pub(crate) fn lasting(&self, seed: u64, nodes: &[Node], limit: Duration) -> Option<Step> {
        let rng = &mut SmallRng::seed_from_u64(seed ^ 0x1a57);
        let kind = LASTING[rng.random_range(0..LASTING.len())];
        let mut fault = draw(rng, nodes, kind, Duration::from_secs(1), limit + MARGIN);
        if AIMED.contains(&kind) {
            fault.targets[0].0 = Target::Leader;
        }
        matches!(self, Plan::Random | Plan::RandomWithWipes).then(|| vec![fault])
    }

    pub(crate) fn round(&self, rng: &mut SmallRng, nodes: &[Node], is_first: bool) -> Vec<Step> {
        let mut kinds = [&OF_MESSAGES[..], &OF_PROCESSES].concat();
        match self {
            Plan::Script(script) => return script.steps.clone(),
            Plan::RandomWithWipes => kinds.push(Shape::Wipe),
            Plan::LoadOnly => return Vec::new(),
            Plan::Chosen(_) => {
                let mut kinds = Vec::from_iter(self.named_kinds());
                kinds.shuffle(rng);
                return kinds.into_iter().map(|kind| chosen(rng, nodes, kind)).collect();
            }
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

fn aimed(rng: &mut SmallRng, kind: Shape) -> Step {
    let lasts = Duration::from_millis(rng.random_range(2_500..3_500));
    let event = Event::inject(plain_fault(kind), vec![(Target::Leader, lasts)]);
    vec![Event { at: Duration::from_millis(800), ..event }]
}

/// The fault behind a kind of the default run, without the parameters that are drawn.
fn plain_fault(kind: Shape) -> Fault {
    let mut fault = Fault::new(match kind {
        Shape::OneWay | Shape::Isolate | Shape::Bridge => Kind::Partition,
        Shape::Delay => Kind::Delay,
        Shape::Loss => Kind::Loss,
        Shape::Kill | Shape::KillTwo => Kind::Kill,
        Shape::Pause => Kind::Pause,
        Shape::Terminate => Kind::Stop,
        Shape::Wipe => Kind::Wipe,
    });
    if kind == Shape::OneWay {
        fault.direction = Some(Direction::To);
    }
    fault
}

/// A fault of a kind that the user has chosen, with usual parameters. The calm before it and the
/// fault itself are long enough to be measured.
fn chosen(rng: &mut SmallRng, nodes: &[Node], kind: Kind) -> Step {
    let mut members = json!({ "fault": kind });
    for parameter in kind.spec().parameters {
        let drawn = rng.random_range(parameter.usual.clone());
        members[parameter.member] = parameter.unit.json(if drawn == 0 { 1 } else { drawn });
    }
    let fault = serde_json::from_value(members).expect("the catalog names members of `Fault`");

    let at = Duration::from_millis(rng.random_range(2_000..3_000));
    let lasts = Duration::from_millis(rng.random_range(3_000..6_000));
    let any_node = Target::Name(nodes[rng.random_range(0..nodes.len())].name.clone());

    // Only a leader is certain to have the stream's records, and to read them.
    let needs_records = matches!(kind, Kind::FlipBit | Kind::FailedReads);
    let targets = if kind.hits_all_by_default() {
        Target::all_zones([lasts; 3])
    } else if needs_records || rng.random() {
        vec![(Target::Leader, lasts)]
    } else {
        vec![(any_node, lasts)]
    };
    vec![Event { at, ..Event::inject(fault, targets) }]
}

/// A fault, and sometimes a fault of messages at another node.
fn step(rng: &mut SmallRng, nodes: &[Node], kind: Shape) -> Step {
    // A process may return before the others have elected new leaders.
    let shortest = if OF_PROCESSES.contains(&kind) { 400 } else { 800 };
    let at = Duration::from_millis(rng.random_range(200..1_200));
    let lasts = Duration::from_millis(rng.random_range(shortest..3_000));
    let second = OF_MESSAGES[rng.random_range(0..OF_MESSAGES.len())];
    let [first, second] = [kind, second].map(|kind| draw(rng, nodes, kind, at, lasts));
    let may_overlap =
        !matches!(kind, Shape::Wipe | Shape::KillTwo) && first.targets != second.targets;
    if rng.random_bool(0.25) && may_overlap { vec![first, second] } else { vec![first] }
}

fn draw(rng: &mut SmallRng, nodes: &[Node], kind: Shape, at: Duration, lasts: Duration) -> Event {
    let node = &nodes[rng.random_range(0..nodes.len())];
    let others: Vec<&Node> = nodes.iter().filter(|other| other.zone != node.zone).collect();
    let other = Target::Name(others[rng.random_range(0..others.len())].name.clone());
    let mut targets = vec![(Target::Name(node.name.clone()), lasts)];
    if kind == Shape::KillTwo {
        targets.push((other.clone(), Duration::from_millis(lasts.as_millis() as u64 * 2 / 3)));
    }

    // Every shape draws all of these, so that a seed keeps its meaning.
    let delay_ms: u64 = rng.random_range(10..400);
    let is_inbound = rng.random_bool(0.5);
    let percent: u64 = rng.random_range(10..50);

    let mut fault = plain_fault(kind);
    match kind {
        Shape::OneWay if is_inbound => fault.direction = Some(Direction::From),
        Shape::Delay => {
            fault.delay_ms = Some(delay_ms);
            fault.random_ms = Some(delay_ms);
        }
        Shape::Loss => fault.share = Some(percent as f64 / 100.0),
        _ => {}
    }

    let peer = (kind == Shape::Bridge).then_some(other);
    Event { at, peer, ..Event::inject(fault, targets) }
}

#[cfg(test)]
mod tests {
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
    fn a_round_has_exactly_the_chosen_kinds_and_nodes_accept_them() {
        let nodes = nodes();
        let stream = "s".parse().unwrap();
        let zones = ["az-a", "az-b", "az-c"].map(str::to_owned);
        for (seed, kinds) in (0..500).zip(Kind::ALL.windows(3).cycle()) {
            let plan = Plan::Chosen(kinds.to_vec());
            let round = plan.round(&mut SmallRng::seed_from_u64(seed), &nodes, true).concat();
            let drawn: BTreeSet<_> = round.iter().filter_map(|it| it.kind()).collect();
            assert_eq!(drawn, kinds.iter().copied().collect());

            for event in round {
                let part = &event.parts(&nodes, "az-a").unwrap()[0];
                event.order(part, Some(&stream)).unwrap().check_at(&zones).unwrap();
            }
        }
    }

    #[test]
    fn a_round_has_every_kind_that_destroys_nothing() {
        for round in (0..100).map(round) {
            let kinds: BTreeSet<Kind> = round.iter().flatten().filter_map(Event::kind).collect();
            let expected =
                [Kind::Partition, Kind::Delay, Kind::Loss, Kind::Kill, Kind::Pause, Kind::Stop];
            assert_eq!(kinds, expected.into());
            assert_eq!(round.len(), 9);
            for step in round {
                assert!(step.iter().all(|fault| fault.parts(&nodes(), "az-a").is_ok()));
                assert!(step[1..].iter().all(|second| second.targets != step[0].targets));
            }
        }
    }
}
