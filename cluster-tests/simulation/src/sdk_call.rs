//! One put as an AWS SDK makes it: each attempt goes to any node, with the call's invocation ID and
//! its own number.
//!
//! Invariant: the history gets only the last response of a call, which is all that an application
//! sees. Must not know faults.

use std::time::Duration;

use anyhow::{bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};
use tristream_chaos::load::says_nothing_stored;
use tristream_checker::history::{RecordId, SequenceNumber};
use tristream_raw_http::Answer;

use super::board::{Board, Outcome, explicit_hash};
use super::kinesis::{Silence, call, names, position};

/// The refusal of a `SequenceNumberForOrdering`.
const NOT_ORDERED: &str = "ExclusiveMinimumSequenceNumber";
const THROTTLED: &str = "ProvisionedThroughputExceededException";
/// SDKs wait no longer than this for `x-amz-retry-after`.
const RETRY_AFTER_MAX_MS: u64 = 5_000;

/// An SDK whose transport resends requests.
const RESENDING_AGENT: &str = "aws-sdk-php/3.416.2 ua/2.1";

/// A call of PutRecord or PutRecords.
pub(super) struct SdkCall<'a> {
    board: &'a Board,
    batch: Vec<(RecordId, String, Bytes)>,
    operation: &'static str,
    body: Value,
    invocation: String,
    attempts: u32,
    attempts_max: u32,
    agent: &'static str,
    /// What the latest attempt says about each record.
    outcomes: Vec<Outcome>,
    /// Whether any attempt may have stored a record.
    may_be_stored: bool,
    /// Whether a node has acknowledged all records, even if its response was lost.
    is_stored: bool,
}

impl<'a> SdkCall<'a> {
    /// A single record is to be ordered after `last`, which any node's clock may have stamped.
    pub(super) fn new(
        board: &'a Board,
        batch: Vec<(RecordId, String, Bytes)>,
        last: Option<&SequenceNumber>,
        attempts_max: u32,
        random: &mut SmallRng,
    ) -> SdkCall<'a> {
        let entry = |key: &str, data: &[u8]| {
            let mut entry = json!({ "PartitionKey": key, "Data": STANDARD.encode(data) });
            if let Some(hash) = explicit_hash(key) {
                entry["ExplicitHashKey"] = json!(hash.to_string());
            }
            entry
        };

        let (operation, body) = match &batch[..] {
            [(_, key, data)] => {
                let mut body = entry(key, data);
                body["StreamName"] = json!(board.stream.as_str());
                if let Some(last) = last {
                    body["SequenceNumberForOrdering"] = json!(last.to_string());
                }
                ("PutRecord", body)
            }
            several => {
                let entries: Vec<Value> =
                    several.iter().map(|(_, key, data)| entry(key, data)).collect();
                ("PutRecords", json!({ "StreamName": board.stream.as_str(), "Records": entries }))
            }
        };

        let invocation = format!("{:032x}", random.random::<u128>());
        SdkCall {
            board,
            batch,
            operation,
            body,
            invocation,
            attempts: Default::default(),
            attempts_max,
            agent: "",
            outcomes: Default::default(),
            may_be_stored: Default::default(),
            is_stored: Default::default(),
        }
    }

    /// The same call by an SDK that may [`SdkCall::resend`].
    pub(super) fn with_resends(self) -> SdkCall<'a> {
        SdkCall { agent: RESENDING_AGENT, ..self }
    }

    pub(super) fn has_attempts_left(&self) -> bool {
        self.attempts < self.attempts_max
    }

    /// Makes the next attempt. If an SDK would retry it, returns the pause that the node has asked
    /// for.
    pub(super) async fn attempt(&mut self, zone: usize) -> anyhow::Result<Option<Duration>> {
        self.attempts += 1;
        if self.attempts > 1 {
            self.board.send_again(&self.batch);
            self.board.count("calls_sent_again", 1);
        }
        self.send(zone).await
    }

    /// Sends the latest attempt again with the same number, and returns what `attempt` does.
    pub(super) async fn resend(&mut self, zone: usize) -> anyhow::Result<Option<Duration>> {
        self.board.send_again(&self.batch);
        self.board.count("requests_resent", 1);
        self.send(zone).await
    }

    async fn send(&mut self, zone: usize) -> anyhow::Result<Option<Duration>> {
        let counted = format!("attempt={}; max={}", self.attempts, self.attempts_max);
        let mut headers =
            vec![("amz-sdk-invocation-id", &*self.invocation), ("amz-sdk-request", &counted)];
        if !self.agent.is_empty() {
            headers.push(("user-agent", self.agent));
        }

        let response = call(zone, self.operation, &self.body, Some(&headers)).await;
        self.outcomes = match &response {
            Ok(response) if response.status == 200 => self.results(&response.json()?)?,
            failed => vec![failure(failed, self.may_be_stored)?; self.batch.len()],
        };
        let is_acked = self.outcomes.iter().all(|it| matches!(it, Outcome::Acked(_)));
        self.may_be_stored |= self.outcomes.iter().any(|it| !matches!(it, Outcome::Refused(_)));
        self.is_stored |= is_acked;
        let Ok(response) = response else { return Ok(Some(Duration::ZERO)) };
        if self.is_stored && !is_acked && !self.has_attempts_left() {
            self.board.count("stored_calls_ended_with_errors", 1);
        }
        let pause_ms = response.header("x-amz-retry-after").map_or(Ok(0), str::parse)?;
        let is_retried = response.status >= 500 || names(&response, THROTTLED);
        Ok(is_retried.then(|| Duration::from_millis(RETRY_AFTER_MAX_MS.min(pause_ms))))
    }

    /// Notes the outcomes of the latest attempt as those of the call, and returns its last sequence
    /// number.
    pub(super) fn end(self) -> Option<SequenceNumber> {
        let last = self.outcomes.iter().rev().find_map(|outcome| match outcome {
            Outcome::Acked(position) => Some(position.number),
            _ => None,
        });
        self.board.note_put(self.batch, self.outcomes);
        last
    }

    /// The outcome of each record in a successful response.
    fn results(&self, body: &Value) -> anyhow::Result<Vec<Outcome>> {
        let entries = body["Records"].as_array().map_or(std::slice::from_ref(body), Vec::as_slice);
        let count = self.batch.len();
        ensure!(entries.len() == count, "{} outcomes for {count} records", entries.len());
        let outcome =
            |(entry, (id, ..)): (&Value, &(RecordId, _, _))| match entry["ErrorCode"].as_str() {
                None => {
                    self.board
                        .secrecy()
                        .claimed
                        .extend((body["EncryptionType"] == "KMS").then_some(*id));
                    Ok(Outcome::Acked(position(entry["ShardId"].as_str(), entry)?))
                }
                Some(THROTTLED) => {
                    self.board.count("throttled_records", 1);
                    Ok(Outcome::Refused(THROTTLED.into()))
                }
                Some(code) => Ok(Outcome::Unknown(code.into())),
            };
        entries.iter().zip(&self.batch).map(outcome).collect()
    }
}

/// The outcome of a call whose last attempt has failed as a whole. `may_be_stored` is about the
/// earlier attempts.
fn failure(response: &Result<Answer, Silence>, may_be_stored: bool) -> anyhow::Result<Outcome> {
    let (nothing_stored, why) = match response {
        Err(Silence::NotConnected) => (!may_be_stored, "no connection".to_owned()),
        Err(Silence::Broken) => (false, "no answer".to_owned()),
        Ok(response @ Answer { status, body, .. }) => {
            let why = format!("HTTP {status}: {}", String::from_utf8_lossy(body));
            ensure!(!names(response, NOT_ORDERED), "a number that was given out is refused: {why}");
            match status {
                400 | 503 => (!may_be_stored || says_nothing_stored(*status, &why), why),
                500 => (false, why),
                _ => bail!("{status} is no status of a put"),
            }
        }
    };
    Ok(if nothing_stored { Outcome::Refused(why) } else { Outcome::Unknown(why) })
}
