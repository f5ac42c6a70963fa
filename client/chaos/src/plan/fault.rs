//! An event of a run, with the name under which the results count it. Pure.

use serde::Serialize;
pub(crate) use tristream_faults::script::names;
use tristream_faults::script::{Event, Member};
use tristream_faults::{self as faults, Direction};

use crate::cluster::Node;

/// The name of a fault in the results. Some released names are finer than those of
/// `tristream fault`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// SIGKILL, then a restart.
    Kill,
    /// The process stands still, so a leader may not notice that another one was elected.
    Pause,
    /// A node is cut off from the other zones.
    Isolate,
    /// One direction between a node and other zones is cut.
    OneWay,
    /// A node is cut off from one zone.
    Bridge,
    /// Messages are slow.
    Delay,
    /// Messages and their connections are lost.
    Loss,
    /// A node loses its data, and a new one takes its place.
    Wipe,
    /// SIGKILL in two zones at once.
    KillTwo,
    /// A graceful stop, then a restart.
    Terminate,
    /// A disk is slow.
    SlowDisk,
    /// A disk completes nothing.
    StalledDisk,
    /// A disk has no space.
    FullDisk,
    /// A bit flips in a stored record of the run's stream.
    FlipBit,
    /// Not a fault: a shard of the run's stream is split.
    Split,
    /// No node can reach the archive.
    ArchiveOutage,
    /// SIGKILL, which also takes the writes that were not synced.
    PowerLoss,
    /// Links have a limited bandwidth.
    NarrowLink,
    /// Links pass only small messages.
    GrayLink,
    /// Any other fault, under its own name.
    #[serde(untagged)]
    Other(faults::Kind),
}

impl Kind {
    fn of(event: &Event) -> Kind {
        let Some(fault) = event.fault() else { return Kind::Split };
        let is_one_way = fault.direction.unwrap_or_default() != Direction::Both;
        match fault.fault {
            faults::Kind::Partition if is_one_way => Kind::OneWay,
            faults::Kind::Partition if event.peer.is_some() => Kind::Bridge,
            faults::Kind::Partition => Kind::Isolate,
            faults::Kind::Stop => Kind::Terminate,
            faults::Kind::Kill => Kind::Kill,
            faults::Kind::Pause => Kind::Pause,
            faults::Kind::Delay => Kind::Delay,
            faults::Kind::Loss => Kind::Loss,
            faults::Kind::Wipe => Kind::Wipe,
            faults::Kind::SlowDisk => Kind::SlowDisk,
            faults::Kind::StalledDisk => Kind::StalledDisk,
            faults::Kind::FullDisk => Kind::FullDisk,
            faults::Kind::FlipBit => Kind::FlipBit,
            faults::Kind::ArchiveOutage => Kind::ArchiveOutage,
            faults::Kind::PowerLoss => Kind::PowerLoss,
            faults::Kind::NarrowLink => Kind::NarrowLink,
            faults::Kind::GrayLink => Kind::GrayLink,
            other => Kind::Other(other),
        }
    }

    pub(crate) fn cuts_power(self) -> bool {
        match self {
            Kind::Other(kind) => kind.cuts_power(),
            kind => kind == Kind::PowerLoss,
        }
    }
}

/// An event whose time counts from the start of its step.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Planned {
    pub(crate) kind: Kind,
    pub(crate) event: Event,
}

impl From<Event> for Planned {
    fn from(event: Event) -> Planned {
        Planned { kind: Kind::of(&event), event }
    }
}

/// Faults that may overlap. The next step begins when all of them are over.
pub(crate) type Step = Vec<Planned>;

pub(crate) type Part<'a> = faults::script::Part<'a, Node>;

impl Member for Node {
    fn name(&self) -> &str {
        &self.name
    }

    fn zone(&self) -> &str {
        &self.zone
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use tristream_faults::script::Target;

    use super::*;

    /// Zones of unequal size.
    pub(crate) fn nodes() -> [Node; 4] {
        ["az-a", "az-b", "az-b-2", "az-c"].map(|name| Node {
            name: name.to_owned(),
            zone: name[..4].to_owned(),
            peer: String::new(),
            port: (&String::new()).into(),
        })
    }

    #[test]
    fn targets_are_numbered_as_in_the_simulation() {
        let find = |target: Target| {
            let kill = faults::Fault::new(faults::Kind::Kill);
            let event = Event::inject(kill, vec![(target, Default::default())]);
            names(event.parts(&nodes(), "az-b-2").unwrap_or_default().iter().map(|part| part.node))
        };
        let numbered = [0, 1, 2, 3, 4].map(Target::Number).map(find);
        assert_eq!(numbered, ["az-a", "az-b", "az-c", "", "az-b-2"]);
        assert_eq!([Target::Leader, Target::LeaderZone].map(find), ["az-b-2", "az-b, az-b-2"]);
    }
}
