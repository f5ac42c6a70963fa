//! The gRPC service from which `tristream backup` copies the metadata, the lease tables and the
//! shards.

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_proto::domain::GroupId;
use tristream_proto::wire;
use tristream_proto::wire::backup_server::Backup;
use tristream_router::router::{self, Router};

/// The service. It refuses calls until the router runs.
pub(super) struct BackupService(pub(super) watch::Receiver<Option<Router>>);

impl BackupService {
    fn router(&self) -> Result<Router, Status> {
        let router = self.0.borrow().clone();
        router.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
    }

    /// The router, unless the call needs a majority that the group lacks.
    fn router_for(&self, group: GroupId, is_unconfirmed: bool) -> Result<Router, Status> {
        let router = self.router()?;
        if let Some(why) = router.obstacle_to_backup(group)
            && !is_unconfirmed
        {
            return Err(Status::aborted(why));
        }
        Ok(router)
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
            self.router()?.begin_partial_backup()
        } else {
            self.router()?.begin_backup().await
        })
    }

    async fn tables(
        &self,
        request: Request<wire::BackupTablesRequest>,
    ) -> Result<Response<wire::BackupTablesResponse>, Status> {
        let is_unconfirmed = request.get_ref().is_unconfirmed;
        respond(
            self.router_for(GroupId::TABLES, is_unconfirmed)?
                .tables_for_backup(is_unconfirmed)
                .await,
        )
    }

    async fn cut(
        &self,
        request: Request<wire::BackupCutRequest>,
    ) -> Result<Response<wire::BackupCutResponse>, Status> {
        let request = request.into_inner();
        let router = self.router_for(GroupId(request.group), request.is_unconfirmed)?;
        respond(router.cut_for_backup(request).await)
    }

    async fn read(
        &self,
        request: Request<wire::BackupReadRequest>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        respond(self.router()?.read_for_backup(request.into_inner()).await)
    }
}
