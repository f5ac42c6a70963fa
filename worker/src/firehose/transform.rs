//! Passes the records of a batch through a Lambda function.
//!
//! Invariant: a record is dropped only if the function says so. An invocation that keeps failing is
//! halved, so that a record which crashes the function is set aside alone.

use std::collections::HashMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Value, json};
use tristream_client::{Batch, UserRecord};
use tristream_jobs::Job;
use tristream_jobs::delivery::Transform;
use tristream_jobs::prefix::uuid;

use super::{Rejected, partitions};
use crate::doubt::Doubt;
use crate::function::{Failure, Function};
use crate::progress::{Trouble, Turn};
use crate::query::Values;
use crate::response;

/// After this many halvings of one invocation, retries no longer pause, so that many bad records do
/// not hold up a shard.
const PATIENT_HALVINGS: usize = 16;
/// What a record adds to an event beside its data.
const RECORD_OVERHEAD_BYTES: usize = 300;

pub(super) struct Transformer {
    function: Arc<Function>,
    pub(super) function_arn: String,
    /// The partition keys that it must return.
    keys: Vec<String>,
    transform: Transform,
    /// The members of every event.
    event: Value,
}

impl Transformer {
    pub(super) fn new(
        job: &Job,
        source: Option<String>,
        function: Arc<Function>,
        transform: Transform,
        keys: Vec<String>,
    ) -> Transformer {
        let mut event = json!({"deliveryStreamArn": job.arn, "region": job.region()});
        if let Some(source) = source {
            event["sourceKinesisStreamArn"] = source.into();
        }
        let function_arn = job.arn_of("lambda", &format!("function:{}", transform.function));
        Transformer { function, function_arn, keys, transform, event }
    }

    /// The records with their new data and partition values, and those that have failed.
    pub(super) async fn transform(
        &self,
        batch: &Batch,
        records: &[UserRecord],
        turn: &mut Turn,
    ) -> (Vec<(UserRecord, Values)>, Vec<Rejected>) {
        let mut kept = Vec::new();
        let mut rejected = Vec::new();
        for run in
            crate::runs(records, self.transform.bytes, |it| it.data.len() + RECORD_OVERHEAD_BYTES)
        {
            let mut parts = vec![run];
            let mut halvings = 0;
            while let Some(part) = parts.pop() {
                let retries =
                    if halvings == 0 || part.len() == 1 { self.transform.retries } else { 0 };
                match self.invoke(batch, part, retries, halvings < PATIENT_HALVINGS, turn).await {
                    // A handler that catches the exception of one record may return nothing for all
                    // of them.
                    Ok(response) if part.len() > 1 && !response["records"].is_array() => {
                        parts.extend(crate::halves(part))
                    }
                    Ok(response) => apply(part, &response, &self.keys, &mut kept, &mut rejected),
                    Err(Failure::TooLarge(_)) if part.len() > 1 => {
                        parts.extend(crate::halves(part))
                    }
                    Err(_) if part.len() > 1 => {
                        halvings += 1;
                        parts.extend(crate::halves(part));
                    }
                    Err(
                        Failure::Error(trouble)
                        | Failure::TooLarge(trouble)
                        | Failure::Unavailable(trouble),
                    ) => rejected.extend(part.iter().map(|record| Rejected {
                        attempts: self.transform.retries + 1,
                        ..Rejected::new(record, trouble.clone())
                    })),
                }
            }
        }

        if !rejected.is_empty() {
            self.function.note_failure();
        }
        (kept, rejected)
    }

    async fn invoke(
        &self,
        batch: &Batch,
        records: &[UserRecord],
        mut retries: u32,
        pauses: bool,
        turn: &mut Turn,
    ) -> Result<Value, Failure> {
        let record = |record: &UserRecord| {
            let mut json = json!({
                "recordId": record_id(record),
                "approximateArrivalTimestamp": record.arrival.0,
                "data": STANDARD.encode(&record.data),
            });
            if self.event.get("sourceKinesisStreamArn").is_some() {
                json["kinesisRecordMetadata"] = json!({
                    "shardId": batch.shard.to_string(),
                    "partitionKey": record.partition_key.as_str(),
                    "approximateArrivalTimestamp": record.arrival.0,
                    "sequenceNumber": record.sequence_number.to_string(),
                    "subsequenceNumber": record.subsequence_number,
                });
            }
            json
        };

        let mut event = self.event.clone();
        let id =
            crate::digest(&format!("{} {} {}", batch.id, record_id(&records[0]), records.len()));
        event["invocationId"] = uuid(id).into();
        event["records"] = records.iter().map(record).collect();
        let event = Bytes::from(event.to_string());

        let mut doubt = Doubt::default();
        loop {
            let invoked =
                self.function.invoke(&self.function_arn, event.clone(), &mut doubt, &turn.progress);
            let trouble = match invoked.await {
                Ok(body) if self.keys.is_empty() => {
                    return Ok(response::parse(&body).unwrap_or_default());
                }
                Ok(body) => return Ok(response::parse_with_digits(&body).unwrap_or_default()),
                Err(Failure::Unavailable(trouble)) => trouble,
                Err(Failure::Error(trouble)) if retries > 0 => {
                    retries -= 1;
                    if !pauses {
                        continue;
                    }
                    trouble
                }
                Err(failure) => return Err(failure),
            };
            turn.back_off(records[0].sequence_number, &trouble).await;
        }
    }
}

fn record_id(record: &UserRecord) -> String {
    format!("{}{:06}", record.sequence_number, record.subsequence_number)
}

/// Sorts records by what a response says about them.
fn apply(
    records: &[UserRecord],
    response: &Value,
    keys: &[String],
    kept: &mut Vec<(UserRecord, Values)>,
    rejected: &mut Vec<Rejected>,
) {
    let mut results = HashMap::<&str, Vec<&Value>>::new();
    for result in response["records"].as_array().into_iter().flatten() {
        results.entry(result["recordId"].as_str().unwrap_or_default()).or_default().push(result);
    }
    for record in records {
        let data = |result: &Value| STANDARD.decode(result["data"].as_str()?).ok();
        let (code, why) = match results.get(&*record_id(record)).map_or(&[][..], Vec::as_slice) {
            [] => ("Lambda.MissingRecordId", "the response lacks the record's ID"),
            [result] => match (result["result"].as_str(), data(result)) {
                (Some("Dropped"), _) => continue,
                (Some("Ok"), Some(data)) => {
                    let mut record = record.clone();
                    record.data = data.into();
                    kept.push((record, partitions::of_result(keys, result)));
                    continue;
                }
                (Some("ProcessingFailed"), _) => {
                    ("Lambda.ProcessingFailed", "the function returned ProcessingFailed")
                }
                _ => {
                    ("Lambda.InvalidReturnFormat", "the record needs a result, and data in Base64")
                }
            },
            _ => ("Lambda.DuplicatedRecordId", "the response has the record's ID more than once"),
        };
        rejected.push(Rejected::new(record, Trouble::new(code, why)));
    }
}
