//! The part of DynamoDB's API that Kinesis consumers use, evaluated on ordered rows of bytes.
//!
//! This crate is pure: it has no clock, randomness or I/O, and knows nothing of Raft. A [`Call`] is
//! parsed into a [`Request`], which runs on a [`Draft`] and yields a [`Response`]. The caller
//! replicates the draft's changes.
//!
//! ```text
//!  request     the names of the operations, and the promise that an error changes nothing
//!  operations  what each operation checks, reads and writes       input | capacity | response
//!  expression  syntax trees, from expressions and from legacy parameters
//!  store       keeps indexes and expiry rows in step with the items  space
//!  schema      the key of an item in a table or an index
//!  layout      the stored format
//!  value       attribute values and their JSON                    number
//!  rows        ordered rows and drafts                            error
//! ```

mod access;
mod capacity;
mod constraints;
mod error;
mod expression;
mod input;
mod layout;
mod number;
mod operations;
mod request;
mod response;
mod rows;
mod schema;
mod space;
mod store;
mod value;

#[cfg(test)]
mod tests;

pub use access::{Permission, permissions, request_tags};
pub use request::{Call, OPERATIONS, Request, Token};
pub use response::Response;
pub use rows::{Changes, Direction, Draft, Row, Rows, Scan};
pub use space::{Sizes, Usage};
pub use store::expire;
