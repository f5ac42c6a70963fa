//! The keys and the contents of a delivery's objects.
//!
//! Invariant: a key derives from the batch, the records in the object and the configuration alone.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::json;
use tristream_cli::when;
use tristream_client::{Batch, UserRecord};
use tristream_jobs::{Job, delivery};

use super::{Rejected, compute};
use crate::bucket::Bucket;
use crate::progress::Trouble;
use crate::settings::Settings;

/// A bucket, as one delivery uses it.
pub(super) struct Objects {
    pub(super) bucket: Bucket,
    pub(super) form: delivery::Bucket,
    /// The ARN of the delivery's function, for its error objects.
    pub(super) function_arn: Option<String>,
    name: String,
}

/// Which of a batch's objects is meant.
pub(super) struct Place {
    /// Distinguishes it from the others, which may have the same prefix.
    purpose: String,
    values: Vec<String>,
}

impl Place {
    pub(super) fn backup() -> Place {
        Place { purpose: "backup".to_owned(), values: Vec::new() }
    }

    pub(super) fn of_part(number: usize) -> Place {
        let purpose = if number == 0 { String::new() } else { format!("part {number}") };
        Place { purpose, values: Vec::new() }
    }

    /// The key names the records. If a function partitions a repeat differently, an existing object
    /// hides none of them.
    pub(super) fn of_partition(values: Vec<String>, records: &[UserRecord]) -> Place {
        Place { purpose: records.iter().map(identify).collect(), values }
    }
}

impl Objects {
    pub(super) fn new(job: &Job, form: delivery::Bucket, settings: &Settings) -> Option<Objects> {
        Some(Objects {
            bucket: settings.bucket(&form.name)?,
            form,
            function_arn: None,
            name: job.name.clone(),
        })
    }

    /// The key of a batch's object.
    pub(super) fn key(&self, batch: &Batch, place: &Place, extension: &str) -> String {
        let time = batch.records[0].arrival;
        let id = crate::digest(&format!("{}{}", batch.id, place.purpose));
        let extension = self.form.extension.as_deref().unwrap_or(extension);
        self.form.prefix.key(&self.name, time, id, "", &place.values) + extension
    }

    /// The key and the content of an object with the data of these records.
    pub(super) async fn joined(
        &self,
        batch: &Batch,
        place: &Place,
        records: Vec<UserRecord>,
        delimiter: &[u8],
    ) -> (String, Bytes) {
        let is_gzip = self.form.is_gzip;
        let delimiter = delimiter.to_owned();
        let body = compute(move || {
            let body = join(&records, &delimiter);
            if is_gzip { gzip(&body) } else { body }
        });
        (self.key(batch, place, if is_gzip { ".gz" } else { "" }), body.await.into())
    }

    /// Writes an object, or returns why the bucket refuses its partition values.
    pub(super) async fn put(
        &self,
        batch: &Batch,
        place: &Place,
        key: &str,
        body: Bytes,
    ) -> Result<Option<Trouble>, Trouble> {
        let Err(trouble) = self.bucket.put(key, body).await else { return Ok(None) };
        // Without values, a key has `_` in their places.
        let plain =
            self.key(batch, &Place { purpose: place.purpose.clone(), values: Vec::new() }, "");
        if place.values.is_empty() || !Box::pin(self.bucket.refuses(key, &plain, &trouble)).await {
            return Err(trouble);
        }
        let why = format!(
            "the bucket refuses the partition values {:?}: {}",
            place.values, trouble.message
        );
        Ok(Some(Trouble::new("DynamicPartitioning.MetadataExtractionFailed", why)))
    }

    /// Writes an error object. A repeat that rejects the same records gives it the same key.
    pub(super) async fn put_errors(
        &self,
        batch: &Batch,
        kind: &str,
        rejected: &[Rejected],
    ) -> Result<(), Trouble> {
        let mut identity = format!("{} {kind}", batch.id);
        let mut body = String::new();
        let now = when::now();
        for Rejected { record, trouble, attempts } in rejected {
            identity += &identify(record);
            let mut line = json!({
                "attemptsMade": attempts,
                "arrivalTimestamp": record.arrival.0,
                "errorCode": trouble.code,
                "errorMessage": trouble.message,
                "attemptEndingTimestamp": now.0,
                "rawData": STANDARD.encode(&record.data),
                "sequenceNumber": record.sequence_number.to_string(),
                "subSequenceNumber": record.subsequence_number,
            });
            if let Some(arn) = self.function_arn.as_deref()
                && kind == "processing-failed"
            {
                line["lambdaArn"] = arn.into();
            }
            body += &format!("{line}\n");
            tokio::task::coop::consume_budget().await;
        }
        let time = batch.records[0].arrival;
        let id = crate::digest(&identity);
        let key = self.form.error_prefix.key(&self.name, time, id, kind, &[]);
        self.bucket.put(&key, body.into()).await
    }
}

fn identify(record: &UserRecord) -> String {
    format!(" {}.{}", record.sequence_number.counter, record.subsequence_number)
}

/// The data of records, each followed by the delimiter.
pub(super) fn join(records: &[UserRecord], delimiter: &[u8]) -> Vec<u8> {
    let mut body =
        Vec::with_capacity(records.iter().map(|it| it.data.len() + delimiter.len()).sum());
    for record in records {
        body.extend_from_slice(&record.data);
        body.extend_from_slice(delimiter);
    }
    body
}

pub(super) fn gzip(body: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let compressed = encoder.write_all(body).and_then(|()| encoder.finish());
    compressed.unwrap_or_else(|error| unreachable!("writing to memory cannot fail: {error}"))
}
