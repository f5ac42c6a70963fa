//! The AWS services that a node offers, one directory each.

pub mod kinesis;
