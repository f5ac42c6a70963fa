//! The processors of a delivery that a worker runs itself: all but Lambda's.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::delivery::{Delivery, Processor, Target};
use crate::prefix::KeySource;
use crate::{Fields, Invalid, unsupported};

/// The longest parameter of a processor, as at AWS.
const QUERY_BYTES_MAX: usize = 5120;

/// What a delivery does to its records before it transforms them. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Processing {
    /// Whether records are decompressed with GZIP.
    pub decompresses: bool,
    /// Whether a record from CloudWatch Logs is replaced by its messages.
    pub extracts_messages: bool,
    /// How a record is split into several.
    pub split: Option<Split>,
    /// The jq query that gives the partition keys of a record.
    pub query: Option<String>,
}

/// How a record is split.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Split {
    /// After each JSON object.
    Json,
    /// At these bytes, of which there is at least one.
    Delimited(Vec<u8>),
}

impl Processing {
    pub(crate) fn new(kind: &str, fields: &Fields<'_>) -> Result<Processing, Invalid> {
        let mut processing = Processing::default();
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
                _ => processing.add(&processor)?,
            }
            seen.push(processor.kind);
        }
        Ok(processing)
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
