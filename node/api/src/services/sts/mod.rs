//! The Security Token Service (STS): who the caller is, and temporary credentials for roles.
//!
//! This is the smallest service, and the example for a new one.

mod assume_role;
mod get_caller_identity;

use tristream_aws::{Model, Protocol};
use tristream_services::access::Class;

use super::{Handler, Operation, Permission, Service};

/// STS.
pub static SERVICE: Service = Service {
    model: Model::new("STS", "sts", &[Protocol::Query])
        .with_query("2011-06-15", "https://sts.amazonaws.com/doc/2011-06-15/"),
    handler: Handler::Table(OPERATIONS),
};

const ASSUME: Permission =
    Permission::OnResource("sts:AssumeRole", Class::Change, assume_role::resource);

const OPERATIONS: &[Operation] = &[
    Operation::new("GetCallerIdentity", Permission::AnyKey(Class::Read), |_, caller, _| {
        Box::pin(get_caller_identity::run(caller))
    }),
    Operation::new("AssumeRole", ASSUME, |context, caller, input| {
        Box::pin(assume_role::run(context, caller, input))
    }),
];
