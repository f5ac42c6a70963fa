//! The JSON of a mapping: the event for a handler, and the document for a failure destination.

use bytes::Bytes;
use chrono::SecondsFormat;
use serde_json::{Value, json};
use tristream_cli::when;
use tristream_client::UserRecord;
use tristream_client::domain::Timestamp;
use tristream_jobs::event;
use tristream_jobs::prefix::{utc, uuid};

use super::rules::{Chunk, INVALID_RESPONSE, ITEM_FAILURE};

/// The condition of records that have exceeded their maximum age.
pub(super) const TOO_OLD: &str = "RecordAgeExceeded";

/// The names in the events of a mapping.
pub(crate) struct Source {
    /// The UUID of the mapping.
    pub(crate) mapping: String,
    pub(crate) stream_arn: String,
    pub(crate) region: String,
    pub(crate) role_arn: String,
    pub(crate) function_arn: String,
}

impl Source {
    pub(super) fn event(&self, records: &[UserRecord]) -> Bytes {
        let names = event::Names {
            stream_arn: &self.stream_arn,
            region: &self.region,
            role_arn: &self.role_arn,
        };
        let records = records.iter().map(|record| event::Record {
            number: record.sequence_number,
            arrival: record.arrival,
            key: record.partition_key.as_str(),
            data: &record.data,
        });
        event::encode(names, &Vec::from_iter(records)).into()
    }

    /// About how many bytes a record has in an event.
    pub(super) fn bytes(&self, record: &UserRecord) -> usize {
        let names = self.stream_arn.len() + self.role_arn.len() + self.region.len();
        450 + names + record.partition_key.as_str().len() + record.data.len().div_ceil(3) * 4
    }

    /// Says which records were given up on, and why. `chunk` is not empty.
    pub(super) fn failure(
        &self,
        chunk: &Chunk<'_>,
        condition: &str,
        id: u128,
        has_payload: bool,
    ) -> Bytes {
        let first = &chunk.records[0];
        let last = &chunk.records[chunk.records.len() - 1];
        let time = |time: Timestamp| utc(time).to_rfc3339_opts(SecondsFormat::Millis, true);
        let mut document = json!({
            "requestContext": {
                "requestId": uuid(id),
                "functionArn": self.function_arn,
                "condition": condition,
                "approximateInvokeCount": chunk.failures,
            },
            "version": "1.0",
            "timestamp": time(when::now()),
            "KinesisBatchInfo": {
                "shardId": first.sequence_number.shard.to_string(),
                "startSequenceNumber": first.sequence_number.to_string(),
                "endSequenceNumber": last.sequence_number.to_string(),
                "approximateArrivalOfFirstRecord": time(first.arrival),
                "approximateArrivalOfLastRecord": time(last.arrival),
                "batchSize": chunk.records.len(),
                "streamArn": self.stream_arn,
            },
        });

        if let Some(trouble) = chunk.trouble.as_ref()
            && condition != TOO_OLD
        {
            let has_returned = [ITEM_FAILURE, INVALID_RESPONSE].contains(&trouble.code);
            document["responseContext"] = json!({
                "statusCode": 200,
                "executedVersion": "$LATEST",
                "functionError": (!has_returned).then_some("Unhandled"),
                "errorCode": trouble.code,
                "errorMessage": trouble.message,
            });
        }
        if has_payload {
            document["payload"] = Value::from(String::from_utf8_lossy(&self.event(chunk.records)));
        }

        // An error can quote a record. Of the characters that JSON leaves unescaped, SQS refuses
        // these two.
        document.to_string().replace('\u{fffe}', r"\ufffe").replace('\u{ffff}', r"\uffff").into()
    }
}
