//! Encrypts batches of records with a stream's data key: batch format 3.
//!
//! ```text
//!  format, arrival, count, calls | epoch u32, salt 24 bytes | records under AES-256-GCM | tag 16 bytes
//! ```
//!
//! Each batch has a key of its own, which derives from the data key and the random salt. Everything
//! before the records is authenticated, together with the stream's incarnation and the shard's id.
//! A restore keeps both of those. Invariant: a batch decrypts only unchanged, and only for the
//! stream, shard and epoch for which it was encrypted.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use ring::aead::Aad;
use tristream_proto::domain::{Batch, BatchError, Incarnation, ShardId};

use crate::keyring::single_use;

/// The random bytes that encrypting a batch takes. They must never be used twice.
pub const SALT_BYTES: usize = Batch::ENVELOPE_BYTES - EPOCH_BYTES;

const EPOCH_BYTES: usize = 4;

/// One epoch of a stream's data key.
#[derive(Clone)]
pub struct DataKey {
    bytes: [u8; 32],
    stream: Incarnation,
    epoch: u32,
}

impl DataKey {
    /// The key that consists of these random bytes.
    pub fn new(bytes: [u8; 32], stream: Incarnation, epoch: u32) -> DataKey {
        DataKey { bytes, stream, epoch }
    }

    /// The epoch of the key that a batch needs, or `None` if it is not encrypted.
    pub fn epoch_of(payload: &[u8]) -> Result<Option<u32>, BatchError> {
        let epoch =
            |&[a, b, c, d, ..]: &[u8; Batch::ENVELOPE_BYTES]| u32::from_le_bytes([a, b, c, d]);
        Ok(Batch::envelope(payload)?.map(|(envelope, _)| epoch(envelope)))
    }

    /// The encrypted batch behind `prefix`.
    pub fn encrypt(
        &self,
        prefix: &[u8],
        batch: &Batch,
        shard: ShardId,
        salt: [u8; SALT_BYTES],
    ) -> Bytes {
        let mut envelope = [0; Batch::ENVELOPE_BYTES];
        envelope[..EPOCH_BYTES].copy_from_slice(&self.epoch.to_le_bytes());
        envelope[EPOCH_BYTES..].copy_from_slice(&salt);
        let (mut out, records_at) = batch.encode_to_encrypt(prefix, &envelope);
        let (head, records) = out.split_at_mut(records_at);
        let (key, once) = single_use(&self.bytes, &salt);
        let authenticated = self.authenticated(shard, &head[prefix.len()..]);
        match key.seal_in_place_separate_tag(once, authenticated, records) {
            Ok(tag) => out.put_slice(tag.as_ref()),
            Err(_) => unreachable!("AES-GCM takes up to 64 GiB"),
        }
        out.freeze()
    }

    /// The records of an encrypted batch. `None` if it was changed, or belongs to another key or
    /// shard.
    pub fn decrypt(&self, payload: &[u8], shard: ShardId) -> Option<Batch> {
        let (envelope, records_at) = Batch::envelope(payload).ok()??;
        let (key, once) = single_use(&self.bytes, &envelope[EPOCH_BYTES..]);
        let authenticated = self.authenticated(shard, &payload[..records_at]);
        let mut out = BytesMut::from(payload);
        let length = key.open_in_place(once, authenticated, &mut out[records_at..]).ok()?.len();
        out.truncate(records_at + length);
        Batch::decode_decrypted(out.freeze()).ok()
    }

    fn authenticated(&self, shard: ShardId, head: &[u8]) -> Aad<Vec<u8>> {
        let stream = self.stream.0.to_le_bytes();
        let shard = shard.index().to_le_bytes();
        Aad::from([&stream[..], &shard, &self.epoch.to_le_bytes(), head].concat())
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey({}, {})", self.stream.0, self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tristream_proto::domain::{CallId, HashKey, Origin, PartitionKey, Record, Timestamp};

    use super::*;

    fn key(byte: u8, stream: u64, epoch: u32) -> DataKey {
        DataKey::new([byte; 32], Incarnation(stream), epoch)
    }

    fn batch() -> impl Strategy<Value = Batch> {
        let fields = ("[a-z]{12}", any::<Option<u128>>(), any::<[u8; 16]>(), any::<Option<u16>>());
        let record = fields.prop_map(|(key, hash, data, ordinal)| Record {
            partition_key: PartitionKey::new(&key).expect("a legal key"),
            explicit_hash_key: hash.map(HashKey),
            data: Bytes::copy_from_slice(&data),
            origin: ordinal.map(|ordinal| Origin::new(CallId([9; 16]), ordinal)),
        });
        (any::<u64>(), proptest::collection::vec(record, 1..5))
            .prop_map(|(arrival, records)| Batch { arrival: Timestamp(arrival), records })
    }

    #[test]
    fn the_stored_format_never_changes() {
        let partition_key = PartitionKey::new("k").expect("a legal key");
        let record =
            Record { partition_key, explicit_hash_key: None, data: "data".into(), origin: None };
        let batch = Batch { arrival: Timestamp(5), records: vec![record] };
        let stored = key(1, 2, 3).encrypt(&[], &batch, ShardId::from(4), [6; SALT_BYTES]);
        let expected = [
            "0305000000000000000100000000000000",
            "03000000060606060606060606060606060606060606060606060606",
            "7fa39e800061dd9f6ff5e970",
            "fabfbb8984738ff227efd4096d9b717c",
        ];
        assert_eq!(hex::encode(&stored), expected.concat());
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn a_batch_hides_its_records_and_shows_its_calls(batch in batch(), salt: [u8; 24]) {
            let key = key(1, 2, 3);
            let shard = ShardId::from(4);
            let clear = batch.encode();
            let stored = key.encrypt(b"x", &batch, shard, salt).slice(1..);
            let shows = |part: &[u8]| stored.windows(part.len()).any(|window| window == part);
            for record in &batch.records {
                prop_assert!(!shows(&record.data));
                prop_assert!(!shows(record.partition_key.as_str().as_bytes()));
            }
            prop_assert_eq!(Batch::peek(&stored), Batch::peek(&clear));
            prop_assert_eq!(Batch::calls(&stored), Batch::calls(&clear));
            prop_assert_eq!((DataKey::epoch_of(&stored), DataKey::epoch_of(&clear)), (Ok(Some(3)), Ok(None)));
            prop_assert!(Batch::decode(stored.clone()).is_err());
            prop_assert_eq!(key.decrypt(&clear, shard), None);
            prop_assert_eq!(key.decrypt(&stored, shard), Some(batch));
        }

        #[test]
        fn a_batch_decrypts_only_unchanged_and_in_its_place(batch in batch(), mask in 1u8..) {
            let own = key(1, 2, 3);
            let shard = ShardId::from(4);
            let stored = own.encrypt(&[], &batch, shard, [5; SALT_BYTES]);
            for other in [key(9, 2, 3), key(1, 9, 3), key(1, 2, 9)] {
                prop_assert_eq!(other.decrypt(&stored, shard), None);
            }
            prop_assert_eq!(own.decrypt(&stored, ShardId::from(9)), None);
            for at in 0..stored.len() {
                let mut changed = stored.to_vec();
                changed[at] ^= mask;
                prop_assert_eq!(own.decrypt(&changed, shard), None, "byte {}", at);
                prop_assert_eq!(own.decrypt(&stored[..at], shard), None, "cut at {}", at);
            }
        }
    }
}
