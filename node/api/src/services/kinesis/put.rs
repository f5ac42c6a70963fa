//! What PutRecord and PutRecords share: they validate records, find their stream, and translate the
//! router's refusals.
//!
//! A put arrives as a tree of members, or as a `Put`, which `put_body.rs` decodes without that
//! tree. Invariant: a `Put` meets all constraints of the model. Any other request arrives as
//! members, so that the operation can report what is wrong.

use bytes::Bytes;
use tristream_proto::domain::limits::{
    PUT_RECORDS_BYTES_MAX, PUT_RECORDS_COUNT_MAX, RECORD_DATA_BYTES_CEILING,
};
use tristream_proto::domain::{HashKey, PartitionKey, Record, ShardId};
use tristream_router as router;
use tristream_state::metadata::Distribution;

use super::access::Named;
use super::address::Address;
use super::validate::{Checks, HASH_KEY, Text};
use super::{Api, Attempt, Attempts, Call, Error, Members, Reply, Stream, put_record, put_records};

const PARTITION_KEY: Text = Text::new(1, 256);

/// A well-formed call of PutRecord or PutRecords that asks for nothing but to store records.
pub struct Put {
    address: Address,
    records: Records,
}

enum Records {
    /// Of a PutRecord.
    One(Record),
    /// Of a PutRecords.
    Many(Vec<Record>),
}

impl Put {
    /// A PutRecord. `None` when the name or ARN breaks a constraint.
    pub fn one(name: Option<String>, arn: Option<String>, record: Record) -> Option<Put> {
        Some(Put { address: Address::checked(name, arn)?, records: Records::One(record) })
    }

    /// A PutRecords. `None` when something breaks a constraint.
    pub fn many(name: Option<String>, arn: Option<String>, records: Vec<Record>) -> Option<Put> {
        let address = Address::checked(name, arn)?;
        let is_legal = (1..=PUT_RECORDS_COUNT_MAX).contains(&records.len());
        is_legal.then_some(Put { address, records: Records::Many(records) })
    }

    /// A record. `None` when something breaks a constraint.
    pub fn record(
        partition_key: PartitionKey,
        explicit_hash_key: Option<&str>,
        data: Bytes,
    ) -> Option<Record> {
        if data.len() > RECORD_DATA_BYTES_CEILING {
            return None;
        }

        // This runs for every record, so it avoids the regular expression. A hash key that parses
        // matches the pattern unless it has a leading zero.
        let explicit_hash_key = match explicit_hash_key {
            Some(text) if text != "0" && text.starts_with('0') => return None,
            Some(text) => Some(text.parse().ok()?),
            None => None,
        };
        Some(Record { partition_key, explicit_hash_key, data, origin: None })
    }

    /// What its permissions depend on.
    pub(super) fn named(&self) -> Named {
        self.address.named()
    }

    /// Stores the records, and returns the operation's response.
    pub async fn run(self, api: &Api, call: Call) -> Result<Reply, Error> {
        self.attempt(api, &mut Attempt::new(api, call, Attempts::default())).await
    }

    /// Like `run`, for an attempt that the client may have made before.
    pub(super) async fn attempt(self, api: &Api, attempt: &mut Attempt) -> Result<Reply, Error> {
        let stream = stream(api, self.address, None).await?;
        match self.records {
            Records::One(record) => {
                let stream = with_room(api, stream, std::slice::from_ref(&record)).await?;
                check_size(&stream, &record, String::new)?;
                check_total(std::slice::from_ref(&record))?;
                put_record::store(api, &stream, record, attempt).await
            }
            Records::Many(records) => {
                let stream = with_room(api, stream, &records).await?;
                put_records::check_sizes(&stream, &records)?;
                Box::pin(put_records::store(api, &stream, records, attempt)).await
            }
        }
    }
}

/// Finds the stream of a put. If its records lack partition keys, `keyless` is the error for that:
/// only a stream that distributes records automatically accepts them.
pub(super) async fn stream(
    api: &Api,
    address: Address,
    keyless: Option<Error>,
) -> Result<Stream, Error> {
    let find = async {
        let name = address.resolve(api)?;
        let found = match keyless {
            None => api.serving(&name).await?,
            Some(_) => api.serving_if(&name, is_auto).await?,
        };
        found.ok_or_else(|| api.no_such_stream(&name))
    };

    match (find.await, keyless) {
        // The stream may accept records without keys, so the client should retry.
        (Err(unsure @ Error::Unavailable(_)), _) => Err(unsure),
        (Err(_), Some(keyless)) => Err(keyless),
        (found, _) => found,
    }
}

/// Looks the stream up again if a record exceeds its size limit, because the limit may have been
/// raised and this node's view may lag.
pub(super) async fn with_room(
    api: &Api,
    stream: Stream,
    records: &[Record],
) -> Result<Stream, Error> {
    let largest = records.iter().map(|record| record.data.len()).max().unwrap_or_default();
    if largest <= stream.record_bytes_max {
        return Ok(stream);
    }

    let has_room =
        |now: &Stream| now.incarnation == stream.incarnation && largest <= now.record_bytes_max;
    let newer = Box::pin(api.serving_if(&stream.name, has_room)).await?;
    Ok(newer.unwrap_or(stream))
}

/// Whether the stream distributes records automatically.
pub(super) fn is_auto(stream: &Stream) -> bool {
    stream.settings.distribution == Distribution::Auto
}

/// Chooses the shards of the records, if the stream distributes them automatically. The choice
/// depends only on their origin, so a retry reaches the shard that remembers the first attempt, or
/// its children.
pub(super) fn distribute(stream: &Stream, records: &mut [Record]) {
    if is_auto(stream) {
        for record in records {
            record.explicit_hash_key = record.origin.map(HashKey::spread);
        }
    }
}

/// A record as it was sent.
pub(super) struct RecordInput {
    data: Option<Bytes>,
    partition_key: Option<String>,
    explicit_hash_key: Option<String>,
}

impl RecordInput {
    /// Takes a record's members out of `input`.
    pub(super) fn take(input: &mut Members) -> Result<RecordInput, Error> {
        Ok(RecordInput {
            data: input.blob("Data")?,
            partition_key: input.text("PartitionKey")?,
            explicit_hash_key: input.text("ExplicitHashKey")?,
        })
    }

    /// Checks the constraints of the model; `path` ends in a dot, or is empty.
    pub(super) fn check(&self, checks: &mut Checks, path: &str) {
        let at = |member: &str| format!("{path}{member}");
        checks.required_conditionally(&at("partitionKey"), &self.partition_key);
        checks.text(&at("partitionKey"), self.partition_key.as_deref(), PARTITION_KEY);
        checks.text(&at("explicitHashKey"), self.explicit_hash_key.as_deref(), HASH_KEY);
        checks.required(&at("data"), &self.data);
        let length = self.data.as_ref().map_or(0, Bytes::len);
        checks.blob(&at("data"), length, RECORD_DATA_BYTES_CEILING);
    }

    /// The record as AWS's errors show it.
    pub(super) fn shown(&self) -> String {
        let buffer = |length| format!("java.nio.HeapByteBuffer[pos=0 lim={length} cap={length}]");
        let data = self.data.as_ref().map(Bytes::len).map(buffer);
        format!(
            "PutRecordsRequestEntry(data={}, explicitHashKey={}, partitionKey={})",
            data.as_deref().unwrap_or("null"),
            self.explicit_hash_key.as_deref().unwrap_or("null"),
            self.partition_key.as_deref().unwrap_or("null"),
        )
    }

    /// Builds the record. The input must have passed `check`.
    pub(super) fn record(self) -> Result<Record, Error> {
        let partition_key = match &self.partition_key {
            Some(key) => PartitionKey::new(key)
                .ok_or_else(|| Error::Internal("an unchecked partition key".to_owned()))?,
            None => PartitionKey::absent(),
        };
        let explicit_hash_key = self.explicit_hash_key.map(|text| hash_key(&text)).transpose()?;
        let data = self.data.unwrap_or_default();
        Ok(Record { partition_key, explicit_hash_key, data, origin: None })
    }
}

/// The model's pattern allows numbers of 2^128 and above, which are not hash keys.
fn hash_key(text: &str) -> Result<HashKey, Error> {
    text.parse().map_err(|_| {
        Error::InvalidArgument(format!(
            "Invalid ExplicitHashKey. ExplicitHashKey must be in the range: [0, 2^128-1]. \
             Specified value was {text}"
        ))
    })
}

/// Refuses a record whose data is larger than its stream allows. As at AWS, and against its
/// documentation, the key does not count. `path` ends in a dot, or is empty.
pub(super) fn check_size(
    stream: &Stream,
    record: &Record,
    path: impl FnOnce() -> String,
) -> Result<(), Error> {
    let max = stream.record_bytes_max;
    if record.data.len() <= max {
        return Ok(());
    }

    let path = path();
    Err(Error::Validation(format!(
        "1 validation error detected: Value at '{path}data' failed to satisfy constraint: Member \
         must have length less than or equal to {max}"
    )))
}

/// Refuses records that are too large for one request, with their keys.
pub(super) fn check_total(records: &[Record]) -> Result<(), Error> {
    if records.iter().map(Record::bytes).sum::<usize>() > PUT_RECORDS_BYTES_MAX {
        return Err(Error::InvalidArgument("Records size exceeds 10 MB limit".to_owned()));
    }
    Ok(())
}

/// Translates the reason why a shard did not store records.
pub(super) fn refusal(api: &Api, stream: &Stream, shard: ShardId, error: router::Error) -> Error {
    match error {
        router::Error::Throttled(_) => {
            let stream = stream.name.clone();
            let account = api.account.clone();
            Error::Throttled { shard, stream, account }
        }
        router::Error::StreamNotFound(_) => api.no_such_stream(&stream.name),
        other => other.into(),
    }
}
