//! The client commands of the `tristream` binary. This crate does not depend on the node.
