//! The gRPC services of a recovery. They need only the log, because a recovering node runs no
//! group.

use std::sync::{Arc, OnceLock};

use serde_json::json;
use tonic::{Request, Response, Status};
use tristream_operations::recovery::Recovery;
use tristream_proto::wire;

use super::access::{Grant, refusal_in};

/// Both services. They refuse calls until the start has filled the cell.
#[derive(Clone, Default)]
pub(crate) struct RecoveryService(pub(crate) Arc<OnceLock<Arc<Recovery>>>);

impl RecoveryService {
    fn recovery(&self) -> Result<Arc<Recovery>, Status> {
        self.0.get().cloned().ok_or_else(|| Status::unavailable("the node is starting"))
    }
}

#[tonic::async_trait]
impl wire::recovery_server::Recovery for RecoveryService {
    async fn recover(
        &self,
        request: Request<wire::RecoverRequest>,
    ) -> Result<Response<wire::RecoverResponse>, Status> {
        let grant = Grant::of(&request);
        let request = request.into_inner();
        let parameters = json!({"lost": request.lost, "confirmed": request.is_confirmed});
        let result = self.recovery()?.recover(request).await;
        let refusal = result.as_ref().err().map(refusal_in);
        grant.finish(parameters, refusal.as_ref());
        result.map(Response::new)
    }
}

#[tonic::async_trait]
impl wire::survivor_server::Survivor for RecoveryService {
    async fn exchange(
        &self,
        request: Request<wire::SurvivorMessage>,
    ) -> Result<Response<wire::SurvivorMessage>, Status> {
        let response = self.recovery()?.exchange(request.into_inner().json).await;
        let json = response.map_err(|error| Status::unavailable(format!("{error:#}")))?.into();
        Ok(Response::new(wire::SurvivorMessage { json }))
    }
}
