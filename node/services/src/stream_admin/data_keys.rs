//! Creates data keys, and unwraps those of this node's metadata for its shards.
//!
//! Invariants: a key is in the clear only in memory. One from KMS is loaded again after five
//! minutes, so disabling it takes effect. A stream that the view lacks never counts as one without
//! encryption. Must not know what is encrypted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tristream_base::entropy::Entropy;
use tristream_base::kms::{KeyError, Kms};
use tristream_base::trust::{Stage, Trust};
use tristream_proto::domain::{GroupId, Incarnation, StreamName};
use tristream_security::{DataKey, KeyCopy, Keyring, SALT_BYTES, StorageKeys};
use tristream_state::metadata::{StoredKey, Stream, View, cluster_version};
use tristream_state::shard;

/// How long a key is cached, and how long the failure to get one.
pub(crate) const CACHE_TIME: Duration = Duration::from_secs(300);
const FAILURE_TIME: Duration = Duration::from_secs(1);
/// How long a reader waits for a key that its replica uses and the metadata has not delivered yet.
const VIEW_TIME: Duration = Duration::from_millis(500);
/// AWS lets only Kinesis itself use this key, so the cluster's own keys stand in for it.
pub(crate) const MANAGED_KEY: &str = "alias/aws/kinesis";

/// The data keys on this node.
pub struct Keys {
    views: watch::Receiver<Arc<View>>,
    trust: Trust,
    /// They wrap the data keys of a cluster that has no secret.
    storage_keys: Option<StorageKeys>,
    entropy: Arc<dyn Entropy>,
    kms: Option<Arc<dyn Kms>>,
    /// The stream of each group. It is rebuilt when a group is missing.
    names: Mutex<BTreeMap<GroupId, StreamName>>,
    slots: Mutex<BTreeMap<(Incarnation, u32), Arc<Slot>>>,
}

/// One cached key.
#[derive(Default)]
struct Slot {
    /// Held while it is loaded, so that KMS gets one call at a time for it.
    turn: tokio::sync::Mutex<()>,
    /// The result of the last load, and when it expires.
    last: Mutex<Option<(Result<DataKey, KeyError>, Instant)>>,
}

impl Slot {
    /// The last result, unless it expired more than `grace` ago.
    fn get(&self, grace: Duration) -> Option<Result<DataKey, KeyError>> {
        let last = self.last.lock();
        let valid = last.as_ref().filter(|(_, expires)| Instant::now() < *expires + grace);
        valid.map(|(result, _)| result.clone())
    }

    fn set(&self, result: Result<DataKey, KeyError>) -> Result<DataKey, KeyError> {
        let life = if result.is_ok() { CACHE_TIME } else { FAILURE_TIME };
        *self.last.lock() = Some((result.clone(), Instant::now() + life));
        result
    }
}

impl Keys {
    /// Without `kms`, the cluster secret or the storage key alone protects new keys.
    pub fn new(
        views: watch::Receiver<Arc<View>>,
        trust: Trust,
        storage_keys: Option<StorageKeys>,
        entropy: Arc<dyn Entropy>,
        kms: Option<Arc<dyn Kms>>,
    ) -> Arc<Keys> {
        let names = Mutex::default();
        let slots = Mutex::default();
        Arc::new(Keys { views, trust, storage_keys, entropy, kms, names, slots })
    }

    /// The stage that is in force on this node.
    pub(crate) fn stage(&self) -> Stage {
        self.trust.stage()
    }

    /// The IDs of this node's storage keys. The first one wraps new data keys.
    pub(crate) fn storage_key_ids(&self) -> Vec<String> {
        let keys = self.storage_keys.iter().flat_map(|own| own.keys.all());
        keys.map(|key| key.id().to_owned()).collect()
    }

    pub(crate) fn has_local_storage_keys(&self) -> bool {
        self.storage_keys.as_ref().is_some_and(|own| own.are_local)
    }

    /// See `StreamAdmin::copy_storage_keys`.
    pub(crate) fn copy_storage_keys(
        &self,
        needed: &[String],
        earlier: &[KeyCopy],
    ) -> Result<Vec<KeyCopy>, KeyError> {
        let copy = |id: &String| {
            let own = self.storage_keys.as_ref().and_then(|own| own.keys.get(id));
            own.map(KeyCopy::of).or_else(|| earlier.iter().find(|copy| copy.id == *id).cloned())
        };
        let copies = needed.iter().filter_map(copy);

        let has_secret = self.views.borrow().security.lineage.is_some();
        if !has_secret {
            return Ok(copies.collect());
        }
        let keyring = self.keyring()?;
        Ok(copies.map(|copy| copy.sealed(&keyring, self.random())).collect())
    }

    pub(crate) fn has_kms(&self) -> bool {
        self.kms.is_some()
    }

    /// A key for the stream's next epoch. It must be committed before it is used.
    pub(crate) async fn create(
        &self,
        stream: &Stream,
        key_id: &str,
    ) -> Result<StoredKey, KeyError> {
        let is_under_storage_key = self.views.borrow().security.lineage.is_none();
        let keyring = if is_under_storage_key { self.storage_keyring()? } else { self.keyring()? };
        let epoch = stream.settings.data_keys.newest() + 1;
        let kms = if key_id.ends_with(MANAGED_KEY) { None } else { self.kms.as_ref() };
        let value = match kms {
            Some(kms) => {
                let ciphertext = kms.generate(key_id, stream.name.plain()).await?;
                // A key that the node may create but not decrypt would stop the stream.
                data_key(kms.decrypt(&ciphertext, stream.name.plain()).await?, stream, epoch)?;
                ciphertext
            }
            None => self.random::<32>().to_vec(),
        };
        let wrapped =
            keyring.wrap(&StoredKey::context(stream.incarnation, epoch), &value, self.random());
        Ok(StoredKey { epoch, wrapped, is_from_kms: kms.is_some(), is_under_storage_key })
    }

    /// Removes expired keys from memory. Returns whether any are left.
    pub(crate) fn evict(&self) -> bool {
        let mut slots = self.slots.lock();
        slots.retain(|_, slot| Arc::strong_count(slot) > 1 || slot.get(CACHE_TIME).is_some());
        !slots.is_empty()
    }

    fn random<const BYTES: usize>(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        self.entropy.fill(&mut bytes);
        bytes
    }

    fn keyring(&self) -> Result<Keyring, KeyError> {
        let security = self.views.borrow().security.clone();
        security.keyring(self.trust.now().secrets()).map_err(KeyError::Unavailable)
    }

    fn storage_keyring(&self) -> Result<Keyring, KeyError> {
        let missing = || KeyError::Unavailable("this node has no storage key".to_owned());
        let own = self.storage_keys.as_ref().ok_or_else(missing)?;
        Ok(Keyring::of_storage_keys(&own.keys))
    }

    fn stream(&self, group: GroupId) -> Result<Arc<Stream>, KeyError> {
        // Under the lock, so that an older view never replaces the names of a newer one.
        let mut names = self.names.lock();
        let view = self.views.borrow().clone();
        if !names.contains_key(&group) {
            let streams = view.streams.values();
            let all = streams.flat_map(|it| it.all_shards().map(|of| (of.group, it.name.clone())));
            *names = all.collect();
        }
        let stream = names.get(&group).and_then(|name| view.streams.get(name));
        // A later stream of the same name has only later groups.
        let owns = |it: &&Arc<Stream>| it.all_shards().any(|shard| shard.group <= group);
        let gone = || KeyError::Unavailable("the shard's stream was deleted".to_owned());
        stream.filter(owns).cloned().ok_or_else(gone)
    }

    fn slot(&self, stream: &Stream, epoch: u32) -> Arc<Slot> {
        self.slots.lock().entry((stream.incarnation, epoch)).or_default().clone()
    }

    /// The key or KMS's ciphertext of it, and whether it is the latter.
    fn unwrap(&self, stream: &Stream, epoch: u32) -> Result<(Vec<u8>, bool), KeyError> {
        let key = stream.settings.data_keys.get(epoch);
        let key = key.ok_or_else(|| KeyError::not_received(epoch))?;
        let context = StoredKey::context(stream.incarnation, epoch);

        let value = if key.is_under_storage_key {
            let value = self.storage_keyring()?.unwrap(&context, &key.wrapped);
            value
                .map_err(|missing| format!("this node does not have the storage key {}", missing.0))
        } else {
            self.keyring()?.unwrap(&context, &key.wrapped).map_err(|missing| missing.to_string())
        };
        Ok((value.map_err(KeyError::Unavailable)?, key.is_from_kms))
    }

    async fn fetch(&self, group: GroupId, epoch: u32, slot: &Slot) -> Result<DataKey, KeyError> {
        let mut views = self.views.clone();
        let until = Instant::now() + VIEW_TIME;
        let stream = loop {
            views.mark_unchanged();
            let stream = self.stream(group)?;
            let left = until.saturating_duration_since(Instant::now());
            if stream.settings.data_keys.newest() >= epoch
                || !matches!(timeout(left, views.changed()).await, Ok(Ok(())))
            {
                break stream;
            }
        };

        // While KMS fails, only one caller waits for it, so readers do not hold what other streams
        // need.
        if let Some(failure @ Err(_)) = slot.get(CACHE_TIME)
            && slot.turn.try_lock().is_err()
        {
            return failure;
        }

        let _turn = slot.turn.lock().await;
        if let Some(result) = slot.get(Duration::ZERO) {
            return result;
        }

        let key = match (self.unwrap(&stream, epoch)?, &self.kms) {
            ((key, false), _) => Ok(key),
            ((ciphertext, true), Some(kms)) => kms.decrypt(&ciphertext, stream.name.plain()).await,
            ((_, true), None) => {
                let why = "the stream's key is in KMS, and this node has no kms_endpoint";
                Err(KeyError::Unavailable(why.to_owned()))
            }
        };
        if let Err(error) = &key {
            tracing::warn!(stream = %stream.name, epoch, %error, "cannot decrypt a data key");
        }
        slot.set(key.and_then(|key| data_key(key, &stream, epoch)))
    }
}

impl shard::Keys for Keys {
    fn has_one_stream(&self) -> bool {
        self.views.borrow().streams.len() == 1
    }

    fn stream_of(&self, group: GroupId) -> Option<Incarnation> {
        Some(self.stream(group).ok()?.incarnation)
    }

    fn newest(&self, group: GroupId) -> Result<(u32, bool), KeyError> {
        let may_have_keys = {
            let view = self.views.borrow();
            view.security.stage() > Stage::Open
                || view.cluster_version >= cluster_version::STORAGE_KEY
        };
        if !may_have_keys {
            return Ok((0, false));
        }

        let keys = &self.stream(group)?.settings.data_keys;
        Ok((keys.newest(), keys.period.is_some()))
    }

    fn load(&self, group: GroupId, epoch: u32) -> BoxFuture<'_, Result<DataKey, KeyError>> {
        Box::pin(async move {
            let slot = self.slot(&*self.stream(group)?, epoch);
            match slot.get(Duration::ZERO) {
                Some(result) => result,
                None => Box::pin(self.fetch(group, epoch, &slot)).await,
            }
        })
    }

    fn loaded(&self, group: GroupId, epoch: u32) -> Result<DataKey, KeyError> {
        let stream = self.stream(group)?;
        let slot = self.slot(&stream, epoch);
        // Each put has loaded its key before it joined the queue, so the key's age does not matter
        // here.
        if let Some(result) = slot.get(CACHE_TIME) {
            return result;
        }
        match self.unwrap(&stream, epoch)? {
            (key, false) => slot.set(data_key(key, &stream, epoch)),
            (_, true) => Err(KeyError::Unavailable("the data key has just changed".to_owned())),
        }
    }

    fn salt(&self) -> [u8; SALT_BYTES] {
        self.random()
    }
}

fn data_key(bytes: Vec<u8>, stream: &Stream, epoch: u32) -> Result<DataKey, KeyError> {
    let wrong = |_| KeyError::Unavailable("KMS returned a key that is not 32 bytes".to_owned());
    Ok(DataKey::new(bytes.try_into().map_err(wrong)?, stream.incarnation, epoch))
}
