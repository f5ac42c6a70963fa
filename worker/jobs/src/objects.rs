//! The keys that a job can give its objects, so that a policy that denies some of them stops the
//! job.
//!
//! Invariant: every key that a worker writes has one of these shapes.

use crate::delivery::Target;
use crate::mapping::{Mapping, OnFailure};
use crate::prefix::Prefix;
use crate::{Job, Plan};

/// Texts, each followed by any number of characters from a set. A leading `^` negates the set.
pub(crate) type Shape = Vec<(String, &'static str)>;

pub(crate) const DIGITS: &str = "0123456789";
pub(crate) const ID: &str = "0123456789abcdef-";
pub(crate) const SEGMENT: &str = "^/";
/// The values of `!{firehose:error-output-type}`, without `-failed`.
const ERROR_TYPES: &str = "AmazonOpenSearchService deaggregation decompression elasticsearch format-conversion \
    http-endpoint metadata-extraction processing redshift splunk validation";

impl Plan {
    /// The ARNs of all objects that it can write, in the form that the policy evaluator takes.
    pub fn objects(&self, job: &Job) -> Vec<Shape> {
        let within = |bucket: &str, mut key: Shape| {
            key[0].0 = job.arn_of("s3", &format!("{bucket}/{}", key[0].0));
            key
        };
        let errors = |bucket: &str, prefix: &Prefix| {
            let shape =
                |kind| within(bucket, prefix.shape(&job.name, &format!("{kind}-failed"), ""));
            Vec::from_iter(ERROR_TYPES.split(' ').map(shape))
        };

        let mut all = Vec::new();
        match self {
            Plan::Delivery(delivery) if let Some(channel) = &delivery.channel => {
                all.push(within(&delivery.bucket.name, channel.template.shape()));
                all.extend(errors(&channel.error_bucket, &channel.error_prefix));
            }
            Plan::Delivery(delivery) => {
                let parquet =
                    matches!(delivery.target, Target::Bucket(Some(_))).then_some(".parquet");
                for it in [&delivery.bucket].into_iter().chain(&delivery.backup) {
                    for usual in [if it.is_gzip { ".gz" } else { "" }].into_iter().chain(parquet) {
                        let extension = it.extension.as_deref().unwrap_or(usual);
                        all.push(within(&it.name, it.prefix.shape(&job.name, "", extension)));
                    }
                    all.extend(errors(&it.name, &it.error_prefix));
                }
            }
            Plan::Mapping(Mapping { on_failure: Some(OnFailure::Bucket(bucket)), .. }) => {
                let start = format!("aws/lambda/{}/shardId-", job.name);
                all.push(within(bucket, vec![(start, "0123456789/-T."), ("-".into(), ID)]));
            }
            Plan::Mapping(_) => {}
        }

        all
    }
}
