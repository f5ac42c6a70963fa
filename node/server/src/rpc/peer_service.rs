//! The gRPC service for the other nodes of the cluster, apart from Raft: founding, forwarded puts
//! and metadata commands, read barriers, the steps of splits and merges, clocks and status.
//!
//! It answers from the start of the node, because founding needs it; calls that need a founded
//! cluster are refused as unavailable until the router runs. Invariant: no call is forwarded from
//! here.

use std::sync::Arc;
use std::time::Duration;

use futures::future::ready;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};
use tristream_control::founding::ProbeResponder;
use tristream_control::retention::tell_time;
use tristream_operations::Handles;
use tristream_operations::securing::Securing;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::peer_server::{Peer, PeerServer};
use tristream_proto::wire::refusal::Kind;
use tristream_raft::ProposeError;
use tristream_router::Claim;
use tristream_services::queues;
use tristream_state::metadata::Command;

use super::access::Grant;
use super::{ClientService, status};

/// Deadline for the quorum that confirms a peer's read barrier.
const BARRIER_TIME: Duration = Duration::from_millis(500);
/// Deadline of a request that names none.
const PROPOSE_TIME: Duration = Duration::from_secs(5);
/// Longest deadline that a request can ask for.
const PROPOSE_TIME_MAX: Duration = Duration::from_secs(60);
const NOT_YET: &str = "this node is not serving requests yet";

/// The service.
#[derive(Clone)]
pub struct PeerService {
    probe_responder: ProbeResponder,
    handles: watch::Receiver<Option<Arc<Handles>>>,
    pub(super) securing: watch::Receiver<Option<Securing>>,
    puts: ClientService,
}

impl PeerService {
    /// A service that answers only the calls of founding until `router` has a value.
    pub fn new(
        probe_responder: ProbeResponder,
        handles: watch::Receiver<Option<Arc<Handles>>>,
        securing: watch::Receiver<Option<Securing>>,
        puts: ClientService,
    ) -> PeerService {
        PeerService { probe_responder, handles, securing, puts }
    }

    /// The service as tonic wants it, with our message limits.
    pub(crate) fn into_server(self) -> PeerServer<PeerService> {
        PeerServer::new(self)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    fn handles(&self) -> Result<Arc<Handles>, wire::Refusal> {
        self.handles.borrow().clone().ok_or_else(|| status::refusal(Kind::Unavailable, NOT_YET))
    }

    fn running(&self) -> Result<Arc<Handles>, Status> {
        self.handles.borrow().clone().ok_or_else(|| Status::unavailable(NOT_YET))
    }

    async fn propose(
        &self,
        request: wire::ProposeMetadataRequest,
    ) -> Result<wire::ProposeMetadataResponse, wire::Refusal> {
        let handles = self.handles()?;
        let invalid = |e: serde_json::Error| status::refusal(Kind::Invalid, e.to_string());
        let command = Command::from_json(&request.command).map_err(invalid)?;
        handles.router.check_room(&command).map_err(|e| status::of_router(&e))?;
        let proposed = handles.router.propose_here(&command, bounded(request.deadline_ms)).await;
        let (index, outcome) = proposed.map_err(|e| status::of_propose(&e))?;
        // The command is committed, so from here on every error means an unknown outcome to the
        // caller.
        let unknown = |e: serde_json::Error| status::refusal(Kind::Unknown, e.to_string());
        let outcome = serde_json::to_vec(&outcome).map_err(unknown)?.into();
        Ok(wire::ProposeMetadataResponse { outcome, index, refusal: None })
    }

    async fn barrier(&self, group: GroupId) -> Result<wire::ReadBarrierResponse, wire::Refusal> {
        let handles = self.handles()?;
        let settled_ms = handles.router.local_settled_time(group).map(|time| time.0);
        let barrier = handles
            .router
            .local_barrier(group, handles.router.with_round_trips(BARRIER_TIME))
            .await;
        let index = barrier.map_err(|e| status::of_read(&e))?;
        Ok(wire::ReadBarrierResponse { index, refusal: None, settled_ms })
    }

    /// Runs a call of the tables, or one of the queues, which travels in the same message.
    async fn call(
        &self,
        request: wire::CallTablesRequest,
    ) -> Result<wire::CallTablesResponse, wire::Refusal> {
        let handles = self.handles()?;
        let deadline = bounded(request.deadline_ms);

        let is_for_queues = request.is_internal && request.operation == queues::OPERATION;
        let called = if is_for_queues {
            handles.queues.call_for_peer(request.body, deadline).await.map(|body| (200, body))
        } else {
            let response = handles.tables.call_here(request, deadline).await;
            response.map(|response| (response.status.into(), response.body))
        };

        let (status, body) = called.map_err(|error| status::of_propose(&error))?;
        Ok(wire::CallTablesResponse { status, body, refusal: None })
    }

    async fn window(
        &self,
        request: wire::CopyWindowRequest,
    ) -> Result<wire::CopyWindowResponse, wire::Refusal> {
        let handles = self.handles()?;
        let window = handles.steps.copy_window_here(GroupId(request.group), request.after);
        let window = timeout(PROPOSE_TIME, window).await;
        let late =
            |_| status::refusal(Kind::Unavailable, "timed out copying the deduplication window");
        let part = window.map_err(late)?.map_err(|e| status::of_append(&e))?;
        Ok(wire::CopyWindowResponse { part: Some(part.into()), refusal: None })
    }

    async fn seal(
        &self,
        request: wire::SealShardRequest,
    ) -> Result<wire::SealShardResponse, wire::Refusal> {
        let wire::SealShardRequest { group, after, deadline_ms } = request;
        let sealed =
            self.handles()?.steps.seal_here(GroupId(group), after, bounded(deadline_ms)).await;
        let (sealed, part) = sealed.map_err(|e| status::of_append(&e))?;
        Ok(wire::SealShardResponse { part: Some(part.into()), ..sealed.into() })
    }

    async fn give(
        &self,
        request: wire::InheritRequest,
    ) -> Result<wire::InheritResponse, wire::Refusal> {
        let group = GroupId(request.group);
        let deadline = bounded(request.deadline_ms);
        let inherited = self.handles()?.steps.inherit_here(group, request.into(), deadline).await;
        Ok(inherited.map_err(|e| status::of_append(&e))?.into())
    }
}

/// The deadline that a peer asks for, within `PROPOSE_TIME_MAX`.
fn bounded(deadline_ms: u32) -> Duration {
    match deadline_ms {
        0 => PROPOSE_TIME,
        ms => Duration::from_millis(ms.into()).min(PROPOSE_TIME_MAX),
    }
}

/// The answers to a subscription that wants to be its consumer's only one to a shard.
fn hold(
    handles: Result<Arc<Handles>, wire::Refusal>,
    claim: Claim,
) -> BoxStream<'static, Result<wire::HoldSubscriptionResponse, Status>> {
    let answer = |taken, refusal| Ok(wire::HoldSubscriptionResponse { taken, refusal });
    let granted = handles.and_then(|it| it.reads.hold_here(claim).map_err(|e| status::of_read(&e)));
    let first = match &granted {
        Ok(granted) => answer(granted.is_none(), None),
        Err(refusal) => answer(false, Some(refusal.clone())),
    };
    let lost = async move {
        match granted {
            Ok(Some(lost)) => lost.await.then(|| answer(true, None)),
            _ => None,
        }
    };
    let rest = stream::once(lost).filter_map(ready);
    stream::once(ready(first)).chain(rest).boxed()
}

#[tonic::async_trait]
impl Peer for PeerService {
    type HoldSubscriptionStream =
        BoxStream<'static, Result<wire::HoldSubscriptionResponse, Status>>;

    type ForwardPutsStream = BoxStream<'static, Result<wire::ForwardedAnswer, Status>>;

    async fn forward_puts(
        &self,
        request: Request<Streaming<wire::ForwardedPut>>,
    ) -> Result<Response<Self::ForwardPutsStream>, Status> {
        self.puts.forwarded(Grant::of(&request), request.into_inner()).await.map(Response::new)
    }

    async fn hold_subscription(
        &self,
        request: Request<wire::HoldSubscriptionRequest>,
    ) -> Result<Response<Self::HoldSubscriptionStream>, Status> {
        Ok(Response::new(hold(self.handles(), request.into_inner().into())))
    }

    async fn probe(
        &self,
        request: Request<wire::ProbeRequest>,
    ) -> Result<Response<wire::ProbeResponse>, Status> {
        // What a caller claims to remember can stop this node, so it counts only from a node.
        let is_client = Grant::of(&request).call().is_some_and(|call| call.is_enforced());
        let request: wire::ProbeRequest =
            if is_client { Default::default() } else { request.into_inner() };
        let padding = match request.response_padding {
            Some(bytes) => vec![0; bytes.min(1 << 20) as usize].into(),
            None => request.padding.clone(),
        };
        let response = self.probe_responder.respond(request).await;
        let impairment =
            self.handles().map_or(Some("is still starting"), |it| it.router.impairment());
        let impairment = impairment.unwrap_or_default().to_owned();
        let now_ms = self.handles().map_or(0, |it| it.router.now().0);
        Ok(Response::new(wire::ProbeResponse { impairment, padding, now_ms, ..response }))
    }

    async fn get_posture(
        &self,
        request: Request<wire::GetPostureRequest>,
    ) -> Result<Response<wire::Posture>, Status> {
        let securing =
            self.securing.borrow().clone().ok_or_else(|| Status::unavailable(NOT_YET))?;
        Ok(Response::new(securing.posture(request.into_inner()).await))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinResponse>, Status> {
        let mut refusal = match self.running()?.admission.admit(request.into_inner()).await {
            Ok(()) => None,
            Err(ProposeError::Unavailable(why)) => Some(status::refusal(Kind::Unavailable, why)),
            Err(error) => Some(status::of_propose(&error)),
        };
        let no_majority = self.running()?.router.no_majority();
        let lacks_majority = Some(refusal.is_some() && no_majority.is_some());
        if let Some((refusal, why)) = refusal.as_mut().zip(no_majority) {
            refusal.message = format!("{why}; {}", refusal.message);
        }
        Ok(Response::new(wire::JoinResponse { refusal, lacks_majority }))
    }

    async fn call_tables(
        &self,
        request: Request<wire::CallTablesRequest>,
    ) -> Result<Response<wire::CallTablesResponse>, Status> {
        let called = Box::pin(self.call(request.into_inner())).await;
        Ok(Response::new(called.unwrap_or_else(|refusal| wire::CallTablesResponse {
            refusal: Some(refusal),
            ..Default::default()
        })))
    }

    async fn step_move(
        &self,
        request: Request<wire::StepMoveRequest>,
    ) -> Result<Response<wire::StepMoveResponse>, Status> {
        let wire::StepMoveRequest { group, to } = request.into_inner();
        let stepped = self.running()?.moves.step_move_here(GroupId(group), NodeId(to)).await;
        Ok(Response::new(stepped.map(Into::into).unwrap_or_else(|error| wire::StepMoveResponse {
            refusal: Some(status::of_propose(&error)),
            ..Default::default()
        })))
    }

    async fn read_shard(
        &self,
        request: Request<wire::ReadShardRequest>,
    ) -> Result<Response<wire::ReadShardResponse>, Status> {
        let read = self.running()?.reads.read_for_peer(request.into_inner()).await;
        Ok(Response::new(read.unwrap_or_else(|error| wire::ReadShardResponse {
            refusal: Some(status::of_router(&error)),
            ..Default::default()
        })))
    }

    async fn inspect(
        &self,
        request: Request<wire::InspectRequest>,
    ) -> Result<Response<wire::InspectResponse>, Status> {
        Ok(Response::new(self.running()?.reads.inspect_here(&request.into_inner())))
    }

    async fn get_traffic(
        &self,
        request: Request<wire::GetTrafficRequest>,
    ) -> Result<Response<wire::GetTrafficResponse>, Status> {
        Ok(Response::new(self.running()?.monitoring.traffic_here(request.get_ref())))
    }

    async fn seek_shard(
        &self,
        request: Request<wire::SeekShardRequest>,
    ) -> Result<Response<wire::SeekShardResponse>, Status> {
        let found = self.running()?.reads.seek_for_peer(request.into_inner()).await;
        Ok(Response::new(found.unwrap_or_else(|error| wire::SeekShardResponse {
            position: None,
            refusal: Some(status::of_router(&error)),
        })))
    }

    async fn propose_metadata(
        &self,
        request: Request<wire::ProposeMetadataRequest>,
    ) -> Result<Response<wire::ProposeMetadataResponse>, Status> {
        let answer = self.propose(request.into_inner()).await.unwrap_or_else(|refusal| {
            wire::ProposeMetadataResponse { refusal: Some(refusal), ..Default::default() }
        });
        Ok(Response::new(answer))
    }

    async fn read_barrier(
        &self,
        request: Request<wire::ReadBarrierRequest>,
    ) -> Result<Response<wire::ReadBarrierResponse>, Status> {
        let group = GroupId(request.into_inner().group);
        let answer = match self.barrier(group).await {
            Ok(response) => response,
            Err(refusal) => {
                wire::ReadBarrierResponse { refusal: Some(refusal), ..Default::default() }
            }
        };
        Ok(Response::new(answer))
    }

    async fn admit_read(
        &self,
        request: Request<wire::AdmitReadRequest>,
    ) -> Result<Response<wire::AdmitReadResponse>, Status> {
        let wire::AdmitReadRequest { group, bytes } = request.into_inner();
        let wait = self.running()?.reads.admit_read_here(GroupId(group), bytes).err();
        Ok(Response::new(wire::AdmitReadResponse {
            refused: wait.is_some(),
            // Rounded up, so that the next one is not too early.
            wait_ms: wait.map_or(0, |wait| wait.as_millis() as u32 + 1),
        }))
    }

    async fn copy_window(
        &self,
        request: Request<wire::CopyWindowRequest>,
    ) -> Result<Response<wire::CopyWindowResponse>, Status> {
        let answer = self.window(request.into_inner()).await.unwrap_or_else(|refusal| {
            wire::CopyWindowResponse { refusal: Some(refusal), ..Default::default() }
        });
        Ok(Response::new(answer))
    }

    async fn seal_shard(
        &self,
        request: Request<wire::SealShardRequest>,
    ) -> Result<Response<wire::SealShardResponse>, Status> {
        let answer = self.seal(request.into_inner()).await.unwrap_or_else(|refusal| {
            wire::SealShardResponse { refusal: Some(refusal), ..Default::default() }
        });
        Ok(Response::new(answer))
    }

    async fn inherit(
        &self,
        request: Request<wire::InheritRequest>,
    ) -> Result<Response<wire::InheritResponse>, Status> {
        let answer = self.give(request.into_inner()).await.unwrap_or_else(|refusal| {
            wire::InheritResponse { refusal: Some(refusal), ..Default::default() }
        });
        Ok(Response::new(answer))
    }

    async fn recall_ack(
        &self,
        request: Request<wire::RecallAckRequest>,
    ) -> Result<Response<wire::RecallAckResponse>, Status> {
        Ok(Response::new(self.running()?.puts.ack_here(request.into_inner())))
    }

    async fn clock(
        &self,
        request: Request<wire::ClockRequest>,
    ) -> Result<Response<wire::ClockResponse>, Status> {
        Ok(Response::new(tell_time(&self.running()?.router, &request.into_inner())))
    }

    async fn led_groups(
        &self,
        _: Request<wire::LedGroupsRequest>,
    ) -> Result<Response<wire::LedGroupsResponse>, Status> {
        Ok(Response::new(self.running()?.monitoring.led_groups()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tristream_base::identity::Identity;
    use tristream_base::tasks::Tasks;
    use tristream_base::world::World;

    fn empty() -> ProbeResponder {
        let identity = Identity {
            format: 1,
            az: "az-a".to_owned(),
            nonce: "n".to_owned(),
            log_created: false,
            founding: None,
            ..Identity::default()
        };
        ProbeResponder::new(identity, 2)
    }

    #[tokio::test]
    async fn before_the_cluster_is_founded_only_probes_are_answered() {
        let (services, _slots) = crate::rpc::services(
            empty(),
            PROPOSE_TIME,
            tristream_base::memory::Budgets::default().responses,
            &World::real(),
            &Tasks::new(),
        );
        let service = services.peer;
        let request = wire::ProbeRequest { az: "az-a".to_owned(), ..Default::default() };
        let answer = Peer::probe(&service, Request::new(request)).await.expect("answers");
        assert_eq!((answer.get_ref().az.as_str(), answer.get_ref().nonce.as_str()), ("az-a", "n"));
        let request = Request::new(wire::ProposeMetadataRequest::default());
        let answer = service.propose_metadata(request).await.expect("answers").into_inner();
        let kind = answer.refusal.map(|refusal| refusal.kind());
        assert_eq!(kind, Some(Kind::Unavailable), "certainly without effect");
        let request = Request::new(wire::ReadBarrierRequest { group: 1 });
        let answer = service.read_barrier(request).await.expect("answers").into_inner();
        assert_eq!(answer.refusal.map(|refusal| refusal.kind()), Some(Kind::Unavailable));
        let answer = service.seal_shard(Request::new(wire::SealShardRequest::default())).await;
        let refusal = answer.expect("answers").into_inner().refusal;
        assert_eq!(refusal.map(|refusal| refusal.kind()), Some(Kind::Unavailable));
        let answer = service.inherit(Request::new(wire::InheritRequest::default())).await;
        let refusal = answer.expect("answers").into_inner().refusal;
        assert_eq!(refusal.map(|refusal| refusal.kind()), Some(Kind::Unavailable));
        let answer = service.copy_window(Request::new(wire::CopyWindowRequest::default())).await;
        let refusal = answer.expect("answers").into_inner().refusal;
        assert_eq!(refusal.map(|refusal| refusal.kind()), Some(Kind::Unavailable));
        let refused = service.led_groups(Request::new(wire::LedGroupsRequest {})).await;
        assert_eq!(refused.map_err(|status| status.code()).err(), Some(tonic::Code::Unavailable));
    }
}
