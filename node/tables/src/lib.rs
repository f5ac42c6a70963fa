//! The part of DynamoDB's API that Kinesis consumers use, evaluated on ordered rows of bytes.
//!
//! This crate is pure: it has no clock, randomness or I/O, and knows nothing of Raft. A [`Call`] is parsed into a
//! [`Request`], which runs on a [`Draft`] and yields a [`Response`]. The caller replicates the draft's changes.

mod request;
mod rows;

pub use request::{Call, OPERATIONS, Request, Response, expire};
pub use rows::{Changes, Direction, Draft, Row, Rows, Scan};
