//! The condition keys whose values are not in a [`Request`].
//!
//! Invariant: a value that nobody has supplied is unknown, which is not the same as absent. A
//! condition on it never widens access: it fails in an Allow, and holds in a Deny.

use super::{Request, Shape};

/// A condition key that depends on the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fact {
    /// `aws:RequestedRegion`. The region in the resource's ARN takes precedence.
    Region,
    /// `cloudwatch:namespace`.
    Namespace,
    /// `lambda:FunctionArn`.
    Function,
    /// `sts:ExternalId`.
    ExternalId,
    /// `sts:RoleSessionName`.
    SessionName,
    /// `iam:PassedToService`.
    PassedToService,
    /// `kms:ViaService`.
    ViaService,
    /// `kms:EncryptionContext:aws:s3:arn`.
    EncryptedObject,
    /// A key of AWS that is never evaluated.
    Other,
}

/// The services whose keys are all accepted, because policies for streams, deliveries and functions
/// mention them.
pub(super) const SERVICES: &str = "cloudwatch dynamodb ec2 es firehose glue iam kinesis kms lambda logs s3 secretsmanager sns sqs sts";
/// The accepted keys that begin with `aws:`. Any other is more likely a mistake.
const GLOBAL_KEYS: &str = "calledvia calledviafirst calledvialast epochtime multifactorauthage multifactorauthpresent principalisawsservice \
    principalorgid principalorgpaths principalservicename principaltag principaltype resourceaccount resourceorgid \
    sourceaccount sourcearn sourceidentity sourceorgid sourcevpc sourcevpce tokenissuetime userid username \
    viaawsservice vpcsourceip";

impl Fact {
    /// `key` is in lowercase, and ends before any slash.
    pub(super) fn parse(key: &str) -> Option<Fact> {
        let has = |list: &str, word| list.split(' ').any(|it| it == word);
        Some(match key.split_once(':')? {
            ("aws", "requestedregion") => Fact::Region,
            ("cloudwatch", "namespace") => Fact::Namespace,
            ("lambda", "functionarn") => Fact::Function,
            ("sts", "externalid") => Fact::ExternalId,
            ("sts", "rolesessionname") => Fact::SessionName,
            ("iam", "passedtoservice") => Fact::PassedToService,
            ("kms", "viaservice") => Fact::ViaService,
            ("kms", "encryptioncontext:aws:s3:arn") => Fact::EncryptedObject,
            ("aws", name) if has(GLOBAL_KEYS, name) => Fact::Other,
            (service, name) if has(SERVICES, service) && !name.is_empty() => Fact::Other,
            _ => return None,
        })
    }

    /// The beginning of the actions that can have this key. It is absent from all others.
    fn actions(self) -> &'static str {
        match self {
            Fact::Region | Fact::Other => "",
            Fact::Namespace => "cloudwatch:PutMetricData",
            Fact::Function => "lambda:",
            Fact::ExternalId | Fact::SessionName => "sts:",
            Fact::PassedToService => "iam:PassRole",
            Fact::ViaService | Fact::EncryptedObject => "kms:",
        }
    }
}

/// What is known about a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts(Vec<(Fact, Option<String>)>, Vec<Shape>);

/// The value of a key cannot be determined.
pub(super) struct Unknown;

impl Facts {
    /// Sets the value of a key, or states that it is absent. A value that no operation accepts
    /// stays unknown, because matching patterns against it could take long.
    pub fn set(&mut self, fact: Fact, value: Option<&str>) {
        self.0.retain(|it| it.0 != fact);
        if value.is_none_or(|it| it.len() <= 1_224) {
            self.0.push((fact, value.map(str::to_owned)));
        }
    }

    /// States which objects the ARNs of the form `BUCKET/PREFIX*` stand for. A restriction on any
    /// of them applies.
    pub fn set_objects(&mut self, objects: Vec<Shape>) {
        self.1 = objects;
    }

    /// The objects that `arn` stands for.
    pub(super) fn objects(&self, arn: &str) -> impl Iterator<Item = &Shape> {
        self.1.iter().filter(move |shape| {
            let pair = shape.first().zip(arn.strip_suffix('*'));
            pair.is_some_and(|(first, prefix)| first.0.starts_with(prefix))
        })
    }

    pub(super) fn get<'a>(
        &'a self,
        fact: Fact,
        request: &Request<'a>,
    ) -> Result<Option<&'a str>, Unknown> {
        let start = request.action.get(..fact.actions().len()).unwrap_or_default();
        let region = request.resource.split(':').nth(3).filter(|it| !it.is_empty());
        let value = self.0.iter().find(|it| it.0 == fact).map(|it| it.1.as_deref());
        match fact {
            _ if !start.eq_ignore_ascii_case(fact.actions()) => Ok(None),
            Fact::Region if region.is_some() => Ok(region),
            // A role is for a delivery, unless the call says otherwise.
            Fact::PassedToService => Ok(value.unwrap_or(Some("firehose.amazonaws.com"))),
            _ => value.ok_or(Unknown),
        }
    }
}
