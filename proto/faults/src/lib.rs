//! The one model of injected faults. The command, the console, the nodes, chaos, the audit log, the
//! simulation and the manual all take their names, parameters, bounds and descriptions from here.
//!
//! To add a fault, give it a [`Kind`] with its [`Spec`] and its [`Fault::words`], and carry it out
//! in `node/core/base/src/faults`. A fault that ends the process also needs an arm in each of the
//! two hosts: `node/src/cli/halts.rs`, and `scenario/host.rs` of the simulation.
//!
//! Pure. Must not know how a fault is carried out.

mod fault;
mod kind;
mod parameter;
pub mod script;

pub use fault::{Direction, Fault};
pub use kind::{Kind, Scope, Spec};
pub use parameter::{LAST_DEFAULT, LAST_MAX, OFFSET_MS_MAX, Parameter, Unit};
