//! The Rust client of Tristream, a self-hosted Kinesis Data Streams. It sends each record straight
//! to the leader of its shard, and follows failovers, splits and merges.
//!
//! ```sh
//! cargo add tristream-client --path ../tristream/client    # a path in a checkout of Tristream
//! cargo add tokio --features macros,rt-multi-thread
//! ```
//!
//! Start a cluster with `docker compose up -d` or `tristream up`. This program then creates a
//! stream, puts a record and reads it back:
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use tristream_client::{Client, Error, Options, Record, Start, StreamName};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let nodes = ["127.0.0.1:5567", "127.0.0.1:5568", "127.0.0.1:5569"];
//!     let client = Client::connect(nodes, Options::default())?;
//!
//!     let stream: StreamName = "orders".parse()?;
//!     match client.create_stream(&stream, Some(4)).await {
//!         Ok(()) | Err(Error::AlreadyExists(_)) => {}
//!         Err(error) => return Err(error.into()),
//!     }
//!     client.wait_until_active(&stream, Duration::from_secs(30)).await?;
//!
//!     let mut consumer = client.consumer(&stream, Start::Latest).await?;
//!     let number = client.put(&stream, Record::new("alice", "one coffee")?).await?;
//!     println!("stored in {} as {number}", number.shard);
//!
//!     while let Some(event) = consumer.next().await {
//!         if let Some(record) = event?.records.first() {
//!             println!("read {}", String::from_utf8_lossy(&record.data));
//!             break;
//!         }
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Where to go next
//!
//! | To | See |
//! |---|---|
//! | Write many records, in order for each key | [`Producer`] |
//! | Read a whole stream | [`Consumer`] |
//! | Share a stream among processes, with checkpoints | [`Member`] |
//! | Read one shard | [`Client::subscribe`] |
//! | Connect to a secured cluster | [`Client::connect_secure`] |
//! | Change deadlines and buffer sizes | [`Options`] |
//!
//! # Errors
//!
//! The client retries a call until [`Options::deadline`], and the shard stores a retried put only
//! once. If the call still fails, [`Error::retry`] tells whether another attempt can succeed, and
//! [`Error::effect`] whether it may have taken effect.

// The layers of this crate:
//
//  producer (lanes)  many records, in order per key  consumer (walker)  all shards, parents first
//     |                                                 |
//    put             one request to one shard        subscription       one shard, to its end
//       \                                             /
//        client            one call: finds a node, and retries
//       /   |   \
//  map_cache connections retry        the shard map | one channel per node | when to try again
//
// Where a put finds its way:
//
//  from a key to its shard         lanes.rs (`shard_of`), by the shard map in map_cache.rs
//  from a shard to a node          client.rs (`target`, `learn_leader`)
//  from a node to a connection     connections.rs
//  whether and when to retry       put.rs, retry.rs
//  a leader that does not respond  successor.rs
//
// `group` reads the shards that the cluster assigns to a member of a consumer group, each through a
// subscription. `cursor` keeps the positions of a consumer that reads all shards together.
// `access` encrypts the connections to a secured cluster, and signs the calls. `aggregate` unpacks
// the aggregated records of the Kinesis Producer Library for all kinds of reader.
//
// Invariant: after an unknown outcome the client repeats a put only if `Options::retry_unknown` is
// set, and only with the same origins. An origin is a record's call ID and its position in that
// call, by which the shard detects duplicates. Must not know Raft, logs, or more of a node than its
// addresses.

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

pub use access::Access;
#[doc(hidden)]
pub use access::NodeChannel;
pub use aggregate::{Aggregate, InvalidAggregate, UnpackedEvent, UserRecord};
pub use client::{Client, StreamSummary};
pub use connector::{Connection, Connector};
pub use consumer::Consumer;
pub use cursor::{Cursor, Position};
pub use error::Error;
pub use gap::Gap;
pub use group::{Batch, BatchId, Commit, GroupOptions, Member};
pub use map_cache::{StreamDescription, StreamStatus};
#[doc(hidden)]
pub use onlooker::{Look, Onlooker};
pub use options::Options;
pub use producer::{Producer, Receipt};
#[doc(hidden)]
pub use signer::Signer;
pub use subscription::{End, Event, Start, Subscription};
pub use tristream_proto::domain;
pub use tristream_proto::domain::{Record, StreamName};
pub use tristream_proto::sigv4::Credentials;
#[doc(hidden)]
pub use tristream_proto::{recording, status, wire};
#[doc(hidden)]
pub use walker::Walker;
