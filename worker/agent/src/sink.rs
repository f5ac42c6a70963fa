//! Sends a batch until all of it is stored: with the native client, or by PutRecords or PutRecordBatch.
//!
//! Invariants: every attempt carries the batch's id, so the cluster stores each record once. A record is never stored
//! before an earlier one of its key: a shard takes the first records of a request, or all, or none, and no request is
//! sent before the one before it is stored.

use std::time::Duration;

use anyhow::{Context, anyhow};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{HeaderValue, Request, Uri};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;
use tristream_cli::endpoints::{Endpoints, connect, explain};
use tristream_cli::http::{Limits, fetch};
use tristream_cli::{credentials, when};
use tristream_client::{Client, Error, Options};
use tristream_proto::domain::limits::{
    BATCH_BYTES_TARGET, BATCH_OVERHEAD_BYTES_MAX, RECORD_OVERHEAD_BYTES_MAX,
};
use tristream_proto::domain::{CallId, Origin, PartitionKey, Record, SequenceNumber, StreamName};
use tristream_proto::sigv4::{self, Credentials};

use crate::batch::{Batch, Entry};
use crate::config::{Config, Destination};
use crate::metrics::Metrics;
use crate::notice;
use crate::role::{self, Key, Role};

const FIREHOSE_DEFAULT: &str = "http://127.0.0.1:4567";
const LIMITS: Limits = Limits::new(Duration::from_secs(60), 1 << 20);
/// A session is renewed after half of its life, and at the latest after this time.
const RENEWAL: Duration = Duration::from_secs(1_800);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(crate) enum Sink {
    Native { client: Client, endpoints: Endpoints, stream: StreamName },
    Http(Box<Http>),
}

pub(crate) struct Http {
    url: Uri,
    destination: Destination,
    key: Key,
    role: Option<Role>,
    /// The role's key, when it was issued, and how long it is used.
    session: Mutex<Option<(Key, Instant, Duration)>>,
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
                let (client, endpoints) =
                    (native(endpoints, config.role.as_ref())?, endpoints.clone());
                return Ok(Sink::Native { client, endpoints, stream: stream.clone() });
            }
            (Destination::Stream(_), Some(url)) => url.clone(),
            _ => config.firehose.clone().unwrap_or(Uri::from_static(FIREHOSE_DEFAULT)),
        };
        if url.scheme_str() == Some("https") {
            // No retry would repair a bad AWS_CA_BUNDLE.
            tristream_cli::http::tls()?;
        }
        let key = match config.credentials.clone() {
            Some(key) => (key, None),
            None => credentials::session(|name| std::env::var_os(name)).unwrap_or_else(|error| {
                notice(format!("no access key is used, as for an open cluster ({error:#})"));
                let (access_key_id, secret_access_key) = ("agent".into(), "agent".into());
                (Credentials { access_key_id, secret_access_key }, None)
            }),
        };
        let region = credentials::region(|name| std::env::var_os(name));
        let region = region.unwrap_or(sigv4::OWN_REGION.into());
        let (destination, role, session) =
            (destination.clone(), config.role.clone(), Mutex::default());
        Ok(Sink::Http(Box::new(Http { url, destination, key, role, session, region })))
    }

    /// Stores the batch, and returns the number of one record. It retries forever, except after a lasting failure if `may_fail`.
    pub(crate) async fn store(
        &self,
        batch: &Batch,
        may_fail: bool,
        metrics: &Metrics,
    ) -> anyhow::Result<Option<SequenceNumber>> {
        let (mut unsent, mut failures) = (records(batch)?, 0_u32);
        let number = loop {
            let attempt = match self {
                Sink::Native { client, endpoints, stream } => {
                    put(client, stream, &mut unsent).await.map_err(|error| {
                        let lasts = matches!(error, Error::StreamNotFound(_) | Error::Invalid(_));
                        let error = explain(error, endpoints);
                        if lasts { Failure::Lasting(error) } else { Failure::Passing(error) }
                    })
                }
                Sink::Http(http) => http.call(batch).await,
            };
            let error = match attempt {
                Ok(number) => break number,
                Err(Failure::Lasting(error)) if may_fail => return Err(error),
                Err(Failure::Lasting(error) | Failure::Passing(error)) => error,
            };
            metrics.send_errors.inc();
            if failures % 30 == 0 {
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
            origin: Some(Origin { call: CallId(batch.id), ordinal }),
        })
    };
    (0..).zip(&batch.entries).map(record).collect()
}

/// Stores records and removes them from `unsent`, until one fails.
async fn put(
    client: &Client,
    stream: &StreamName,
    unsent: &mut Vec<Record>,
) -> Result<Option<SequenceNumber>, Error> {
    let mut number = None;
    while !unsent.is_empty() {
        // More would take two requests to a shard, and the client sends the second even if the first has failed.
        let mut bytes = BATCH_OVERHEAD_BYTES_MAX;
        let fits = |record: &&Record| {
            bytes += record.bytes() + RECORD_OVERHEAD_BYTES_MAX;
            bytes <= BATCH_BYTES_TARGET
        };
        let count = unsent.iter().take_while(fits).count().max(1);
        let outcomes = client.put_batch(stream, unsent[..count].to_vec()).await;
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
    /// Sends the whole batch. The cluster recognizes the call by its id and body, and stores only what is missing.
    async fn call(&self, batch: &Batch) -> Result<Option<SequenceNumber>, Failure> {
        let key = self.current_key().await?;
        let (parts, body) = self.request(batch, &key).map_err(Failure::Lasting)?.into_parts();
        let response =
            fetch(parts, body, LIMITS).await.map_err(|it| Failure::Passing(it.into()))?;
        let (url, status) = (&self.url, response.status());
        let reply: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        if !status.is_success() {
            let (kind, message) = (text(&reply["__type"]), text(&reply["message"]));
            let error = anyhow!("{url} returned {status}: {kind} {message}");
            // A session ends early if its role is created again, or the cluster's secret changes.
            let is_over = ["ExpiredToken", "UnrecognizedClient"].iter().any(|it| kind.contains(it));
            let renews = is_over
                && self.session.lock().await.take().is_some_and(|it| it.1.elapsed() > PAUSE_MAX);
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
            let (code, message) = (text(&failed["ErrorCode"]), text(&failed["ErrorMessage"]));
            Err(Failure::Passing(anyhow!("{url} refused a record: {code} {message}")))
        })
    }

    /// The agent's own key, or that of its role.
    async fn current_key(&self) -> Result<Key, Failure> {
        let Some(role) = &self.role else { return Ok(self.key.clone()) };
        let mut session = self.session.lock().await;
        if let Some((key, ..)) = session.as_ref().filter(|it| it.1.elapsed() < it.2) {
            return Ok(key.clone());
        }
        let url = role.endpoint.as_ref().unwrap_or(&self.url);
        let head = Request::post(url).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let (parts, body) = self
            .signed(head, role.form().into(), "sts", &self.key)
            .map_err(Failure::Lasting)?
            .into_parts();
        let response =
            fetch(parts, body, LIMITS).await.map_err(|it| Failure::Passing(it.into()))?;
        let (status, xml) = (response.status(), String::from_utf8_lossy(response.body()));
        let key = role::key_in(&xml).ok_or_else(|| {
            let why = role::element(&xml, "Message").unwrap_or_default();
            let error = anyhow!("cannot assume {}: {url} returned {status}: {why}", role.arn);
            if status.is_server_error() { Failure::Passing(error) } else { Failure::Lasting(error) }
        })?;
        let now = when::now();
        let end = role::element(&xml, "Expiration")
            .and_then(|it| when::parse(it.trim_end_matches("+00:00"), now));
        let half = end.map_or(RENEWAL, |it| Duration::from_millis(it.0.saturating_sub(now.0) / 2));
        *session = Some((key.clone(), Instant::now(), half.min(RENEWAL)));
        Ok(key)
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
        self.signed(head, serde_json::to_vec(&body)?.into(), service, key)
    }

    fn signed(
        &self,
        head: http::request::Builder,
        body: Bytes,
        service: &str,
        (key, token): &Key,
    ) -> anyhow::Result<Request<Bytes>> {
        let host =
            head.uri_ref().and_then(Uri::authority).map(ToString::to_string).unwrap_or_default();
        let (mut parts, body) = head.header(HOST, host).body(body)?.into_parts();
        if let Some(token) = token {
            let token = HeaderValue::from_str(token)
                .context("the session token is not a valid header value")?;
            parts.headers.insert("x-amz-security-token", token);
        }
        let payload = sigv4::payload_hash(&body);
        sigv4::sign(&mut parts, &payload, key, (&self.region, service), when::now())?;
        Ok(Request::from_parts(parts, body))
    }
}
