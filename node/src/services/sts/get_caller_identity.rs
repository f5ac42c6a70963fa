//! GetCallerIdentity: the caller's account. Terraform's AWS provider calls it first, and builds ARNs from the result.
//!
//! Invariant: the account and the partition are those in the ARNs of the caller's streams. The node checks no
//! credentials, so every caller is the root user of its account.

use tristream_aws::{Members, partition};

use crate::services::{Caller, Outcome};

/// Describes the caller.
pub(super) async fn run(Caller { account, region, .. }: Caller<'_>) -> Outcome {
    let arn = format!("arn:{}:iam::{account}:root", partition::of(region));
    Ok(Some(Members::new().with("Arn", arn).with("UserId", account).with("Account", account)))
}
