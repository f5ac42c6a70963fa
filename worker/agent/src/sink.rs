//! Sends a batch until all of it is stored: with the native client, or by PutRecords or
//! PutRecordBatch.
//!
//! Invariants: every attempt carries the batch's id, so the cluster stores each record once. A
//! record is never stored before an earlier one of its key: a shard takes the first records of a
//! request, or all, or none, and no request is sent before the one before it is stored.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use serde_json::{Value, json};
use tokio::time::Instant;
use tristream_cli::credentials::{Environment, Key, Role, Source, Sts};
use tristream_cli::endpoints::{Endpoints, connect, explain};
use tristream_cli::http::{Limits, Web, fetch};
use tristream_cli::{say_meant, when};
use tristream_client::{Client, Error, Options};
use tristream_proto::domain::limits::{
    BATCH_BYTES_TARGET, BATCH_OVERHEAD_BYTES_MAX, RECORD_OVERHEAD_BYTES_MAX,
};
use tristream_proto::domain::{CallId, Origin, PartitionKey, Record, SequenceNumber, StreamName};
use tristream_proto::sigv4;

use crate::batch::{Batch, Entry};
use crate::config::{Config, Destination};
use crate::metrics::Metrics;
use crate::notice;

const FIREHOSE_DEFAULT: &str = "http://127.0.0.1:4567";
const LIMITS: Limits = Limits::while_moving(Duration::from_secs(60), 1 << 20);
/// A native request that is stored within this time leaves room for one of twice its size.
const PROMPT: Duration = Duration::from_secs(1);
const REQUEST_BYTES_MIN: usize = 4 << 10;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(crate) enum Sink {
    Native(Box<Native>),
    Http(Box<Http>),
}

pub(crate) struct Native {
    client: Client,
    endpoints: Endpoints,
    stream: StreamName,
    /// Whether the user has been told which stream the name means.
    is_resolved: AtomicBool,
    request_bytes: AtomicUsize,
}

pub(crate) struct Http {
    url: Uri,
    destination: Destination,
    keys: Source,
    region: String,
}

/// Why an attempt did not store everything.
enum Failure {
    Passing(anyhow::Error),
    /// It lasts until somebody acts, for example by creating the stream.
    Lasting(anyhow::Error),
}

impl Sink {
    pub(crate) fn new(
        config: &Config,
        destination: &Destination,
        endpoints: &Endpoints,
    ) -> anyhow::Result<Sink> {
        let url = match (destination, &config.kinesis) {
            (Destination::Stream(stream), None) => {
                return Ok(Sink::Native(Box::new(Native {
                    client: native(endpoints, config.role.as_ref())?,
                    endpoints: endpoints.clone(),
                    stream: stream.clone(),
                    is_resolved: false.into(),
                    request_bytes: BATCH_BYTES_TARGET.into(),
                })));
            }
            (Destination::Stream(_), Some(url)) => url.clone(),
            _ => config.firehose.clone().unwrap_or(Uri::from_static(FIREHOSE_DEFAULT)),
        };

        if url.scheme_str() == Some("https") {
            // No retry would repair a bad AWS_CA_BUNDLE.
            tristream_cli::http::tls()?;
        }

        let aws = Environment::real();
        let region = aws.region().unwrap_or(sigv4::OWN_REGION.into());
        let sts = Sts::beside(&aws, Some(&url.to_string()), &region, Web::default());
        let mut keys = match config.credentials.clone() {
            Some(key) => Source::fixed(Key::new(key.access_key_id, key.secret_access_key, None)?),
            None => Source::of(aws.clone(), sts.clone()).or_else(|error| {
                notice(format!("no access key is used, as for an open cluster ({error:#})"));
                let key = Key::new("agent".into(), "agent".into(), None);
                key.map(|key| Source::awaiting(aws, sts, key))
            })?,
        };

        if let Some(role) = config.role.clone() {
            let url = config.sts.as_ref().unwrap_or(&url).to_string();
            keys = keys.assuming(role, Sts::at(Some(url), &region, Web::default()));
        }
        Ok(Sink::Http(Box::new(Http { url, destination: destination.clone(), keys, region })))
    }

    /// Stores the batch, and returns the number of one record. It retries forever, except after a
    /// lasting failure if `may_fail`.
    pub(crate) async fn store(
        &self,
        batch: &Batch,
        may_fail: bool,
        metrics: &Metrics,
    ) -> anyhow::Result<Option<SequenceNumber>> {
        let mut unsent = records(batch)?;
        let mut failures = 0_u32;
        let number = loop {
            let attempt = match self {
                Sink::Native(native) => put(native, &mut unsent).await.map_err(|error| {
                    let lasts = matches!(error, Error::StreamNotFound(_) | Error::Invalid(_));
                    let error = explain(error, &native.endpoints);
                    if lasts { Failure::Lasting(error) } else { Failure::Passing(error) }
                }),
                Sink::Http(http) => http.call(batch).await,
            };
            let error = match attempt {
                Ok(number) => break number,
                Err(Failure::Lasting(error)) if may_fail => return Err(error),
                Err(Failure::Lasting(error) | Failure::Passing(error)) => error,
            };
            metrics.send_errors.inc();
            if failures.is_multiple_of(30) {
                notice(format!("cannot send; retrying until it works: {error:#}"));
            }
            tokio::time::sleep(PAUSE_MAX.min(PAUSE_MIN * (1 << failures.min(8)))).await;
            failures += 1;
        };
        if failures > 0 {
            notice("sending works again");
        }
        metrics.sent_records.inc_by(batch.entries.len() as u64);
        metrics.sent_bytes.inc_by(batch.entries.iter().map(|it| it.data.len() as u64).sum());
        Ok(number)
    }
}

/// A native call names its role itself, and needs no STS.
fn native(endpoints: &Endpoints, role: Option<&Role>) -> anyhow::Result<Client> {
    let Some(role) = role else { return endpoints.client() };
    let Some(access) = endpoints.access()? else {
        notice("on an open cluster, assumeRoleARN applies to streams only with kinesis.endpoint");
        return endpoints.client();
    };
    if role.external_id.is_some() {
        notice("assumeRoleExternalId applies to streams only with kinesis.endpoint");
    }
    let access = access.with_role(role.arn.rsplit('/').next().unwrap_or_default())?;
    connect(&endpoints.endpoints, Options::default(), Some(access))
        .map_err(|it| explain(it, endpoints))
}

fn records(batch: &Batch) -> anyhow::Result<Vec<Record>> {
    let record = |(ordinal, entry): (u16, &Entry)| {
        Ok(Record {
            partition_key: PartitionKey::new(&entry.key).context("the checkpoint is corrupt")?,
            explicit_hash_key: None,
            data: Bytes::copy_from_slice(&entry.data),
            origin: Some(Origin::new(CallId(batch.id), ordinal)),
        })
    };
    (0..).zip(&batch.entries).map(record).collect()
}

/// Stores records and removes them from `unsent`, until one fails. An attempt has a fixed time, so
/// `request_bytes` adapts to what the link carries in that time.
async fn put(sink: &Native, unsent: &mut Vec<Record>) -> Result<Option<SequenceNumber>, Error> {
    let Native { client, stream, is_resolved, request_bytes, .. } = sink;
    if !is_resolved.load(Ordering::Relaxed) {
        say_meant(stream, &client.describe_stream(stream).await?.name);
        is_resolved.store(true, Ordering::Relaxed);
    }

    let mut number = None;
    while !unsent.is_empty() {
        let limit = request_bytes.load(Ordering::Relaxed);
        let begun = Instant::now();
        // More than the target would take two requests to a shard, and the client sends the second
        // even if the first has failed.
        let mut bytes = BATCH_OVERHEAD_BYTES_MAX;
        let fits = |record: &&Record| {
            bytes += record.bytes() + RECORD_OVERHEAD_BYTES_MAX;
            bytes <= limit
        };
        let count = unsent.iter().take_while(fits).count().max(1);
        let outcomes = client.put_batch(stream, unsent[..count].to_vec()).await;

        let next = match outcomes.iter().find_map(|it| it.as_ref().err()) {
            Some(Error::Unknown(_) | Error::Unavailable(_)) => bytes.min(limit) / 8,
            Some(_) => limit,
            // A retry has succeeded, perhaps only because an earlier attempt arrived late.
            None if begun.elapsed() > Options::default().attempt_timeout => limit / 2,
            None if begun.elapsed() < PROMPT => limit.max(2 * bytes.min(limit)),
            None => limit,
        };
        request_bytes.store(next.clamp(REQUEST_BYTES_MIN, BATCH_BYTES_TARGET), Ordering::Relaxed);

        number = outcomes.iter().flatten().next().copied();
        let mut stored = outcomes.iter().map(Result::is_ok);
        unsent.retain(|_| stored.next() != Some(true));
        if let Some(error) = outcomes.into_iter().find_map(Result::err) {
            return Err(error);
        }
    }
    Ok(number)
}

impl Http {
    /// Sends the whole batch. The cluster recognizes the call by its id and body, and stores only
    /// what is missing.
    async fn call(&self, batch: &Batch) -> Result<Option<SequenceNumber>, Failure> {
        let key = self.keys.key().await.map_err(|error| {
            if error.is_passing {
                Failure::Passing(error.into())
            } else {
                Failure::Lasting(error.into())
            }
        })?;
        let (parts, body) = self.request(batch, &key).map_err(Failure::Lasting)?.into_parts();
        let response =
            fetch(parts, body, LIMITS).await.map_err(|it| Failure::Passing(it.into()))?;

        let url = &self.url;
        let status = response.status();
        let reply: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();

        if !status.is_success() {
            let kind = text(&reply["__type"]);
            let message = text(&reply["message"]);
            let error = anyhow!("{url} returned {status}: {kind} {message}");
            // A session ends early if its role is created again, or the cluster's secret changes.
            let is_over = ["ExpiredToken", "UnrecognizedClient"].iter().any(|it| kind.contains(it));
            let renews = is_over && self.keys.refused();
            let passes = renews
                || status.is_server_error()
                || matches!(status.as_u16(), 408 | 429)
                || ["Exceeded", "Throttl", "InUse", "Unavailable"]
                    .iter()
                    .any(|it| kind.contains(it));
            return Err(if passes { Failure::Passing(error) } else { Failure::Lasting(error) });
        }

        let results = reply["Records"].as_array().or(reply["RequestResponses"].as_array());
        let Some(results) = results.filter(|it| it.len() == batch.entries.len()) else {
            return Err(Failure::Lasting(anyhow!("{url} did not return a result for each record")));
        };
        let number = results
            .first()
            .and_then(|it| it["SequenceNumber"].as_str().or(it["RecordId"].as_str())?.parse().ok());
        results.iter().find(|it| !text(&it["ErrorCode"]).is_empty()).map_or(Ok(number), |failed| {
            let code = text(&failed["ErrorCode"]);
            let message = text(&failed["ErrorMessage"]);
            Err(Failure::Passing(anyhow!("{url} refused a record: {code} {message}")))
        })
    }

    fn request(&self, batch: &Batch, key: &Key) -> anyhow::Result<Request<Bytes>> {
        let entries = batch.entries.iter().map(|it| (&it.key, BASE64_STANDARD.encode(&it.data)));
        let (service, target, body) = match &self.destination {
            Destination::Stream(name) => {
                let records = entries.map(|(key, data)| json!({"Data": data, "PartitionKey": key}));
                let body =
                    json!({"StreamName": name.to_string(), "Records": Value::from_iter(records)});
                ("kinesis", "Kinesis_20131202.PutRecords", body)
            }
            Destination::Delivery(name) => {
                let records = Value::from_iter(entries.map(|(_, data)| json!({"Data": data})));
                let body = json!({"DeliveryStreamName": name, "Records": records});
                ("firehose", "Firehose_20150804.PutRecordBatch", body)
            }
        };
        let id = format!("{:032x}", u128::from_be_bytes(batch.id));
        let id = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
        let head = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/x-amz-json-1.1")
            .header("x-amz-target", target)
            .header("amz-sdk-invocation-id", id);
        let body = Bytes::from(serde_json::to_vec(&body)?);
        Ok(Request::from_parts(key.sign((&self.region, service), head, &body, when::now())?, body))
    }
}
