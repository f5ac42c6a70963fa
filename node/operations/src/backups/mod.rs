//! Serves a backup from this node's replicas.
//!
//! Invariant: a put is routed by a published shard map, so every record that was acknowledged
//! before a view was confirmed is in a shard of that view's maps, before that shard's next read
//! barrier. Must not know how a backup is stored.

mod restore_points;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_control::retention::tell_time;
use tristream_proto::domain::{GroupId, NodeId, Timestamp};
use tristream_proto::wire;
use tristream_router::{Error, Router};
use tristream_services::stream_admin::StreamAdmin;
use tristream_services::tables::Tables;
use tristream_state::metadata::{Stream, StreamStatus, View, offline};
use tristream_state::shard;

use self::restore_points::LastPoint;

/// How long a cut waits for its read barrier, and for this replica to reach it.
const CUT_TIME: Duration = Duration::from_secs(3);

/// The streams that may hold acknowledged records. A shard takes native puts before its stream is
/// ACTIVE.
pub(crate) fn serving(view: &View) -> impl Iterator<Item = &Stream> {
    let streams = view.streams.values().map(|stream| &**stream);
    streams.filter(|it| it.status != StreamStatus::Deleting)
}

fn unreadable(error: io::Error) -> Error {
    Error::Unavailable(error.to_string())
}

/// Serves backups, and writes restore points. Clones are handles.
#[derive(Clone)]
pub struct Backups {
    router: Router,
    tables: Tables,
    admin: StreamAdmin,
    last_point: Arc<LastPoint>,
}

impl Backups {
    /// The backups of a node.
    pub fn new(router: Router, tables: Tables, admin: StreamAdmin) -> Backups {
        Backups { router, tables, admin, last_point: Arc::default() }
    }

    /// The metadata for a backup, and the shards to copy.
    #[boxed]
    pub async fn begin_backup(&self) -> Result<wire::BackupBeginResponse, Error> {
        self.describe_for_backup(self.router.now(), self.router.confirmed_view().await?).await
    }

    /// Like `begin_backup`, but reads this node's replica of the metadata, which may lack
    /// acknowledged changes.
    #[boxed]
    pub async fn begin_partial_backup(&self) -> Result<wire::BackupBeginResponse, Error> {
        self.describe_for_backup(self.router.now(), self.router.view()).await
    }

    /// The lease tables. If `is_unconfirmed`, they come from this node's replica and may lack
    /// acknowledged writes.
    #[boxed]
    pub async fn tables_for_backup(
        &self,
        is_unconfirmed: bool,
    ) -> Result<wire::BackupTablesResponse, Error> {
        let rows = if is_unconfirmed {
            let missing =
                || Error::Unavailable("the tables have no complete replica here".to_owned());
            let replica =
                self.tables.local_replica().filter(|it| !it.is_learner()).ok_or_else(missing)?;
            replica.export().await.map_err(unreadable)?
        } else {
            self.tables.export().await?
        };
        let cluster = self.router.members().cluster.clone();
        let applied = self.applied_here(GroupId::TABLES);
        Ok(wire::BackupTablesResponse { cluster, rows, applied })
    }

    /// Why a backup need not wait for the read barrier of a shard or of the tables.
    pub fn obstacle_to_backup(&self, group: GroupId) -> Option<String> {
        if self.router.led_by(group).is_some()
            || self.router.local_shard(group).is_some_and(|it| it.is_retired())
        {
            return None;
        }
        let view = self.router.view();
        let members = self.router.members();
        let replicas = view.replicas(group)?;
        let is_silent = |node: &&NodeId| {
            **node != members.me && !self.router.groups().liveness().responds(**node)
        };
        let name =
            |node: &NodeId| members.get(*node).map_or(format!("node {node}"), |it| it.name.clone());
        let mut silent: Vec<String> = replicas.iter().filter(is_silent).map(name).collect();
        silent.sort();
        (silent.len() * 2 > replicas.len())
            .then(|| format!("no majority, because {} do not respond", silent.join(" and ")))
    }

    fn applied_here(&self, group: GroupId) -> u64 {
        self.router.groups().status(group).and_then(|status| status.applied).unwrap_or(0)
    }

    async fn describe_for_backup(
        &self,
        begun: Timestamp,
        view: Arc<View>,
    ) -> Result<wire::BackupBeginResponse, Error> {
        self.check_no_archive()?;
        let members = self.router.members();
        let mut shards = Vec::new();
        for stream in serving(&view) {
            shards.extend(stream.map.shards().iter().map(|shard| wire::BackupShard {
                group: shard.group.0,
                name: format!("{}/{}", stream.name, shard.id),
            }));
        }

        let storage_key_ids = view.storage_key_ids();
        let local_storage_key_ids = self.admin.local_storage_key_ids(&storage_key_ids).await;
        Ok(wire::BackupBeginResponse {
            cluster: members.cluster.clone(),
            applied: self.applied_here(GroupId::META),
            begun_ms: begun.0,
            has_tables: view.tables.is_some(),
            secret_id: view.security.secret_id().unwrap_or_default().to_owned(),
            storage_key_ids,
            local_storage_key_ids,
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
        self.check_no_archive()?;

        let group = GroupId(request.group);
        let is_served =
            |view: &View| serving(view).flat_map(|it| it.map.shards()).any(|it| it.group == group);
        let replica = match self.router.complete_replica(group) {
            Ok(replica) => replica,
            Err(missing) if request.is_unconfirmed || is_served(&self.router.view()) => {
                return Err(missing);
            }
            Err(missing) => {
                let view = self.router.confirmed_view().await?;
                return if is_served(&view) {
                    Err(missing)
                } else {
                    Ok(wire::BackupCutResponse { is_gone: true, ..Default::default() })
                };
            }
        };

        let view = self.router.view();
        let replicas = view.replicas(group).unwrap_or(&replica.shard().replicas).iter();
        let replicas: Vec<NodeId> = replicas.map(|node| view.in_place_of(*node)).collect();
        let barrier = if request.is_unconfirmed {
            replica.retained().applied.unwrap_or(0)
        } else {
            self.router.barrier(group, &replicas, Instant::now() + CUT_TIME).await?
        };

        let copied = request.last.as_ref().and_then(|last| last.id).map_or(0, |id| id.index);
        let is_behind = request.is_unconfirmed && barrier < copied;
        if is_behind || !replica.wait_applied(barrier, CUT_TIME).await {
            return Err(Error::Unavailable("this replica is lagging".to_owned()));
        }
        if let Some(last) = &request.last {
            check_continues(&replica, last, barrier).await?;
        }

        let checkpoint = replica.export_checkpoint(request.checkpoint_end).await;
        let ages =
            tell_time(&self.router, &wire::ClockRequest { groups: vec![group.0] }).ages.pop();
        let checkpoint = checkpoint.map_err(unreadable)?;
        let end = barrier + 1;
        Ok(wire::BackupCutResponse { is_gone: false, checkpoint, end, ages })
    }

    /// Committed entries of a shard. Fails if the first one is purged, or not applied here.
    #[boxed]
    pub async fn read_for_backup(
        &self,
        request: wire::BackupReadRequest,
    ) -> Result<wire::GroupEntries, Error> {
        self.check_cluster(&request.cluster)?;
        let replica = self.router.complete_replica(GroupId(request.group))?;
        let entries = replica.export_entries(request.from, false).await.map_err(unreadable)?;
        if entries.is_empty() {
            return Err(Error::Unavailable("this replica is lagging".to_owned()));
        }
        Ok(wire::GroupEntries { entries, ..Default::default() })
    }

    fn check_no_archive(&self) -> Result<(), Error> {
        let Some(archive) = self.router.archive() else { return Ok(()) };
        Err(Error::Invalid(format!(
            "no backup was written, because it would lack the records that are only in the archive. Run `tristream \
             backup` without a directory to write a restore point, and copy {} for an independent backup",
            archive.settings().url
        )))
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), Error> {
        let own = &self.router.members().cluster;
        if own == cluster {
            Ok(())
        } else {
            Err(Error::Unavailable(format!("this node belongs to cluster {own}")))
        }
    }
}

/// Committed entries never change, unless all three data directories were reset to older copies. A
/// backup must not combine entries from before and after that.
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
