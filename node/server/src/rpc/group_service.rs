//! The gRPC service of native consumer groups: the sessions of members, and their steps.
//!
//! Invariant: a session ends when its member closes the stream or is silent for a second, even while the member reads
//! nothing. Must not decide who holds a shard.

use std::convert::Infallible;

use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::{
    Incarnation, ReadFrom, SequenceNumber, ShardId, Timestamp, is_job_group,
};
use tristream_proto::wire::{self, consumer_groups_server, group_join, step_request};
use tristream_router::access::{Call, Need, Part, Resource};
use tristream_router::consumer_groups::{
    Assignment, Bounds, ConsumerGroups, Held, Member, Refusal, SILENCE_MAX, Step,
};
use tristream_router::router::Error;

use super::access::Grant;
use super::status;

/// The largest request. Every field of one is short.
pub(super) const REQUEST_BYTES_MAX: usize = 16 << 10;

type Events = mpsc::Sender<Result<wire::MemberEvent, Status>>;

/// The service. It refuses calls until the router runs.
#[derive(Clone)]
pub(super) struct GroupService {
    pub(super) groups: watch::Receiver<Option<ConsumerGroups>>,
    pub(super) tasks: Tasks,
}

impl GroupService {
    fn groups(&self) -> Result<ConsumerGroups, Error> {
        let groups = self.groups.borrow().clone();
        groups.ok_or_else(|| Error::Unavailable("this node is not serving requests yet".to_owned()))
    }

    async fn serve(self, grant: Grant, mut pings: Streaming<wire::MemberPing>, events: Events) {
        let Ok(Ok(Some(first))) = timeout(SILENCE_MAX, pings.message()).await else { return };
        let alive = async {
            while let Ok(Ok(Some(_))) = timeout(SILENCE_MAX, pings.message()).await {
                let _ = events.try_send(Ok(wire::MemberEvent::default()));
            }
        };
        let session = async {
            let join = first.join.unwrap_or_default();
            let (stream, member) = ((&*join.stream, join.incarnation), Some(&*join.member));
            let refusal = match permit(&grant, self.groups(), stream, &join.group, member).await {
                Err(refusal) => refusal,
                Ok(need) => tokio::select! {
                    biased;
                    Err(refusal) = Box::pin(self.push(join, &events)) => match refusal {
                        Refusal::NotLeader(leader) => {
                            status::not_leader("this node does not lead the tables", leader)
                        }
                        Refusal::Failed(error) => refusal_of(&error),
                    },
                    refusal = grant.revocation(need) => refusal,
                },
            };
            let event = wire::MemberEvent { refusal: Some(refusal), ..Default::default() };
            let _ = events.send(Ok(event)).await;
        };
        tokio::select! {
            biased;
            () = events.closed() => {}
            () = alive => {}
            () = session => {}
        }
    }

    async fn push(&self, join: wire::GroupJoin, events: &Events) -> Result<Infallible, Refusal> {
        let start = start(&join)?;
        let member = member(&join.stream, join.incarnation, join.group, join.member)?;
        let groups = self.groups()?;
        let mut session = groups.join(member.clone(), join.instance, start).await?;
        let mut gap = Box::pin(groups.untold_gap(&member));
        loop {
            let mut event = wire::MemberEvent::default();
            tokio::select! {
                biased;
                next = session.next() => event.assignment = Some(assignment(next?)),
                last = &mut gap => {
                    event.expired_unread = last.to_string();
                    gap.set(groups.untold_gap(&member));
                }
            }
            let _ = events.send(Ok(event)).await;
        }
    }

    async fn take_step(&self, request: wire::StepRequest) -> Result<bool, Error> {
        let from = || bounds(request.bounds.as_ref().ok_or_else(|| invalid("bounds are missing"))?);
        let step = match &request.step {
            Some(step_request::Step::Advance(to)) => {
                Step::Advance { from: from()?, to: bounds(to)? }
            }
            Some(step_request::Step::End(_)) => Step::End(from()?.position),
            Some(step_request::Step::Release(_)) => Step::Release,
            None => return Err(invalid("the request names no step")),
        };
        let member = member(&request.stream, request.incarnation, request.group, request.member)?;
        let (groups, shard) = (self.groups()?, ShardId::from(request.shard_index));
        let is_accepted = groups.step(&member, shard, request.epoch, step).await?;
        if is_accepted && let Ok(last) = request.expired_unread.parse() {
            groups.note_gap(&member, last).await;
        }
        Ok(is_accepted)
    }
}

#[tonic::async_trait]
impl consumer_groups_server::ConsumerGroups for GroupService {
    type JoinStream = ReceiverStream<Result<wire::MemberEvent, Status>>;

    async fn join(
        &self,
        request: Request<Streaming<wire::MemberPing>>,
    ) -> Result<Response<Self::JoinStream>, Status> {
        let (events, receiver) = mpsc::channel(2);
        let session = self.clone().serve(Grant::of(&request), request.into_inner(), events);
        self.tasks.spawn(Kind::Connection, session);
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn step(
        &self,
        request: Request<wire::StepRequest>,
    ) -> Result<Response<wire::StepResponse>, Status> {
        let (grant, step) = (Grant::of(&request), request.into_inner());
        let (stream, member) = ((&*step.stream, step.incarnation), Some(&*step.member));
        if let Err(refusal) = permit(&grant, self.groups(), stream, &step.group, member).await {
            return Ok(Response::new(wire::StepResponse {
                is_fenced: false,
                refusal: Some(refusal),
            }));
        }
        Ok(Response::new(match self.take_step(step).await {
            Ok(is_accepted) => wire::StepResponse { is_fenced: !is_accepted, refusal: None },
            Err(error) => {
                wire::StepResponse { is_fenced: false, refusal: Some(refusal_of(&error)) }
            }
        }))
    }
}

/// Refuses a caller that may not use a group. The incarnation decides which stream that is, whatever name comes with it.
/// The owner of a cursor is no `member`.
pub(super) async fn permit(
    grant: &Grant,
    groups: Result<ConsumerGroups, Error>,
    (stream, incarnation): (&str, u64),
    group: &str,
    member: Option<&str>,
) -> Result<Need, wire::Refusal> {
    let mut name = stream.parse().map_err(|error| refusal_of(&invalid(error)))?;
    let mut is_known = true;
    if let Some(call) = grant.call().filter(|call| call.is_checked()) {
        match call.guard().name_of(&name, Incarnation(incarnation)).await {
            Some(known) => name = known,
            None => is_known = !call.is_enforced(),
        }
    }
    let need = Need::new(
        "tristream:UseGroup",
        Resource::Stream(name.clone(), Part::Group(group.to_owned())),
    );
    grant.permit(|| need.clone()).await?;
    if !is_known {
        let groups = groups.map_err(|it| refusal_of(&it))?;
        return Err(refusal_of(&groups.unknown_stream(name, Incarnation(incarnation)).await));
    }
    let is_worker =
        || member.is_some_and(is_worker_id) && grant.call().is_none_or(Call::may_run_jobs);
    let has_job = async { groups?.has_job(Incarnation(incarnation), group).await };
    if is_job_group(group) && !is_worker() && has_job.await.map_err(|it| refusal_of(&it))? {
        let why = format!(
            "the group {group} belongs to a channel, a delivery or a mapping, so only workers may use it: choose another name"
        );
        if let Some(call) = grant.call().filter(|call| call.is_enforced()) {
            call.refuse(&why);
        }
        return Err(refusal_of(&invalid(why)));
    }
    Ok(need)
}

/// Whether a member's id is `worker-PID-RANDOM`. Workers of every release have such ids, and on an open cluster nothing
/// else distinguishes them.
fn is_worker_id(id: &str) -> bool {
    matches!(id.split('-').collect::<Vec<_>>()[..], ["worker", pid, _] if pid.parse::<u32>().is_ok())
}

/// The client names the kind of an error itself, so the message must not.
pub(super) fn refusal_of(error: &Error) -> wire::Refusal {
    match error {
        Error::StreamNotFound(name) => status::stream_not_found(name),
        Error::Invalid(what) => status::refusal(wire::refusal::Kind::Invalid, what),
        _ => status::of_router(error),
    }
}

pub(super) fn invalid(what: impl ToString) -> Error {
    Error::Invalid(what.to_string())
}

pub(super) fn member(
    stream: &str,
    incarnation: u64,
    group: String,
    id: String,
) -> Result<Member, Error> {
    let stream = stream.parse().map_err(invalid)?;
    Ok(Member { stream, incarnation: Incarnation(incarnation), group, id })
}

pub(super) fn start(join: &wire::GroupJoin) -> Result<ReadFrom, Error> {
    match join.start {
        Some(group_join::Start::TrimHorizon(_)) => Ok(ReadFrom::TrimHorizon),
        Some(group_join::Start::Latest(_)) => Ok(ReadFrom::Latest),
        Some(group_join::Start::AtTimestampMs(time)) => Ok(ReadFrom::Time(Timestamp(time))),
        None => Err(invalid("the first ping must name a group and its start")),
    }
}

fn bounds(bounds: &wire::BatchBounds) -> Result<Bounds, Error> {
    let number = |text: &str| text.parse::<SequenceNumber>().map_err(invalid);
    let upto = match bounds.upto.as_str() {
        "" => None,
        upto => Some((number(upto)?, bounds.count)),
    };
    Ok(Bounds { position: number(&bounds.position)?, upto })
}

fn assignment(Assignment { cluster, stream, instance, shards }: Assignment) -> wire::Assignment {
    let lease = |Held { shard, lease, is_recalled }| {
        let (upto, count) = lease.upto.map(|(upto, n)| (upto.to_string(), n)).unwrap_or_default();
        wire::ShardLease {
            shard: Some(wire::Shard::from(&shard)),
            epoch: lease.epoch,
            generation: lease.generation,
            bounds: Some(wire::BatchBounds { position: lease.position.to_string(), upto, count }),
            is_recalled,
        }
    };
    wire::Assignment {
        cluster,
        stream: stream.into(),
        instance,
        leases: shards.into_iter().map(lease).collect(),
    }
}
