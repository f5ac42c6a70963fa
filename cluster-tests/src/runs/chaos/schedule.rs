//! Draws the order, the times and the targets of the faults from a seed.
//!
//! Pure. Invariant: each kind comes once in every `Kind::ALL.len()` steps.

use std::fmt;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use serde::Serialize;

use crate::clusters::processes::ZONES;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// `kill -9`, then a start.
    Kill,
    /// SIGSTOP, then SIGCONT: a leader may not notice that another one was elected.
    Pause,
    /// A node is cut off from both others.
    Isolate,
    /// One direction between a node and the others is cut.
    OneWay,
    /// One link of three is cut.
    Bridge,
    /// Messages are slow.
    Delay,
    /// Messages and their connections are lost.
    Loss,
    /// `kill -9` and the loss of the data directory, then a new node in its place.
    Wipe,
    /// `kill -9` of two nodes, so that there is no quorum, then a start of each.
    KillTwo,
    /// SIGTERM, then a start.
    Terminate,
}

impl Kind {
    /// All of them.
    pub const ALL: [Kind; 10] = [
        Kind::Kill,
        Kind::Pause,
        Kind::Isolate,
        Kind::OneWay,
        Kind::Bridge,
        Kind::Delay,
        Kind::Loss,
        Kind::Wipe,
        Kind::KillTwo,
        Kind::Terminate,
    ];

    fn is_of_messages(self) -> bool {
        !matches!(self, Kind::Kill | Kind::Pause | Kind::Wipe | Kind::KillTwo | Kind::Terminate)
    }
}

/// One fault.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) zone: &'static str,
    /// The other end of a bridge, or the second node that is killed.
    pub(super) other: &'static str,
    /// Which direction a one-way fault cuts: `to` the others, or `from` them.
    pub(super) direction: &'static str,
    /// How long a delay holds each message at least.
    pub(super) delay_ms: u64,
    /// The share of messages that a loss drops.
    pub(super) share: f64,
}

/// A pause, then a fault, perhaps during another one.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) calm: Duration,
    pub(super) last: Duration,
    pub(super) fault: Fault,
    /// A fault of messages at another node, which lasts as long.
    pub(super) around: Option<Fault>,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Step { last, fault, around, .. } = self;
        write!(f, "{fault} for {} ms", last.as_millis())?;
        match around {
            Some(around) => write!(f, ", with {around}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Fault { kind, zone, other, direction, delay_ms, share } = self;
        match kind {
            Kind::Kill => write!(f, "kill -9 {zone}"),
            Kind::KillTwo => write!(f, "kill -9 {zone} and {other}"),
            Kind::Terminate => write!(f, "kill -TERM {zone}"),
            Kind::Wipe => write!(f, "{zone} loses its disk"),
            Kind::Pause => write!(f, "{zone} is paused"),
            Kind::Isolate => write!(f, "{zone} is cut off"),
            Kind::OneWay if *direction == "to" => write!(f, "messages from {zone} are cut"),
            Kind::OneWay => write!(f, "messages to {zone} are cut"),
            Kind::Bridge => write!(f, "{zone} is cut from {other}"),
            Kind::Delay => write!(f, "{zone} is slow by {delay_ms} to {} ms", 2 * delay_ms),
            Kind::Loss => write!(f, "{zone} loses {:.1} % of its messages", share * 100.0),
        }
    }
}

/// An endless sequence of faults.
pub(super) struct Schedule {
    rng: SmallRng,
    bag: Vec<Kind>,
}

impl Schedule {
    pub(super) fn new(seed: u64) -> Schedule {
        Schedule { rng: SmallRng::seed_from_u64(seed), bag: Vec::new() }
    }

    pub(super) fn next(&mut self) -> Step {
        if self.bag.is_empty() {
            self.bag = Kind::ALL.to_vec();
            self.bag.shuffle(&mut self.rng);
        }
        let kind = self.bag.pop().unwrap_or(Kind::Kill);
        let fault = self.fault(kind);
        let around = self.rng.random_bool(0.25).then(|| {
            let of_messages: Vec<Kind> =
                Kind::ALL.into_iter().filter(|kind| kind.is_of_messages()).collect();
            let kind = *of_messages.choose(&mut self.rng).unwrap_or(&Kind::Delay);
            self.fault(kind)
        });
        // A process may return before the others have elected new leaders.
        let shortest = if kind.is_of_messages() || kind == Kind::Wipe { 800 } else { 100 };
        let calm = self.rng.random_range(200..1_200);
        let last = self.rng.random_range(shortest..3_000);
        // These end when a node is admitted or ready, which requires working links.
        let is_alone = matches!(kind, Kind::Wipe | Kind::KillTwo);
        Step {
            calm: Duration::from_millis(calm),
            last: Duration::from_millis(last),
            around: around.filter(|around| around.zone != fault.zone && !is_alone),
            fault,
        }
    }

    fn fault(&mut self, kind: Kind) -> Fault {
        let zone = *ZONES.choose(&mut self.rng).unwrap_or(&ZONES[0]);
        let others: Vec<&'static str> = ZONES.into_iter().filter(|other| *other != zone).collect();
        Fault {
            kind,
            zone,
            other: others.choose(&mut self.rng).unwrap_or(&ZONES[0]),
            direction: if self.rng.random_bool(0.5) { "to" } else { "from" },
            delay_ms: self.rng.random_range(10..400),
            share: self.rng.random_range(0.1..0.5),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_schedule() {
        let steps = |seed| {
            let mut schedule = Schedule::new(seed);
            (0..50).map(|_| schedule.next()).collect::<Vec<_>>()
        };
        assert_eq!(steps(7), steps(7));
        assert_ne!(steps(7), steps(8));
    }

    #[test]
    fn each_kind_comes_in_every_round_and_nothing_hits_itself() {
        for seed in 0..100 {
            let mut schedule = Schedule::new(seed);
            let round: Vec<Step> = Kind::ALL.iter().map(|_| schedule.next()).collect();
            let mut kinds: Vec<Kind> = round.iter().map(|step| step.fault.kind).collect();
            kinds.sort_unstable();
            assert_eq!(kinds, Kind::ALL);
            for step in &round {
                assert_ne!(step.fault.zone, step.fault.other);
                let around = step.around.as_ref();
                assert!(around.is_none_or(
                    |around| around.zone != step.fault.zone && around.kind.is_of_messages()
                ));
            }
        }
    }
}
