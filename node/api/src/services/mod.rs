//! The AWS services that a node offers on its Kinesis port, one directory each.
//!
//! Owns what a request means, from its head and its complete body to the response. The protocols
//! are those of `tristream_aws`. Must not know connections, or the limits on requests in progress.
//!
//! ```text
//!  dispatch  chooses the service -> caller  account, region, call ID
//!                                -> service  its table of operations, or its own handler
//! ```
//!
//! To add a service, copy `sts/`, declare the module, and add its line to [`SERVICES`]. To add an
//! operation, write its file and add its line to the table in the service's `mod.rs`.

mod caller;
mod dispatch;
mod facts;
mod foreign;
mod jobs;
mod retry;
mod service;

pub mod cloudwatch;
pub mod dynamodb;
pub mod firehose;
pub mod kinesis;
pub mod lambda;
pub mod sts;

pub use caller::Caller;
pub use dispatch::Destination;
pub(crate) use retry::{Attempts, TrustsAllSdks};
pub(crate) use service::NO_OPERATION;
pub use service::{Context, Done, Handler, Operation, Outcome, Permission, Request, Service};

/// All services.
pub static SERVICES: &[&Service] = &[
    &kinesis::SERVICE,
    &cloudwatch::SERVICE,
    &sts::SERVICE,
    &dynamodb::SERVICE,
    &firehose::SERVICE,
    &lambda::SERVICE,
];
