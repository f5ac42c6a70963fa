//! GetCallerIdentity: the caller's account. Terraform's AWS provider calls it first, and builds
//! ARNs from the result.
//!
//! Invariant: the account and the partition are those in the ARNs of the caller's streams. On an
//! open cluster every caller is the root user of its account, unless it has assumed a role.

use tristream_aws::{Members, partition, request};

use super::assume_role::session_id;
use crate::services::{Caller, Outcome};

/// Describes the caller.
pub(super) async fn run(Caller { account, region, arn, call, parts, .. }: Caller<'_>) -> Outcome {
    let session = match call.and_then(|it| it.principal()) {
        Some(principal) => principal.session_arn(),
        None => request::session_token(parts)
            .filter(|it| it.contains(&format!(":sts::{account}:assumed-role/")))
            .map(str::to_owned),
    };
    let arn = session.as_deref().or(arn).map_or_else(
        || format!("arn:{}:iam::{account}:root", partition::of(region)),
        str::to_owned,
    );
    let id = arn.split_once(":user/").map_or(account, |(_, user)| user).to_owned();
    let id = session.as_deref().map_or(id, session_id);
    Ok(Some(Members::new().with("Arn", arn).with("UserId", id).with("Account", account)))
}
