//! Translates wire messages to domain values and back. Untrusted messages become domain values only
//! here.

mod put;
mod types;

pub use put::Put;

/// A message that breaks the protocol. The peer or client is broken, or of another version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad message: {0}")]
pub struct BadMessage(pub String);

impl BadMessage {
    fn new(what: impl std::fmt::Display) -> BadMessage {
        BadMessage(what.to_string())
    }
}
