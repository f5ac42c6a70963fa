//! Serves a backup from this node's replicas.
//!
//! Invariant: a put is routed by a published shard map, so every record that was acknowledged before a view was
//! confirmed lies in a shard of that view's maps, before that shard's next read barrier. Must not know how a backup is
//! stored.

use std::io;
use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_state::metadata::{Stream, StreamStatus, View, offline};
use tristream_state::shard;

use super::{Error, Router};

/// How long a cut waits for its read barrier, and for this replica to reach it.
const CUT_TIME: Duration = Duration::from_secs(3);

/// The streams that may hold acknowledged records.
fn serving(view: &View) -> impl Iterator<Item = &Stream> {
    let streams = view.streams.values().map(|stream| &**stream);
    streams.filter(|it| matches!(it.status, StreamStatus::Active | StreamStatus::Updating))
}

fn unreadable(error: io::Error) -> Error {
    Error::Unavailable(error.to_string())
}

impl Router {
    /// The metadata for a backup, and the shards to copy.
    #[boxed]
    pub async fn begin_backup(&self) -> Result<wire::BackupBeginResponse, Error> {
        let (begun, members) = (self.now(), self.members());
        let view = self.confirmed_view().await?;
        let mut shards = Vec::new();
        for stream in serving(&view) {
            shards.extend(stream.map.shards().iter().map(|shard| wire::BackupShard {
                group: shard.group.0,
                name: format!("{}/{}", stream.name, shard.id),
            }));
        }
        Ok(wire::BackupBeginResponse {
            cluster: members.cluster.clone(),
            begun_ms: begun.0,
            has_tables: view.tables.is_some(),
            secret_id: view.security.secret_id().unwrap_or_default().to_owned(),
            metadata: offline::encode(view).map_err(unreadable)?,
            shards,
            peers: members.members.iter().map(|member| member.peer.clone()).collect(),
        })
    }

    /// The part of a shard's log that a backup needs.
    ///
    /// # Errors
    /// `Invalid` if the backup holds an entry that the shard does not.
    #[boxed]
    pub async fn cut_for_backup(
        &self,
        request: wire::BackupCutRequest,
    ) -> Result<wire::BackupCutResponse, Error> {
        self.check_cluster(&request.cluster)?;
        let group = GroupId(request.group);
        let replica = match self.complete_replica(group) {
            Ok(replica) => replica,
            Err(missing) => {
                let view = self.confirmed_view().await?;
                let mut shards = serving(&view).flat_map(|stream| stream.map.shards());
                return match shards.any(|shard| shard.group == group) {
                    true => Err(missing),
                    false => Ok(wire::BackupCutResponse { is_gone: true, ..Default::default() }),
                };
            }
        };
        let view = self.view();
        let replicas = view.replicas(group).unwrap_or(&replica.shard().replicas).iter();
        let replicas: Vec<NodeId> = replicas.map(|node| view.in_place_of(*node)).collect();
        let barrier = self.barrier(group, &replicas, Instant::now() + CUT_TIME).await?;
        if !replica.wait_applied(barrier, CUT_TIME).await {
            return Err(Error::Unavailable("this replica is lagging".to_owned()));
        }
        if let Some(last) = &request.last {
            check_continues(&replica, last, barrier).await?;
        }
        let checkpoint = replica.export_checkpoint(request.checkpoint_end).await;
        let ages = self.tell_time(&wire::ClockRequest { groups: vec![group.0] }).ages.pop();
        let (checkpoint, end) = (checkpoint.map_err(unreadable)?, barrier + 1);
        Ok(wire::BackupCutResponse { is_gone: false, checkpoint, end, ages })
    }

    /// Committed entries of a shard. Fails if the first one is purged, or not applied here.
    #[boxed]
    pub async fn read_for_backup(
        &self,
        request: wire::BackupReadRequest,
    ) -> Result<wire::GroupEntries, Error> {
        self.check_cluster(&request.cluster)?;
        let replica = self.complete_replica(GroupId(request.group))?;
        let entries = replica.export_entries(request.from, false).await.map_err(unreadable)?;
        if entries.is_empty() {
            return Err(Error::Unavailable("this replica is lagging".to_owned()));
        }
        Ok(wire::GroupEntries { entries, ..Default::default() })
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), Error> {
        let own = &self.members().cluster;
        match own == cluster {
            true => Ok(()),
            false => Err(Error::Unavailable(format!("this node belongs to cluster {own}"))),
        }
    }
}

/// Committed entries never change, unless all three data directories were reset to older copies. A backup must not
/// combine entries from before and after that.
async fn check_continues(
    replica: &shard::Handle,
    last: &wire::LogEntry,
    barrier: u64,
) -> Result<(), Error> {
    let index = last.id.map_or(0, |id| id.index);
    let continues = if index > barrier {
        // A dormant replica may lack entries that follow the seal.
        replica.is_retired()
    } else if replica.entry_id(index).is_some() {
        let own = replica.export_entries(index, true).await.map_err(unreadable)?;
        own.first().is_some_and(|own| (own.id, own.stamp_ms) == (last.id, last.stamp_ms))
    } else {
        true
    };
    let why = "the backup holds entries that the cluster does not have, so the cluster was reset to older data. \
               Keep this backup, and back up into a new directory";
    if continues { Ok(()) } else { Err(Error::Invalid(why.to_owned())) }
}
