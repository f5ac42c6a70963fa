//! The gRPC service from which `tristream backup` copies the metadata, the lease tables and the shards.

use tokio::sync::watch;
use tonic::{Request, Response, Status};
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
        _: Request<wire::BackupBeginRequest>,
    ) -> Result<Response<wire::BackupBeginResponse>, Status> {
        respond(self.router()?.begin_backup().await)
    }

    async fn tables(
        &self,
        _: Request<wire::BackupTablesRequest>,
    ) -> Result<Response<wire::BackupTablesResponse>, Status> {
        let router = self.router()?;
        let cluster = router.members().cluster.clone();
        respond(
            router.export_tables().await.map(|rows| wire::BackupTablesResponse { cluster, rows }),
        )
    }

    async fn cut(
        &self,
        request: Request<wire::BackupCutRequest>,
    ) -> Result<Response<wire::BackupCutResponse>, Status> {
        respond(self.router()?.cut_for_backup(request.into_inner()).await)
    }

    async fn read(
        &self,
        request: Request<wire::BackupReadRequest>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        respond(self.router()?.read_for_backup(request.into_inner()).await)
    }
}
