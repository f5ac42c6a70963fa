//! The parts of a shard that the model of resharding runs, and the events by which a simulated run
//! is compared with that model (docs/internals/model.md). This is not a stable interface.

use bytes::Bytes;
use tristream_proto::domain::{NodeId, Record, SequenceNumber};

pub use super::appender::rules::{Choice, awaits_earlier_terms, awaits_seal, choose};
pub use super::appender::task::ENTRIES_IN_FLIGHT_MAX;
pub use super::command::{Outline, append, calls, has_opening, outline, seal};
pub use super::handover::steps;
pub use super::machine::{Closed, Outcome, Reply, ShardMachine};

/// What a replica of a shard did.
#[derive(Clone, Debug)]
pub enum Event {
    /// The replica leads in this term, but has not applied the entries of earlier terms.
    Elected(u64, NodeId),
    /// A put has reached the replica.
    Put(Vec<Record>),
    /// The replica has proposed a command in this term.
    Proposed(u64, NodeId, Bytes),
    /// The replica has acknowledged records with these sequence numbers.
    Acknowledged(Vec<Record>, Vec<SequenceNumber>),
    /// The replica has dropped its deduplication window.
    WindowDropped,
}
