//! Assembles a [`node`] from its [`config`], and serves peers and native clients over gRPC ([`rpc`]).
//!
//! The binary, the tests and the simulation all start a node here. Must not know the command line.

pub mod config;
pub mod node;
pub mod rpc;
