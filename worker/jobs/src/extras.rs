//! The settings of a job that are not in its `Plan`, whose types cannot grow. Whoever runs a job
//! must obey both.
//!
//! Invariant: release 0.7.0 refuses every configuration with such a setting, so its workers never
//! ignore one.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::catalog::is_queue;
use crate::channel::Channel;
use crate::delivery::{Delivery, Processor, Target};
use crate::prefix::KeySource;
use crate::{Fields, Invalid, unsupported};

/// The longest parameter of a processor, as at AWS.
const QUERY_BYTES_MAX: usize = 5120;

/// Further settings of a delivery or a mapping. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// Whether records are decompressed with GZIP.
    pub decompresses: bool,
    /// Whether a record from CloudWatch Logs is replaced by its messages.
    pub extracts_messages: bool,
    /// How a record is split into several.
    pub split: Option<Split>,
    /// The jq query that gives the partition keys of a record.
    pub query: Option<String>,
    /// The KMS key for the delivery's bucket.
    pub kms_key: Option<String>,
    /// The KMS key for its backup.
    pub backup_kms_key: Option<String>,
    /// A mapping's `ParallelizationFactor`, if it is above 1.
    pub lanes: Option<usize>,
    /// The ARN of the SQS queue or SNS topic that is a mapping's failure destination.
    pub failure_queue: Option<String>,
    /// The settings of a channel, which replace the keys, compression and error output of its
    /// delivery.
    pub channel: Option<Channel>,
}

/// How a record is split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Split {
    /// After each JSON object.
    Json,
    /// At these bytes, of which there is at least one.
    Delimited(Vec<u8>),
}

impl Extras {
    pub(crate) fn of_mapping(fields: &Fields<'_>) -> Result<Extras, Invalid> {
        let factor = fields.at("ParallelizationFactor").number(1..=10, 1)? as usize;
        let destination = fields.at("DestinationConfig").at("OnFailure").at("Destination");
        let queue = destination.text()?.filter(|arn| is_queue(arn));
        Ok(Extras {
            lanes: (factor > 1).then_some(factor),
            failure_queue: queue.map(str::to_owned),
            ..Extras::default()
        })
    }

    pub(crate) fn of_delivery(kind: &str, fields: &Fields<'_>) -> Result<Extras, Invalid> {
        let own = if kind == "ExtendedS3" { fields.clone() } else { fields.at("S3Configuration") };
        let mut extras = Extras { kms_key: kms_key(&own)?, ..Extras::default() };
        extras.backup_kms_key = match fields.at("S3BackupMode").text()? {
            Some("Enabled") => kms_key(&fields.at("S3BackupConfiguration"))?,
            _ => extras.kms_key.clone(),
        };
        let mut seen = Vec::new();
        for processor in Processor::all(fields)? {
            match processor.kind {
                "Lambda" | "AppendDelimiterToRecord" => continue,
                kind if seen.contains(&kind) => {
                    return unsupported(format!("more than one {kind} processor"));
                }
                // A database recognizes only whole batches, and these processors deliver a batch in
                // parts.
                other if kind == "Redshift" => {
                    return unsupported(format!("the processor {other} for Redshift"));
                }
                _ => extras.add(&processor)?,
            }
            seen.push(processor.kind);
        }
        Ok(extras)
    }

    fn add(&mut self, processor: &Processor<'_>) -> Result<(), Invalid> {
        match processor.kind {
            "Decompression" => {
                processor.parameter("CompressionFormat").choice(&["GZIP"])?;
                self.decompresses = true;
            }
            "CloudWatchLogProcessing" => {
                let field = processor.parameter("DataMessageExtraction");
                let flag = field.required()?.to_ascii_lowercase().parse();
                self.extracts_messages =
                    flag.map_err(|_| field.invalid("must be true or false"))?;
            }
            "RecordDeAggregation" => {
                let kind = processor.parameter("SubRecordType").choice(&["JSON", "DELIMITED"])?;
                let field = processor.parameter("Delimiter");
                self.split = Some(match kind {
                    "JSON" => Split::Json,
                    _ => match STANDARD.decode(field.required()?) {
                        Ok(bytes) if (1..=64).contains(&bytes.len()) => Split::Delimited(bytes),
                        _ => return Err(field.invalid("must be 1 to 64 bytes in Base64")),
                    },
                });
            }
            "MetadataExtraction" => {
                processor.parameter("JsonParsingEngine").choice(&["JQ-1.6"])?;
                let query = processor.parameter("MetadataExtractionQuery");
                if query.required()?.len() > QUERY_BYTES_MAX {
                    return Err(query.invalid(format!("must have at most {QUERY_BYTES_MAX} bytes")));
                }
                self.query = Some(query.required()?.to_owned());
            }
            other => return unsupported(format!("the processor {other}")),
        }

        Ok(())
    }

    /// Refuses settings that do not fit together.
    pub(crate) fn check(&self, delivery: &Delivery, fields: &Fields<'_>) -> Result<(), Invalid> {
        let is_on =
            fields.at("DynamicPartitioningConfiguration").at("Enabled").flag()? == Some(true);
        let uses = |source| delivery.bucket.prefix.keys().any(|key| key.0 == source);
        let of_query = uses(KeySource::Query);
        let of_function = uses(KeySource::Function);
        let why = if self.extracts_messages && !self.decompresses {
            "The CloudWatchLogProcessing processor requires the Decompression processor."
        } else if is_on && !matches!(delivery.target, Target::Bucket(_)) {
            "Dynamic partitioning requires an S3 destination."
        } else if !is_on && (of_query || of_function || self.query.is_some()) {
            "Partition keys and the MetadataExtraction processor require dynamic partitioning: \
             set DynamicPartitioningConfiguration.Enabled."
        } else if is_on && !of_query && !of_function {
            "With dynamic partitioning, Prefix must contain !{partitionKeyFromQuery:NAME} or \
             !{partitionKeyFromLambda:NAME}."
        } else if of_query && self.query.is_none() {
            "partitionKeyFromQuery requires an enabled MetadataExtraction processor."
        } else if of_function && delivery.transform.is_none() {
            "partitionKeyFromLambda requires an enabled Lambda processor."
        } else if delivery.backup.iter().any(|it| it.prefix.keys().next().is_some()) {
            "The Prefix of a backup must not contain partition keys."
        } else {
            return Ok(());
        };
        Err(Invalid(why.to_owned()))
    }
}

fn kms_key(bucket: &Fields<'_>) -> Result<Option<String>, Invalid> {
    let settings = bucket.at("EncryptionConfiguration").at("KMSEncryptionConfig");
    settings.is_set().then(|| kms_arn(&settings.at("AWSKMSKeyARN"))).transpose()
}

pub(crate) fn kms_arn(field: &Fields<'_>) -> Result<String, Invalid> {
    field.arn("kms", "")?;
    let arn = field.required()?;
    if arn.len() > 512 || !arn.chars().all(|c| c.is_ascii_alphanumeric() || ":/_-".contains(c)) {
        return Err(field.invalid("must be at most 512 of a-z A-Z 0-9 : / _ -"));
    }
    Ok(arn.to_owned())
}
