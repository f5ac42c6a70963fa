//! The Security Token Service (STS), as far as tools need it to find out their account.
//!
//! This is the smallest service, and the example for a new one.

mod get_caller_identity;

use tristream_aws::{Model, Protocol};
use tristream_router::access::Class;

use super::{Handler, Operation, Permission, Service};

/// STS.
pub static SERVICE: Service = Service {
    model: Model::new("STS", "sts", &[Protocol::Query])
        .with_query("2011-06-15", "https://sts.amazonaws.com/doc/2011-06-15/"),
    handler: Handler::Table(OPERATIONS),
};

const OPERATIONS: &[Operation] =
    &[Operation::new("GetCallerIdentity", Permission::AnyKey(Class::Read), |_, caller, _| {
        Box::pin(get_caller_identity::run(caller))
    })];
