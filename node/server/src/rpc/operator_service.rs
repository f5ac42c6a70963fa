//! The gRPC service by which an operator maintains the cluster: drains, removals, the rate of
//! moves, and the jobs that a restore has paused.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_operations::Handles;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::operator_server::Operator;
use tristream_router::{self as router};
use tristream_services::consumer_groups::jobs;

use super::access::Grant;
use super::status;

/// The service. It refuses calls until the router runs.
pub(super) struct OperatorService(pub(super) watch::Receiver<Option<Arc<Handles>>>);

impl OperatorService {
    fn handles(&self) -> Result<Arc<Handles>, Status> {
        let handles = self.0.borrow().clone();
        handles.ok_or_else(|| Status::unavailable("this node is not serving requests yet"))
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
        respond(&grant, parameters, self.handles()?.moves.drain(drain).await)
    }

    async fn remove_node(
        &self,
        request: Request<wire::RemoveNodeRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let wire::RemoveNodeRequest { node, cancel } = *request.get_ref();
        let result = self.handles()?.moves.set_leaving(NodeId(node), !cancel).await;
        respond(&Grant::of(&request), json!({"node": node, "cancel": cancel}), result)
    }

    async fn resume_jobs(
        &self,
        request: Request<wire::ResumeJobsRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        respond(&Grant::of(&request), json!({}), jobs::resume(&self.handles()?.router).await)
    }

    async fn set_move_rate(
        &self,
        request: Request<wire::SetMoveRateRequest>,
    ) -> Result<Response<wire::OperatorResponse>, Status> {
        let rate = Some(request.get_ref().bytes_per_second).filter(|rate| *rate > 0);
        respond(
            &Grant::of(&request),
            json!({"bytesPerSecond": rate}),
            self.handles()?.moves.set_move_rate(rate).await,
        )
    }
}
