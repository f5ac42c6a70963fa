//! The replicated state machines, one for each kind of Raft group: the [`metadata`], a [`shard`], and the lease tables
//! ([`table_group`]).
//!
//! Invariant: applying a command is deterministic. Must not know how a request finds a group's leader.

pub mod metadata;
pub mod shard;
pub mod table_group;
