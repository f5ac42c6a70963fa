//! What happens to a shard while it is being copied, shown with a scripted node.

use serde_json::json;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response};
use tristream_proto::wire::backup_server::{self, BackupServer};

use super::*;
use crate::backup::{Backup, Part};

/// Shard 1 has 10 entries. When entry 4 is read, it is purged up to entry 6 and has grown. Shard 2
/// is deleted.
#[derive(Default)]
struct Overtaking {
    is_purged: AtomicBool,
    /// Whether the metadata was read since the tables were. Their checkpoints must not be newer
    /// than it.
    has_begun_anew: AtomicBool,
    has_sent_tables: AtomicBool,
    /// Whether shard 2 is lost in a recovery instead.
    recovers: bool,
}

fn id(index: u64) -> Option<wire::LogId> {
    Some(wire::LogId { term: 1, node: 1, index })
}

#[tonic::async_trait]
impl backup_server::Backup for Overtaking {
    async fn begin(
        &self,
        _: Request<wire::BackupBeginRequest>,
    ) -> Result<Response<wire::BackupBeginResponse>, Status> {
        let shards = [1, 2].map(|group| wire::BackupShard { group, name: String::new() }).into();
        self.has_begun_anew.store(self.has_sent_tables.load(Ordering::Relaxed), Ordering::Relaxed);
        let is_recovered = self.recovers && self.is_purged.load(Ordering::Relaxed);
        let heir = is_recovered.then(|| json!({ "node": 19, "nonce": "heir", "replaces": 1 }));
        let metadata = json!({
            "next_group": 3, "next_incarnation": 2, "map_version": 1, "streams": [], "successors": heir.as_slice(),
        });
        let metadata = metadata.to_string().into();
        let has_tables = true;
        let begun =
            wire::BackupBeginResponse { shards, metadata, has_tables, ..Default::default() };
        Ok(Response::new(begun))
    }

    async fn tables(
        &self,
        _: Request<wire::BackupTablesRequest>,
    ) -> Result<Response<wire::BackupTablesResponse>, Status> {
        if self.has_sent_tables.swap(true, Ordering::Relaxed) {
            return Err(Status::failed_precondition("the tables were copied again"));
        }
        Ok(Response::new(wire::BackupTablesResponse::default()))
    }

    async fn cut(
        &self,
        request: Request<wire::BackupCutRequest>,
    ) -> Result<Response<wire::BackupCutResponse>, Status> {
        if !self.has_begun_anew.load(Ordering::Relaxed) {
            return Err(Status::failed_precondition("the tables must precede the metadata"));
        }
        let is_purged = self.is_purged.load(Ordering::Relaxed);
        Ok(Response::new(wire::BackupCutResponse {
            is_gone: request.get_ref().group == 2,
            checkpoint: is_purged
                .then(|| wire::GroupCheckpoint { last: id(6), ..Default::default() }),
            end: if is_purged { 1_000 } else { 10 },
            ages: None,
        }))
    }

    async fn read(
        &self,
        request: Request<wire::BackupReadRequest>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        let from = request.get_ref().from;
        if (4..=6).contains(&from) {
            self.is_purged.store(true, Ordering::Relaxed);
            return Err(Status::unavailable("purged"));
        }
        let entry = |index| wire::LogEntry { id: id(index), ..Default::default() };
        let entries = (from..from + 2).map(entry).collect();
        Ok(Response::new(wire::GroupEntries { entries, ..Default::default() }))
    }
}

async fn back_up(node: Overtaking, writer: &Writer) -> anyhow::Result<Manifest> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoints = [incoming.local_addr().unwrap().to_string()];
    let service = BackupServer::new(node);
    tokio::select! {
        ended = Server::builder().add_service(service).serve_with_incoming(incoming) => panic!("{ended:?}"),
        manifest = run(&endpoints, None, writer, None, |_| Default::default()) => manifest,
    }
}

#[tokio::test]
async fn a_shard_that_a_recovery_loses_during_the_copy_does_not_count_as_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, _) = Writer::open(dir.path()).unwrap();
    let node = Overtaking { recovers: true, ..Overtaking::default() };
    let error = back_up(node, &writer).await.unwrap_err().to_string();
    assert!(error.contains("recovered or reset during the backup"), "{error}");
}

#[tokio::test]
async fn a_purge_or_a_deletion_that_overtakes_the_copy_does_not_fail_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (writer, _) = Writer::open(dir.path()).unwrap();
    let manifest = back_up(Overtaking::default(), &writer).await.unwrap();
    writer.commit(&manifest).unwrap();
    assert!(Backup::open(dir.path()).unwrap_err().to_string().contains("is locked"));
    drop(writer);

    let backup = Backup::open(dir.path()).unwrap();
    let ids = |part: anyhow::Result<Part>| match part.unwrap() {
        Part::Checkpoint(checkpoint) => vec![checkpoint.last],
        Part::Entries(found) => found.entries.iter().map(|entry| entry.id).collect(),
    };
    let parts: Vec<_> = backup.parts(GroupId(1)).map(ids).collect();
    assert_eq!(parts, [vec![id(6)], vec![id(7), id(8), id(9)]]);
    assert!(backup.is_gone(GroupId(2)));
    assert!(!backup.is_gone(GroupId(1)));
}
