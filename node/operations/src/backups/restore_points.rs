//! Writes restore points: the lease tables first, then the metadata, and then the state of each
//! shard, as a backup does.
//!
//! Invariants: a point is stored only after the archive has all its records. Its name is committed
//! only if no other point was named since it began, so the order of names is the order of contents,
//! whichever nodes write them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tristream_archive::points::{self, State};
use tristream_archive::{self as archive, Archive, archived_bytes};
use tristream_boxed::boxed;
use tristream_control::retention::tell_time;
use tristream_proto::domain::{GroupId, NodeId, Shard};
use tristream_proto::wire;
use tristream_proto::wire::archiver_client::ArchiverClient;
use tristream_proto::wire::backup_client::BackupClient;
use tristream_router::forward::{Forward, bounded};
use tristream_state::metadata::{Command, View, cluster_version, offline};

use super::{Backups, serving};

const COMMIT_TIME: Duration = Duration::from_secs(5);
const SHARDS_PER_CALL: usize = 128;
/// How long a point waits for shards without any of them finishing, as a multiple of the archive's
/// patience.
const STALL_PATIENCES: u32 = 6;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The newest restore point, as this node has seen it.
#[derive(Default)]
pub(super) struct LastPoint(Mutex<Option<SeenPoint>>);

struct SeenPoint {
    name: String,
    since: Instant,
}

impl LastPoint {
    /// For how long the calls have given this name.
    fn age_of(&self, name: &str) -> Duration {
        let mut seen = self.0.lock();
        seen.take_if(|point| point.name != name);

        let point =
            seen.get_or_insert_with(|| SeenPoint { name: name.to_owned(), since: Instant::now() });
        point.since.elapsed()
    }
}

impl Backups {
    /// For how long this node has seen no new restore point named. It counts from the first call
    /// that sees the last one.
    pub(crate) fn since_last_point(&self) -> Duration {
        let state = self.router.view().archive.clone().unwrap_or_default();
        self.last_point.age_of(state.pending.last().unwrap_or(&state.newest))
    }

    /// Writes a restore point with everything that was acknowledged before this call. The first one
    /// turns the archive on. `includes_storage_keys` also applies to all later points.
    #[boxed]
    pub async fn write_restore_point(
        &self,
        archive: &Archive,
        includes_storage_keys: Option<bool>,
    ) -> anyhow::Result<wire::WriteRestorePointResponse> {
        let begun_ms = self.router.now().0;
        let before = self.router.confirmed_view().await?;
        let mut state = before.archive.as_deref().cloned().unwrap_or_default();
        let prefix = match state.prefix.clone() {
            Some(prefix) => prefix,
            None => self.begin_prefix(archive, &mut state).await?,
        };

        archive.check_location(&state).await?;
        archive.confirm(&prefix).await?;
        self.check_ownership(archive, &prefix, &mut state).await?;

        let tables =
            if before.tables.is_some() { Some(self.fetch_tables(archive).await?) } else { None };
        let view = self.router.confirmed_view().await?;
        let mut shards = self.cut_all(archive, &prefix, &view).await?;
        let previous = previous_point(archive, &prefix, &state).await?;
        keep_newer(&previous, &mut shards);
        for stream in serving(&view) {
            let mut cuts =
                stream.map.shards().iter().filter_map(|shard| shards.get(&shard.group.0));
            let has_keys = cuts.all(|cut| cut.key_epoch <= stream.settings.data_keys.newest());
            ensure!(has_keys, "the key of stream {} has changed meanwhile", stream.name);
        }

        let all = view.streams.values().flat_map(|stream| stream.all_shards());
        let mut groups = Vec::from_iter(all.map(|shard| shard.group.0));
        groups.sort_unstable();
        state.url.clone_from(&archive.settings().url);

        state.includes_storage_keys = includes_storage_keys.unwrap_or(state.includes_storage_keys);
        let storage_key_ids = view.storage_key_ids();
        let key_copies = if state.includes_storage_keys {
            let earlier = previous.storage_keys.iter().flat_map(|json| serde_json::from_str(json));
            self.admin.copy_storage_keys(&storage_key_ids, &Vec::from_iter(earlier))?
        } else {
            Vec::new()
        };

        let response = wire::WriteRestorePointResponse {
            url: state.url.clone(),
            prefix: prefix.clone(),
            begun_ms,
            shards: shards.len() as u64,
            bytes: shards.values().flat_map(|cut| &cut.archived).map(archived_bytes).sum(),
            secret_id: view.security.secret_id().unwrap_or_default().to_owned(),
            local_storage_key_ids: self.admin.local_storage_key_ids(&storage_key_ids).await,
            included_storage_key_ids: key_copies.iter().map(|copy| copy.id.clone()).collect(),
            storage_key_ids,
        };
        let shards = shards.into_values().collect();
        let next_group = view.next_group;
        let point = wire::RestorePoint {
            begun_ms,
            metadata: offline::encode(view)?,
            tables,
            shards,
            groups,
            next_group,
            storage_keys: key_copies.iter().map(serde_json::to_string).collect::<Result<_, _>>()?,
        };

        let name = state.name_next(self.since_last_point(), self.router.entropy().u64());
        self.set_archive(&mut state).await?;
        archive.write_point(&prefix, &name, point).await?;

        // Of two copies of a cluster that write at the same moment, at least one sees the other
        // here.
        self.check_ownership(archive, &prefix, &mut state).await?;
        state.stored(&name);
        state.newest_ms = begun_ms;
        self.set_archive(&mut state).await?;
        Ok(response)
    }

    /// The current rows of the tables, of which this node may have no replica.
    async fn fetch_tables(&self, archive: &Archive) -> anyhow::Result<bytes::Bytes> {
        let mut rows = self.tables.export().await.map_err(anyhow::Error::from);
        for node in self.tables.nodes() {
            if rows.is_err()
                && node != self.router.me()
                && self.router.groups().liveness().responds(node)
            {
                rows = tables_of(self.router.forward(), node, archive.settings().deadline).await;
            }
        }
        rows
    }

    async fn set_archive(&self, state: &mut State) -> anyhow::Result<()> {
        state.revision += 1;
        self.router
            .commit(&Command::SetArchive { state: Arc::new(state.clone()) }, COMMIT_TIME)
            .await?;
        Ok(())
    }

    /// Chooses the cluster's prefix. The first one needs every node, because one without the
    /// archive would take purged records for expired ones.
    async fn begin_prefix(&self, archive: &Archive, state: &mut State) -> anyhow::Result<String> {
        let members = self.router.members();
        let version = self.router.view().cluster_version;
        ensure!(
            version >= cluster_version::ARCHIVE,
            "the archive begins when every node runs this release"
        );
        let mut prefix = members.cluster.clone();
        if let Some(former) = &state.former {
            archive.find_marker(former).await?;
            // A recovered cluster keeps its ID.
            if former.starts_with(&prefix) {
                prefix += &format!("-{:08x}", self.router.entropy().u64() as u32);
            }
        }
        archive.mark(&prefix).await?;
        for member in if state.former.is_none() { &members.members[..] } else { &[] } {
            let asked = self.cut_at(archive, member.node, &prefix, Vec::new()).await;
            asked.with_context(|| {
                format!("the archive begins when every node can use it, and {} cannot", member.name)
            })?;
        }
        state.prefix = Some(prefix.clone());
        state.url = archive.settings().url.clone();
        self.set_archive(state).await?;
        tracing::info!(url = state.url, prefix, "the cluster has begun to use its archive");
        Ok(prefix)
    }

    /// Halts the cluster's use of the archive while another cluster writes to its prefix.
    async fn check_ownership(
        &self,
        archive: &Archive,
        prefix: &str,
        state: &mut State,
    ) -> anyhow::Result<()> {
        let names = archive.own_points(prefix, state).await?;
        if state.halted.as_ref() != names.as_ref().err() {
            state.halted = names.clone().err();
            self.set_archive(state).await?;
        }
        let names = names.map_err(|why| {
            anyhow!("the cluster has stopped writing to its archive, because {why}")
        })?;
        names.last().inspect(|newest| state.stored(newest));
        Ok(())
    }

    /// The states of the shards in `view`, by group, except those that are deleted meanwhile.
    async fn cut_all(
        &self,
        archive: &Archive,
        prefix: &str,
        view: &View,
    ) -> anyhow::Result<BTreeMap<u64, wire::ShardCut>> {
        let mut cuts = BTreeMap::new();
        let mut progressed = Instant::now();
        let mut failure = "it has no leader".to_owned();
        let groups = |view: &View| {
            BTreeMap::from_iter(serving(view).flat_map(|stream| {
                stream
                    .map
                    .shards()
                    .iter()
                    .map(|shard| (shard.group.0, (stream.name.clone(), shard.clone())))
            }))
        };

        let mut left = groups(view);
        for turn in 0.. {
            let now = groups(&self.router.view());
            left.retain(|group, _| now.contains_key(group) && !cuts.contains_key(group));
            let Some((stream, shard)) = left.values().next() else { break };
            if progressed.elapsed() > archive.settings().patience() * STALL_PATIENCES {
                bail!("{} of stream {stream} is not archived: {failure}", shard.id);
            }

            let mut asked = BTreeMap::<NodeId, Vec<u64>>::new();
            for (_, Shard { group, replicas, .. }) in left.keys().map(|group| &now[group]) {
                // A closed shard has no leader, and the one that this node knows may be dead.
                let leader = if turn % 2 == 0 { self.router.leader_of(*group) } else { None };
                let node = leader.unwrap_or(replicas[turn % replicas.len()]);
                asked.entry(node).or_default().push(group.0);
            }
            let ask = |(node, mut groups): (NodeId, Vec<u64>)| {
                groups.truncate(SHARDS_PER_CALL);
                self.cut_at(archive, node, prefix, groups)
            };

            let before = cuts.len();
            for response in join_all(asked.into_iter().map(ask)).await {
                let (shards, why) = response.map_or_else(
                    |error| (vec![], format!("{error:#}")),
                    |it| (it.shards, it.failure),
                );
                cuts.extend(shards.into_iter().map(|cut| (cut.group, cut)));
                failure = if why.is_empty() { failure } else { why };
            }
            if cuts.len() > before { progressed = Instant::now() } else { sleep(RETRY_PAUSE).await }
        }
        Ok(cuts)
    }

    async fn cut_at(
        &self,
        archive: &Archive,
        node: NodeId,
        prefix: &str,
        groups: Vec<u64>,
    ) -> anyhow::Result<wire::CutShardsResponse> {
        let request = wire::CutShardsRequest { prefix: prefix.to_owned(), groups };
        if node == self.router.me() {
            return self.cut_shards(request).await;
        }
        ensure!(
            self.router.groups().liveness().responds(node),
            "{} does not respond",
            self.router.members().name_of(node)
        );
        let time =
            archive.settings().patience() * STALL_PATIENCES + archive.time_for_slow_uploads();
        cut_shards_at(self.router.forward(), node, request, time).await
    }

    /// This node's part in a restore point.
    #[boxed]
    pub async fn cut_shards(
        &self,
        request: wire::CutShardsRequest,
    ) -> anyhow::Result<wire::CutShardsResponse> {
        let archive = self.router.archive().context("it was started without --archive")?;
        archive.confirm(&request.prefix).await?;
        let cut = |group: u64| async move {
            let shard = self.router.complete_replica(GroupId(group)).ok();
            let shard = shard.filter(|it| it.is_retired() || it.leadership().ready_here)?;
            let ages =
                tell_time(&self.router, &wire::ClockRequest { groups: vec![group] }).ages.pop();
            let mut cut = std::pin::pin!(shard.cut(archive));
            let begun = Instant::now();
            let cut = loop {
                match timeout(archive.settings().patience() * (STALL_PATIENCES - 2), &mut cut).await
                {
                    Ok(cut) => break cut,
                    Err(_)
                        if archive.is_uploading()
                            && begun.elapsed() < archive.time_for_slow_uploads() => {}
                    Err(_) => break Err(anyhow!("its uploads have not caught up")),
                }
            };
            Some(cut.map(|cut| wire::ShardCut { ages, ..cut }))
        };
        let mut response = wire::CutShardsResponse::default();
        for cut in join_all(request.groups.into_iter().map(cut)).await.into_iter().flatten() {
            match cut {
                Ok(cut) => response.shards.push(cut),
                Err(error) => response.failure = format!("{error:#}"),
            }
        }
        Ok(response)
    }
}

/// The newest point, or an empty one if there is none that can be read.
async fn previous_point(
    archive: &Archive,
    prefix: &str,
    state: &State,
) -> archive::Result<wire::RestorePoint> {
    if state.newest.is_empty() {
        return Ok(wire::RestorePoint::default());
    }

    match archive.point(prefix, &state.newest).await {
        Err(error @ (archive::Error::Missing(_) | archive::Error::Damaged(..))) => {
            tracing::warn!(%error, "cannot read the previous restore point");
            Ok(wire::RestorePoint::default())
        }
        previous => previous,
    }
}

/// A replica of a closed shard may have missed a trim, and list objects that the previous point has
/// given up.
fn keep_newer(previous: &wire::RestorePoint, shards: &mut BTreeMap<u64, wire::ShardCut>) {
    let revision = |cut: &wire::ShardCut| cut.archived.as_ref().map(|it| it.revision);
    for cut in shards.values_mut() {
        if let Some(newer) =
            points::shard(previous, GroupId(cut.group)).filter(|it| revision(it) > revision(cut))
        {
            *cut = newer.clone();
        }
    }
}

async fn cut_shards_at(
    forward: &Forward,
    node: NodeId,
    request: wire::CutShardsRequest,
    left: Duration,
) -> anyhow::Result<wire::CutShardsResponse> {
    let channel =
        forward.peers().requests(node).ok_or_else(|| anyhow!("node {node} is not a member"))?;
    let response = ArchiverClient::new(channel).cut_shards(bounded(request, left)).await;
    response
        .map(|it| it.into_inner())
        .map_err(|status| anyhow!("{}: {}", forward.zone(node), status.message()))
}

async fn tables_of(
    forward: &Forward,
    node: NodeId,
    left: Duration,
) -> anyhow::Result<bytes::Bytes> {
    let channel =
        forward.peers().requests(node).ok_or_else(|| anyhow!("node {node} is not a member"))?;
    let mut client =
        BackupClient::new(channel).max_decoding_message_size(tristream_log::PAYLOAD_BYTES_MAX);
    let response = client.tables(bounded(wire::BackupTablesRequest::default(), left)).await;
    response
        .map(|it| it.into_inner().rows)
        .map_err(|status| anyhow!("{}: {}", forward.zone(node), status.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_age_of_a_restore_point_counts_from_when_its_name_was_first_seen() {
        let last = LastPoint::default();
        assert_eq!(last.age_of("first"), Duration::ZERO);

        tokio::time::advance(Duration::from_secs(5)).await;
        assert_eq!(last.age_of("first"), Duration::from_secs(5));
        assert_eq!(last.age_of("second"), Duration::ZERO);
    }
}
