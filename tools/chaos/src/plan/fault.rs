//! The events of a run, and the names under which the results count them. Pure.

use serde::Serialize;
use tristream_faults as faults;
pub(crate) use tristream_faults::script::names;
use tristream_faults::script::{Event, Member};

use crate::cluster::Node;

/// What an event does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// It splits a shard of the run's stream.
    Split,
    /// It merges two.
    Merge,
    /// It injects a fault.
    #[serde(untagged)]
    Fault(faults::Kind),
}

impl Action {
    pub(crate) fn of(event: &Event) -> Action {
        match event.kind() {
            Some(kind) => Action::Fault(kind),
            None if event.action == faults::script::Action::Merge => Action::Merge,
            None => Action::Split,
        }
    }

    pub(crate) fn is_fault(self) -> bool {
        matches!(self, Action::Fault(_))
    }

    pub(crate) fn cuts_power(self) -> bool {
        matches!(self, Action::Fault(kind) if kind.cuts_power())
    }
}

/// Events that may overlap, with times that count from the start of the step. The next step begins
/// when all of them are over.
pub(crate) type Step = Vec<Event>;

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
        assert_eq!(find(Target::Follower), "az-c");
        assert_eq!([Target::Leader, Target::LeaderZone].map(find), ["az-b-2", "az-b, az-b-2"]);
    }
}
