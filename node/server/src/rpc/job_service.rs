//! The gRPC services for workers and for the owners of cursors.

use std::collections::BTreeMap;
use std::sync::Arc;

use tonic::{Request, Response, Status};
use tristream_jobs::catalog::Catalog;
use tristream_jobs::{Job, Plan};
use tristream_proto::domain::SequenceNumber;
use tristream_proto::wire::cursors_server::Cursors;
use tristream_proto::wire::workers_server::Workers;
use tristream_proto::wire::{self, Refusal};
use tristream_router::Error;
use tristream_services::access::{Call, Need, Resource, WORK};
use tristream_services::consumer_groups::cursor::Store;
use tristream_services::consumer_groups::lag::Lag;
use tristream_services::consumer_groups::{ConsumerGroups, Member};

use super::access::groups::Claim;
use super::access::{Grant, Locked};
use super::client_service::nodes;
use super::group_service::{invalid, refusal_of, start, stepped};

/// The largest request: the reports of all jobs, or a note with the positions of all shards.
pub(super) const REQUEST_BYTES_MAX: usize = 2 << 20;

/// Both services. They refuse calls until the node has joined its cluster.
#[derive(Clone)]
pub(super) struct JobService {
    pub(super) lag: Locked<Arc<Lag>>,
    pub(super) groups: Locked<ConsumerGroups>,
}

impl JobService {
    async fn hear(
        &self,
        grant: &Grant,
        request: wire::WorkRequest,
    ) -> Result<wire::WorkResponse, Refusal> {
        let jobs = self.lag.open(grant, Need::of_cluster(WORK)).await?.jobs().clone();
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
        let all = if request.wants_jobs {
            jobs.list().await.map_err(|error| refusal_of(&error))?
        } else {
            Vec::new()
        };
        Ok(wire::WorkResponse {
            refusal: None,
            nodes: nodes(&jobs.members()),
            jobs: all.iter().filter(|job| !jobs.is_paused(job)).map(order).collect(),
            is_enforced: enforced.is_some(),
        })
    }

    async fn owner(
        &self,
        grant: &Grant,
        join: &wire::GroupJoin,
    ) -> Result<(ConsumerGroups, Member), Refusal> {
        let claim = Claim {
            stream: &join.stream,
            incarnation: join.incarnation,
            group: &join.group,
            id: &join.member,
            is_cursor: true,
        };
        Ok(self.groups.member(grant, claim).await?.resource)
    }

    async fn claim(
        &self,
        grant: &Grant,
        join: wire::GroupJoin,
    ) -> Result<wire::ClaimCursorResponse, Refusal> {
        let (groups, owner) = self.owner(grant, &join).await?;
        let group = async { groups.claim(owner, start(&join)?).await };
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
        let (groups, owner) = self.owner(grant, &join).await?;
        let position = |it: wire::CursorPosition| {
            let after = it.after.parse::<SequenceNumber>();
            Ok((after.map_err(|error| refusal_of(&invalid(error)))?, it.is_ended))
        };
        let positions = positions.into_iter().map(position).collect::<Result<_, Refusal>>()?;
        let store =
            Store { instance: join.instance.unwrap_or_default(), epoch, step, positions, note };
        Box::pin(groups.store(owner, store)).await.map_err(|error| refusal_of(&error))
    }
}

/// Why the roles of a job may not use its destinations and functions. The cluster checks its
/// streams when they are used.
fn denial(call: &Call, job: &Job, catalog: &Catalog) -> Option<String> {
    let plan = match job.plan() {
        Ok(plan) => plan,
        Err(why) => return Some(format!("A node cannot check the job's role: {why}")),
    };
    let Some((reader, writer)) = plan.roles(catalog) else {
        let Plan::Mapping(mapping) = plan else { return None };
        return Some(format!("The function {} needs a `role` in worker.toml.", mapping.function));
    };
    let mut needs = BTreeMap::from([(writer.to_owned(), Vec::new())]);
    for (role, action, arn) in plan.permissions_by_role(job, catalog) {
        let role = role.unwrap_or_else(|| writer.to_owned());
        needs.entry(role).or_default().push(Need::new(action, Resource::Other(arn)));
    }
    let guard = call.guard();
    let account = job.account();
    guard.denial_of_role((account, reader), &[]).or_else(|| {
        needs.iter().find_map(|(role, needs)| {
            guard.denial_of_writer((account, role), needs, plan.objects(job))
        })
    })
}

#[tonic::async_trait]
impl Workers for JobService {
    async fn work(
        &self,
        request: Request<wire::WorkRequest>,
    ) -> Result<Response<wire::WorkResponse>, Status> {
        let grant = Grant::of(&request);
        let heard = grant.audit(self.hear(&grant, request.into_inner()).await);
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
        let grant = Grant::of(&request);
        let claimed = grant.audit(self.claim(&grant, request.into_inner()).await);
        let refused = |it| wire::ClaimCursorResponse { refusal: Some(it), ..Default::default() };
        Ok(Response::new(claimed.unwrap_or_else(refused)))
    }

    async fn store_cursor(
        &self,
        request: Request<wire::StoreCursorRequest>,
    ) -> Result<Response<wire::StepResponse>, Status> {
        let grant = Grant::of(&request);
        Ok(Response::new(stepped(&grant, self.store(&grant, request.into_inner()).await)))
    }
}
