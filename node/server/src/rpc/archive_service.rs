//! The gRPC services of the archive.

use std::sync::Arc;

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_operations::Handles;
use tristream_proto::wire;

/// Both services. They refuse calls until the router runs.
#[derive(Clone)]
pub(super) struct ArchiveService(pub(super) watch::Receiver<Option<Arc<Handles>>>);

impl ArchiveService {
    fn handles(&self) -> Result<Arc<Handles>, Status> {
        self.0.borrow().clone().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

fn respond<T>(result: anyhow::Result<T>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|error| Status::unavailable(format!("{error:#}")))
}

#[tonic::async_trait]
impl wire::archive_server::Archive for ArchiveService {
    async fn write_restore_point(
        &self,
        request: Request<wire::WriteRestorePointRequest>,
    ) -> Result<Response<wire::WriteRestorePointResponse>, Status> {
        let handles = self.handles()?;
        let archive = handles
            .router
            .archive()
            .ok_or_else(|| Status::failed_precondition("the cluster has no archive"))?;
        let includes_storage_keys = request.get_ref().includes_storage_keys;
        respond(handles.backups.write_restore_point(archive, includes_storage_keys).await)
    }
}

#[tonic::async_trait]
impl wire::archiver_server::Archiver for ArchiveService {
    async fn cut_shards(
        &self,
        request: Request<wire::CutShardsRequest>,
    ) -> Result<Response<wire::CutShardsResponse>, Status> {
        respond(self.handles()?.backups.cut_shards(request.into_inner()).await)
    }
}
