//! Turns a stream's encryption on and off, in an order that keeps the guarantees below even if a
//! node's metadata lags.
//!
//! ```text
//!  start: commit a new key --> each leader fences its shard
//!         --> a replica of each has its fence --> return
//!  stop:  commit the setting --> every node has applied it
//!         --> commit the end of the period --> leaders stop encrypting
//! ```
//!
//! Invariants: after a start has returned, no put is stored in the clear. A put is reported as
//! encrypted only if it is. No key is dropped that a retained record needs. Must not know how keys
//! are wrapped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tristream_base::trust::Stage;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, SequenceNumber, Shard};
use tristream_proto::wire;
use tristream_router::Error;
use tristream_state::metadata::{Change, StoredKey, Stream, StreamStatus, View, cluster_version};

use super::StreamAdmin;
use super::data_keys::{CACHE_TIME, MANAGED_KEY};

/// The pauses between checks of the fences by a call that starts encryption (`START_PAUSE`) and by
/// the shard leaders (`FENCE_PAUSE`), and between attempts of the metadata leader (`SETTLE_PAUSE`).
const START_PAUSE: Duration = Duration::from_millis(10);
const FENCE_PAUSE: Duration = Duration::from_millis(200);
const SETTLE_PAUSE: Duration = Duration::from_secs(2);
/// A deposed leader that is cut off can commit nothing, but for this long it may still write puts
/// to its own disk.
const DEPOSED_TIME: Duration = Duration::from_secs(2);
/// The deadline of one step in the background.
const STEP_TIME: Duration = Duration::from_secs(5);
const FENCES_AT_ONCE: usize = 64;
const WARNING: &str = "encryption";
const NO_KEY: &str = "This cluster has no key to encrypt with, so nothing was changed. Give all nodes \
    the same storage key with --storage-key-file, or run `tristream secure`.";

impl StreamAdmin {
    /// Fails unless the cluster has a secret or a storage key that can wrap a new data key.
    pub fn check_can_encrypt(&self) -> Result<(), Error> {
        let view = self.router.view();
        if view.security.lineage.is_some() {
            return Ok(());
        }

        if self.inner.keys.stage() > Stage::Open {
            let why = "not all nodes have confirmed the cluster secret yet";
            return Err(Error::Unavailable(why.to_owned()));
        }
        if self.storage_key_ids().is_empty() {
            return Err(Error::Invalid(NO_KEY.to_owned()));
        }
        if view.cluster_version < cluster_version::STORAGE_KEY {
            let why = "a cluster without a secret encrypts only once all nodes are upgraded";
            return Err(Error::Unavailable(why.to_owned()));
        }
        Ok(())
    }

    /// The `KeyId` under which the stream's new records are encrypted, if they are. Where nodes use
    /// KMS, that is the requested key only if KMS has supplied the data key.
    pub fn key_in_force<'a>(&self, stream: &'a Stream) -> Option<&'a str> {
        let requested = stream.settings.encryption_key.as_deref()?;
        let keys = &stream.settings.data_keys;
        keys.period?;

        let is_from_kms = keys.get(keys.newest())?.is_from_kms;
        let is_substitute =
            self.inner.keys.has_kms() && !is_from_kms && !requested.ends_with(MANAGED_KEY);
        Some(if is_substitute { MANAGED_KEY } else { requested })
    }

    /// Starts or rotates encryption with `key_id`, or stops it.
    pub(crate) async fn change_encryption(
        &self,
        stream: &Stream,
        key_id: Option<String>,
        deadline: Duration,
    ) -> Result<(), Error> {
        let Some(key_id) = key_id else {
            self.apply_change(stream, Change::Encryption { key: None }, deadline).await?;
            // If this fails, records stay encrypted until the metadata leader succeeds with it.
            if self.end_periods(self.same_stream(stream).as_slice()).await {
                self.have_all_applied().await;
            }
            return Ok(());
        };
        let epoch = self.add_key(stream, key_id, false, deadline).await?;
        let until = Instant::now() + deadline;
        loop {
            let now = self.same_stream(stream);
            let now = now.ok_or_else(|| Error::StreamNotFound(stream.name.clone()))?;
            if now.settings.data_keys.newest() >= epoch
                && self.unfenced(&now, epoch).await.is_empty()
            {
                break;
            }
            if Instant::now() >= until {
                return Err(Error::Unknown("not all shards have confirmed the new key".to_owned()));
            }
            sleep(START_PAUSE).await;
        }
        let deposed = Instant::now() + DEPOSED_TIME;
        if !self.have_all_applied().await {
            sleep_until(deposed).await;
        }
        Ok(())
    }

    /// Whether the records that a put has just stored are all encrypted. Returns `false` while this
    /// node cannot be sure.
    pub fn are_encrypted(&self, stream: &Stream, numbers: &[SequenceNumber]) -> bool {
        // The period ends only after this node has applied the stop. A restart may have made it
        // forget that.
        if !self.inner.has_confirmed_keys.load(Ordering::Acquire) {
            return false;
        }

        let Some(now) = self.same_stream(stream) else { return false };
        let (Some(_), Some(period)) = (&now.settings.encryption_key, now.settings.data_keys.period)
        else {
            return false;
        };
        numbers.iter().all(|number| {
            let since = period.since;
            let index = number.position().index;
            let follows = |shard: &Shard| match self.router.complete_replica(shard.group) {
                Ok(replica) => replica.follows_fence(since, index),
                Err(_) => (self.inner.fences.lock().get(&shard.group))
                    .is_some_and(|summary| summary.follows_fence(since, index)),
            };
            number.shard.index() >= period.first_shard
                || now.map.get(number.shard).is_some_and(follows)
        })
    }

    /// The groups of the stream's open shards that are not known to have the fence of `epoch`.
    async fn unfenced(&self, stream: &Stream, epoch: u32) -> Vec<GroupId> {
        let fences = &self.inner.fences;
        let is_known =
            |shard: &Shard| fences.lock().get(&shard.group).is_some_and(|it| it.is_fenced(epoch));
        let doubted: Vec<&Shard> = stream.map.open().filter(|shard| !is_known(shard)).collect();
        let mut found = self.reads.summaries(&doubted, None).await;
        let mut unfenced = Vec::new();
        for shard @ &Shard { group, .. } in doubted {
            match found.remove(&group).filter(|summary| summary.is_fenced(epoch)) {
                Some(_) if shard.replicas.contains(&self.router.me()) => {}
                Some(summary) => drop(fences.lock().insert(group, summary)),
                None => unfenced.push(group),
            }
        }
        unfenced
    }

    /// Does this node's part in encryption until it stops.
    #[boxed]
    pub async fn keep_encrypted(self) {
        let fences = async {
            let mut views = self.router.watch_view();
            loop {
                let view = views.borrow_and_update().clone();
                let is_done = self.fence_shards(&view).await;
                pause(&mut views, (!is_done).then_some(FENCE_PAUSE)).await;
            }
        };
        let settings = async {
            let mut views = self.router.watch_view();
            loop {
                let view = views.borrow_and_update().clone();
                let is_done = self.settle_keys(&view).await;
                let has_keys = self.inner.keys.evict() || with_keys(&view).next().is_some();
                let idle = has_keys.then_some(CACHE_TIME);
                pause(&mut views, if is_done { idle } else { Some(SETTLE_PAUSE) }).await;
            }
        };
        futures::future::join3(fences, settings, self.follow_storage_keys()).await;
    }

    fn same_stream(&self, stream: &Stream) -> Option<Arc<Stream>> {
        let now = self.router.view().streams.get(&stream.name).cloned();
        now.filter(|now| now.incarnation == stream.incarnation)
    }

    /// Commits the stream's next key, drops those that no shard needs, and returns the new epoch.
    async fn add_key(
        &self,
        stream: &Stream,
        key_id: String,
        is_automatic: bool,
        deadline: Duration,
    ) -> Result<u32, Error> {
        self.check_can_encrypt()?;
        if self.router.view().security.lineage.is_some() {
            self.check_peers_use_tls().await?;
        } else {
            self.check_peers_have_storage_key().await?;
        }

        let key = match self.inner.keys.create(stream, &key_id).await {
            // Fall back to the managed key: there is no caller to report the error to, and records
            // are not encrypted until the stream has a key.
            Err(error) if is_automatic => {
                let key = self.inner.keys.create(stream, MANAGED_KEY).await?;
                tracing::warn!(stream = %stream.name, %error, "KMS gave no data key, so the stream is encrypted and described with {MANAGED_KEY}");
                key
            }
            key => key?,
        };
        // A shard that is created later begins with the newest key, so that one stays.
        let keys = &stream.settings.data_keys;
        let epoch = key.epoch;
        let summaries = self.reads.summaries(&stream.all_shards().collect::<Vec<_>>(), None).await;
        let is_unused = |epoch: &u32| {
            let mut replicas = stream.all_shards().map(|shard| summaries.get(&shard.group));
            *epoch < keys.newest() && replicas.all(|it| it.is_some_and(|it| !it.needs_key(*epoch)))
        };
        let drop = keys.all.iter().map(|key| key.epoch).filter(is_unused).collect();
        let change = Change::AddDataKey { key_id, key, drop, is_automatic };
        self.apply_change(stream, change, deadline).await.map(|()| epoch)
    }

    /// Forwarded puts and reads carry records in the clear, so no key is created before all nodes
    /// connect over TLS.
    async fn check_peers_use_tls(&self) -> Result<(), Error> {
        if self.router.view().security.stage() == Stage::Enforced {
            return Ok(());
        }
        let postures = self.router.postures(wire::GetPostureRequest::default()).await;
        let uses_tls = |it: &wire::Posture| it.has_responded && it.stage() >= wire::Stage::Trial;
        let why = "encryption cannot start until all nodes confirm that they connect over TLS";
        if self.inner.keys.stage() >= Stage::Trial && postures.iter().all(uses_tls) {
            Ok(())
        } else {
            Err(Error::Unavailable(why.to_owned()))
        }
    }

    /// A node with another storage key could not serve the stream. One that does not respond is
    /// not waited for, and warns when it returns without the key.
    async fn check_peers_have_storage_key(&self) -> Result<(), Error> {
        let Some(id) = self.storage_key_ids().into_iter().next() else { return Ok(()) };
        let postures = self.router.postures(wire::GetPostureRequest::default()).await;
        let lacks_it =
            |node: &&wire::Posture| node.has_responded && !node.storage_key_ids.contains(&id);

        match postures.iter().find(lacks_it) {
            None => Ok(()),
            Some(node) => Err(Error::Invalid(format!(
                "The node {} does not have the storage key {id}, so nothing was changed. Give all \
                 nodes the same file.",
                node.az
            ))),
        }
    }

    /// Whether every other node has applied this node's view.
    async fn have_all_applied(&self) -> bool {
        let applied_min = self.router.view().applied;
        let request = wire::GetPostureRequest { applied_min, ..Default::default() };
        self.router
            .postures(request)
            .await
            .iter()
            .all(|it| it.has_responded && it.applied >= applied_min)
    }

    /// Ends the periods of streams of this node's view whose encryption was stopped. Returns
    /// whether any has ended.
    async fn end_periods(&self, streams: &[Arc<Stream>]) -> bool {
        let mut has_ended = false;
        if streams.iter().any(is_stopping) && self.have_all_applied().await {
            for stream in streams.iter().filter(|stream| is_stopping(stream)) {
                let change = Change::EndEncryption { epoch: stream.settings.data_keys.newest() };
                has_ended |= self.apply_change(stream, change, STEP_TIME).await.is_ok();
            }
        }
        has_ended
    }

    /// Fences the shards that this node leads. Returns whether all shards had their fence.
    async fn fence_shards(&self, view: &View) -> bool {
        let mut is_done = true;
        let mut fences = Vec::new();
        let elsewhere = with_keys(view).flat_map(|stream| stream.map.shards());
        let elsewhere = elsewhere.filter(|shard| !shard.replicas.contains(&self.router.me()));
        let elsewhere: BTreeSet<GroupId> = elsewhere.map(|shard| shard.group).collect();
        self.inner.fences.lock().retain(|group, _| elsewhere.contains(group));
        for stream in with_keys(view) {
            let keys = &stream.settings.data_keys;
            let epoch = keys.newest();
            let since = keys.period.map_or(0, |period| period.since);
            for group in self.unfenced(stream, epoch).await {
                is_done = false;
                let led = self
                    .router
                    .local_shard(group)
                    .filter(|replica| replica.leadership().ready_here);
                fences.extend(led.map(|led| (led, epoch, since)));
            }
        }
        let fences = futures::stream::iter(fences);
        let fence = |(led, epoch, since): (tristream_state::shard::Handle, u32, u32)| async move {
            // The next pass repeats a fence that failed.
            let _ = led.fence(epoch, since, STEP_TIME).await;
        };
        fences.for_each_concurrent(FENCES_AT_ONCE, fence).await;
        is_done
    }

    /// Warns of settings that are recorded but not in effect, and on the metadata leader makes the
    /// keys follow the settings. Returns whether nothing is left to do.
    async fn settle_keys(&self, view: &View) -> bool {
        let noted: Vec<&Arc<Stream>> = alive(view).filter(|stream| is_only_noted(stream)).collect();
        let obstacle = self.check_can_encrypt().err();
        self.warn_of(&noted, obstacle.as_ref());
        if obstacle.is_some() && with_keys(view).next().is_none() {
            return true;
        }

        let has_confirmed = &self.inner.has_confirmed_keys;
        if !has_confirmed.load(Ordering::Acquire) && self.router.fresh_view().await.is_confirmed {
            has_confirmed.store(true, Ordering::Release);
        }
        let stopping: Vec<_> = alive(view).filter(|stream| is_stopping(stream)).cloned().collect();
        let exposed: Vec<_> =
            alive(view).filter(|stream| has_key_of_former_secret(stream, view)).collect();
        if self.router.metadata().watch_leader().borrow().ready_here {
            self.end_periods(&stopping).await;
            for stream in
                noted.iter().chain(&exposed).filter(|stream| stream.status == StreamStatus::Active)
            {
                let key_id = stream.settings.encryption_key.clone().unwrap_or_default();
                if let Err(error) = self.add_key(stream, key_id, true, STEP_TIME).await {
                    tracing::info!(stream = %stream.name, %error, "cannot create a data key; retrying");
                }
            }
        }
        noted.is_empty()
            && exposed.is_empty()
            && stopping.is_empty()
            && has_confirmed.load(Ordering::Acquire)
    }

    fn warn_of(&self, noted: &[&Arc<Stream>], obstacle: Option<&Error>) {
        let warnings = self.router.shards().metrics().warnings();
        let Some(first) = noted.first() else { return warnings.clear(WARNING) };
        let streams = match noted.len() {
            1 => format!("stream {}", first.name),
            count => format!("{count} streams, such as {}", first.name),
        };
        let why = match obstacle {
            None => "no data key has been created yet: see the log of the metadata leader",
            Some(Error::Unavailable(why)) => why,
            Some(_) => "the cluster has no key: set --storage-key-file, or run `tristream secure`",
        };
        let text =
            format!("encryption is on for {streams}, but records are not encrypted, because {why}");
        warnings.set(WARNING, text);
    }
}

fn alive(view: &View) -> impl Iterator<Item = &Arc<Stream>> {
    view.streams.values().filter(|stream| stream.status != StreamStatus::Deleting)
}

pub(super) fn with_keys(view: &View) -> impl Iterator<Item = &Arc<Stream>> {
    alive(view).filter(|stream| !stream.settings.data_keys.is_empty())
}

fn is_only_noted(stream: &Stream) -> bool {
    stream.settings.encryption_key.is_some() && stream.settings.data_keys.period.is_none()
}

/// Whether a secret that was replaced, perhaps because it leaked, can still decrypt the records
/// that are put now. The first secret replaces the storage key.
fn has_key_of_former_secret(stream: &Stream, view: &View) -> bool {
    let keys = &stream.settings.data_keys;
    let is_exposed = |key: &StoredKey| {
        let is_replaced = view.security.secret_id().is_some_and(|id| id != key.wrapped.secret_id());
        is_replaced && !key.is_from_kms
    };
    stream.settings.encryption_key.is_some()
        && keys.period.is_some()
        && keys.get(keys.newest()).is_some_and(is_exposed)
}

fn is_stopping(stream: &Arc<Stream>) -> bool {
    stream.settings.encryption_key.is_none() && stream.settings.data_keys.period.is_some()
}

/// Waits for a newer view, but at most for `time`.
pub(super) async fn pause(views: &mut watch::Receiver<Arc<View>>, time: Option<Duration>) {
    let changed = async {
        if views.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    };
    match time {
        Some(time) => drop(timeout(time, changed).await),
        None => changed.await,
    }
}
