//! GetCallerIdentity: the caller's account. Terraform's AWS provider calls it first, and builds ARNs from the result.
//!
//! Invariant: the account and the partition are those in the ARNs of the caller's streams. On an open
//! cluster every caller is the root user of its account.

use tristream_aws::{Members, partition};

use crate::services::{Caller, Outcome};

/// Describes the caller.
pub(super) async fn run(Caller { account, region, arn, .. }: Caller<'_>) -> Outcome {
    let arn = arn.map_or_else(
        || format!("arn:{}:iam::{account}:root", partition::of(region)),
        str::to_owned,
    );
    let id = arn.split_once(":user/").map_or(account, |(_, user)| user).to_owned();
    Ok(Some(Members::new().with("Arn", arn).with("UserId", id).with("Account", account)))
}
