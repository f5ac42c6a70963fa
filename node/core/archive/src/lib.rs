//! The archive: old records and restore points in a bucket or a shared directory
//! (docs/internals/archive.md).
//!
//! ```text
//!  PREFIX/marker                  proves that a node sees the right store
//!  PREFIX/GROUP/(N div 4096)/N    the records of a shard (`object`, `read`)
//!  PREFIX/points/NAME             restore points (`points`)
//!  PREFIX/adopted                 names the cluster that has taken this prefix over
//!  PREFIX/released                the operator's permission to delete here after a recovery (`sweep`)
//! ```
//!
//! Invariants: no object is ever overwritten, and a call ends when it stops making progress. Must
//! not know Raft, or what an entry holds.

mod cache;
mod directory;
mod faulty;
pub mod object;
pub mod points;
mod read;
pub mod s3;
pub mod sweep;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transfer_tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tristream_base::offload;
use tristream_base::tasks::Tasks;
use tristream_boxed::boxed;
use tristream_http::s3::STALL_TIME;
use tristream_http::transfer::Window;
use tristream_proto::domain::GroupId;

pub use directory::Directory;
pub use read::{Objects, Wait, archived_bytes, archived_end};

const MEMORY_BYTES_MAX: u64 = 512 << 20;
const MARKER: Bytes =
    Bytes::from_static(b"This prefix holds the archive of a Tristream cluster.\n");
/// Readers that may wait for the store, so that an outage leaves the node's other slots to local
/// reads.
const READERS_MAX: usize = 256;
const CHECK_RETRIES_MAX: u32 = 5;

/// Why a call has failed. After `Unavailable`, a write may still take effect. Every call can be
/// repeated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The store does not respond, or has failed.
    #[error("the archive is unavailable: {0}")]
    Unavailable(String),
    /// The store refuses the call, and will do so until an operator acts.
    #[error("the archive cannot be used: {0}")]
    Refused(String),
    /// There is no object with this key.
    #[error("the archive lacks the object {0}")]
    Missing(String),
    /// The object with this key is not as it was written.
    #[error("the archive's object {0} is damaged: {1}")]
    Damaged(String, String),
    /// The storage class of an object does not allow reads.
    #[error("the archive cannot be used: an object is in an offline storage class: {0}")]
    Offline(String),
}

/// The result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// A bucket or a directory. Keys have `/` between their parts.
#[async_trait::async_trait]
pub trait Store: Send + Sync + 'static {
    /// Stores an object, whole and durably. Returns `false`, and changes nothing, if the key
    /// exists.
    async fn create(&self, key: &str, body: Bytes) -> Result<bool>;
    /// An object, or as much of `range` as it has.
    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes>;
    /// The names of the objects and directories directly below `dir`, which is empty for the root.
    async fn list(&self, dir: &str) -> Result<Vec<String>>;
    /// Deletes an object, if it exists.
    async fn delete(&self, key: &str) -> Result<()>;
    /// The same store, whose calls fail by themselves after `time` without progress. `None` if it
    /// cannot observe progress, in which case the archive limits each whole call to that time.
    fn with_stall_time(&self, _time: Duration) -> Option<Arc<dyn Store>> {
        None
    }
}

/// Where a node archives, and when.
#[derive(Clone)]
pub struct Settings {
    /// The location, for people.
    pub url: String,
    /// The store at that location.
    pub store: Arc<dyn Store>,
    /// How long records also stay on the nodes.
    pub local: Duration,
    /// The time between restore points. By default it grows with the number of shards.
    pub interval: Option<Duration>,
    /// How long restore points are kept, and with them expired and deleted records.
    pub history: Duration,
    /// The entries that fill an object, before compression.
    pub object_bytes: usize,
    /// How long a call to the store may make no progress. Shorter waits are derived from it.
    pub deadline: Duration,
}

impl Settings {
    /// The defaults for a store.
    pub fn new(url: String, store: Arc<dyn Store>) -> Settings {
        let day = Duration::from_secs(24 * 3600);
        let deadline = STALL_TIME;
        Settings {
            url,
            store,
            local: day,
            interval: None,
            history: day,
            object_bytes: 16 << 20,
            deadline,
        }
    }

    /// The time between restore points. Each costs a PUT for every shard with new records.
    pub fn interval_for(&self, open_shards: usize) -> Duration {
        self.interval.unwrap_or(Duration::from_millis(300_000.max(360 * open_shards as u64)))
    }

    /// How long a reader waits for the store, and how long failed work waits before it is repeated.
    pub fn patience(&self) -> Duration {
        self.deadline / 12
    }
}

/// A node's access to the archive. Clones are handles.
#[derive(Clone)]
pub struct Archive(Arc<Inner>);

struct Inner {
    settings: Settings,
    /// See [`Store::with_stall_time`].
    timed: Option<Arc<dyn Store>>,
    window: Window,
    /// Each upload under way holds a clone.
    uploading: Arc<()>,
    /// When the last upload ended, and whether it succeeded.
    last_upload: Mutex<Option<(Instant, bool)>>,
    /// The key of the last object that was found offline, until it is readable or gone.
    offline: Mutex<Option<String>>,
    tasks: Tasks,
    cache: cache::Cache,
    uploads: cache::Budget,
    readers: Semaphore,
    lost: Mutex<Option<read::Lost>>,
    /// The prefix whose marker was last confirmed, and when.
    confirmed: Mutex<Option<(String, Instant)>>,
    /// For each shard, the entry for whose upload a restore point waits.
    wanted: Mutex<BTreeMap<GroupId, u64>>,
    is_wanted: Notify,
}

impl Archive {
    /// Uses an eighth of the node's memory limit: half for uploads, and half for reads.
    pub fn new(settings: Settings, memory_limit_bytes: Option<u64>, tasks: Tasks) -> Archive {
        let half = MEMORY_BYTES_MAX.min(memory_limit_bytes.unwrap_or(u64::MAX) / 8) as usize / 2;
        Archive(Arc::new(Inner {
            timed: settings.store.with_stall_time(settings.deadline),
            window: Window::default(),
            uploading: Arc::default(),
            last_upload: Mutex::default(),
            offline: Mutex::default(),
            settings,
            cache: cache::Cache::new(half, tasks.clone()),
            tasks,
            uploads: cache::Budget::new(half),
            readers: Semaphore::new(READERS_MAX),
            lost: Mutex::default(),
            confirmed: Mutex::default(),
            wanted: Mutex::default(),
            is_wanted: Notify::new(),
        }))
    }

    /// Its settings.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    fn store(&self) -> &dyn Store {
        &**self.0.timed.as_ref().unwrap_or(&self.settings().store)
    }

    async fn in_time<T>(&self, key: &str, call: impl Future<Output = Result<T>>) -> Result<T> {
        let result = match self.0.timed {
            Some(_) => call.await,
            None => {
                timeout(self.settings().deadline, call).await.unwrap_or_else(|_| Err(stalled(key)))
            }
        };
        if matches!(result, Err(Error::Unavailable(_) | Error::Refused(_))) {
            self.0.confirmed.lock().take();
        }
        result
    }

    /// See [`Store::create`].
    #[boxed]
    pub async fn create(&self, key: &str, body: Bytes) -> Result<bool> {
        let bytes = body.len();
        let create = self.in_time(key, self.store().create(key, body));
        let uploading = (bytes > MARKER.len()).then(|| self.0.uploading.clone());
        let result =
            self.0.window.run(bytes, self.settings().deadline, create, Result::is_ok).await;
        if uploading.is_some() {
            *self.0.last_upload.lock() = Some((Instant::now(), result.is_ok()));
        }
        result
    }

    /// How much longer than usual a restore point may wait for slow uploads. It is zero if the
    /// store cannot tell them from stalled ones.
    pub fn time_for_slow_uploads(&self) -> Duration {
        self.0.timed.as_ref().map_or(Duration::ZERO, |_| self.settings().deadline * 60)
    }

    /// Whether an upload has just succeeded, or one is under way and the one before it has not
    /// failed.
    pub fn is_uploading(&self) -> bool {
        match *self.0.last_upload.lock() {
            Some((_, false)) => false,
            Some((at, true)) if at.elapsed() < self.settings().patience() => true,
            _ => Arc::strong_count(&self.0.uploading) > 1,
        }
    }

    async fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let read = self.in_time(key, self.store().read(key, range)).await;
        let mut offline = self.0.offline.lock();
        match &read {
            Err(Error::Offline(_)) => *offline = Some(key.to_owned()),
            Ok(_) | Err(Error::Missing(_)) => drop(offline.take_if(|known| known == key)),
            Err(_) => {}
        }
        read
    }

    /// The key of an object that cannot be read because of its storage class.
    pub fn offline(&self) -> Option<String> {
        self.0.offline.lock().clone()
    }

    /// Reads one byte of an object, to update [`Archive::offline`].
    #[boxed]
    pub async fn sample(&self, key: &str) {
        let _ = self.read(key, Some(0..1)).await;
    }

    /// Like [`Store::list`], and sorted.
    #[boxed]
    pub async fn list(&self, dir: &str) -> Result<Vec<String>> {
        let mut names = self.in_time(dir, self.store().list(dir)).await?;
        names.sort();
        Ok(names)
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.in_time(key, self.store().delete(key)).await
    }

    /// Tries every kind of call under a new prefix, which `nonce` names.
    #[boxed]
    pub async fn probe(&self, nonce: u64) -> Result<()> {
        let prefix = format!("probe-{nonce:016x}");
        let key = marker(&prefix);
        self.check_again(|| self.mark(&prefix)).await?;
        let tried = async {
            self.check_again(|| self.try_marker(&prefix)).await?;
            let names = self.check_again(|| self.list(&prefix)).await?;
            if names.is_empty() { Err(Error::Missing(key.clone())) } else { Ok(()) }
        };
        tried.await.and(self.check_again(|| self.delete(&key)).await)
    }

    /// Runs a check of the settings, and repeats it a few times while the store is unavailable, or
    /// once if it hangs.
    pub async fn check_again<T, F: Future<Output = Result<T>>>(
        &self,
        check: impl Fn() -> F,
    ) -> Result<T> {
        let end = Instant::now() + self.settings().deadline * 3 / 2;
        for retry in 0..CHECK_RETRIES_MAX {
            match check().await {
                Err(Error::Unavailable(_)) if Instant::now() < end => {}
                result => return result,
            }
            sleep(self.settings().patience() / 8 * (1 << retry)).await;
        }
        check().await
    }

    /// Creates the marker of a new prefix.
    #[boxed]
    pub async fn mark(&self, prefix: &str) -> Result<()> {
        self.create(&marker(prefix), MARKER).await.map(drop)
    }

    /// Fails unless the store has a prefix.
    #[boxed]
    pub async fn find_marker(&self, prefix: &str) -> Result<()> {
        self.read(&marker(prefix), None).await.map(drop)
    }

    async fn try_marker(&self, prefix: &str) -> Result<()> {
        self.find_marker(prefix).await?;
        if self.create(&marker(prefix), MARKER).await? {
            Err(Error::Refused("the store ignores conditional writes (If-None-Match)".to_owned()))
        } else {
            Ok(())
        }
    }

    /// Fails unless the store has recently shown the prefix's marker, and refused to overwrite it.
    #[boxed]
    pub async fn confirm(&self, prefix: &str) -> Result<()> {
        let is_recent = |(known, at): &(String, Instant)| {
            known == prefix && at.elapsed() < self.settings().deadline
        };
        if !self.0.confirmed.lock().as_ref().is_some_and(is_recent) {
            self.try_marker(prefix).await?;
            *self.0.confirmed.lock() = Some((prefix.to_owned(), Instant::now()));
        }
        Ok(())
    }

    /// Sets memory aside for an object, while the result lives.
    pub async fn reserve_upload(&self, waiting_bytes: u64) -> impl Send + use<> {
        let bytes = self.settings().object_bytes.min(waiting_bytes as usize);
        self.0.uploads.reserve(2 * bytes + (1 << 20)).await
    }

    /// Asks for a shard to be uploaded up to the entry `index`, however little is waiting.
    pub fn want(&self, group: GroupId, index: u64) {
        self.0.wanted.lock().insert(group, index);
        self.0.is_wanted.notify_one();
    }

    /// Waits for [`Archive::want`], and returns what was asked for since the last call.
    pub async fn wanted(&self) -> BTreeMap<GroupId, u64> {
        self.0.is_wanted.notified().await;
        std::mem::take(&mut self.0.wanted.lock())
    }
}

fn stalled(key: &str) -> Error {
    Error::Unavailable(format!("no response for {key}"))
}

fn marker(prefix: &str) -> String {
    format!("{prefix}/marker")
}

/// Runs blocking work outside the runtime's threads.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    offload::run(work).await.map_err(|error| Error::Unavailable(error.to_string()))?
}
