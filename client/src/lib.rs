//! The native client of Tristream: hashes partition keys itself, and sends each record over gRPC straight to the
//! leader of its shard.
//!
//! ```text
//!  producer  (lanes)   many records, in order per key     consumer  (walker)   all shards, parents first
//!     |                                                      |
//!    put                one request to one shard          subscription         one shard, to its end
//!       \                                                  /
//!        client            one call: finds a node, and retries
//!       /   |   \
//!  map_cache connections retry        the shard map | one channel per node | when to try again
//! ```
//!
//! `group` reads the shards that the cluster assigns to a member of a consumer group, each through a subscription.
//! `cursor` keeps the positions of a consumer that reads all shards together.
//! `access` encrypts the connections to a secured cluster, and signs the calls.
//! `aggregate` unpacks the aggregated records of the Kinesis Producer Library for all kinds of reader.
//!
//! Invariant: after an unknown outcome the client repeats a put only with the same origins, by which the shard
//! recognises the records (and never without `Options::retry_unknown`). Must not know Raft, logs, or more of a node
//! than its addresses.

mod access;
mod aggregate;
mod asked;
mod client;
mod connections;
mod connector;
mod consumer;
mod cursor;
mod error;
mod gap;
mod group;
mod lanes;
mod map_cache;
mod onlooker;
mod options;
mod producer;
mod put;
mod retry;
mod signer;
mod small_puts;
mod subscription;
mod successor;
#[cfg(test)]
mod tests;
mod walker;

pub use access::{Access, NodeChannel};
pub use aggregate::{Aggregate, InvalidAggregate, UnpackedEvent, UserRecord};
pub use client::{Client, StreamSummary};
pub use connector::{Connection, Connector};
pub use consumer::Consumer;
pub use cursor::{Cursor, Position};
pub use error::Error;
pub use gap::Gap;
pub use group::{Batch, BatchId, Commit, GroupOptions, Member};
pub use map_cache::{StreamDescription, StreamStatus};
pub use onlooker::{Look, Onlooker};
pub use options::Options;
pub use producer::{Producer, Receipt};
#[doc(hidden)]
pub use signer::Signer;
pub use subscription::{End, Event, Start, Subscription};
pub use tristream_proto::sigv4::Credentials;
pub use tristream_proto::{domain, recording, status, wire};
#[doc(hidden)]
pub use walker::Walker;
