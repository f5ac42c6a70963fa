//! Tests that know only the binary `tristream` and its ports. This crate must not depend on a crate
//! of the node.
//!
//! [`runs`] put load and faults on real [`clusters`] through [`clients`]. They note what they see
//! in a history, which [`tristream_checker`] judges.

pub mod clients;
pub mod clusters;
pub mod command;
pub mod runs;
