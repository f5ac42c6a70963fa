//! The exit statuses by which `tristream node --detailed-exit-status` tells a supervisor why it
//! must not be restarted.
//!
//! Invariants: the numbers never change. Without the flag, each of them is 1, as in every release.

use std::process::ExitStatus;

use tristream_control::founding::Stop;

/// Why a node cannot run on its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The node was removed, and its directory can be deleted.
    Removed = 80,
    /// The directory is stale, damaged, a copy, or that of a node that was replaced.
    MustRejoin = 81,
    /// A recovery gave the directory up. It may hold the only copy of some records.
    GivenUp = 82,
    /// The same, and the cluster no longer has a node of this name.
    GivenUpAndRemoved = 83,
}

impl Refusal {
    const ALL: [Refusal; 4] =
        [Refusal::Removed, Refusal::MustRejoin, Refusal::GivenUp, Refusal::GivenUpAndRemoved];

    pub(super) fn of(stop: Stop) -> Option<Refusal> {
        Some(match stop {
            Stop::Removed => Refusal::Removed,
            Stop::Replaced | Stop::Stale | Stop::Copy | Stop::Damaged => Refusal::MustRejoin,
            Stop::GivenUp { is_removed: false } => Refusal::GivenUp,
            Stop::GivenUp { is_removed: true } => Refusal::GivenUpAndRemoved,
            Stop::Recovery => return None,
        })
    }

    pub(super) fn of_process(status: &ExitStatus) -> Option<Refusal> {
        Refusal::ALL.into_iter().find(|it| status.code() == Some(*it as i32))
    }

    /// Whether the node no longer belongs to the cluster.
    pub(super) fn is_removed(self) -> bool {
        matches!(self, Refusal::Removed | Refusal::GivenUpAndRemoved)
    }
}
