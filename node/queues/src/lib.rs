//! The delivery state of queues. Pure: it has no clock, and knows neither Raft nor the content of
//! records.
//!
//! Every replica has a [`State`]. The leader works on a [`Ledger`], and commits its changes as a
//! [`Batch`]. Invariant: a record before its shard's cursor that has no [`Delivery`] is
//! acknowledged or expired.

mod handle;
mod ledger;
mod progress;
mod state;
#[cfg(test)]
mod tests;

pub use handle::{Handle, HandleKey, record_id};
pub use ledger::{Action, Ledger, Queue};
pub use progress::{Counts, Extent};
pub use state::{Batch, Delivery, Place, State};

/// The records in flight at which a queue makes no more first deliveries.
pub const IN_FLIGHT_MAX: usize = 120_000;
/// The same for all delivered and unacknowledged records of a queue, including dead letters.
pub(crate) const QUEUE_DELIVERIES_MAX: usize = 250_000;
/// The same for all queues together.
pub(crate) const CLUSTER_DELIVERIES_MAX: usize = 600_000;
/// A queue may always have this many, so that others cannot stop it.
pub(crate) const RESERVED_DELIVERIES: usize = 100;
