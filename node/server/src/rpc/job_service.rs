//! The gRPC services for workers and for the owners of cursors.

use std::sync::Arc;

use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_jobs::catalog::Catalog;
use tristream_jobs::{Job, Plan};
use tristream_proto::domain::SequenceNumber;
use tristream_proto::wire::cursors_server::Cursors;
use tristream_proto::wire::workers_server::Workers;
use tristream_proto::wire::{self, Refusal};
use tristream_router::access::{Call, Need, Resource, WORK};
use tristream_router::consumer_groups::Member;
use tristream_router::consumer_groups::cursor::Store;
use tristream_router::consumer_groups::jobs::Jobs;
use tristream_router::consumer_groups::lag::Lag;
use tristream_router::router::Error;

use super::access::Grant;
use super::client_service::nodes;
use super::group_service::{invalid, member, permit, refusal_of, start};

/// The largest request: the reports of all jobs, or a note with the positions of all shards.
pub(super) const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Both services. They refuse calls until the node has joined its cluster.
#[derive(Clone)]
pub(super) struct JobService(pub(super) watch::Receiver<Option<Arc<Lag>>>);

impl JobService {
    fn jobs(&self) -> Result<Arc<Jobs>, Refusal> {
        let jobs = self.0.borrow().as_ref().map(|lag| lag.jobs().clone());
        let starting = || Error::Unavailable("this node is not serving requests yet".to_owned());
        jobs.ok_or_else(|| refusal_of(&starting()))
    }

    async fn hear(
        &self,
        grant: &Grant,
        request: wire::WorkRequest,
    ) -> Result<wire::WorkResponse, Refusal> {
        grant.permit(|| Need::of_cluster(WORK)).await?;
        let jobs = self.jobs()?;
        let catalog: Catalog =
            serde_json::from_str(&request.catalog).map_err(|error| refusal_of(&invalid(error)))?;
        if !jobs.hear(request.worker, catalog.clone(), request.reports) {
            return Err(refusal_of(&Error::Unavailable("there are too many workers".to_owned())));
        }
        let enforced = grant.call().filter(|call| call.is_enforced());
        let order = |job: &Job| wire::JobOrder {
            job: job.to_order(),
            denial: enforced.and_then(|call| denial(call, job, &catalog)).unwrap_or_default(),
        };
        let all = match request.wants_jobs {
            true => jobs.list().await.map_err(|error| refusal_of(&error))?,
            false => Vec::new(),
        };
        Ok(wire::WorkResponse {
            refusal: None,
            nodes: nodes(jobs.router()),
            jobs: all.iter().map(order).collect(),
            is_enforced: enforced.is_some(),
        })
    }

    async fn owner(&self, grant: &Grant, join: wire::GroupJoin) -> Result<Member, Refusal> {
        let groups = Ok(self.jobs()?.groups().clone());
        permit(grant, groups, (&join.stream, join.incarnation), &join.group, None).await?;
        member(&join.stream, join.incarnation, join.group, join.member)
            .map_err(|it| refusal_of(&it))
    }

    async fn claim(
        &self,
        grant: &Grant,
        join: wire::GroupJoin,
    ) -> Result<wire::ClaimCursorResponse, Refusal> {
        let (start, owner) = (start(&join), self.owner(grant, join).await?);
        let jobs = self.jobs()?;
        let group = async { jobs.groups().claim(owner, start?).await };
        let group = Box::pin(group).await.map_err(|error| refusal_of(&error))?;
        let cursor = group.cursor.unwrap_or_default();
        let positions = group.leases.iter().map(|(shard, lease)| wire::CursorPosition {
            shard_index: shard.index(),
            after: lease.position.to_string(),
            is_ended: lease.ended,
        });
        Ok(wire::ClaimCursorResponse {
            refusal: None,
            instance: group.instance.unwrap_or_default(),
            epoch: cursor.epoch,
            generation: cursor.generation,
            note: cursor.note,
            positions: positions.collect(),
        })
    }

    async fn store(
        &self,
        grant: &Grant,
        request: wire::StoreCursorRequest,
    ) -> Result<bool, Refusal> {
        let wire::StoreCursorRequest { group, epoch, step, positions, note } = request;
        let join = group.unwrap_or_default();
        let (instance, owner) = (join.instance.unwrap_or_default(), self.owner(grant, join).await?);
        let position = |it: wire::CursorPosition| {
            let after = it.after.parse::<SequenceNumber>();
            Ok((after.map_err(|error| refusal_of(&invalid(error)))?, it.is_ended))
        };
        let positions = positions.into_iter().map(position).collect::<Result<_, Refusal>>()?;
        let (jobs, store) = (self.jobs()?, Store { instance, epoch, step, positions, note });
        Box::pin(jobs.groups().store(owner, store)).await.map_err(|error| refusal_of(&error))
    }
}

/// Why the roles of a job may not use its destinations and functions. The cluster checks its streams when they are used.
fn denial(call: &Call, job: &Job, catalog: &Catalog) -> Option<String> {
    let plan = match job.plan() {
        Ok(plan) => plan,
        Err(why) => return Some(format!("A node cannot check the job's role: {why}")),
    };
    let Some((reader, writer)) = plan.roles(catalog) else {
        let Plan::Mapping(mapping) = plan else { return None };
        return Some(format!("The function {} needs a `role` in worker.toml.", mapping.function));
    };
    let need = |(action, arn)| Need::new(action, Resource::Other(arn));
    let needs: Vec<_> = plan.permissions(job, catalog).into_iter().map(need).collect();
    let (guard, account) = (call.guard(), job.account());
    guard
        .denial_of_role((account, reader), &[])
        .or_else(|| guard.denial_of_writer((account, writer), &needs, plan.objects(job)))
}

#[tonic::async_trait]
impl Workers for JobService {
    async fn work(
        &self,
        request: Request<wire::WorkRequest>,
    ) -> Result<Response<wire::WorkResponse>, Status> {
        let heard = self.hear(&Grant::of(&request), request.into_inner()).await;
        let refused = |it| wire::WorkResponse { refusal: Some(it), ..Default::default() };
        Ok(Response::new(heard.unwrap_or_else(refused)))
    }
}

#[tonic::async_trait]
impl Cursors for JobService {
    async fn claim_cursor(
        &self,
        request: Request<wire::GroupJoin>,
    ) -> Result<Response<wire::ClaimCursorResponse>, Status> {
        let claimed = self.claim(&Grant::of(&request), request.into_inner()).await;
        let refused = |it| wire::ClaimCursorResponse { refusal: Some(it), ..Default::default() };
        Ok(Response::new(claimed.unwrap_or_else(refused)))
    }

    async fn store_cursor(
        &self,
        request: Request<wire::StoreCursorRequest>,
    ) -> Result<Response<wire::StepResponse>, Status> {
        let stored = self.store(&Grant::of(&request), request.into_inner()).await;
        Ok(Response::new(wire::StepResponse {
            is_fenced: stored == Ok(false),
            refusal: stored.err(),
        }))
    }
}
