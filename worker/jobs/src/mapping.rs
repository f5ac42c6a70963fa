//! What an event source mapping does, as derived from its configuration.

use std::time::Duration;

use serde_json::Value;
use tristream_proto::domain::Timestamp;

use crate::catalog::{Name, is_queue};
use crate::filter::Filter;
use crate::{Fields, Invalid, delivery, unsupported};

/// The members of the API that only other sources have.
const OF_OTHER_SOURCES: [&str; 9] = [
    "Queues",
    "Topics",
    "SourceAccessConfigurations",
    "SelfManagedEventSource",
    "AmazonManagedKafkaEventSourceConfig",
    "SelfManagedKafkaEventSourceConfig",
    "DocumentDBEventSourceConfig",
    "ScalingConfig",
    "ProvisionedPollerConfig",
];

/// A mapping.
#[derive(Clone, Debug)]
pub struct Mapping {
    /// The ARN of a stream or of one of its consumers.
    pub source: String,
    /// The name of the function.
    pub function: String,
    /// Whether it runs.
    pub is_enabled: bool,
    /// The time at which it begins, or `None` for its creation.
    pub start: Option<Timestamp>,
    /// The most records in an invocation.
    pub batch_size: usize,
    /// How many invocations may run at a time for one shard (`ParallelizationFactor`).
    pub lanes: usize,
    /// How long records wait for their batch to fill.
    pub window: Duration,
    /// How records are selected and retried.
    pub rules: Rules,
    /// Where records go that are given up on.
    pub on_failure: Option<OnFailure>,
}

/// How records are selected and retried.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// Whether the aggregated records of the KPL are unpacked.
    pub unpacks: bool,
    /// A record must match one of them, unless there are none.
    pub filters: Vec<Filter>,
    /// How often a failed batch is repeated, if that is limited.
    pub retries: Option<u32>,
    /// Older records are given up on.
    pub age_max: Option<Duration>,
    /// Whether a failed batch is halved.
    pub bisects: bool,
    /// Whether a response can name the records that failed.
    pub item_reports: ItemReports,
}

/// How the member `batchItemFailures` of a handler's response is treated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ItemReports {
    /// Every response is a success, as at AWS without `ReportBatchItemFailures`.
    #[default]
    Ignored,
    /// It is honored, and a response that is not JSON is a success.
    Optional,
    /// It is honored, and a response that is not JSON fails its batch.
    Expected,
}

/// A failure destination.
#[derive(Clone, Debug)]
pub enum OnFailure {
    /// A bucket, by its name.
    Bucket(String),
    /// A stream, by its ARN.
    Stream(String),
    /// An SQS queue or an SNS topic, by its ARN.
    Queue(String),
}

impl Mapping {
    /// Checks a configuration.
    pub fn new(configuration: &Value) -> Result<Mapping, Invalid> {
        let fields = Fields::new(configuration);
        refuse_unsupported(&fields, configuration)?;
        let lanes = fields.at("ParallelizationFactor").number(1..=10, 1)? as usize;
        let source = fields.at("EventSourceArn");
        let is_consumer = source.arn("kinesis", "stream/")?.contains("/consumer/");
        fields.at("StartingPosition").required()?;
        let positions = ["LATEST", "TRIM_HORIZON", "AT_TIMESTAMP"];
        let seconds = configuration["StartingPositionTimestamp"].as_f64();
        let start = match (fields.at("StartingPosition").choice(&positions)?, seconds) {
            ("LATEST", None) => None,
            ("TRIM_HORIZON", None) => Some(Timestamp(0)),
            ("AT_TIMESTAMP", Some(seconds)) => Some(Timestamp((seconds * 1000.0) as u64)),
            _ => {
                let rule = "is required with AT_TIMESTAMP, and not allowed otherwise";
                return Err(fields.at("StartingPositionTimestamp").invalid(rule));
            }
        };
        let window = fields.at("MaximumBatchingWindowInSeconds").number(0..=300, 0)?;
        Ok(Mapping {
            source: source.required()?.to_owned(),
            function: function_name(&fields.at("FunctionName"))?,
            is_enabled: fields.at("Enabled").flag()?.unwrap_or(true),
            start,
            batch_size: fields.at("BatchSize").number(1..=10_000, 100)? as usize,
            lanes,
            window: Duration::from_secs(window as u64),
            rules: Rules::new(&fields, is_consumer)?,
            on_failure: on_failure(
                &fields.at("DestinationConfig").at("OnFailure").at("Destination"),
            )?,
        })
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        let mut names = vec![Name::Function(self.function.clone())];
        match &self.on_failure {
            Some(OnFailure::Bucket(bucket)) => names.push(Name::Bucket(bucket.clone())),
            Some(OnFailure::Queue(arn)) => names.push(Name::Domain(arn.clone())),
            Some(OnFailure::Stream(_)) | None => {}
        }
        names
    }
}

impl Rules {
    fn new(fields: &Fields<'_>, unpacks: bool) -> Result<Rules, Invalid> {
        let filters = fields.at("FilterCriteria").at("Filters").items(5)?;
        let filter = |it: &Fields<'_>| it.at("Pattern").required()?.parse();
        let responses = fields.at("FunctionResponseTypes").items(1)?;
        responses.iter().try_for_each(|it| it.choice(&["ReportBatchItemFailures"]).map(drop))?;
        let age = fields.at("MaximumRecordAgeInSeconds").number(-1..=604_800, -1)?;
        if age == 0 {
            return Err(fields.at("MaximumRecordAgeInSeconds").invalid("must be -1 or positive"));
        }
        Ok(Rules {
            unpacks,
            filters: filters.iter().map(filter).collect::<Result<_, _>>()?,
            retries: fields.at("MaximumRetryAttempts").number(-1..=10_000, -1)?.try_into().ok(),
            age_max: age.try_into().ok().map(Duration::from_secs),
            bisects: fields.at("BisectBatchOnFunctionError").flag()?.unwrap_or(false),
            item_reports: if responses.is_empty() {
                ItemReports::Ignored
            } else {
                ItemReports::Expected
            },
        })
    }
}

fn on_failure(arn: &Fields<'_>) -> Result<Option<OnFailure>, Invalid> {
    let Some(text) = arn.text()? else { return Ok(None) };
    match text.split(':').nth(2) {
        Some("s3") => Ok(Some(OnFailure::Bucket(delivery::bucket_name(arn)?))),
        Some("kinesis") => Ok(Some(OnFailure::Stream(text.to_owned()))),
        _ if is_queue(text) => Ok(Some(OnFailure::Queue(text.to_owned()))),
        _ => Err(arn.invalid(
            "must be the ARN of a bucket, a stream, or a standard SQS queue or SNS topic",
        )),
    }
}

fn refuse_unsupported(fields: &Fields<'_>, configuration: &Value) -> Result<(), Invalid> {
    if fields.at("TumblingWindowInSeconds").number(0..=900, 0)? > 0 {
        return unsupported(
            "tumbling windows (TumblingWindowInSeconds): use `tristream sql --window`",
        );
    }
    if fields.at("KMSKeyArn").is_set() {
        return unsupported("KMSKeyArn");
    }
    let is_used = |name: &&str| match &configuration[*name] {
        Value::Array(items) => !items.is_empty(),
        Value::Object(members) => !members.is_empty(),
        _ => false,
    };
    let used = OF_OTHER_SOURCES.into_iter().find(is_used);
    used.map_or(Ok(()), |name| unsupported(format!("{name}, because the source must be a stream")))
}

/// The name of a function, given by itself or in an ARN. Workers have only one version of it.
pub fn function_name(field: &Fields<'_>) -> Result<String, Invalid> {
    let text = field.required()?;
    let qualified = text.split_once("function:").map_or(text, |(_, name)| name);
    let name = qualified.split(':').next().filter(|name| (1..=64).contains(&name.len()));
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    let name = name.filter(|name| name.chars().all(is_legal));
    name.map(str::to_owned).ok_or_else(|| field.invalid("must be the name or ARN of a function"))
}

/// The version or alias in the name or ARN of a function.
pub fn qualifier(function: &str) -> &str {
    let qualified = function.split_once("function:").map_or(function, |(_, name)| name);
    qualified.split_once(':').map_or("$LATEST", |(_, qualifier)| qualifier)
}
