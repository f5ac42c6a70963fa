//! IAM's policy language: parsing, and the decision on a request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use tristream_proto::domain::Timestamp;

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
pub struct Policy {}

/// Why a text is not a policy that can be evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Policy {
    /// Parses a policy, and refuses everything that the evaluator does not know.
    pub fn parse(_text: &str, _kind: Kind) -> Result<Policy, Error> {
        Ok(Policy {})
    }

    /// Parses a stored policy. One that cannot be parsed explicitly denies every request.
    pub fn parse_or_deny(_text: &str, _kind: Kind) -> Policy {
        Policy {}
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
    pub fn message(self, _request: &Request<'_>) -> Option<String> {
        Some(String::new())
    }
}

/// Decides a request by the named policies of its principal and the policy of its resource.
pub fn decide(
    _request: &Request<'_>,
    _identity: &[(&str, &Policy)],
    _resource: Option<&Policy>,
) -> Decision {
    Decision::ImplicitDeny(Kind::Identity)
}

/// Explains [`decide`] to a person, a sentence each.
pub fn explain(
    _request: &Request<'_>,
    _identity: &[(&str, &Policy)],
    _resource: Option<&Policy>,
) -> Vec<String> {
    Vec::new()
}

/// A policy that allows everything.
pub fn administrator() -> String {
    String::new()
}

/// A policy that allows `tristream:Observe`.
pub fn observer() -> String {
    String::new()
}

/// The least that a producer needs, with any SDK, the KPL or the native client. `stream_arn` may have wildcards.
pub fn producer(_stream_arn: &str) -> String {
    String::new()
}

/// The least that a consumer needs. With an `application`, it may also keep the checkpoints of that KCL application or
/// native consumer group.
pub fn consumer(_stream_arn: &str, _application: Option<&str>) -> String {
    String::new()
}
