//! The data keys of a stream, as the metadata stores them.
//!
//! This is a stored format. Invariants: epochs begin at 1 and rise by one, and the newest key is
//! never dropped, so an epoch never means two keys. Must not know which records need a key.

use serde::{Deserialize, Serialize};
use tristream_proto::domain::Incarnation;
use tristream_security::Wrapped;

/// The data keys of a stream. The default is that of a stream that was never encrypted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataKeys {
    /// By rising epoch.
    pub all: Vec<StoredKey>,
    /// Set while leaders encrypt, which they do with the newest key. It outlasts the user's setting
    /// until every node has seen that it is off, because until then a node may tell a producer that
    /// a record is encrypted.
    pub period: Option<Period>,
}

/// One data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredKey {
    /// Its epoch.
    pub epoch: u32,
    /// The key or KMS's ciphertext of it, under the cluster secret or a storage key.
    pub wrapped: Wrapped,
    /// Whether KMS has to decrypt it as well.
    pub is_from_kms: bool,
    /// Whether a storage key has wrapped it, because the cluster had no secret.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_under_storage_key: bool,
}

impl StoredKey {
    /// The context for which a key is wrapped.
    pub fn context(stream: Incarnation, epoch: u32) -> String {
        format!("data key {epoch} of stream {}", stream.0)
    }
}

/// How an uninterrupted period of encryption began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    /// Its first epoch.
    pub since: u32,
    /// The index of the first shard that was created during it. A node that knows such a shard
    /// knows the period.
    pub first_shard: u32,
}

impl DataKeys {
    /// The newest epoch, or 0 before the first.
    pub fn newest(&self) -> u32 {
        self.all.last().map_or(0, |key| key.epoch)
    }

    /// The key of an epoch.
    pub fn get(&self, epoch: u32) -> Option<&StoredKey> {
        self.all.binary_search_by_key(&epoch, |key| key.epoch).ok().map(|at| &self.all[at])
    }

    /// The IDs of the storage keys without which some of the records cannot be read.
    pub fn storage_key_ids(&self) -> impl Iterator<Item = &str> {
        self.all.iter().filter(|key| key.is_under_storage_key).map(|key| key.wrapped.secret_id())
    }

    /// Whether the stream never had a key.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}
