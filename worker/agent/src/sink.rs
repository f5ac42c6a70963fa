//! Sends a batch until all of it is stored: with the native client, or by PutRecords or
//! PutRecordBatch.
//!
//! Invariants: every attempt carries the batch's id, so the cluster stores each record once. A
//! record is never stored before an earlier one of its key: a shard takes the first records of a
//! request, or all, or none, and no request is sent before the one before it is stored.

mod http_api;

use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use http::Uri;
use tokio::time::Instant;
use tristream_cli::aws_keys::Role;
use tristream_cli::endpoints::{Endpoints, connect, explain};
use tristream_cli::say_meant;
use tristream_client::{Client, Error, Options};
use tristream_proto::domain::limits::{
    BATCH_BYTES_TARGET, BATCH_OVERHEAD_BYTES_MAX, RECORD_BYTES_DEFAULT, RECORD_OVERHEAD_BYTES_MAX,
};
use tristream_proto::domain::{CallId, Origin, PartitionKey, Record, SequenceNumber, StreamName};

use self::http_api::Http;
use crate::batch::{Batch, Entry};
use crate::config::{Config, Destination};
use crate::metrics::Metrics;
use crate::notice;

const FIREHOSE_DEFAULT: &str = "http://127.0.0.1:4567";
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

/// Why an attempt did not store everything.
enum Failure {
    Passing(anyhow::Error),
    /// It lasts until somebody acts, for example by creating the stream.
    Lasting(anyhow::Error),
    /// The same, because a policy does not allow the call.
    Denied(anyhow::Error),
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

        Ok(Sink::Http(Box::new(Http::new(config, destination, url)?)))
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
        let mut retries = Retries { may_fail, metrics, failures: 0 };
        let number = loop {
            let attempt = match self {
                Sink::Native(native) => {
                    put(native, &mut unsent).await.map_err(|error| native.failure(error))
                }
                Sink::Http(http) => http.put(batch).await,
            };
            if let Some(number) = retries.check(attempt).await? {
                break number;
            }
        };
        metrics.sent_records.inc_by(batch.entries.len() as u64);
        metrics.sent_bytes.inc_by(batch.entries.iter().map(|it| it.data.len() as u64).sum());
        Ok(number)
    }

    /// The most data that the stream accepts in a record. It retries as `store` does.
    pub(crate) async fn stream_limit(
        &self,
        may_fail: bool,
        metrics: &Metrics,
    ) -> anyhow::Result<usize> {
        let mut retries = Retries { may_fail, metrics, failures: 0 };
        let limit = loop {
            let attempt = match self {
                Sink::Native(native) => match native.client.describe_stream(&native.stream).await {
                    Ok(stream) => Ok(Some(stream.record_bytes_max)),
                    Err(error) => Err(native.failure(error)),
                },
                Sink::Http(http) => http.stream_limit().await,
            };
            if let Some(limit) = retries.check(attempt).await? {
                break limit;
            }
        };

        static NOTICE: Once = Once::new();
        if limit.is_none() {
            NOTICE.call_once(|| {
                notice(
                    "the stream does not tell its limit, so 1 MiB applies: allow \
                     kinesis:DescribeStreamSummary",
                );
            });
        }
        Ok(limit.unwrap_or(RECORD_BYTES_DEFAULT))
    }
}

/// The attempts at one call.
struct Retries<'a> {
    /// Whether a lasting failure ends them.
    may_fail: bool,
    metrics: &'a Metrics,
    failures: u32,
}

impl Retries<'_> {
    /// Returns the value of a success, or `None` after a pause if the call should be repeated.
    async fn check<T>(&mut self, attempt: Result<T, Failure>) -> anyhow::Result<Option<T>> {
        let error = match attempt {
            Ok(value) => {
                if self.failures > 0 {
                    notice("sending works again");
                }
                return Ok(Some(value));
            }
            Err(Failure::Lasting(error) | Failure::Denied(error)) if self.may_fail => {
                return Err(error);
            }
            Err(Failure::Lasting(error) | Failure::Denied(error) | Failure::Passing(error)) => {
                error
            }
        };

        self.metrics.send_errors.inc();
        if self.failures.is_multiple_of(30) {
            notice(format!("cannot send; retrying until it works: {error:#}"));
        }
        tokio::time::sleep(PAUSE_MAX.min(PAUSE_MIN * (1 << self.failures.min(8)))).await;
        self.failures += 1;
        Ok(None)
    }
}

impl Native {
    fn failure(&self, error: Error) -> Failure {
        let lasts =
            matches!(error, Error::StreamNotFound(_) | Error::Invalid(_)) || error.is_denied();
        let error = explain(error, &self.endpoints);
        if lasts { Failure::Lasting(error) } else { Failure::Passing(error) }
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
            Some(Error::Unknown(_) | Error::Unavailable(_) | Error::Unreachable { .. }) => {
                bytes.min(limit) / 8
            }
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
