//! A job as the tables store it. This is a stored format: fields are only added, with a default.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tristream_proto::domain::{Incarnation, StreamName, Timestamp};

use crate::catalog::{Catalog, Name};
use crate::delivery::{Delivery, role};
use crate::mapping::{Mapping, OnFailure};
use crate::{Fields, Invalid, channel};

/// Follows the ID in `call` once the roles of the buckets have been checked for `iam:PassRole`. No
/// caller chooses that field, and a release that skips the check overwrites it.
const ROLES_PASSED: &str = " with roles";

/// A delivery, a channel or a mapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Identifies it in the cluster.
    pub arn: String,
    /// The name of a delivery, or the UUID of a mapping.
    pub name: String,
    /// The stream that it reads, as the metadata name it.
    pub stream: StreamName,
    /// When it was created.
    pub created: Timestamp,
    /// When its configuration last changed.
    pub updated: Timestamp,
    /// Begins at 1, and rises with each change of its configuration.
    pub version: u64,
    /// The ID of the call that last wrote it, by which a retry is recognized.
    pub call: String,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// When the deletion of a channel began. Its workers then deliver without waiting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<Timestamp>,
    /// Its configuration.
    #[serde(flatten)]
    pub kind: Kind,
}

/// The configuration of a job, with the member names of the API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Kind {
    /// A Firehose delivery, or a [`channel`].
    #[serde(alias = "channel")]
    Delivery {
        /// `KinesisStreamSourceConfiguration`, or null for DirectPut.
        source: Value,
        /// One of `DESTINATIONS`.
        destination: String,
        /// The configuration of that destination.
        configuration: Value,
        /// `DeliveryStreamEncryptionConfigurationInput`, or null.
        encryption: Value,
    },
    /// A Lambda event source mapping.
    Mapping {
        /// The input of CreateEventSourceMapping, with all updates.
        configuration: Value,
    },
}

/// What a job does.
#[derive(Clone, Debug)]
pub enum Plan {
    /// It delivers records.
    Delivery(Box<Delivery>),
    /// It invokes a function.
    Mapping(Mapping),
}

impl Job {
    /// Checks the configuration, and says what it means.
    pub fn plan(&self) -> Result<Plan, Invalid> {
        Ok(match &self.kind {
            Kind::Delivery { configuration, .. } if self.is_channel() => {
                Plan::Delivery(Box::new(channel::plan(configuration)?))
            }
            Kind::Delivery { source, destination, configuration, .. } => {
                Plan::Delivery(Box::new(Delivery::new(source, destination, configuration)?))
            }
            Kind::Mapping { configuration } => Plan::Mapping(Mapping::new(configuration)?),
        })
    }

    /// The roles that a delivery names for its bucket and for its backup, where they are not its
    /// main role.
    pub fn bucket_roles(&self) -> [Option<String>; 2] {
        let (Kind::Delivery { destination, configuration, .. }, Ok(Plan::Delivery(plan))) =
            (&self.kind, self.plan())
        else {
            return [None, None];
        };
        let of =
            |name| role(&Fields::new(configuration).at(name)).ok().filter(|it| *it != plan.role);
        let bucket = if destination != "ExtendedS3" { of("S3Configuration") } else { None };
        let is_apart = configuration["S3BackupMode"] == "Enabled";
        let backup = if is_apart { of("S3BackupConfiguration") } else { bucket.clone() };
        [bucket, backup]
    }

    /// Records that its writer may pass the [roles of its buckets](Job::bucket_roles), which apply
    /// from then on.
    pub fn pass_roles(&mut self) {
        if self.bucket_roles() != [None, None] {
            self.call = format!("{}{ROLES_PASSED}", self.last_call());
        }
    }

    /// The ID of the call that last wrote it.
    pub fn last_call(&self) -> &str {
        self.call.trim_end_matches(ROLES_PASSED)
    }

    /// Replaces that ID.
    pub fn set_call(&mut self, id: String) {
        self.call = id + &self.call[self.last_call().len()..];
    }

    /// The native consumer group that has its checkpoints.
    pub fn group(&self) -> String {
        match self.kind {
            // The ID keeps the workers of a deleted channel out of the group of its successor.
            _ if self.is_channel() => {
                format!(
                    "channel.{:.64}.{}",
                    self.name,
                    self.arn.rsplit('/').next().unwrap_or_default()
                )
            }
            Kind::Delivery { .. } => format!("firehose.{}", self.name),
            Kind::Mapping { .. } => format!("lambda.{}", self.name),
        }
    }

    /// Whether it is a channel.
    pub(crate) fn is_channel(&self) -> bool {
        self.incarnation().is_some()
    }

    /// For a channel, the only incarnation of its stream that it may read.
    pub fn incarnation(&self) -> Option<Incarnation> {
        match &self.kind {
            Kind::Delivery { source, destination, .. } if destination == channel::DESTINATION => {
                source["Incarnation"].as_u64().map(Incarnation)
            }
            _ => None,
        }
    }

    /// `delivery`, `channel` or `mapping`.
    pub fn kind_name(&self) -> &'static str {
        match self.kind {
            _ if self.is_channel() => "channel",
            Kind::Delivery { .. } => "delivery",
            Kind::Mapping { .. } => "mapping",
        }
    }

    /// The JSON that workers get. A channel has a kind of its own in it.
    pub fn to_order(&self) -> String {
        let mut order = serde_json::to_value(self).unwrap_or_default();
        order["kind"] = self.kind_name().into();
        order.to_string()
    }

    /// Whether it is a delivery with a hidden stream of its own.
    pub fn is_direct_put(&self) -> bool {
        matches!(&self.kind, Kind::Delivery { source, .. } if source.is_null())
    }

    /// The time of the first records that it reads, or `None` if it begins at its creation.
    pub fn start(&self) -> Option<Timestamp> {
        match self.plan() {
            Ok(Plan::Mapping(mapping)) => mapping.start,
            _ => self.is_direct_put().then_some(Timestamp(0)),
        }
    }

    /// Its region.
    pub fn region(&self) -> &str {
        self.arn.split(':').nth(3).unwrap_or_default()
    }

    /// Its account.
    pub fn account(&self) -> &str {
        self.arn.split(':').nth(4).unwrap_or_default()
    }

    /// An ARN in its partition, region and account.
    pub fn arn_of(&self, service: &str, resource: &str) -> String {
        let partition = self.arn.split(':').nth(1).unwrap_or_default();
        match service {
            "s3" => format!("arn:{partition}:s3:::{resource}"),
            "iam" => format!("arn:{partition}:iam::{}:{resource}", self.account()),
            _ => {
                format!("arn:{partition}:{service}:{}:{}:{resource}", self.region(), self.account())
            }
        }
    }
}

impl Plan {
    /// All that it names. The destination or function comes first.
    pub fn names(&self) -> Vec<Name> {
        match self {
            Plan::Delivery(delivery) => delivery.names(),
            Plan::Mapping(mapping) => mapping.names(),
        }
    }

    /// The role that reads its stream, and the one that does everything else. A mapping has that of
    /// its function.
    pub fn roles<'a>(&'a self, catalog: &'a Catalog) -> Option<(&'a str, &'a str)> {
        match self {
            Plan::Delivery(it) => Some((it.source.as_ref().map_or(&it.role, |it| &it.1), &it.role)),
            Plan::Mapping(it) => catalog.functions.get(&it.function)?.as_deref().map(|it| (it, it)),
        }
    }

    /// The actions, each with an ARN, that its second role needs outside the cluster.
    pub fn permissions(&self, job: &Job, catalog: &Catalog) -> Vec<(&'static str, String)> {
        self.permissions_by_role(job, catalog)
            .into_iter()
            .map(|(_, action, arn)| (action, arn))
            .collect()
    }

    /// The same, each with the role of its bucket if that replaces the second role.
    pub fn permissions_by_role(
        &self,
        job: &Job,
        catalog: &Catalog,
    ) -> Vec<(Option<String>, &'static str, String)> {
        let put = |role: &Option<String>, bucket: &str, prefix: &str| {
            (role.clone(), "s3:PutObject", job.arn_of("s3", &format!("{bucket}/{prefix}*")))
        };

        match self {
            Plan::Delivery(delivery) => {
                let buckets = [&delivery.bucket].into_iter().chain(&delivery.backup);
                let roles = if job.call.ends_with(ROLES_PASSED) {
                    job.bucket_roles()
                } else {
                    [None, None]
                };
                let puts = buckets.clone().zip(&roles).flat_map(|(it, role)| {
                    [&it.prefix, &it.error_prefix]
                        .map(|prefix| put(role, &it.name, prefix.fixed_part()))
                });
                let channel = delivery.channel.as_ref();
                let errors =
                    channel.map(|it| put(&None, &it.error_bucket, it.error_prefix.fixed_part()));
                let puts = puts.chain(errors);

                let deliver = |resource: String| {
                    Some(("tristream:Deliver", job.arn_of("tristream", &resource)))
                };
                let others = self.names().into_iter().filter_map(|name| match name {
                    Name::Function(name) => Some((
                        "lambda:InvokeFunction",
                        job.arn_of("lambda", &format!("function:{name}")),
                    )),
                    Name::Domain(name) => {
                        Some(("es:ESHttpPost", job.arn_of("es", &format!("domain/{name}/*"))))
                    }
                    Name::Url(url) => deliver(format!("url/{}", catalog.url_for(&url)?)),
                    Name::Table(database, table) => deliver(format!("database/{database}/{table}")),
                    Name::Bucket(_) | Name::Schema(_) => None,
                });

                let keys = buckets.map(|it| it.kms_key.clone()).zip(roles.clone());
                let keys = keys.filter_map(|(key, role)| Some((role, "kms:GenerateDataKey", key?)));
                puts.chain(others.map(|(action, arn)| (None, action, arn))).chain(keys).collect()
            }
            Plan::Mapping(Mapping { on_failure: Some(OnFailure::Bucket(bucket)), .. }) => {
                vec![put(&None, bucket, "aws/lambda/")]
            }
            Plan::Mapping(Mapping { on_failure: Some(OnFailure::Queue(arn)), .. }) => {
                let is_topic = arn.split(':').nth(2) == Some("sns");
                vec![(None, if is_topic { "sns:Publish" } else { "sqs:SendMessage" }, arn.clone())]
            }
            Plan::Mapping(_) => Vec::new(),
        }
    }

    /// Whether workers run it.
    pub fn is_enabled(&self) -> bool {
        !matches!(self, Plan::Mapping(Mapping { is_enabled: false, .. }))
    }
}
