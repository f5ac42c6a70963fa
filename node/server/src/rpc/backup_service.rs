//! The gRPC service from which `tristream backup` copies the metadata, the lease tables and the
//! shards.

use std::sync::Arc;

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_operations::Handles;
use tristream_operations::backups::Backups;
use tristream_proto::domain::GroupId;
use tristream_proto::wire;
use tristream_proto::wire::backup_server::Backup;
use tristream_router::{self as router};

/// The service. It refuses calls until the router runs.
pub(super) struct BackupService(pub(super) watch::Receiver<Option<Arc<Handles>>>);

impl BackupService {
    fn backups(&self) -> Result<Backups, Status> {
        let backups = self.0.borrow().as_ref().map(|node| node.backups.clone());
        backups.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
    }

    /// The router, unless the call needs a majority that the group lacks.
    fn backups_for(&self, group: GroupId, is_unconfirmed: bool) -> Result<Backups, Status> {
        let backups = self.backups()?;
        if let Some(why) = backups.obstacle_to_backup(group)
            && !is_unconfirmed
        {
            return Err(Status::aborted(why));
        }
        Ok(backups)
    }
}

fn respond<T>(result: Result<T, router::Error>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|error| match error {
        router::Error::Invalid(why) => Status::failed_precondition(why),
        router::Error::Unavailable(why) => Status::unavailable(why),
        other => Status::unavailable(other.to_string()),
    })
}

#[tonic::async_trait]
impl Backup for BackupService {
    async fn begin(
        &self,
        request: Request<wire::BackupBeginRequest>,
    ) -> Result<Response<wire::BackupBeginResponse>, Status> {
        respond(if request.get_ref().is_unconfirmed {
            self.backups()?.begin_partial_backup().await
        } else {
            self.backups()?.begin_backup().await
        })
    }

    async fn tables(
        &self,
        request: Request<wire::BackupTablesRequest>,
    ) -> Result<Response<wire::BackupTablesResponse>, Status> {
        let is_unconfirmed = request.get_ref().is_unconfirmed;
        respond(
            self.backups_for(GroupId::TABLES, is_unconfirmed)?
                .tables_for_backup(is_unconfirmed)
                .await,
        )
    }

    async fn cut(
        &self,
        request: Request<wire::BackupCutRequest>,
    ) -> Result<Response<wire::BackupCutResponse>, Status> {
        let request = request.into_inner();
        let backups = self.backups_for(GroupId(request.group), request.is_unconfirmed)?;
        respond(backups.cut_for_backup(request).await)
    }

    async fn read(
        &self,
        request: Request<wire::BackupReadRequest>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        respond(self.backups()?.read_for_backup(request.into_inner()).await)
    }
}
