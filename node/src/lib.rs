//! Tristream: a replicated Kinesis Data Streams.
//!
//! This crate has the command line of the `tristream` binary. `docs/internals/architecture.md`
//! shows the crates that it wires together.
//!
//! The library serves the binary and the tests, and changes freely between releases.

pub mod cli;
mod restore;
mod telemetry;
