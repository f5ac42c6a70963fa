//! The permission that a call needs, and what the policies say to it.
//!
//! Invariant: a stream is judged by its name in the metadata, so every spelling of it has the same ARN, owner and policy.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use tristream_aws::partition;
use tristream_proto::domain::StreamName;
use tristream_security::policy::{self, Decision, Kind, Policy, Request};
use tristream_state::metadata::View;

use super::authenticate::{Holder, Principal};
use super::role::ASSUME;
use super::{Guard, Remote, cache};

/// Watching the cluster: its status, metrics and console.
pub const OBSERVE: &str = "tristream:Observe";
/// Maintaining it: backups, drains, users and policies.
pub const ADMIN: &str = "tristream:Admin";
/// Injecting faults, on nodes that allow them.
pub const FAULTS: &str = "tristream:Faults";
/// Running deliveries and mappings.
pub const WORK: &str = "tristream:Work";

/// The actions that a resource policy can grant to another account.
const SHARED: [&str; 10] = [
    "kinesis:DescribeStream",
    "kinesis:DescribeStreamConsumer",
    "kinesis:DescribeStreamSummary",
    "kinesis:GetRecords",
    "kinesis:GetShardIterator",
    "kinesis:ListShards",
    "kinesis:PutRecord",
    "kinesis:PutRecords",
    "kinesis:SubscribeToShard",
    "tristream:UseGroup",
];

/// What a call acts on.
#[derive(Clone, Debug)]
pub enum Resource {
    /// The caller's account as a whole: `*`.
    Account,
    /// The cluster, which belongs to its own account: `*`.
    Cluster,
    /// Something with this ARN that has no tags and no policy.
    Other(String),
    /// The stream that has or would have this name in the metadata, or a part of it.
    Stream(StreamName, Part),
}

/// What a call acts on within a stream.
#[derive(Clone, Debug)]
pub enum Part {
    /// The stream itself.
    Whole,
    /// The registered consumer of this name.
    Consumer(String),
    /// The native consumer group of this name.
    Group(String),
}

/// An action on a resource.
#[derive(Clone, Debug)]
pub struct Need {
    /// For example `kinesis:PutRecord`.
    pub action: Cow<'static, str>,
    /// What it acts on.
    pub resource: Resource,
    /// The tags that it sets.
    pub tags: BTreeMap<String, String>,
    /// The keys of the tags that it sets or removes.
    pub tag_keys: Vec<String>,
}

impl Need {
    /// An action that changes no tags.
    pub fn new(action: impl Into<Cow<'static, str>>, resource: Resource) -> Need {
        Need { action: action.into(), resource, tags: BTreeMap::new(), tag_keys: Vec::new() }
    }

    /// An action on the cluster.
    pub fn of_cluster(action: &'static str) -> Need {
        Need::new(action, Resource::Cluster)
    }

    /// An action on a stream itself.
    pub fn of_stream(action: &'static str, name: &StreamName) -> Need {
        Need::new(action, Resource::Stream(name.clone(), Part::Whole))
    }

    /// Whether a text exceeds what any operation accepts. Requests are validated only later, and matching patterns
    /// against such texts could take minutes.
    fn is_oversized(&self) -> bool {
        let is_longer = |text: &str, chars_max| text.chars().nth(chars_max).is_some();
        let name = match &self.resource {
            Resource::Other(name)
            | Resource::Stream(_, Part::Consumer(name) | Part::Group(name)) => name,
            _ => "",
        };
        is_longer(name, 1_024)
            || self.tag_keys.len() > 200
            || self.tag_keys.iter().any(|key| is_longer(key, 128))
            || self.tags.values().any(|value| is_longer(value, 256))
    }
}

/// Why a need is not met.
pub(super) struct Denial {
    pub(super) message: String,
    pub(super) resource: String,
}

/// A resource as the policies see it.
struct Described<'a> {
    arn: Cow<'a, str>,
    owner: &'a str,
    tags: Option<&'a BTreeMap<String, String>>,
    policy: Option<&'a str>,
}

type Evaluate<'a, T> = &'a dyn Fn(&Request<'_>, &[(&str, &Policy)], Option<&Policy>) -> T;

impl Guard {
    /// Decides a need.
    pub(super) fn decide(
        &self,
        view: &View,
        (principal, remote): (&Principal, Remote),
        need: &Need,
    ) -> Result<(), Denial> {
        let action = &*need.action;
        let fixed = match &principal.holder {
            _ if principal.only_observes && action != OBSERVE => Some(false),
            Holder::Root => return Ok(()),
            Holder::Node => Some(action == OBSERVE || action == FAULTS),
            Holder::Worker => Some(action == WORK || action == ASSUME),
            Holder::User(_) if self.is_part_of_job(principal, need) => Some(true),
            Holder::User(_) => None,
        };
        if need.is_oversized() {
            let message =
                "The request has a name or a tag that is too long, or too many tags.".to_owned();
            return Err(Denial { message, resource: "*".to_owned() });
        }
        self.evaluate(view, (principal, remote), need, &|request, identity, resource| {
            let decision = match fixed {
                Some(true) => Decision::Allow,
                Some(false) => Decision::ImplicitDeny(Kind::Identity),
                None => policy::decide(request, identity, resource),
            };
            let denial = |message| Denial { message, resource: request.resource.to_owned() };
            decision.message(request).map(denial).map_or(Ok(()), Err)
        })
    }

    /// Whether a user may do something, the ARN that was checked, and why. `None` if there is no such user.
    pub fn explain(
        &self,
        view: &View,
        user: &str,
        remote: Remote,
        need: &Need,
    ) -> Option<(bool, String, Vec<String>)> {
        let principal =
            self.stand_in(&view.security.directory.users.get(user)?.account, Some(user));
        Some(self.evaluate(view, (&principal, remote), need, &|request, identity, resource| {
            let is_allowed = policy::decide(request, identity, resource) == Decision::Allow;
            (is_allowed, request.resource.to_owned(), policy::explain(request, identity, resource))
        }))
    }

    /// A principal without a key: a user, or the root of an account, which has no rights in other accounts.
    pub(super) fn stand_in(&self, account: &str, user: Option<&str>) -> Principal {
        Principal {
            access_key: String::new(),
            account: account.to_owned(),
            arn: self.principal_arn(account, user),
            holder: Holder::User(user.unwrap_or_default().to_owned()),
            only_observes: false,
            runs_jobs: false,
        }
    }

    fn evaluate<T>(
        &self,
        view: &View,
        (principal, remote): (&Principal, Remote),
        need: &Need,
        evaluate: Evaluate<'_, T>,
    ) -> T {
        let directory = &view.security.directory;
        let user = match &principal.holder {
            Holder::User(name) => directory.users.get(name),
            Holder::Root | Holder::Node | Holder::Worker => None,
        };
        let identity = user.map(|user| directory.policies_of(user)).unwrap_or_default();
        let resource = self.describe(view, &principal.account, &need.resource);
        let may_grant = resource.owner == principal.account
            || SHARED.iter().any(|it| it.eq_ignore_ascii_case(&need.action));
        let policy = resource.policy.filter(|_| may_grant).map(|text| self.parsed(text));
        let no_tags = BTreeMap::new();
        let request = Request {
            principal_arn: &principal.arn,
            principal_account: &principal.account,
            action: &need.action,
            resource: &resource.arn,
            resource_account: resource.owner,
            source_ip: remote.ip,
            is_over_tls: remote.is_over_tls,
            now: self.parts.clock.now(),
            resource_tags: resource.tags.unwrap_or(&no_tags),
            request_tags: &need.tags,
            tag_keys: &need.tag_keys,
        };
        evaluate(&request, &identity, policy.as_deref())
    }

    fn describe<'a>(&'a self, view: &'a View, account: &'a str, of: &'a Resource) -> Described<'a> {
        let bare =
            |arn: &'a str, owner| Described { arn: arn.into(), owner, tags: None, policy: None };
        let (name, part) = match of {
            Resource::Account => return bare("*", account),
            Resource::Cluster => return bare("*", &self.parts.account),
            Resource::Other(arn) => {
                // The ARN of a bucket names no account.
                return bare(
                    arn,
                    arn.split(':').nth(4).filter(|it| !it.is_empty()).unwrap_or(account),
                );
            }
            Resource::Stream(name, part) => (name, part),
        };
        let (owner, region) = name.scope().unwrap_or((&self.parts.account, &self.parts.region));
        let partition = partition::of(region);
        let arn = format!("arn:{partition}:kinesis:{region}:{owner}:stream/{}", name.plain());
        let stream = view.streams.get(name);
        let (tags, policy) =
            (stream.map(|it| &it.tags), stream.and_then(|it| it.settings.policy.as_deref()));
        let (arn, tags, policy) = match part {
            Part::Whole => (arn, tags, policy),
            Part::Group(group) => (format!("{arn}/group/{group}"), tags, policy),
            Part::Consumer(name) => {
                let consumer = stream.and_then(|stream| stream.settings.consumer(name));
                let created = consumer.map_or(0, |consumer| consumer.created.seconds());
                let policy = consumer.and_then(|consumer| consumer.policy.as_deref());
                (format!("{arn}/consumer/{name}:{created}"), consumer.map(|it| &it.tags), policy)
            }
        };
        Described { arn: arn.into(), owner, tags, policy }
    }

    fn parsed(&self, text: &str) -> Arc<Policy> {
        let cached = self.policies.lock().get(text).cloned();
        cached.unwrap_or_else(|| {
            let policy = Arc::new(Policy::parse_or_deny(text, Kind::Resource));
            cache(&mut self.policies.lock(), text.to_owned(), policy.clone());
            policy
        })
    }
}
