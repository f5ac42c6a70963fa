//! The gRPC service by which an operator maintains the cluster: drains, and the rate of moves.

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_proto::wire;
use tristream_proto::wire::operator_server::Operator;

use super::status;
use crate::router::{self, Router};

/// The service. It refuses calls until the router runs.
pub(super) struct OperatorService(pub(super) watch::Receiver<Option<Router>>);

impl OperatorService {
    fn router(&self) -> Result<Router, Status> {
        let router = self.0.borrow().clone();
        router.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
    }
}

fn respond(result: Result<(), router::Error>) -> Result<Response<wire::OperatorResponse>, Status> {
    let refusal = result.err().map(|error| status::of_router(&error));
    Ok(Response::new(wire::OperatorResponse { refusal }))
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn drain(
        &self,
        request: Request<wire::DrainRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        respond(self.router()?.drain(request.into_inner()).await)
    }

    async fn set_move_rate(
        &self,
        request: Request<wire::SetMoveRateRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let rate = Some(request.into_inner().bytes_per_second).filter(|rate| *rate > 0);
        respond(self.router()?.set_move_rate(rate).await)
    }
}
