//! The load of a run: producers, the clients through which they put records, and readers.
//!
//! Invariant: a client reports the outcome of every record, and all attempts of a call carry the
//! same invocation id. Must not judge.

pub(crate) mod call_log;
pub mod live;
pub mod native;
pub(crate) mod page;
pub mod phases;
pub mod producers;
pub mod raw;
pub mod reading;
mod retries;
pub(crate) mod schedule;
pub(crate) mod slow_seconds;
pub(crate) mod subscriber;

use anyhow::Context;
use bytes::Bytes;
use futures::future::BoxFuture;
use tristream_checker::history::{Position, SequenceNumber};

/// A record to put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// Its partition key.
    pub key: String,
    /// Its data: text.
    pub data: Bytes,
}

/// The outcome of one record.
pub type Outcome = Result<Position, Failure>;

/// Why a client gave a record up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// It is certainly not stored.
    pub nothing_stored: bool,
    /// The client was told, or must assume, that another try may succeed.
    pub retryable: bool,
    /// In the client's words.
    pub why: String,
}

impl Failure {
    /// May be stored or not.
    pub fn unknown(why: impl Into<String>) -> Failure {
        Failure { nothing_stored: false, retryable: true, why: why.into() }
    }
}

/// The client of one producer.
pub trait PutClient: Send {
    /// Puts these with one call (PutRecord for one, PutRecords for several): one outcome for each,
    /// in their order. An error is the test's own failure, not the cluster's.
    fn put<'a>(
        &'a mut self,
        stream: &'a str,
        records: &'a [Put],
    ) -> BoxFuture<'a, anyhow::Result<Vec<Outcome>>>;

    /// Whether the last call is known to promise the order of the records of each key.
    fn was_ordered(&self) -> bool {
        false
    }
}

/// Whether a client that is told this code (by AWS's rules) tries again.
pub fn is_retryable(status: u16, code: &str) -> bool {
    status >= 500 || matches!(code, "ProvisionedThroughputExceededException" | "InternalFailure")
}

/// Whether an error of the Kinesis API tells an application that no attempt of its call has stored
/// anything. `text` includes the name of the exception, which a load balancer's own 503 lacks.
pub fn says_nothing_stored(status: u16, text: &str) -> bool {
    (400..500).contains(&status) || status == 503 && text.contains("ServiceUnavailableException")
}

/// The same failure for each of `count` records.
pub fn all(count: usize, failure: &Failure) -> Vec<Outcome> {
    vec![Err(failure.clone()); count]
}

pub(crate) fn position(shard: &str, number: &str) -> anyhow::Result<Position> {
    let parsed = SequenceNumber::parse(number);
    let number = parsed.with_context(|| format!("{number:?} is not a sequence number"))?;
    Ok(Position { shard: shard.into(), number })
}
