//! The actions of the model, and how each is told.

use std::fmt::Display;

use tristream_control::reshard::checked::{Call, Response};

use crate::attempt::{Attempt, addressee};
use crate::group::Replica;
use crate::pool::Ref;
use crate::state::{Caller, Records, State, names, phase, stream};
use crate::steps::shard_of;

/// The actions of the model, as the validation counts them. A sweep of the simulation must show
/// each.
pub const ACTIONS: [&str; 16] = [
    "split",
    "merge",
    "put",
    "retry",
    "commit",
    "shard_failover",
    "copy",
    "seal",
    "inherit",
    "publish",
    "stale_response",
    "call_without_response",
    "controller_failover",
    "reader_starts",
    "read",
    "shard_end",
];

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Action {
    Reshard,
    Put {
        shard: usize,
        records: Records,
    },
    Retry {
        shard: usize,
        records: Records,
    },
    /// An entry without records is the seal.
    Commit {
        shard: usize,
        records: Records,
        is_stored: bool,
        is_acked: bool,
    },
    ShardFailover {
        shard: usize,
        kept: usize,
        of: usize,
    },
    Serve {
        caller: Caller,
        call: Ref<Call>,
        replica: Replica,
        response: Option<Ref<Response>>,
    },
    Repeat(Ref<Call>),
    ControllerFailover {
        attempt: Ref<Attempt>,
        keeps_running: bool,
    },
    ReaderStarts,
    /// A read without records finds the end of the shard.
    Read {
        shard: usize,
        records: Records,
    },
}

/// A step of a counterexample.
#[derive(Clone, Debug)]
pub struct Step {
    /// What happens.
    pub sentence: String,
    /// What a script must do to cause it.
    pub cue: Cue,
    /// The shard at which it happens. `None` is the controller and its metadata.
    pub(crate) shard: Option<usize>,
    pub(crate) is_fault: bool,
    /// The phase of each shard afterward.
    pub(crate) phases: Vec<&'static str>,
}

/// What a script of the simulation must do to cause a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cue {
    /// Nothing: the cluster takes the step by itself.
    None,
    /// Split this shard, or merge these two.
    Reshard(Vec<u32>),
    /// Crash the controller at this failpoint of the newest reshard.
    ControllerCrash(&'static str),
    /// Crash the leader of a parent at this failpoint of the newest reshard.
    ParentCrash(&'static str),
    /// A script cannot choose the moment of this step.
    TooFine,
}

pub(crate) fn list(items: impl Iterator<Item = impl Display>) -> String {
    match &Vec::from_iter(items.map(|item| item.to_string()))[..] {
        [] => "nothing".to_owned(),
        [only] => only.clone(),
        [first @ .., last] => format!("{} and {last}", first.join(", ")),
    }
}

/// What a call is for, as an infinitive.
pub(crate) fn purpose(call: &Call) -> String {
    match call {
        Call::Copy(group, _) => format!("read the window of shard {}", shard_of(*group)),
        Call::Seal(group, _) => format!("seal shard {}", shard_of(*group)),
        Call::Inherit(group, it) if it.opening.is_some() => {
            format!("open shard {}", shard_of(*group))
        }
        Call::Inherit(group, _) => format!("copy a window to shard {}", shard_of(*group)),
        Call::Propose(_) => "publish the new map".to_owned(),
    }
}

/// What a caller achieves with a call, as a predicate.
fn effect(call: &Call, response: Option<&Response>) -> String {
    let shard = || shard_of(addressee(call));
    let extent = |has_more| if has_more { "a part of " } else { "" };
    match (call, response) {
        (Call::Propose(_), _) => "publishes the new map".to_owned(),
        (_, Some(Response::Part(it))) => {
            format!("reads {}the window of shard {}", extent(it.more), shard())
        }
        (_, Some(Response::Sealed((_, it)))) => {
            format!(
                "learns the end of shard {}, and {}the rest of its window",
                shard(),
                extent(it.more)
            )
        }
        (Call::Inherit(_, it), _) if it.opening.is_none() => {
            let parents = list(it.parts.iter().map(|part| part.parent.index()));
            format!("gives shard {} what was read from shard {parents}", shard())
        }
        (_, Some(Response::Inherited(it))) if it.opened => format!("opens shard {}", shard()),
        (Call::Inherit(..), _) => {
            format!("gives shard {} more of a window, but not enough to open it", shard())
        }
        _ => format!("asks shard {} for a seal, and its leader proposes one", shard()),
    }
}

impl Action {
    pub(crate) fn sentence(self, after: &State) -> String {
        match self {
            Action::Reshard => {
                let reshard = stream(&after.view).reshards.last().expect("it has just begun");
                let parents = list(reshard.parents.iter().map(|it| it.index()));
                let children = list(reshard.children.iter().map(|it| it.id.index()));
                match reshard.parents.len() {
                    1 => format!("A split of shard {parents} into shards {children} begins."),
                    _ => format!("A merge of shards {parents} into shard {children} begins."),
                }
            }
            Action::Put { shard, records } => {
                format!(
                    "A put of {} reaches shard {shard}, and its leader proposes it.",
                    names(records)
                )
            }
            Action::Retry { shard, records } => {
                format!("Shard {shard} acknowledges a retry of {} from its window.", names(records))
            }
            Action::Commit { shard, records: 0, .. } => format!("Shard {shard} commits its seal."),
            Action::Commit { shard, records, is_stored, is_acked } => {
                let records = names(records);
                match (is_stored, is_acked) {
                    (false, _) => format!("Shard {shard} ignores {records}, because it is sealed."),
                    (_, true) => format!("Shard {shard} stores and acknowledges {records}."),
                    (_, false) => {
                        format!("Shard {shard} stores {records}, but its response is lost.")
                    }
                }
            }
            Action::ShardFailover { shard, kept, of } => {
                format!(
                    "Shard {shard} elects a new leader, which has {kept} of {of} uncommitted entries."
                )
            }
            Action::Serve { caller, call, replica, response } => {
                let caller = match caller {
                    Caller::Controller(_) => "The controller",
                    Caller::Deposed(_) => "The deposed controller",
                    Caller::Late(_) => "The late call",
                };
                let replica = match replica {
                    Replica { behind: 0, is_retired: false } => String::new(),
                    Replica { behind: 0, .. } => ", at a replica that has dropped it".to_owned(),
                    Replica { behind, .. } => {
                        format!(", at a leader that lacks {behind} of its entries")
                    }
                };
                format!("{caller} {}{replica}.", effect(&call, response.as_deref()))
            }
            Action::Repeat(call) => {
                format!(
                    "A call to {} times out and is repeated, but may still arrive.",
                    purpose(&call)
                )
            }
            Action::ControllerFailover { keeps_running: false, .. } => {
                "The controller crashes, and another node continues from the metadata.".to_owned()
            }
            Action::ControllerFailover { .. } => {
                "Another node becomes the controller, but the deposed one keeps running.".to_owned()
            }
            Action::ReaderStarts => "The reader lists the shards.".to_owned(),
            Action::Read { shard, records: 0 } => {
                format!("The reader reaches the end of shard {shard}.")
            }
            Action::Read { shard, records } => {
                format!("The reader gets {} from shard {shard}.", names(records))
            }
        }
    }

    pub(crate) fn told(self, before: &State, after: &State) -> Step {
        let shard = match self {
            Action::Put { shard, .. }
            | Action::Retry { shard, .. }
            | Action::Commit { shard, .. }
            | Action::ShardFailover { shard, .. }
            | Action::Read { shard, .. } => Some(shard),
            Action::Serve { call, .. } if !matches!(*call, Call::Propose(_)) => {
                Some(shard_of(addressee(&call)))
            }
            _ => None,
        };

        let is_fault = after.faults > before.faults;
        let cue = match (self, before.callers[0], stream(&after.view).reshards.last()) {
            (Action::Reshard, _, Some(it)) => {
                Cue::Reshard(it.parents.iter().map(|it| it.index()).collect())
            }
            (Action::ControllerFailover { attempt, keeps_running: false }, ..) => {
                Cue::ControllerCrash(attempt.failpoint)
            }
            (Action::ShardFailover { .. }, Some(Caller::Controller(it)), _) => {
                Cue::ParentCrash(it.failpoint)
            }
            (
                Action::Serve { caller: Caller::Controller(_), .. }
                | Action::Commit { records: 0, .. },
                ..,
            ) if !is_fault => Cue::None,
            _ => Cue::TooFine,
        };

        let phases = after.groups().map(|group| phase(group)).collect();
        Step { sentence: self.sentence(after), cue, shard, is_fault, phases }
    }
}
