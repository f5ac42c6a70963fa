//! The calls of a sink that speaks AWS's API: PutRecords, PutRecordBatch and DescribeStreamSummary.
//!
//! Invariant: every attempt at a batch has the same invocation ID and the same body.

use std::time::Duration;

use anyhow::anyhow;
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Request, Uri};
use serde_json::{Value, json};
use tristream_cli::aws_keys::{Environment, Key, Source, Sts};
use tristream_cli::http::{Limits, Web, fetch};
use tristream_cli::when;
use tristream_proto::domain::SequenceNumber;
use tristream_proto::sigv4;

use super::Failure;
use crate::batch::{Batch, Id};
use crate::config::{Config, Destination};
use crate::notice;

const LIMITS: Limits = Limits::while_moving(Duration::from_secs(60), 1 << 20);

pub(crate) struct Http {
    url: Uri,
    destination: Destination,
    keys: Source,
    region: String,
}

impl Http {
    pub(super) fn new(
        config: &Config,
        destination: &Destination,
        url: Uri,
    ) -> anyhow::Result<Http> {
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
        Ok(Http { url, destination: destination.clone(), keys, region })
    }

    /// Sends the whole batch. The cluster recognizes the call by its id and body, and stores only
    /// what is missing.
    pub(super) async fn put(&self, batch: &Batch) -> Result<Option<SequenceNumber>, Failure> {
        let entries = batch.entries.iter().map(|it| (&it.key, BASE64_STANDARD.encode(&it.data)));
        let (target, body) = match &self.destination {
            Destination::Stream(name) => {
                let records = entries.map(|(key, data)| json!({"Data": data, "PartitionKey": key}));
                let body =
                    json!({"StreamName": name.to_string(), "Records": Value::from_iter(records)});
                ("Kinesis_20131202.PutRecords", body)
            }
            Destination::Delivery(name) => {
                let records = Value::from_iter(entries.map(|(_, data)| json!({"Data": data})));
                let body = json!({"DeliveryStreamName": name, "Records": records});
                ("Firehose_20150804.PutRecordBatch", body)
            }
        };
        let reply = self.call(target, &body, Some(batch.id)).await?;

        let url = &self.url;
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

    /// The most data in a record of the stream. `None` if the agent may only put.
    pub(super) async fn stream_limit(&self) -> Result<Option<usize>, Failure> {
        let Destination::Stream(name) = &self.destination else { return Ok(None) };
        let body = json!({"StreamName": name.to_string()});
        let reply = match self.call("Kinesis_20131202.DescribeStreamSummary", &body, None).await {
            Err(Failure::Denied(_)) => return Ok(None),
            reply => reply?,
        };
        let kibibytes = reply["StreamDescriptionSummary"]["MaxRecordSizeInKiB"].as_u64();
        Ok(kibibytes.map(|kibibytes| kibibytes.clamp(1_024, 10_240) as usize * 1_024))
    }

    async fn call(&self, target: &str, body: &Value, id: Option<Id>) -> Result<Value, Failure> {
        let key = self.keys.key().await.map_err(|error| {
            if error.is_passing {
                Failure::Passing(error.into())
            } else {
                Failure::Lasting(error.into())
            }
        })?;
        let request = self.request(target, body, id, &key).map_err(Failure::Lasting)?;
        let (parts, body) = request.into_parts();
        let response =
            fetch(parts, body, LIMITS).await.map_err(|it| Failure::Passing(it.into()))?;

        let url = &self.url;
        let status = response.status();
        let reply: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if !status.is_success() {
            let kind = text(&reply["__type"]);
            let message = text(&reply["message"]);
            let error = anyhow!("{url} returned {status}: {kind} {message}");
            if kind.contains("AccessDenied") {
                return Err(Failure::Denied(error));
            }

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

        Ok(reply)
    }

    fn request(
        &self,
        target: &str,
        body: &Value,
        id: Option<Id>,
        key: &Key,
    ) -> anyhow::Result<Request<Bytes>> {
        let mut head = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/x-amz-json-1.1")
            .header("x-amz-target", target);
        if let Some(id) = id {
            let id = format!("{:032x}", u128::from_be_bytes(id));
            let id = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
            head = head.header("amz-sdk-invocation-id", id);
        }

        let service = match self.destination {
            Destination::Stream(_) => "kinesis",
            Destination::Delivery(_) => "firehose",
        };
        let body = Bytes::from(serde_json::to_vec(body)?);
        Ok(Request::from_parts(key.sign((&self.region, service), head, &body, when::now())?, body))
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
