//! What openraft stores and applies: its log on the node's shared log (`log_store`), a new group's
//! first entry (`founding`), and the committed entries on their way to a `Machine`
//! (`state_machine`).
//!
//! Must not know what a command means.

pub(crate) mod founding;
pub(crate) mod log_store;
pub(crate) mod state_machine;
