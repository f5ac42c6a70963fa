//! Tristream's vocabulary (`domain`), its wire messages (`wire`, generated from `v1/*.proto`), and
//! the file format in which clients record a run (`recording`). `status` and `load` interpret a
//! cluster's status in the same way for nodes and for commands.
//!
//! Owns the types that every other crate uses, and the one translation between them and the wire
//! (`convert`). Invariant: a value of a domain type is valid by construction; untrusted bytes
//! become domain values only in `convert` and in the `parse`/`decode` functions of `domain`. Must
//! not know: any runtime, clock, socket or file.

pub mod codec;
pub mod convert;
pub mod domain;
pub mod load;
pub mod planted;
pub mod processes;
pub mod recording;
pub mod sigv4;
pub mod status;
pub mod wire;
