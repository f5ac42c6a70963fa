//! The gRPC service by which an operator maintains the cluster: drains, removals, the rate of
//! moves, and the jobs that a restore has paused.

use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::operator_server::Operator;
use tristream_router::router::{self, Router};

use super::access::Grant;
use super::status;

/// The service. It refuses calls until the router runs.
pub(super) struct OperatorService(pub(super) watch::Receiver<Option<Router>>);

impl OperatorService {
    fn router(&self) -> Result<Router, Status> {
        let router = self.0.borrow().clone();
        router.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
    }
}

fn respond(
    grant: &Grant,
    parameters: Value,
    result: Result<(), router::Error>,
) -> Result<Response<wire::OperatorResponse>, Status> {
    let refusal = result.err().map(|error| status::of_router(&error));
    grant.finish(parameters, refusal.as_ref());
    Ok(Response::new(wire::OperatorResponse { refusal }))
}

#[tonic::async_trait]
impl Operator for OperatorService {
    async fn drain(
        &self,
        request: Request<wire::DrainRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let grant = Grant::of(&request);
        let drain = request.into_inner();
        let parameters = json!({"node": drain.node, "seconds": drain.seconds});
        respond(&grant, parameters, self.router()?.drain(drain).await)
    }

    async fn remove_node(
        &self,
        request: Request<wire::RemoveNodeRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let wire::RemoveNodeRequest { node, cancel } = *request.get_ref();
        let result = self.router()?.set_leaving(NodeId(node), !cancel).await;
        respond(&Grant::of(&request), json!({"node": node, "cancel": cancel}), result)
    }

    async fn resume_jobs(
        &self,
        request: Request<wire::ResumeJobsRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        respond(&Grant::of(&request), json!({}), self.router()?.resume_jobs().await)
    }

    async fn set_move_rate(
        &self,
        request: Request<wire::SetMoveRateRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let rate = Some(request.get_ref().bytes_per_second).filter(|rate| *rate > 0);
        respond(
            &Grant::of(&request),
            json!({"bytesPerSecond": rate}),
            self.router()?.set_move_rate(rate).await,
        )
    }
}
