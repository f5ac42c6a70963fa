//! What a delivery does, as derived from the configuration of its destination.
//!
//! Invariant: a setting that would change the output is either obeyed or refused by its name.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use chrono::{Datelike, Days};
use chrono_tz::Tz;
use serde_json::Value;
use tristream_proto::domain::Timestamp;

use crate::catalog::{Name, is_bucket, parse_url};
use crate::channel::Channel;
use crate::prefix::{EXTENSION_BYTES_MAX, Prefix, utc};
use crate::processing::Processing;
use crate::{Fields, Invalid, copy, description, mapping, unsupported};

const WEEKLY: &str = "-%G-w%V";

/// A delivery.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The ARN of the source stream, and the role that reads it. `None` for DirectPut.
    pub source: Option<(String, String)>,
    /// The role that writes.
    pub role: String,
    /// A batch is delivered when it has this size.
    pub buffer_bytes: usize,
    /// Or when its oldest record has waited this long.
    pub buffer_time: Duration,
    /// The function that transforms the records.
    pub transform: Option<Transform>,
    /// What follows each record in an object.
    pub delimiter: Vec<u8>,
    /// Where the records go.
    pub target: Target,
    /// Where errors go, and for [`Target::Bucket`] the records too.
    pub bucket: Bucket,
    /// Where a copy of the source records goes.
    pub backup: Option<Bucket>,
    /// How records are decompressed, split and partitioned.
    pub processing: Processing,
    /// The settings of a channel, which replace the keys, compression and error output above.
    pub channel: Option<Channel>,
}

/// A Lambda processor.
#[derive(Clone, Debug)]
pub struct Transform {
    /// The name of the function.
    pub function: String,
    /// How often a failed invocation is repeated.
    pub retries: u32,
    /// The most data in one invocation.
    pub bytes: usize,
}

/// A bucket, and the form of the objects in it.
#[derive(Clone, Debug)]
pub struct Bucket {
    /// Its name.
    pub name: String,
    /// The prefix of objects.
    pub prefix: Prefix,
    /// The prefix of error objects.
    pub error_prefix: Prefix,
    /// Whether objects are compressed.
    pub is_gzip: bool,
    /// Replaces `.gz` and `.parquet`.
    pub extension: Option<String>,
    /// The KMS key under which the bucket encrypts the objects.
    pub kms_key: Option<String>,
}

/// A destination.
#[derive(Clone, Debug)]
pub enum Target {
    /// Objects in [`Delivery::bucket`].
    Bucket(Option<Parquet>),
    /// OpenSearch or Elasticsearch.
    Search(Search),
    /// A database, by its name, and its table.
    Database(String, copy::Command),
    /// Splunk's HTTP event collector.
    Splunk(Splunk),
    /// An HTTP endpoint.
    Http(Http),
}

/// The conversion of JSON to Parquet.
#[derive(Clone, Debug)]
pub struct Parquet {
    /// `DATABASE.TABLE`.
    pub schema: String,
    /// `SNAPPY`, `GZIP` or `UNCOMPRESSED`.
    pub compression: &'static str,
    /// Whether keys match columns in any case.
    pub ignores_case: bool,
    /// Whether a dot in a key matches an underscore.
    pub converts_dots: bool,
    /// Columns, and the keys that they take in place of their own names.
    pub keys: Vec<(String, String)>,
}

/// A search index.
#[derive(Clone, Debug)]
pub struct Search {
    /// A URL or a domain.
    pub server: Name,
    /// The name of the index.
    pub index: String,
    /// The `strftime` format that follows it. [`Search::index_at`] replaces its ISO weeks by US
    /// weeks.
    pub rotation: &'static str,
    /// The type of its error objects.
    pub error_type: &'static str,
}

/// An HTTP event collector.
#[derive(Clone, Debug)]
pub struct Splunk {
    /// Its URL.
    pub url: String,
    /// Whether records are raw text, rather than events in JSON.
    pub is_raw: bool,
    /// How long an acknowledgment may take.
    pub ack_time: Duration,
    /// How long error responses are retried.
    pub retry_time: Duration,
}

/// An HTTP endpoint.
#[derive(Clone, Debug)]
pub struct Http {
    /// Its URL.
    pub url: String,
    /// Whether requests are compressed.
    pub is_gzip: bool,
    /// The common attributes.
    pub attributes: Vec<(String, String)>,
    /// How long error responses are retried.
    pub retry_time: Duration,
}

impl Delivery {
    pub(crate) fn new(source: &Value, kind: &str, given: &Value) -> Result<Delivery, Invalid> {
        let mut configuration = description::defaults(kind);
        description::update(&mut configuration, given.clone());
        let source = Fields::new(source);
        let fields = Fields::new(&configuration);
        refuse_unsupported(&fields)?;

        let own_bucket =
            if kind == "ExtendedS3" { fields.clone() } else { fields.at("S3Configuration") };
        let zone = fields.at("CustomTimeZone");
        let zone = (zone.text()?.unwrap_or("UTC").parse())
            .map_err(|_| zone.invalid("must be a time zone such as Asia/Tokyo"))?;
        let bucket = Bucket::new(&own_bucket, zone)?;

        let modes = match kind {
            "ExtendedS3" | "Redshift" => ["Disabled", "Enabled"],
            "Splunk" => ["FailedEventsOnly", "AllEvents"],
            "HttpEndpoint" => ["FailedDataOnly", "AllData"],
            _ => ["FailedDocumentsOnly", "AllDocuments"],
        };
        let backup = match fields.at("S3BackupMode").choice(&modes)? {
            "Enabled" => Some(Bucket::new(&fields.at("S3BackupConfiguration"), zone)?),
            mode => (mode == modes[1]).then(|| bucket.clone()),
        };

        let target = Target::new(kind, &fields)?;
        if bucket.is_gzip && matches!(target, Target::Bucket(Some(_))) {
            return Err(own_bucket
                .at("CompressionFormat")
                .invalid("must be UNCOMPRESSED for Parquet"));
        }

        let hints = if kind == "Redshift" { &own_bucket } else { &fields }.at("BufferingHints");
        let (transform, delimiter) = processors(&fields)?;
        let reader = || Ok((source.at("KinesisStreamARN").required()?.to_owned(), role(&source)?));
        let delivery = Delivery {
            source: source.is_set().then(reader).transpose()?,
            role: role(if fields.at("RoleARN").is_set() { &fields } else { &own_bucket })?,
            buffer_bytes: (hints.at("SizeInMBs").number(1..=128, 5)? as usize) << 20,
            buffer_time: seconds(&hints.at("IntervalInSeconds"), 900, 300)?,
            transform,
            delimiter,
            target,
            bucket,
            backup,
            processing: Processing::new(kind, &fields)?,
            channel: None,
        };

        delivery.processing.check(&delivery, &fields)?;
        Ok(delivery)
    }

    pub(crate) fn names(&self) -> Vec<Name> {
        let mut names = Vec::new();
        let mut schema = None;
        match &self.target {
            Target::Bucket(parquet) => schema = parquet.as_ref().map(|it| it.schema.clone()),
            Target::Search(search) => names.push(search.server.clone()),
            Target::Database(name, copy) => {
                names.push(Name::Table(name.clone(), copy.table.clone()))
            }
            Target::Splunk(Splunk { url, .. }) | Target::Http(Http { url, .. }) => {
                names.push(Name::Url(url.clone()));
            }
        }
        let buckets = [&self.bucket].into_iter().chain(&self.backup);
        names.extend(buckets.map(|bucket| Name::Bucket(bucket.name.clone())));
        names.extend(self.transform.iter().map(|it| Name::Function(it.function.clone())));
        names.extend(schema.map(Name::Schema));
        names.extend(self.channel.iter().map(|it| Name::Bucket(it.error_bucket.clone())));
        names
    }
}

impl Bucket {
    fn new(fields: &Fields<'_>, zone: Tz) -> Result<Bucket, Invalid> {
        let name = bucket_name(&fields.at("BucketARN"))?;
        let text = |name| fields.at(name).text();
        let (prefix, error_prefix) = Prefix::pair_in(
            zone,
            text("Prefix")?.unwrap_or(""),
            text("ErrorOutputPrefix")?.unwrap_or(""),
        )?;
        let is_gzip = match text("CompressionFormat")? {
            None | Some("UNCOMPRESSED") => false,
            Some("GZIP") => true,
            Some(other) => return unsupported(format!("the compression {other}: use GZIP")),
        };
        let extension = text("FileExtension")?;
        let is_legal = |c: char| c.is_ascii_alphanumeric() || "!-_.*'()".contains(c);
        if extension.is_some_and(|it| {
            !it.starts_with('.') || it.len() > EXTENSION_BYTES_MAX || !it.chars().all(is_legal)
        }) {
            return Err(fields.at("FileExtension").invalid(format!(
                "must be a dot and fewer than {EXTENSION_BYTES_MAX} of the characters a-z 0-9 !-_.*'()"
            )));
        }
        Ok(Bucket {
            name,
            prefix,
            error_prefix,
            is_gzip,
            extension: extension.map(str::to_owned),
            kms_key: kms_key(fields)?,
        })
    }
}

impl Search {
    /// The index of a record that arrived at `time`. As at AWS, a week begins on Sunday, and week 1
    /// contains January 1.
    pub fn index_at(&self, time: Timestamp) -> String {
        let index = &self.index;
        let time = utc(time);
        if self.rotation != WEEKLY {
            return format!("{index}{}", time.format(self.rotation));
        }
        let saturday = time + Days::new(u64::from(6 - time.weekday().num_days_from_sunday()));
        format!("{index}-{}-w{:02}", saturday.year(), saturday.ordinal0() / 7 + 1)
    }
}

impl Target {
    fn new(kind: &str, fields: &Fields<'_>) -> Result<Target, Invalid> {
        let retry_time = seconds(&fields.at("RetryOptions").at("DurationInSeconds"), 7200, 300)?;
        Ok(match kind {
            "ExtendedS3" => {
                Target::Bucket(parquet(&fields.at("DataFormatConversionConfiguration"))?)
            }

            "Redshift" => {
                let url = fields.at("ClusterJDBCURL");
                let path =
                    url.required()?.strip_prefix("jdbc:").and_then(|it| it.split_once("://"));
                let name = path.and_then(|(_, rest)| rest.split_once('/')).map(|(_, name)| name);
                let is_legal = |c: char| c.is_ascii_alphanumeric() || "_$-".contains(c);
                let name = name.filter(|name| !name.is_empty() && name.chars().all(is_legal));
                let form = || url.invalid("must have the form jdbc:redshift://HOST:PORT/DATABASE");
                let command = copy::Command::new(&fields.at("CopyCommand"))?;
                Target::Database(name.ok_or_else(form)?.to_owned(), command)
            }
            "Splunk" => Target::Splunk(Splunk {
                url: url(&fields.at("HECEndpoint"), false)?,
                is_raw: fields.at("HECEndpointType").choice(&["Raw", "Event"])? == "Raw",
                ack_time: seconds(&fields.at("HECAcknowledgmentTimeoutInSeconds"), 600, 180)?,
                retry_time,
            }),
            "HttpEndpoint" => {
                let request = fields.at("RequestConfiguration");
                let attribute = |it: &Fields<'_>| {
                    let value = it.at("AttributeValue").text()?.unwrap_or_default();
                    Ok((it.at("AttributeName").required()?.to_owned(), value.to_owned()))
                };
                let attributes = request.at("CommonAttributes").items(50)?;
                Target::Http(Http {
                    url: url(&fields.at("EndpointConfiguration").at("Url"), true)?,
                    is_gzip: request.at("ContentEncoding").choice(&["NONE", "GZIP"])? == "GZIP",
                    attributes: attributes.iter().map(attribute).collect::<Result<_, Invalid>>()?,
                    retry_time,
                })
            }
            _ => Target::Search(search(kind, fields)?),
        })
    }
}

fn search(kind: &str, fields: &Fields<'_>) -> Result<Search, Invalid> {
    if fields.at("TypeName").is_set() {
        return unsupported("TypeName, which OpenSearch and Elasticsearch 7 have removed");
    }
    let server = match fields.at("ClusterEndpoint") {
        endpoint if endpoint.is_set() => Name::Url(url(&endpoint, false)?),
        _ => Name::Domain(fields.at("DomainARN").arn("es", "domain/")?.to_owned()),
    };
    let index = fields.at("IndexName").required()?;
    let is_legal = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c);
    if index.len() > 80 || !index.chars().all(is_legal) || index.starts_with(['.', '_', '-']) {
        let rule = "must be at most 80 of a-z 0-9 . _ -, and begin with a letter or digit";
        return Err(fields.at("IndexName").invalid(rule));
    }
    let periods = ["OneDay", "NoRotation", "OneHour", "OneWeek", "OneMonth"];
    let rotation = match fields.at("IndexRotationPeriod").choice(&periods)? {
        "NoRotation" => "",
        "OneHour" => "-%Y-%m-%d-%H",
        "OneWeek" => WEEKLY,
        "OneMonth" => "-%Y-%m",
        _ => "-%Y-%m-%d",
    };
    let error_type = match kind {
        "Elasticsearch" => "elasticsearch-failed",
        _ => "AmazonOpenSearchService-failed",
    };
    Ok(Search { server, index: index.to_owned(), rotation, error_type })
}

fn parquet(fields: &Fields<'_>) -> Result<Option<Parquet>, Invalid> {
    if !fields.at("Enabled").flag()?.unwrap_or(fields.is_set()) {
        return Ok(None);
    }
    let serializer = fields.at("OutputFormatConfiguration").at("Serializer");
    if serializer.at("OrcSerDe").is_set() {
        return unsupported("ORC: use ParquetSerDe");
    }
    let deserializer = fields.at("InputFormatConfiguration").at("Deserializer");
    if !deserializer.at("HiveJsonSerDe").at("TimestampFormats").items(100)?.is_empty() {
        return unsupported(
            "TimestampFormats: use ISO 8601, or seconds or milliseconds since 1970",
        );
    }
    let schema = fields.at("SchemaConfiguration");
    let json = deserializer.at("OpenXJsonSerDe");
    let database = schema.at("DatabaseName");
    let table = schema.at("TableName");
    let compression = serializer.at("ParquetSerDe").at("Compression");
    Ok(Some(Parquet {
        schema: format!("{}.{}", database.required()?, table.required()?),
        compression: compression.choice(&["SNAPPY", "GZIP", "UNCOMPRESSED"])?,
        ignores_case: json.at("CaseInsensitive").flag()?.unwrap_or(true),
        converts_dots: json.at("ConvertDotsInJsonKeysToUnderscores").flag()?.unwrap_or(false),
        keys: json.at("ColumnToJsonKeyMappings").texts()?,
    }))
}

/// An item of a `ProcessingConfiguration`.
pub(crate) struct Processor<'a> {
    pub(crate) kind: &'a str,
    fields: Fields<'a>,
    parameters: Vec<Fields<'a>>,
}

impl<'a> Processor<'a> {
    /// The enabled processors of a destination.
    pub(crate) fn all(destination: &Fields<'a>) -> Result<Vec<Processor<'a>>, Invalid> {
        let processing = destination.at("ProcessingConfiguration");
        if processing.at("Enabled").flag()? != Some(true) {
            return Ok(Vec::new());
        }
        let read = |fields: Fields<'a>| {
            let parameters = fields.at("Parameters").items(20)?;
            Ok(Processor { kind: fields.at("Type").required()?, fields, parameters })
        };
        processing.at("Processors").items(10)?.into_iter().map(read).collect()
    }

    pub(crate) fn parameter(&self, name: &str) -> Fields<'a> {
        let found =
            self.parameters.iter().find(|it| it.at("ParameterName").text() == Ok(Some(name)));
        found.map_or_else(|| self.fields.at(name), |it| it.at("ParameterValue"))
    }
}

/// The transformation and the delimiter.
fn processors(fields: &Fields<'_>) -> Result<(Option<Transform>, Vec<u8>), Invalid> {
    let mut transform = None;
    let mut delimiter = Vec::new();
    for processor in Processor::all(fields)? {
        let parameter = |name| processor.parameter(name);
        match processor.kind {
            "Lambda" if transform.is_some() => {
                return unsupported("more than one Lambda processor");
            }
            "Lambda" => {
                let size = parameter("BufferSizeInMBs");
                let mib = size.text()?.map_or(Some(1.0), |text| text.parse::<f64>().ok());
                let mib = mib.filter(|mib| (0.2..=3.0).contains(mib));
                transform = Some(Transform {
                    function: mapping::function_name(&parameter("LambdaArn"))?,
                    retries: parameter("NumberOfRetries").number(0..=300, 3)? as u32,
                    bytes: (mib.ok_or_else(|| size.invalid("must be 0.2 to 3"))? * 1_048_576.0)
                        as usize,
                });
            }
            "AppendDelimiterToRecord" => {
                delimiter = match parameter("Delimiter").text()? {
                    None | Some("\\n") => b"\n".to_vec(),
                    Some(text) => STANDARD.decode(text).unwrap_or_else(|_| text.into()),
                };
                if delimiter.len() > 16 {
                    return Err(parameter("Delimiter").invalid("must have at most 16 bytes"));
                }
            }
            // `Processing` reads or refuses the others.
            _ => {}
        }
    }

    Ok((transform, delimiter))
}

fn refuse_unsupported(fields: &Fields<'_>) -> Result<(), Invalid> {
    if fields.at("SecretsManagerConfiguration").at("Enabled").flag()? == Some(true) {
        return unsupported("Secrets Manager: put the secret into worker.toml");
    }
    if fields.at("VpcConfiguration").is_set() {
        return unsupported("VpcConfiguration: run a worker in that network");
    }
    Ok(())
}

pub(crate) fn bucket_name(arn: &Fields<'_>) -> Result<String, Invalid> {
    let name = Some(arn.arn("s3", "")?).filter(|name| is_bucket(name));
    let rule = "must name a bucket of at most 63 letters, digits, `-`, `_` and single dots, which \
                begins and ends with a letter or digit";
    name.map(str::to_owned).ok_or_else(|| arn.invalid(rule))
}

/// The name of the role in `RoleARN`, without its path.
pub(crate) fn role(fields: &Fields<'_>) -> Result<String, Invalid> {
    Ok(fields.at("RoleARN").arn("iam", "role/")?.rsplit('/').next().unwrap_or_default().to_owned())
}

fn url(field: &Fields<'_>, may_have_query: bool) -> Result<String, Invalid> {
    let text = field.required()?;
    match parse_url(text).map_err(|why| field.invalid(why))?.query() {
        Some(_) if !may_have_query => Err(field.invalid("must not have a query")),
        _ => Ok(text.to_owned()),
    }
}

fn seconds(field: &Fields<'_>, max: i64, default: i64) -> Result<Duration, Invalid> {
    Ok(Duration::from_secs(field.number(0..=max, default)? as u64))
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
