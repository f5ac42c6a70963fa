//! `types.proto` <-> domain.

use bytes::Bytes;

use super::BadMessage;
use crate::domain::{
    CallId, FirstAttempt, GroupId, HashKey, HashKeyRange, NodeId, Origin, PartitionKey, Record,
    Shard, ShardId, StoredRecord, Timestamp,
};
use crate::wire;

impl From<&Record> for wire::Record {
    fn from(record: &Record) -> Self {
        wire::Record::sharing(record, &mut Bytes::new())
    }
}

impl wire::Record {
    /// Converts the records of a put. Those of one call share the memory of its ID.
    pub fn all<'a>(records: impl IntoIterator<Item = &'a Record>) -> Vec<wire::Record> {
        let mut last_call = Bytes::new();
        records.into_iter().map(|record| wire::Record::sharing(record, &mut last_call)).collect()
    }

    fn sharing(record: &Record, last_call: &mut Bytes) -> wire::Record {
        let call = record.origin.as_ref().map_or(&[][..], |origin| &origin.call.0);
        if last_call[..] != *call {
            *last_call = record.origin.map(|it| Bytes::from_owner(it.call.0)).unwrap_or_default();
        }
        wire::Record {
            partition_key: record.partition_key.as_str().to_owned(),
            explicit_hash_key: record
                .explicit_hash_key
                .map(|key| key.0.to_be_bytes().to_vec().into())
                .unwrap_or_default(),
            data: record.data.clone(),
            call: last_call.clone(),
            ordinal: record.origin.map(|o| o.ordinal.into()).unwrap_or_default(),
            first_attempt: FirstAttempt::encode(record.origin.and_then(|it| it.first_attempt)),
        }
    }
}

impl TryFrom<wire::Record> for Record {
    type Error = BadMessage;

    fn try_from(record: wire::Record) -> Result<Self, BadMessage> {
        // A node that chose the shard says so by a hash key.
        let partition_key = if record.partition_key.is_empty() {
            (!record.explicit_hash_key.is_empty()).then(PartitionKey::absent)
        } else {
            PartitionKey::from_string(record.partition_key)
        };
        let partition_key = partition_key
            .ok_or_else(|| BadMessage::new("partition key must have 1 to 256 characters"))?;
        let explicit_hash_key = match record.explicit_hash_key.len() {
            0 => None,
            _ => Some(hash_key(&record.explicit_hash_key)?),
        };
        let origin = match record.call.len() {
            0 => None,
            _ => Some(origin(&record.call, record.ordinal, record.first_attempt)?),
        };
        Ok(Record { partition_key, explicit_hash_key, data: record.data, origin })
    }
}

impl From<&StoredRecord> for wire::StoredRecord {
    fn from(record: &StoredRecord) -> Self {
        wire::StoredRecord {
            sequence_number: record.sequence_number.to_string(),
            arrival_ms: record.arrival.0,
            partition_key: record.partition_key.as_str().to_owned(),
            data: record.data.clone(),
        }
    }
}

impl TryFrom<wire::StoredRecord> for StoredRecord {
    type Error = BadMessage;

    fn try_from(record: wire::StoredRecord) -> Result<Self, BadMessage> {
        Ok(StoredRecord {
            sequence_number: record.sequence_number.parse().map_err(BadMessage::new)?,
            arrival: Timestamp(record.arrival_ms),
            partition_key: PartitionKey::or_absent(&record.partition_key)
                .ok_or_else(|| BadMessage::new("a partition key has at most 256 characters"))?,
            data: record.data,
        })
    }
}

impl From<&Shard> for wire::Shard {
    fn from(shard: &Shard) -> Self {
        wire::Shard {
            index: shard.id.index(),
            group: shard.group.0,
            first_hash_key: shard.range.first.0.to_be_bytes().to_vec().into(),
            last_hash_key: shard.range.last.0.to_be_bytes().to_vec().into(),
            creation_second: shard.creation_second,
            parents: shard.parents.iter().map(|p| p.index()).collect(),
            replicas: shard.replicas.iter().map(|n| n.0).collect(),
            closed_second: shard.closed_second,
            leader: 0,
        }
    }
}

impl TryFrom<&wire::Shard> for Shard {
    type Error = BadMessage;

    fn try_from(shard: &wire::Shard) -> Result<Self, BadMessage> {
        Ok(Shard {
            id: ShardId::from(shard.index),
            group: GroupId(shard.group),
            range: HashKeyRange {
                first: hash_key(&shard.first_hash_key)?,
                last: hash_key(&shard.last_hash_key)?,
            },
            creation_second: shard.creation_second,
            parents: shard.parents.iter().map(|&p| ShardId::from(p)).collect(),
            replicas: shard.replicas.iter().map(|&n| NodeId(n)).collect(),
            closed_second: shard.closed_second,
        })
    }
}

fn origin(call: &[u8], ordinal: u32, first_attempt: u64) -> Result<Origin, BadMessage> {
    let call = call.try_into().map_err(|_| BadMessage::new("a call's id has 16 bytes"))?;
    let ordinal =
        u16::try_from(ordinal).map_err(|_| BadMessage::new("a call has at most 65,536 records"))?;
    Ok(Origin { call: CallId(call), ordinal, first_attempt: FirstAttempt::decode(first_attempt) })
}

fn hash_key(bytes: &[u8]) -> Result<HashKey, BadMessage> {
    let bytes = bytes.try_into().map_err(|_| BadMessage::new("a hash key has 16 bytes"))?;
    Ok(HashKey(u128::from_be_bytes(bytes)))
}
