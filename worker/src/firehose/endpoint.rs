//! Posts records to an HTTP endpoint or to Splunk, at least once.
//!
//! Invariant: only responses use up `RetryOptions`. A server that cannot be reached is retried for ever.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::request::Builder;
use http::{Request, StatusCode};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};
use tristream_cli::http::{FetchError, Limits, fetch};
use tristream_cli::when;
use tristream_client::{Batch, UserRecord};
use tristream_jobs::delivery;
use tristream_jobs::prefix::uuid;

use super::{Rejected, compute, objects};
use crate::progress::{Trouble, Turn};
use crate::settings::Url;

const LIMITS: Limits = Limits::new(Duration::from_secs(180), 1 << 20);
const REQUEST_BYTES_MAX: usize = 32 << 20;
const REQUEST_RECORDS_MAX: usize = 10_000;
const ACK_PAUSE: Duration = Duration::from_millis(500);

/// Why a request has not succeeded.
pub(super) enum Refusal {
    Unreachable(Trouble),
    Failed(Trouble),
    Final(Trouble),
}

/// A protocol.
pub(super) trait Post: Sync {
    /// How long failures are retried.
    fn retry_time(&self) -> Duration;
    /// Makes one attempt.
    fn post(&self, records: &[UserRecord]) -> impl Future<Output = Result<(), Refusal>> + Send;
}

/// Returns the records that are rejected.
pub(super) async fn write(
    protocol: &impl Post,
    records: &[UserRecord],
    turn: &mut Turn,
) -> Vec<Rejected> {
    let mut rejected = Vec::new();
    let size = |record: &UserRecord| {
        record.data.len().max(REQUEST_BYTES_MAX.div_ceil(REQUEST_RECORDS_MAX))
    };
    for run in crate::runs(records, REQUEST_BYTES_MAX, size) {
        let mut first_failure = None;
        for attempts in 1.. {
            let trouble = match protocol.post(run).await {
                Ok(()) => break,
                Err(Refusal::Unreachable(trouble)) => {
                    first_failure = None;
                    trouble
                }
                Err(Refusal::Failed(trouble))
                    if first_failure.get_or_insert_with(Instant::now).elapsed()
                        < protocol.retry_time() =>
                {
                    trouble
                }
                Err(Refusal::Failed(trouble) | Refusal::Final(trouble)) => {
                    rejected.extend(
                        run.iter()
                            .map(|it| Rejected { attempts, ..Rejected::new(it, trouble.clone()) }),
                    );
                    break;
                }
            };
            turn.back_off(run[0].sequence_number, &trouble).await;
        }
    }
    rejected
}

/// The JSON of a response with the status 200. `codes` are for no connection, and for any other failure.
async fn exchange(
    head: Builder,
    body: Bytes,
    [unreachable, failed]: [&'static str; 2],
) -> Result<Value, Refusal> {
    let head =
        head.body(()).map_err(|error| Refusal::Unreachable(Trouble::new(unreachable, error)))?;
    let response = fetch(head.into_parts().0, body, LIMITS).await.map_err(|error| match error {
        FetchError::Unreachable(..) => Refusal::Unreachable(Trouble::new(unreachable, error)),
        FetchError::Interrupted(..) => Refusal::Failed(Trouble::new(failed, error)),
    })?;
    match response.status() {
        StatusCode::OK => Ok(serde_json::from_slice(response.body()).unwrap_or_default()),
        StatusCode::PAYLOAD_TOO_LARGE => {
            Err(Refusal::Final(Trouble::of_response(failed, &response)))
        }
        _ => Err(Refusal::Failed(Trouble::of_response(failed, &response))),
    }
}

/// Firehose's own protocol. The repeats of a request keep its ID.
pub(super) struct Http<'a> {
    pub(super) http: &'a delivery::Http,
    pub(super) server: &'a Url,
    pub(super) batch: &'a Batch,
    pub(super) arn: &'a str,
}

impl Post for Http<'_> {
    fn retry_time(&self) -> Duration {
        self.http.retry_time
    }

    async fn post(&self, records: &[UserRecord]) -> Result<(), Refusal> {
        const CODES: [&str; 2] = ["HttpEndpoint.Unreachable", "HttpEndpoint.InvalidResponse"];
        let UserRecord { sequence_number, subsequence_number, .. } = &records[0];
        let id = uuid(crate::digest(&format!(
            "{} {sequence_number} {subsequence_number}",
            self.batch.id
        )));
        let mut head = Request::post(&self.http.url)
            .header("content-type", "application/json")
            .header("x-amz-firehose-protocol-version", "1.0")
            .header("x-amz-firehose-request-id", &id)
            .header("x-amz-firehose-source-arn", self.arn);
        if let Some(token) = &self.server.token {
            head = head.header("x-amz-firehose-access-key", token);
        }
        if !self.http.attributes.is_empty() {
            let attributes =
                self.http.attributes.iter().map(|(name, value)| (name.clone(), json!(value)));
            let attributes = json!({"commonAttributes": Map::from_iter(attributes)});
            head = head.header("x-amz-firehose-common-attributes", attributes.to_string());
        }
        let (is_gzip, records, request_id) = (self.http.is_gzip, records.to_vec(), id.clone());
        if is_gzip {
            head = head.header("content-encoding", "gzip");
        }
        let body = compute(move || {
            let records: Vec<_> =
                records.iter().map(|it| json!({"data": STANDARD.encode(&it.data)})).collect();
            let body =
                json!({"requestId": request_id, "timestamp": when::now().0, "records": records});
            let body = body.to_string().into_bytes();
            if is_gzip { objects::gzip(&body) } else { body }
        });
        if exchange(head, body.await.into(), CODES).await?["requestId"] != id {
            return Err(Refusal::Failed(Trouble::new(
                CODES[1],
                "the response does not repeat the requestId",
            )));
        }
        Ok(())
    }
}

/// Splunk's HTTP event collector, with acknowledgments if its token has them.
pub(super) struct Splunk<'a> {
    pub(super) splunk: &'a delivery::Splunk,
    pub(super) server: &'a Url,
    pub(super) batch: &'a Batch,
    pub(super) delimiter: &'a [u8],
}

impl Post for Splunk<'_> {
    fn retry_time(&self) -> Duration {
        self.splunk.retry_time
    }

    async fn post(&self, records: &[UserRecord]) -> Result<(), Refusal> {
        let base = self.splunk.url.split("/services/collector").next().unwrap_or_default();
        // Splunk keeps state for each channel, so all batches of a shard share one.
        let channel =
            uuid(crate::digest(&format!("{base} {} {}", std::process::id(), self.batch.shard)));
        let token = self.server.token.as_deref().unwrap_or_default();
        let post = |path: &str, body: Vec<u8>| {
            let head =
                Request::post(format!("{}/services/collector/{path}", base.trim_end_matches('/')))
                    .header("authorization", format!("Splunk {token}"))
                    .header("x-splunk-request-channel", &channel);
            exchange(head, body.into(), ["Splunk.Unreachable", "Splunk.Refused"])
        };
        let path = if self.splunk.is_raw { "raw" } else { "event" };
        let accepted = post(path, objects::join(records, self.delimiter)).await?;
        let Some(ack) = accepted["ackId"].as_u64() else {
            let other =
                || Refusal::Failed(Trouble::new("Splunk.Refused", "the response is not Splunk's"));
            return (accepted["code"] == 0).then_some(()).ok_or_else(other);
        };
        let until = Instant::now() + self.splunk.ack_time;
        while post("ack", json!({"acks": [ack]}).to_string().into()).await?["acks"][ack.to_string()]
            != true
        {
            if Instant::now() >= until {
                return Err(Refusal::Failed(Trouble::new(
                    "Splunk.AckTimeout",
                    "the events were not acknowledged",
                )));
            }
            sleep(ACK_PAUSE).await;
        }
        Ok(())
    }
}
