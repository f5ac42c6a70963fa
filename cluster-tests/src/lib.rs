//! Tests on real and simulated clusters.
//!
//! [`runs`] put load and faults on real [`clusters`] through [`clients`], and `simulation` does the same in one thread, from
//! a seed. Both note what they see in a history, which [`tristream_checker`] judges.

pub mod clients;
pub mod clusters;
pub mod command;
pub mod runs;
#[cfg(target_os = "linux")]
pub mod simulation;
