//! Finds streams, and has the metadata leader create, change and delete them.
//!
//! `reshard` sends the steps of splits and merges, `encryption` turns encryption on and off with
//! the keys of `data_keys`, and `unused` makes the changes that a job of the stream prevents.

pub(super) mod data_keys;
mod encryption;
mod reshard;
mod unused;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};
use tristream_boxed::boxed;
use tristream_proto::domain::{
    DIRECT_PUT_PREFIX, GroupId, HashKey, NodeId, ShardId, StreamName, Timestamp,
};
use tristream_raft::ProposeError;
use tristream_state::metadata::{
    self, Attempt, Change, Command, Consumer, Outcome, Settings, Stream, StreamMode, StreamStatus,
    View,
};

use crate::router::routing::leader_search::Route;
use crate::router::routing::retry::{AttemptError, Repeat, Turn};
use crate::router::tables::job_table;
use crate::router::{Error, NewStream, Router};

/// How long a read of the metadata waits for a confirmed view. After that the local view is used.
const FRESH_TIME: Duration = Duration::from_millis(500);
/// How long a change waits for a confirmed view. Longer than a failover takes.
const CONFIRM_TIME: Duration = Duration::from_secs(2);
/// The longest wait of a CreateStream for a creation second of its own.
const RECREATION_WAIT_MAX: Duration = Duration::from_secs(1);

/// A metadata view, and whether a quorum confirmed it.
#[derive(Clone, Debug)]
pub struct Fresh {
    /// The view.
    pub view: Arc<View>,
    /// Whether the view has every change that was acknowledged before the view was requested. If
    /// not, a stream may exist although the view lacks it.
    pub is_confirmed: bool,
    /// Which nodes do not respond, if that is why the view is unconfirmed.
    pub no_majority: Option<String>,
}

impl Fresh {
    /// The stream, or `None`. An error when the view lacks it and is not confirmed.
    pub fn find(&self, name: &StreamName) -> Result<Option<Arc<Stream>>, Error> {
        self.find_if(name, |_| true)
    }

    /// The stream, if it satisfies `wanted`. An error when the view has none and is not confirmed.
    pub fn find_if(
        &self,
        name: &StreamName,
        wanted: impl FnOnce(&Stream) -> bool,
    ) -> Result<Option<Arc<Stream>>, Error> {
        let found = self.view.stream(name).filter(|stream| wanted(stream)).cloned();
        if found.is_none() && !self.is_confirmed {
            let why = self.no_majority.as_deref().unwrap_or("no majority responded in time");
            let why =
                format!("{why}: cannot determine whether stream {name} exists, try again later");
            return Err(Error::Unavailable(why));
        }
        Ok(found)
    }
}

fn has_marks(view: &View) -> bool {
    view.cluster_version >= metadata::cluster_version::AGREEMENT
}

impl Router {
    /// A view that has every change that was acknowledged before this call, or the local view if no
    /// quorum responds in time.
    #[boxed]
    pub async fn fresh_view(&self) -> Fresh {
        self.fresh_view_within(self.with_round_trips(FRESH_TIME)).await
    }

    /// A view that has every change that was acknowledged before this call. Changes of a stream
    /// need one: a change names the incarnation that its view has, and the metadata group returns
    /// "not found" if the stream has another one by now. With an older view the caller would get
    /// that error for a stream that exists.
    ///
    /// # Errors
    /// No quorum of the metadata group answered in time. The caller may try again.
    #[boxed]
    pub async fn confirmed_view(&self) -> Result<Arc<View>, Error> {
        let fresh = self.fresh_view_within(CONFIRM_TIME).await;
        if !fresh.is_confirmed {
            let why = "no quorum of the metadata group can confirm which streams exist";
            return Err(self.explained(Error::Unavailable(why.to_owned()), "changed"));
        }
        Ok(fresh.view)
    }

    async fn fresh_view_within(&self, time: Duration) -> Fresh {
        let until = Instant::now() + time;
        let nodes = self.members().ids();
        let is_confirmed = match self.barrier(GroupId::META, &nodes, until).await {
            Ok(index) => {
                let left = until.saturating_duration_since(Instant::now());
                self.inner.metadata.wait_applied(index, left).await
            }
            Err(_) => false,
        };
        Fresh { view: self.view(), is_confirmed, no_majority: self.no_majority() }
    }

    /// The error for a caller that found `stream`, when this node's view has it as deleted. Asks a
    /// quorum first: the stream may have been recreated, which this view has yet to learn.
    #[boxed]
    pub async fn confirm_gone(&self, stream: &Stream, left: Duration) -> Error {
        let lives = |known: &Stream| known.status != StreamStatus::Deleting;
        let fresh = self.fresh_view_within(left.min(self.with_round_trips(FRESH_TIME))).await;
        match fresh.find_if(&stream.name, lives) {
            Ok(None) => Error::StreamNotFound(stream.name.clone()),
            Ok(Some(_)) => {
                Error::Unavailable(format!("stream {} was deleted and re-created", stream.name))
            }
            Err(error) => error,
        }
    }

    /// The stream of this name. When this node does not know it, it asks the metadata leader before
    /// it returns `None`.
    pub async fn stream(&self, name: &StreamName) -> Result<Option<Arc<Stream>>, Error> {
        if let Some(stream) = self.view().stream(name) {
            return Ok(Some(stream.clone()));
        }
        self.fresh_view().await.find(name)
    }

    /// The stream that a person means by this name: see [`View::stream_meant`]. Otherwise like
    /// `stream`.
    pub async fn stream_meant(&self, name: &StreamName) -> Result<Option<Arc<Stream>>, Error> {
        if let Some(stream) = self.view().stream_meant(name) {
            return Ok(Some(stream.clone()));
        }
        let fresh = self.fresh_view().await;
        let meant = fresh.view.stream_meant(name).cloned();
        meant.map_or_else(|| fresh.find(name), |stream| Ok(Some(stream)))
    }

    /// Creates a stream (status CREATING) and waits until this node's view has it.
    #[boxed]
    pub async fn create_stream(
        &self,
        mut stream: NewStream,
        deadline: Duration,
    ) -> Result<(), Error> {
        if stream.name.plain().starts_with(DIRECT_PUT_PREFIX) {
            if !has_marks(&*self.confirmed_view().await?) {
                return Err(Error::Invalid(format!(
                    "names that begin with {DIRECT_PUT_PREFIX} are reserved until all nodes are upgraded"
                )));
            }
            // A delivery whose stream was deleted would read the new one.
            if job_table::direct_put_streams(self).await?.contains(&stream.name) {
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
        if stream.name.plain().starts_with(DIRECT_PUT_PREFIX) && has_marks(&self.view()) {
            stream.settings.is_of_delivery = Some(true);
        }
        self.create(stream, deadline).await
    }

    /// Marks each stream of an older version that is named like a delivery's, by whether that
    /// delivery exists.
    #[boxed]
    pub async fn mark_streams(&self, deadline: Duration) -> Result<(), Error> {
        let view = self.confirmed_view().await?;
        let owned = job_table::direct_put_streams(self).await?;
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
            || !has_marks(&*self.confirmed_view().await?)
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
        if self.is_starting() || settings.regional != self.settings_at_first().regional {
            return Err(Error::Unavailable(format!(
                "{}: try again",
                crate::router::AWAITS_VERSION
            )));
        }

        self.outlast_predecessor(&name).await;
        let command = Command::CreateStream {
            name: name.clone(),
            shard_count,
            mode,
            now: self.inner.clock.now(),
            record_bytes_max,
            tags: BTreeMap::from_iter(tags),
            nodes: rotated(self.members().ids(), self.view().next_group),
            settings,
        };
        self.change(command, name, deadline).await
    }

    /// Each stream of a name needs a creation second of its own. Without this wait, quick
    /// recreations would push those seconds further and further ahead of the clock.
    async fn outlast_predecessor(&self, name: &StreamName) {
        let free_second = self.view().recent.first_free_second(name);
        let free_at = Timestamp(free_second.saturating_mul(1_000));
        sleep(free_at.since(self.inner.clock.now()).min(RECREATION_WAIT_MAX)).await;
    }

    /// The default settings of a new stream. Depends on the cluster version, because an older
    /// release knows no settings.
    pub fn settings_at_first(&self) -> Settings {
        let regional = self.view().cluster_version >= metadata::cluster_version::SETTINGS;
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
            now: self.inner.clock.now(),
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
        let command = Command::SetCommitment { account, enabled, now: self.inner.clock.now() };
        let (index, outcome) = self.proposed(&command, until).await?;
        match outcome {
            Outcome::Done => self.applied(index, until).await,
            refused => return Err(Error::Invalid(format!("refused: {refused:?}"))),
        }
        Ok(())
    }

    /// Waits until these consumers may be removed: see [`Consumer::removable_in`].
    async fn outlast_arns(&self, consumers: impl Iterator<Item = &Consumer>) {
        let now = self.inner.clock.now();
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
            now: self.inner.clock.now(),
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
            now: self.inner.clock.now(),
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
            now: self.inner.clock.now(),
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
        let now = self.inner.clock.now();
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

    /// Proposes a metadata command on this node. Succeeds only on the metadata leader.
    #[boxed]
    pub async fn propose_here(
        &self,
        command: &Command,
        deadline: Duration,
    ) -> Result<(u64, Outcome), ProposeError> {
        self.inner.metadata.propose(command, deadline).await
    }

    /// Refuses to create a stream while all disks of two zones are nearly full. The metadata leader
    /// knows the state of all disks, any other node at least that of its own.
    pub fn check_room(&self, command: &Command) -> Result<(), Error> {
        let room = self.inner.groups.room();
        let members = self.members();
        let is_low = |node| if node == members.me { room.is_low() } else { room.is_low_at(node) };
        let is_full =
            |zone: &str| members.members.iter().all(|it| it.az != zone || is_low(it.node));
        let full_zones = members.zones().into_iter().filter(|zone| is_full(zone)).count();
        let tolerated = if self.inner.groups.may_decline() { members.zones().len() / 2 } else { 0 };
        let lacks_room = full_zones > tolerated;
        match (command.change(), room.refusal(|_| true)) {
            (Command::CreateStream { .. }, Some(why)) if lacks_room => Err(Error::StorageFull(why)),
            _ => Ok(()),
        }
    }

    /// A handle whose change of a stream is remembered with the client's call, so that a retry
    /// does not repeat it. It must make only one change.
    pub fn for_attempt(&self, attempt: Attempt) -> Router {
        Router { inner: self.inner.clone(), attempt: Some(attempt) }
    }

    /// A change of the stream `name` as the cluster's version knows it, with its call, if any.
    fn to_propose(&self, command: Command, name: &StreamName) -> Command {
        let version = self.view().cluster_version;
        let command = command.for_version(version);
        match self.attempt {
            Some(attempt) if version >= metadata::cluster_version::RECENT => Command::OfCall {
                attempt,
                name: name.clone(),
                now: self.inner.clock.now(),
                change: Box::new(command),
            },
            _ => command,
        }
    }

    /// Has the metadata leader carry out a command, and waits until this node has applied it.
    pub(crate) async fn change(
        &self,
        command: Command,
        name: StreamName,
        deadline: Duration,
    ) -> Result<(), Error> {
        let until = Instant::now() + deadline;
        let command = self.to_propose(command, &name);
        let (index, outcome) = self.proposed(&command, until).await?;
        judge(outcome, name)?;
        self.applied(index, until).await;
        Ok(())
    }

    pub(crate) async fn proposed(
        &self,
        command: &Command,
        until: Instant,
    ) -> Result<(u64, Outcome), Error> {
        let proposed = self.propose(command, until).await;
        proposed.map_err(|error| self.explained(error, "changed"))
    }

    /// Waits until this node has applied a committed change. A timeout is not an error, because the
    /// change is committed either way.
    pub(crate) async fn applied(&self, index: u64, until: Instant) {
        let left = until.saturating_duration_since(Instant::now());
        self.inner.metadata.wait_applied(index, left).await;
    }

    #[boxed]
    async fn propose(&self, command: &Command, until: Instant) -> Result<(u64, Outcome), Error> {
        let json = serde_json::to_vec(command).map_err(|e| Error::Invalid(e.to_string()))?;
        let json = Bytes::from(json);
        let attempt =
            |Turn { route, left, .. }| -> BoxFuture<'_, Result<(u64, Outcome), AttemptError>> {
                let json = json.clone();
                Box::pin(async move {
                    // Check here, because a metadata leader on an older release cannot distinguish
                    // an unknown command from an invalid one.
                    self.inner.metadata.check_known(command)?;
                    match route {
                        Route::Here => {
                            self.check_room(command).map_err(AttemptError::Final)?;
                            Ok(self.propose_here(command, left).await?)
                        }
                        Route::There(node) => {
                            self.inner.forward.propose_metadata(node, json, left).await
                        }
                    }
                })
            };
        let replicas = self.members().ids();
        self.at_leader(GroupId::META, &replicas, until, Repeat::Never, attempt).await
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

pub fn judge(outcome: Outcome, name: StreamName) -> Result<(), Error> {
    match outcome {
        Outcome::Done => Ok(()),
        // The caller took the stream from a confirmed view, so it was deleted since.
        Outcome::NotFound => Err(Error::StreamNotFound(name)),
        Outcome::AlreadyExists => Err(Error::AlreadyExists(name)),
        Outcome::ShardLimit { open, limit } => Err(Error::ShardLimit { open, limit }),
        Outcome::NotActive => Err(Error::NotActive(name)),
        Outcome::OnDemand => Err(Error::OnDemand(name)),
        Outcome::NoShard { shard } => Err(Error::NoShard(shard)),
        Outcome::NotEligible { shard } => Err(Error::NotEligible(shard)),
        Outcome::BadRange { reason } => Err(Error::BadRange(reason)),
        Outcome::ChangeLimit { reason } => Err(Error::ChangeLimit(reason)),
        Outcome::StaleMap => Err(Error::NotActive(name)),
        Outcome::Invalid { reason } => Err(Error::Invalid(reason)),
    }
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
