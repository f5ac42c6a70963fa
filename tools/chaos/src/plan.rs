//! What a run will do and test: its faults, their times, the promises and the expectations.
//!
//! Pure. Must not know a run.

pub(crate) mod disks;
pub(crate) mod fault;
pub(crate) mod power_loss;
pub(crate) mod promises;
pub(crate) mod scenarios;
pub(crate) mod schedule;
pub(crate) mod script;
pub(crate) mod shape;
pub(crate) mod transcript;
