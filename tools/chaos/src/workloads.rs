//! The clients that test iterators, lease tables and consumer groups, both in `tristream chaos` and
//! in the simulation.
//!
//! Invariant: they reach the nodes only through a [`Testbed`], and draw all choices from their
//! seed. Must not know faults, and must not judge.

mod dynamodb;
pub mod iterators;
pub mod leases;
mod link;
pub mod members;
mod subscription;

use std::time::Duration;

use serde_json::Value;
use tristream_checker::history::History;
use tristream_client::domain::StreamName;
use tristream_client::{Client, Error, wire};

pub use self::link::Link;
pub use self::subscription::Subscription;
pub use crate::port::{Response, Service};

const ZONES: usize = 3;

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The stream does not take records yet.
    Forming,
    /// Faults.
    Storm,
    /// No more faults; puts continue.
    Calm,
    /// No more puts; replicas are read.
    Audit,
    /// Everything has been read.
    Done,
}

/// One attempt of an AWS operation.
pub struct Attempt<'a> {
    pub service: Service,
    pub operation: &'a str,
    pub body: &'a Value,
    /// The ID that all attempts of a call share.
    pub invocation: Option<&'a str>,
    /// How long it waits for the response.
    pub patience: Duration,
}

/// Why an attempt has no response.
pub enum Silence {
    /// Nothing was sent.
    NotConnected,
    /// It may have arrived.
    Broken,
}

/// A real or a simulated cluster, and the run that tests it.
#[allow(async_fn_in_trait, reason = "the clients of a run share one task")]
pub trait Testbed {
    /// How often a call to a table is attempted.
    const TABLE_ATTEMPTS: u32;
    /// Whether large items are written too, so that the tables take checkpoints and purge their
    /// log.
    const PADS_TABLE: bool;

    fn stream(&self) -> &StreamName;

    /// The name of the table that the run creates.
    fn table(&self) -> &str;

    /// The name of its consumer group, which no other stream has.
    fn group(&self) -> &str;

    fn phase(&self) -> Phase;

    fn history<T>(&self, change: impl FnOnce(&mut History) -> T) -> T;

    /// Calls a node of a zone.
    async fn send(&self, zone: usize, attempt: Attempt<'_>) -> Result<Response, Silence>;

    /// Subscribes at a node of a zone.
    async fn subscribe(
        &self,
        zone: usize,
        request: wire::SubscribeRequest,
    ) -> anyhow::Result<Subscription>;

    /// A native client whose connections are on this link.
    fn client(&self, link: Link) -> anyhow::Result<Client>;

    /// Whether the circumstances of the run explain this refusal of a read.
    fn explains(&self, exception: &str) -> bool;

    /// Whether a member's error means that a recovery has set the tables back to before its group
    /// existed.
    fn has_lost_group(&self, _error: &Error) -> bool {
        false
    }

    /// How many times more records the producers put than by default.
    fn load_factor(&self) -> usize {
        1
    }

    /// Notes what a client must achieve before the run ends.
    fn owe(&self, client: &'static str, what: String);

    /// Notes that it has.
    fn settle(&self, client: &'static str);

    /// Counts an event for the coverage of the run.
    fn count(&self, _what: &str, _times: u64) {}

    /// Waits until the run is in this phase or a later one.
    async fn reached(&self, phase: Phase) {
        while self.phase() < phase {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
