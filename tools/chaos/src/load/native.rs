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
            let outcome = |it: Result<SequenceNumber, Error>| {
                it.map(Position::from).map_err(|error| failure(&error))
            };
            Ok(outcomes.into_iter().map(outcome).collect())
        })
    }

    fn was_ordered(&self) -> bool {
        true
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

pub(crate) fn stored(record: StoredRecord) -> Stored {
    let key = record.partition_key.as_str().to_owned();
    Stored { position: record.sequence_number.into(), key, data: record.data }
}

fn failure(error: &Error) -> Failure {
    Failure {
        nothing_stored: error.effect() == Effect::None,
        retryable: error.retry() != Retry::Never,
        why: error.to_string(),
    }
}
