//! Exposes the saga to the model of resharding, and describes its calls as data, so that a
//! simulated run can be compared with that model (docs/internals/model.md). This is not a stable
//! interface.

use tristream_proto::domain::GroupId;
use tristream_state::metadata::{Command, Outcome};
use tristream_state::shard::{Inheritance, Inherited, Sealed, WindowPart};

pub use super::calls::Calls;
pub use super::saga::run;

/// A method of [`Calls`], with its arguments.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    Copy(GroupId, u64),
    Seal(GroupId, u64),
    Inherit(GroupId, Inheritance),
    Propose(Box<Command>),
}

/// The result of a [`Call`] that succeeded.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Part(WindowPart),
    Sealed((Sealed, WindowPart)),
    Inherited(Inherited),
    Proposed(Outcome),
}
