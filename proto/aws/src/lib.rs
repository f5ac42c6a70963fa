//! The wire protocols of AWS services, as a server speaks them. This crate knows no service and
//! does no I/O.
//!
//! A service describes itself with a [`Model`]. Its operations take and return [`Members`] or fail
//! with an [`Exception`], and are the same in every [`Protocol`].
//!
//! ```text
//!  request   what the head of a request says: target, content type, credential, compression
//!  signature verifies Signature Version 4
//!  rest      routes by method and path
//!  protocol  body -> Members, Members -> body        json | cbor | query, xml
//!  model     whole responses and errors              exception
//!  value     the tree, and conversion to the types that an operation asks for
//!  validate  the constraints of a service model
//!  write     one walk over the tree for all encodings
//!  event_stream  the framing of responses that consist of events
//! ```

pub mod event_stream;
pub mod partition;
pub mod query;
pub mod request;
pub mod rest;
pub mod sequence_number;
pub mod shape;
pub mod signature;
pub mod validate;

mod cbor;
mod exception;
mod json;
mod model;
mod protocol;
mod value;
mod write;
mod xml;

#[cfg(test)]
mod testing;

pub use exception::{Exception, echo};
pub use model::Model;
pub use protocol::Protocol;
pub use value::{BASE64, ConversionError, Members, TextMap, Value};
pub use write::{Direct, Output, Write};
