//! The permission that a call needs, and its evaluation against the policies.
//!
//! Invariant: a stream is judged by its name in the metadata, so every spelling of it has the same
//! ARN, owner and policy.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use tristream_aws::partition;
use tristream_proto::domain::StreamName;
use tristream_security::policy::{Decision, Facts, Kind, Policy, Request, without_path};
use tristream_state::metadata::View;

use super::authenticate::{Holder, Principal};
use super::{Guard, QueueArn, Remote, cache};

/// Watching the cluster: its status, metrics and console.
pub const OBSERVE: &str = "tristream:Observe";
/// Maintaining it: backups, drains, users and policies.
pub const ADMIN: &str = "tristream:Admin";
/// Injecting faults, on nodes that allow them.
pub const FAULTS: &str = "tristream:Faults";
/// Running deliveries and mappings.
pub const WORK: &str = "tristream:Work";

/// Reading the records of a stream.
pub(super) const READ: &str = "kinesis:GetRecords";
/// Assuming a role.
pub(super) const ASSUME: &str = "sts:AssumeRole";

/// The actions that a resource policy can grant to another account.
const SHARED: [&str; 18] = [
    "kinesis:DescribeStream",
    "kinesis:DescribeStreamConsumer",
    "kinesis:DescribeStreamSummary",
    "kinesis:GetRecords",
    "kinesis:GetShardIterator",
    "kinesis:ListShards",
    "kinesis:PutRecord",
    "kinesis:PutRecords",
    "kinesis:SubscribeToShard",
    "kinesis:DescribeQueue",
    "kinesis:ReceiveQueueRecords",
    "kinesis:AcknowledgeQueueRecords",
    "kinesis:UpdateQueueRecordsVisibility",
    "kinesis:ReceiveDeadLetterQueueRecords",
    "kinesis:AcknowledgeDeadLetterQueueRecords",
    "kinesis:UpdateDeadLetterQueueRecordsVisibility",
    "kinesis:RestoreDeadLetterQueueRecords",
    "tristream:UseGroup",
];

/// What a call acts on.
#[derive(Clone, Debug)]
pub enum Resource {
    /// The caller's account as a whole: `*`.
    Account,
    /// The cluster, which belongs to its own account: `*`.
    Cluster,
    /// Something else with this ARN. Only a queue has a policy, and tags in the metadata.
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

    /// Whether a text exceeds what any operation accepts. Requests are validated only later, and
    /// matching patterns against such texts could take minutes.
    pub(super) fn is_oversized(&self) -> bool {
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

/// What a decision depends on, apart from the caller, the need and the metadata.
#[derive(Clone, Default)]
pub(super) struct Terms {
    /// The tags of a [`Resource::Other`].
    pub(super) tags: BTreeMap<String, String>,
    /// Whether only an explicit Deny refuses the call.
    pub(super) needs_no_allow: bool,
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
    /// Evaluates the policies for `need`.
    pub(super) fn decide(
        &self,
        view: &View,
        caller: (&Principal, Remote),
        need: &Need,
    ) -> Result<(), Denial> {
        self.decide_on(view, caller, need, &Terms::default())
    }

    /// Evaluates the policies for `need` under the given terms.
    pub(super) fn decide_on(
        &self,
        view: &View,
        (principal, remote): (&Principal, Remote),
        need: &Need,
        terms: &Terms,
    ) -> Result<(), Denial> {
        let action = &*need.action;
        let fixed = match &principal.holder {
            _ if principal.only_observes && action != OBSERVE => Some(false),
            Holder::Root => return Ok(()),
            Holder::Node => Some(action == OBSERVE || action == FAULTS),
            Holder::Worker => Some(action == WORK || action == ASSUME),
            Holder::User(_) if self.is_part_of_job(view, principal, need) => Some(true),
            Holder::User(_) => None,
        };

        if need.is_oversized() {
            let message =
                "The request has a name or a tag that is too long, or too many tags.".to_owned();
            return Err(Denial { message, resource: "*".to_owned() });
        }

        self.evaluate(
            view,
            (principal, remote),
            (need, &terms.tags),
            &|request, identity, resource| {
                let decision = match fixed {
                    Some(true) => Decision::Allow,
                    Some(false) => Decision::ImplicitDeny(Kind::Identity),
                    None => match principal.facts.decide(request, identity, resource) {
                        Decision::ImplicitDeny(_)
                            if terms.needs_no_allow
                                || self.reads_for_channel(view, principal, need) =>
                        {
                            Decision::Allow
                        }
                        decision => decision,
                    },
                };
                let denial = |message| Denial { message, resource: request.resource.to_owned() };
                let inherited = || {
                    fixed
                        .is_none()
                        .then(|| self.inherited(view, need, &principal.facts, request, identity))?
                };
                decision.message(request).or_else(inherited).map(denial).map_or(Ok(()), Err)
            },
        )
    }

    /// The message of the explicit Deny on a stream that covers a request for one of its consumers,
    /// groups or queues.
    fn inherited(
        &self,
        view: &View,
        need: &Need,
        facts: &Facts,
        request: &Request<'_>,
        identity: &[(&str, &Policy)],
    ) -> Option<String> {
        let (name, part) = match &need.resource {
            Resource::Stream(name, part @ (Part::Consumer(_) | Part::Group(_))) => (name, part),
            Resource::Other(arn) => (&self.queue(view, arn)?.stream, &Part::Whole),
            _ => return None,
        };
        let whole = Resource::Stream(name.clone(), Part::Whole);
        let stream = self.describe(view, request.principal_account, &whole);
        let policy = stream.policy.map(|text| self.parsed(text));
        let resource_tags = stream.tags.unwrap_or(request.resource_tags);
        let on_stream = Request { resource: &stream.arn, resource_tags, ..*request };
        if let Some(denial) =
            facts.inherited_denial(&on_stream, request.resource, identity, policy.as_deref())
        {
            return denial.message(&on_stream);
        }
        // A policy that was written for AWS denies `kinesis:*`, which does not match the action of
        // a group.
        let read = Request { action: READ, ..on_stream };
        // A policy that predates queues must also deny reading the records through a queue.
        let reads = matches!(part, Part::Group(_)) || need.action.starts_with("kinesis:Receive");
        match facts.decide(&read, identity, policy.as_deref()) {
            denial @ Decision::ExplicitDeny(_) if reads => denial.message(&read),
            _ => None,
        }
    }

    /// Whether a user may do something, the ARN that was checked, and why. `None` if there is no
    /// such user. `tags` are the [`stored_tags`](super::stored_tags) of the resource or its
    /// delivery.
    pub fn explain(
        &self,
        view: &View,
        user: &str,
        remote: Remote,
        need: &Need,
        tags: &BTreeMap<String, String>,
    ) -> Option<(bool, String, Vec<String>)> {
        let principal =
            self.stand_in(&view.security.directory.users.get(user)?.account, Some(user));
        if let Some(Denial { message, resource }) =
            self.delivery_denial(view, (&principal, remote), need, tags)
        {
            return Some((false, resource, vec![message + "."]));
        }
        Some(self.evaluate(view, (&principal, remote), (need, tags), &|request, identity, resource| {
            if let Some(why) = self.inherited(view, need, &principal.facts, request, identity) {
                let verdict = "The request is denied explicitly, because a Deny on a stream covers its consumers, groups and queues.";
                return (false, request.resource.to_owned(), vec![verdict.to_owned(), why + "."]);
            }
            let is_allowed = principal.facts.decide(request, identity, resource) == Decision::Allow;
            (is_allowed, request.resource.to_owned(), principal.facts.explain(request, identity, resource))
        }))
    }

    /// A principal without a key: a user, or the root of an account, which has no rights in other
    /// accounts.
    pub(super) fn stand_in(&self, account: &str, user: Option<&str>) -> Principal {
        Principal {
            access_key: String::new(),
            account: account.to_owned(),
            arn: self.principal_arn(account, user),
            holder: Holder::User(user.unwrap_or_default().to_owned()),
            only_observes: false,
            runs_jobs: false,
            signer: None,
            session: None,
            facts: Facts::default(),
        }
    }

    pub(super) fn evaluate<T>(
        &self,
        view: &View,
        (principal, remote): (&Principal, Remote),
        (need, tags): (&Need, &BTreeMap<String, String>),
        evaluate: Evaluate<'_, T>,
    ) -> T {
        let identity = principal.policies(view);
        let resource = self.describe(view, &principal.account, &need.resource);
        // As in AWS, a queue that is being created already has the tags of the request.
        let is_new = matches!(&need.resource, Resource::Other(arn) if QueueArn::parse(arn).is_some_and(QueueArn::is_new));
        let tags = if is_new { &need.tags } else { tags };
        let may_grant = resource.owner == principal.account
            || SHARED.iter().any(|it| it.eq_ignore_ascii_case(&need.action));
        let policy = if may_grant { resource.policy.map(|text| self.parsed(text)) } else { None };
        let request = Request {
            principal_arn: &principal.arn,
            principal_account: &principal.account,
            action: &need.action,
            resource: &resource.arn,
            resource_account: resource.owner,
            source_ip: remote.ip,
            is_over_tls: remote.is_over_tls,
            now: self.parts.clock.now(),
            resource_tags: resource.tags.unwrap_or(tags),
            request_tags: &need.tags,
            tag_keys: &need.tag_keys,
        };
        evaluate(&request, &identity, policy.as_deref())
    }

    pub(super) fn arn_of(&self, view: &View, resource: &Resource) -> String {
        self.describe(view, "", resource).arn.into_owned()
    }

    fn describe<'a>(&'a self, view: &'a View, account: &'a str, of: &'a Resource) -> Described<'a> {
        let bare =
            |arn: &'a str, owner| Described { arn: arn.into(), owner, tags: None, policy: None };
        let (name, part) = match of {
            Resource::Account => return bare("*", account),
            Resource::Cluster => return bare("*", self.home(view).0),
            Resource::Other(arn) if let Some(queue) = self.queue(view, arn) => {
                let tags = Some(&queue.tags);
                let policy = queue.policy.as_deref();
                return Described { tags, policy, ..bare(arn, self.queue_scope(view, queue).0) };
            }
            Resource::Other(arn) => {
                // The ARN of a bucket names no account.
                let owner = arn.split(':').nth(4).filter(|it| !it.is_empty()).unwrap_or(account);
                return Described { arn: without_path(arn), ..bare(arn, owner) };
            }
            Resource::Stream(name, part) => (name, part),
        };

        let (owner, region) = name.scope().unwrap_or(self.home(view));
        let partition = partition::of(region);
        let arn = format!("arn:{partition}:kinesis:{region}:{owner}:stream/{}", name.plain());
        let stream = view.streams.get(name);
        let tags = stream.map(|it| &it.tags);
        let policy = stream.and_then(|it| it.settings.policy.as_deref());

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
