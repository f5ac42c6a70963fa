//! Replication, on the side of the sender: how a leader's entries reach the other replicas.
//!
//! | module | job |
//! |---|---|
//! | `network` | openraft's network: sends entries, heartbeats, votes and checkpoints |
//! | `peer_stream` | one gRPC stream to a peer, which all groups share |
//! | `pieces` | splits large checkpoints into messages |
//! | `ack_tracker` | which nodes have an entry, for receipts and lower durability levels |
//! | `ballots` | the votes in the groups that the console watches |
//! | `begun_transfers` | the leadership transfers that have begun |
//! | `intake` | limits the rate at which moved replicas arrive |
//! | `lost_entries_alarm` | detects a peer that has lost entries which it had acknowledged |
//! | `divergence` | detects a leader that lacks committed entries |
//!
//! `inbound` is the receiving side. Must not know any open group.

pub(crate) mod ack_tracker;
pub(crate) mod ballots;
pub(crate) mod begun_transfers;
pub(crate) mod divergence;
pub(crate) mod intake;
pub(crate) mod lost_entries_alarm;
pub(crate) mod network;
pub(crate) mod peer_stream;
pub(crate) mod pieces;
