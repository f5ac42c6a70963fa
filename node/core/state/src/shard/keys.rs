//! How a shard gets the data keys (the keys that encrypt records) of its stream, and what its log
//! says about them.
//!
//! A leader takes the key from its node's metadata, which may lag. A *fence* is an entry in the
//! shard's log that names an epoch, which is the version of a key, and no later leader stores a
//! record until its metadata has that epoch. Invariant: without a key a put is refused and a read
//! stops; neither goes on without encryption. Must not know where keys are stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use tristream_base::kms::KeyError;
use tristream_proto::domain::{GroupId, Incarnation, Shard, ShardId};
use tristream_security::{DataKey, SALT_BYTES};

use super::{AppendError, ReadError};

/// The data keys of all streams, by the groups of their shards.
pub trait Keys: Send + Sync + 'static {
    /// The newest epoch that this node knows, which is 0 before the first, and whether new records
    /// are encrypted.
    fn newest(&self, group: GroupId) -> Result<(u32, bool), KeyError>;
    /// Loads the key of `epoch`, which may require a call to KMS.
    fn load(&self, group: GroupId, epoch: u32) -> BoxFuture<'_, Result<DataKey, KeyError>>;
    /// Returns a key without waiting. Fails if it would have to be loaded first.
    fn loaded(&self, group: GroupId, epoch: u32) -> Result<DataKey, KeyError>;
    /// Returns a random salt for encrypting one batch.
    fn salt(&self) -> [u8; SALT_BYTES];
    /// The stream that owns the group, if this node knows it.
    fn stream_of(&self, _group: GroupId) -> Option<Incarnation> {
        None
    }
    /// Whether the cluster has only one stream.
    fn has_one_stream(&self) -> bool {
        false
    }
}

/// The keys as one shard uses them.
#[derive(Clone)]
pub(super) struct ShardKeys {
    keys: Arc<dyn Keys>,
    group: GroupId,
    pub(super) shard: ShardId,
}

/// The inputs for encrypting one batch.
pub(super) struct Cipher {
    pub(super) key: DataKey,
    pub(super) shard: ShardId,
    pub(super) salt: [u8; SALT_BYTES],
}

impl ShardKeys {
    pub(super) fn new(keys: Arc<dyn Keys>, shard: &Shard) -> ShardKeys {
        ShardKeys { keys, group: shard.group, shard: shard.id }
    }

    pub(super) fn stream(&self) -> Option<Incarnation> {
        self.keys.stream_of(self.group)
    }

    pub(super) fn is_only_stream(&self) -> bool {
        self.keys.has_one_stream()
    }

    /// The epoch whose key a put must load before it is queued, or `None` if it needs none.
    pub(super) fn current(&self) -> Option<u32> {
        let (epoch, encrypts) = self.keys.newest(self.group).ok()?;
        encrypts.then_some(epoch)
    }

    pub(super) async fn load(&self, epoch: u32) -> Result<DataKey, KeyError> {
        self.keys.load(self.group, epoch).await
    }

    /// The cipher for the next batch, or `None` if the stream is not encrypted. Fails if this node
    /// does not know the epoch `fence` yet, or if the key is not loaded.
    pub(super) fn cipher(&self, fence: u32) -> Result<Option<Cipher>, KeyError> {
        match self.keys.newest(self.group)? {
            (epoch, _) if epoch < fence => Err(KeyError::not_received(fence)),
            (_, false) => Ok(None),
            (epoch, true) => {
                let key = self.keys.loaded(self.group, epoch)?;
                Ok(Some(Cipher { key, shard: self.shard, salt: self.keys.salt() }))
            }
        }
    }
}

/// What the applied entries of a shard say about keys. It is part of the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyUse {
    /// The epoch of the newest fence. No later batch is encrypted with the key of an older epoch.
    pub(super) fence: u32,
    /// The index of the first fence after encryption was last turned on.
    pub(super) encrypted_from: u64,
    /// Maps each key epoch that untrimmed batches use to the index of the last entry that uses it.
    pub(super) used: BTreeMap<u32, u64>,
}

impl KeyUse {
    /// Applies the fence at `index`. Encryption was last turned on with the epoch `since`.
    pub(super) fn raise(&mut self, index: u64, epoch: u32, since: u32) {
        if self.fence < since {
            self.encrypted_from = index;
        }
        self.fence = self.fence.max(epoch);
    }
}

impl From<KeyError> for AppendError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Unavailable(why) => AppendError::Unavailable(why),
            KeyError::Refused(why) => AppendError::KeyRefused(why),
        }
    }
}

impl From<KeyError> for ReadError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Unavailable(why) => ReadError::Unavailable(why),
            KeyError::Refused(why) => ReadError::KeyRefused(why),
        }
    }
}

/// Keys that a test controls. By default nothing is encrypted.
#[derive(Default)]
pub struct FakeKeys {
    pub(crate) newest: parking_lot::Mutex<(u32, bool)>,
    pub(crate) failure: parking_lot::Mutex<Option<KeyError>>,
    pub(crate) stream: parking_lot::Mutex<Option<Incarnation>>,
    pub(crate) has_one_stream: parking_lot::Mutex<bool>,
}

impl Keys for FakeKeys {
    fn newest(&self, _: GroupId) -> Result<(u32, bool), KeyError> {
        Ok(*self.newest.lock())
    }

    fn load(&self, group: GroupId, epoch: u32) -> BoxFuture<'_, Result<DataKey, KeyError>> {
        Box::pin(async move { self.loaded(group, epoch) })
    }

    fn loaded(&self, _: GroupId, epoch: u32) -> Result<DataKey, KeyError> {
        let key = DataKey::new([epoch as u8; 32], Incarnation(1), epoch);
        self.failure.lock().clone().map_or(Ok(key), Err)
    }

    fn salt(&self) -> [u8; SALT_BYTES] {
        [0; SALT_BYTES]
    }

    fn stream_of(&self, _: GroupId) -> Option<Incarnation> {
        *self.stream.lock()
    }

    fn has_one_stream(&self) -> bool {
        *self.has_one_stream.lock()
    }
}
