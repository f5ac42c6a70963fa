//! Has the metadata leader create, change and delete streams.
//!
//! `encryption` turns encryption on and off with the keys of `data_keys`, `storage_keys` deals with
//! a key that this node lacks, and `unused` makes the changes that a job of the stream prevents.

mod data_keys;
mod encryption;
mod storage_keys;
mod unused;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tristream_base::opaque::Opaque;
use tristream_boxed::boxed;
use tristream_proto::domain::{
    DIRECT_PUT_PREFIX, GroupId, HashKey, NodeId, ShardId, StreamName, Timestamp,
};
use tristream_router::{AWAITS_VERSION, Error, Reads, Router, judge};
use tristream_state::metadata::{
    self, Attempt, Change, Command, Consumer, Outcome, Settings, Stream, StreamMode, View,
};
use tristream_state::shard::Summary;

use crate::tables::Tables;
use crate::tables::job_table;

pub use data_keys::Keys;

/// The longest wait of a CreateStream for a creation second of its own.
const RECREATION_WAIT_MAX: Duration = Duration::from_secs(1);

fn has_marks(view: &View) -> bool {
    view.cluster_version >= metadata::cluster_version::AGREEMENT
}

/// The stream that [`StreamAdmin::create_stream`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewStream {
    /// Its name.
    pub name: StreamName,
    /// How many shards.
    pub shard_count: u32,
    /// Provisioned or on demand.
    pub mode: StreamMode,
    /// Largest record in bytes.
    pub record_bytes_max: usize,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// Its other initial settings.
    pub settings: Settings,
}

/// Creates, changes and deletes streams. Clones are handles.
#[derive(Clone)]
pub struct StreamAdmin {
    router: Router,
    reads: Reads,
    tables: Tables,
    inner: Arc<Opaque<Inner>>,
    /// The client's request for which this handle changes a stream: see
    /// [`StreamAdmin::for_attempt`].
    attempt: Option<Attempt>,
}

struct Inner {
    /// Whether AWS's limits on control calls are enforced.
    limited: bool,
    keys: Arc<Keys>,
    /// Whether a quorum has confirmed the view since this node started and the cluster got its
    /// secret.
    has_confirmed_keys: AtomicBool,
    /// What other nodes have last reported of the encrypted shards that have no complete replica
    /// here.
    fences: Mutex<BTreeMap<GroupId, Summary>>,
}

impl StreamAdmin {
    /// `limited` says whether AWS's limits on control calls are enforced.
    pub fn new(reads: Reads, tables: Tables, keys: Arc<Keys>, limited: bool) -> StreamAdmin {
        let router = tables.router.clone();
        let has_confirmed_keys = AtomicBool::new(false);
        let inner = Inner { limited, keys, has_confirmed_keys, fences: Mutex::default() };
        StreamAdmin { router, reads, tables, inner: Arc::new(Opaque::new(inner)), attempt: None }
    }

    /// Creates a stream (status CREATING) and waits until this node's view has it.
    #[boxed]
    pub async fn create_stream(
        &self,
        mut stream: NewStream,
        deadline: Duration,
    ) -> Result<(), Error> {
        if stream.name.plain().starts_with(DIRECT_PUT_PREFIX) {
            if !has_marks(&*self.router.confirmed_view().await?) {
                return Err(Error::Invalid(format!(
                    "names that begin with {DIRECT_PUT_PREFIX} are reserved until all nodes are upgraded"
                )));
            }
            // A delivery whose stream was deleted would read the new one.
            if job_table::direct_put_streams(&self.tables).await?.contains(&stream.name) {
                return judge(Outcome::AlreadyExists, stream.name);
            }
            stream.settings.is_of_delivery = Some(false);
        }
        self.create(stream, deadline).await
    }

    /// Like `create_stream`, except that a name with the prefix of deliveries creates the hidden
    /// stream of a delivery.
    #[boxed]
    pub async fn create_own_stream(
        &self,
        mut stream: NewStream,
        deadline: Duration,
    ) -> Result<(), Error> {
        if stream.name.plain().starts_with(DIRECT_PUT_PREFIX) && has_marks(&self.router.view()) {
            stream.settings.is_of_delivery = Some(true);
        }
        self.create(stream, deadline).await
    }

    /// Marks each stream of an older version that is named like a delivery's, by whether that
    /// delivery exists.
    #[boxed]
    pub async fn mark_streams(&self, deadline: Duration) -> Result<(), Error> {
        let view = self.router.confirmed_view().await?;
        let owned = job_table::direct_put_streams(&self.tables).await?;
        for stream in view.streams.values().filter(|stream| stream.awaits_mark()) {
            self.mark_stream(stream, owned.contains(&stream.name), deadline).await?;
        }
        Ok(())
    }

    /// Records whether a stream belongs to a delivery, if the cluster version allows that.
    #[boxed]
    pub async fn mark_stream(
        &self,
        stream: &Stream,
        is_of_delivery: bool,
        deadline: Duration,
    ) -> Result<(), Error> {
        let name = stream.name.clone();
        let incarnation = stream.incarnation;
        if stream.settings.is_of_delivery == Some(is_of_delivery)
            || !has_marks(&*self.router.confirmed_view().await?)
        {
            return Ok(());
        }
        self.change(
            Command::MarkStream { name, incarnation, is_of_delivery },
            stream.name.clone(),
            deadline,
        )
        .await
    }

    async fn create(&self, stream: NewStream, deadline: Duration) -> Result<(), Error> {
        let NewStream { name, shard_count, mode, record_bytes_max, tags, settings } = stream;
        // The version may have risen since the caller asked for the settings.
        if self.router.is_starting() || settings.regional != self.settings_at_first().regional {
            return Err(Error::Unavailable(format!("{}: try again", AWAITS_VERSION)));
        }

        self.outlast_predecessor(&name).await;
        let command = Command::CreateStream {
            name: name.clone(),
            shard_count,
            mode,
            now: self.router.now(),
            record_bytes_max,
            tags: BTreeMap::from_iter(tags),
            nodes: rotated(self.router.members().ids(), self.router.view().next_group),
            settings,
        };
        self.change(command, name, deadline).await
    }

    /// Each stream of a name needs a creation second of its own. Without this wait, quick
    /// recreations would push those seconds further and further ahead of the clock.
    async fn outlast_predecessor(&self, name: &StreamName) {
        let free_second = self.router.view().recent.first_free_second(name);
        let free_at = Timestamp(free_second.saturating_mul(1_000));
        sleep(free_at.since(self.router.now()).min(RECREATION_WAIT_MAX)).await;
    }

    /// The default settings of a new stream. Depends on the cluster version, because an older
    /// release knows no settings.
    pub fn settings_at_first(&self) -> Settings {
        let regional = self.router.view().cluster_version >= metadata::cluster_version::SETTINGS;
        Settings { regional, ..Settings::default() }
    }

    /// Changes the settings of a stream, which the caller took from a confirmed view.
    #[boxed]
    pub async fn change_stream(
        &self,
        stream: &Stream,
        change: Change,
        deadline: Duration,
    ) -> Result<(), Error> {
        if let Change::Deregister { consumer } = change {
            self.outlast_arns(stream.settings.consumers.iter().filter(|it| it.id == consumer))
                .await;
        }
        match change {
            Change::Encryption { key } => {
                Box::pin(self.change_encryption(stream, key, deadline)).await
            }
            change => self.apply_change(stream, change, deadline).await,
        }
    }

    /// Commits a change of a stream's settings, and waits until this node's view has it.
    pub(crate) async fn apply_change(
        &self,
        stream: &Stream,
        change: Change,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = Command::ChangeStream {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            change,
            now: self.router.now(),
            limited: self.inner.limited,
        };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Begins or ends the commitment of an account: the cluster's own if it is empty.
    #[boxed]
    pub async fn set_commitment(
        &self,
        account: String,
        enabled: bool,
        deadline: Duration,
    ) -> Result<(), Error> {
        let until = Instant::now() + deadline;
        let command = Command::SetCommitment { account, enabled, now: self.router.now() };
        let (index, outcome) = self.router.proposed(&command, until).await?;
        match outcome {
            Outcome::Done => self.router.applied(index, until).await,
            refused => return Err(Error::Invalid(format!("refused: {refused:?}"))),
        }
        Ok(())
    }

    /// Waits until these consumers may be removed: see [`Consumer::removable_in`].
    async fn outlast_arns(&self, consumers: impl Iterator<Item = &Consumer>) {
        let now = self.router.now();
        if let Some(wait) = consumers.filter_map(|consumer| consumer.removable_in(now)).max() {
            sleep(wait).await;
        }
    }

    /// Begins to split a shard: the second child starts at the hash key `at`. The stream, which the
    /// caller took from a confirmed view, is UPDATING until the split is done.
    #[boxed]
    pub async fn split_shard(
        &self,
        stream: &Stream,
        shard: ShardId,
        at: HashKey,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = Command::SplitShard {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            shard,
            at,
            now: self.router.now(),
            while_updating: false,
        };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Begins to merge two neighbouring shards.
    #[boxed]
    pub async fn merge_shards(
        &self,
        stream: &Stream,
        shard: ShardId,
        adjacent: ShardId,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = Command::MergeShards {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            shard,
            adjacent,
            now: self.router.now(),
            while_updating: false,
        };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Begins the splits and merges that give the stream `target` open shards.
    #[boxed]
    pub async fn update_shard_count(
        &self,
        stream: &Stream,
        target: u32,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = Command::Rescale {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            map_version: stream.map_version(),
            goal: metadata::rescale_plan::goal(&stream.map, target),
            now: self.router.now(),
            limited: self.inner.limited,
        };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Changes the stream's mode.
    #[boxed]
    pub async fn update_mode(
        &self,
        stream: &Stream,
        mode: StreamMode,
        deadline: Duration,
    ) -> Result<(), Error> {
        let name = stream.name.clone();
        let incarnation = stream.incarnation;
        let now = self.router.now();
        let limited = self.inner.limited;
        if mode == StreamMode::Provisioned {
            let command = |checked_at| Command::ProvisionUnusedStream {
                name: name.clone(),
                incarnation,
                checked_at,
                now,
                limited,
            };
            return self.change_unused(stream, false, command, deadline).await;
        }
        let command = Command::SetMode { name, incarnation, mode, now, limited };
        self.change(command, stream.name.clone(), deadline).await
    }

    /// Whether AWS's limits on changes apply, which `quotas = false` lifts.
    pub fn has_quotas(&self) -> bool {
        self.inner.limited
    }

    /// A handle whose change of a stream is remembered with the client's call, so that a retry
    /// does not repeat it. It must make only one change.
    pub fn for_attempt(&self, attempt: Attempt) -> StreamAdmin {
        StreamAdmin { attempt: Some(attempt), ..self.clone() }
    }

    /// Commits a change of the stream `name`, and waits until this node's view has it.
    async fn change(
        &self,
        command: Command,
        name: StreamName,
        deadline: Duration,
    ) -> Result<(), Error> {
        let command = self.router.of_call(self.attempt, command, &name);
        self.router.change(command, name, deadline).await
    }
}

/// The nodes, in an order that begins with a different node for each new stream, so that the
/// initial leaders are spread across the nodes.
fn rotated(mut nodes: Vec<NodeId>, next_group: u64) -> Vec<NodeId> {
    if let Some(by) = next_group.checked_rem(nodes.len() as u64) {
        nodes.rotate_left(by as usize);
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leaders_of_successive_one_shard_streams_spread_over_all_nodes() {
        let nodes = || [4, 5, 6].map(NodeId).to_vec();
        let firsts: Vec<u64> = (1..=6).map(|group| rotated(nodes(), group)[0].0).collect();
        assert_eq!(firsts, [5, 6, 4, 5, 6, 4]);
        assert_eq!(rotated(nodes(), 2), [6, 4, 5].map(NodeId));
        assert_eq!(rotated(vec![], 2), []);
    }
}
