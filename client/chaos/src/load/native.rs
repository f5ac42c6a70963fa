//! The native client.

use bytes::Bytes;
use futures::future::BoxFuture;
use tristream_checker::history::{Position, Stored};
use tristream_client::domain::{
    Effect, PartitionKey, Record, Retry, SequenceNumber, StoredRecord, StreamName,
};
use tristream_client::{Client, Error};

use super::{Failure, Outcome, Put, PutClient};

/// The native client.
pub struct Native(pub Client);

impl PutClient for Native {
    fn put<'a>(
        &'a mut self,
        stream: &'a str,
        records: &'a [Put],
    ) -> BoxFuture<'a, anyhow::Result<Vec<Outcome>>> {
        Box::pin(async move {
            let stream: StreamName = stream.parse()?;
            let records = records.iter().map(record).collect();
            let outcomes = self.0.put_batch(&stream, records).await;
            outcomes
                .into_iter()
                .map(|outcome| match outcome {
                    Ok(number) => Ok(Ok(position(number)?)),
                    Err(error) => Ok(Err(failure(&error))),
                })
                .collect()
        })
    }
}

fn record(put: &Put) -> Record {
    Record {
        partition_key: PartitionKey::new(&put.key).expect("a legal key"),
        explicit_hash_key: None,
        origin: None,
        data: Bytes::clone(&put.data),
    }
}

/// Converts a sequence number of the native client to a position in a history.
pub fn position(number: SequenceNumber) -> anyhow::Result<Position> {
    super::position(&number.shard.to_string(), &number.to_string())
}

pub(crate) fn stored(record: StoredRecord) -> anyhow::Result<Stored> {
    let key = record.partition_key.as_str().to_owned();
    Ok(Stored { position: position(record.sequence_number)?, key, data: record.data })
}

fn failure(error: &Error) -> Failure {
    Failure {
        nothing_stored: error.effect() == Effect::None,
        retryable: error.retry() != Retry::Never,
        why: error.to_string(),
    }
}
