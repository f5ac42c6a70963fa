//! IAM's policy language: parsing, and the decision on a request.
//!
//! ```text
//!  json       JSON that keeps duplicate keys, so that they can be refused
//!  statement  the grammar of a policy, and whether a statement applies to a request
//!  condition  the Condition element
//!  facts      the condition keys whose values only some callers know
//!  paths      the paths in the ARNs of roles and users
//!  pattern    wildcards in strings and ARNs
//!  evaluate   combines statements into a decision, and explains it
//!  deleted    ends the grants to a user or role that is deleted
//!  templates  ready-made policies
//!  warnings   what cannot work in a valid policy
//! ```

mod condition;
mod deleted;
mod evaluate;
mod facts;
mod json;
mod paths;
mod pattern;
mod statement;
mod templates;
#[cfg(test)]
mod tests;
mod warnings;

use std::collections::BTreeMap;
use std::net::IpAddr;

use tristream_proto::domain::Timestamp;

pub use deleted::without_grants_to;
pub use facts::{Fact, Facts};
pub use paths::without_path;
pub use pattern::Shape;
use statement::Statement;
pub use templates::{administrator, consumer, observer, producer};

/// Where a policy is attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// To a user.
    Identity,
    /// To a stream or a consumer.
    Resource,
}

/// A parsed policy.
#[derive(Clone, Debug)]
pub struct Policy {
    statements: Result<Vec<Statement>, Error>,
}

/// Why a text is not a policy that can be evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Policy {
    /// Parses a policy, and refuses everything that the evaluator does not know.
    pub fn parse(text: &str, kind: Kind) -> Result<Policy, Error> {
        Ok(Policy { statements: Ok(statement::parse_policy(text, kind).map_err(Error)?) })
    }

    /// Parses a stored policy. One that cannot be parsed explicitly denies every request.
    pub fn parse_or_deny(text: &str, kind: Kind) -> Policy {
        Policy { statements: statement::parse_policy(text, kind).map_err(Error) }
    }

    /// Whether its decision on `action` can depend on the tags of the resource.
    pub fn tests_resource_tags(&self, action: &str) -> bool {
        self.statements.iter().flatten().any(|it| it.tests_resource_tags(action))
    }
}

/// A request, and the values of its condition keys.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// `arn:aws:iam::ACCOUNT:user/NAME`, or `arn:aws:iam::ACCOUNT:root`.
    pub principal_arn: &'a str,
    /// The principal's account.
    pub principal_account: &'a str,
    /// For example `kinesis:PutRecord`.
    pub action: &'a str,
    /// An ARN, or `*` for an action without a resource.
    pub resource: &'a str,
    /// The account that owns the resource.
    pub resource_account: &'a str,
    /// `aws:SourceIp`.
    pub source_ip: Option<IpAddr>,
    /// `aws:SecureTransport`.
    pub is_over_tls: bool,
    /// `aws:CurrentTime`.
    pub now: Timestamp,
    /// `aws:ResourceTag/KEY`.
    pub resource_tags: &'a BTreeMap<String, String>,
    /// `aws:RequestTag/KEY`.
    pub request_tags: &'a BTreeMap<String, String>,
    /// `aws:TagKeys`.
    pub tag_keys: &'a [String],
}

/// The outcome of an evaluation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The request may go ahead.
    Allow,
    /// A statement in a policy of this kind denies it.
    ExplicitDeny(Kind),
    /// It needs the permission of a policy of this kind, and none gives it.
    ImplicitDeny(Kind),
}

impl Decision {
    /// The message of AWS's `AccessDeniedException`, or `None` if the request is allowed.
    pub fn message(self, request: &Request<'_>) -> Option<String> {
        let Request { principal_arn, action, resource, .. } = request;
        let cause = match self {
            Decision::Allow => return None,
            Decision::ExplicitDeny(Kind::Identity) => {
                "with an explicit deny in an identity-based policy".to_owned()
            }
            Decision::ExplicitDeny(Kind::Resource) => {
                "with an explicit deny in a resource-based policy".to_owned()
            }
            Decision::ImplicitDeny(Kind::Identity) => {
                format!("because no identity-based policy allows the {action} action")
            }
            Decision::ImplicitDeny(Kind::Resource) => {
                format!("because no resource-based policy allows the {action} action")
            }
        };
        Some(format!(
            "User: {principal_arn} is not authorized to perform: {action} on resource: {resource} {cause}"
        ))
    }
}

impl Request<'_> {
    /// The principal's ARN after the account: `root`, `user/NAME` or `role/NAME`.
    fn principal_name(&self) -> &str {
        self.principal_arn.splitn(6, ':').nth(5).unwrap_or_default()
    }

    fn is_from_root(&self) -> bool {
        self.principal_name() == "root"
    }
}
