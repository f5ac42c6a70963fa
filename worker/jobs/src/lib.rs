//! The definitions of jobs: Firehose deliveries, Kinesis channels and Lambda event source mappings.
//! This crate does no I/O.
//!
//! A job keeps its configuration as the API received it, without secrets. Nodes and workers derive
//! the same plan from it: a node to refuse a bad configuration, and a worker to run it.
//!
//! ```text
//!  job          what the tables store
//!  delivery     a destination's configuration -> `Delivery`      prefix, copy
//!  description  the same configuration as the API describes and updates it
//!  mapping      a mapping's configuration -> `Mapping`           filter
//!  event        the JSON that a mapping passes to its handler
//!  channel      a channel's configuration -> `Delivery` and `Channel`
//!  processing   what a delivery does to records -> `Processing`
//!  catalog      the names that a worker's operator allows
//!  value        converts a record's values exactly, or refuses   json
//! ```

pub mod catalog;
pub mod channel;
pub mod copy;
pub mod delivery;
pub mod description;
pub mod event;
pub mod filter;
pub mod json;
pub mod mapping;
pub mod prefix;
pub mod processing;
pub mod value;

mod fields;
mod job;
mod objects;
#[cfg(test)]
mod tests;

pub use fields::Fields;
pub use job::{Job, Kind, Plan};

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// Refuses a feature of AWS by its name.
fn unsupported<T>(what: impl std::fmt::Display) -> Result<T, Invalid> {
    Err(Invalid(format!("Tristream does not support {what}.")))
}
