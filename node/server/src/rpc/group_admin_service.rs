//! The gRPC service by which an operator inspects and maintains consumer groups.

use std::sync::Arc;

use serde_json::json;
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_proto::domain::{SequenceNumber, ShardId, Timestamp};
use tristream_proto::wire::group_admin_server::GroupAdmin;
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::seek_group_request::To;
use tristream_proto::wire::{self, GroupAdminResponse, GroupLag};
use tristream_router::consumer_groups::lag::{Destination, Lag};
use tristream_router::router::Error;

use super::access::Grant;
use super::status;

type Reply = Result<Response<GroupAdminResponse>, Status>;

/// The service. It refuses calls until the node has joined its cluster.
pub(super) struct GroupAdminService(pub(super) watch::Receiver<Option<Arc<Lag>>>);

impl GroupAdminService {
    fn lag(&self) -> Result<Arc<Lag>, Error> {
        let lag = self.0.borrow().clone();
        lag.ok_or_else(|| Error::Unavailable("this node is not serving requests yet".to_owned()))
    }
}

#[tonic::async_trait]
impl GroupAdmin for GroupAdminService {
    async fn list_group_lags(&self, request: Request<wire::ListGroupLagsRequest>) -> Reply {
        let only_jobs = request.get_ref().only_jobs;
        Ok(respond(async { self.lag()?.list(only_jobs).await.map(of_groups) }.await))
    }

    async fn describe_group_lag(&self, request: Request<wire::GroupSelector>) -> Reply {
        Ok(respond(async { self.lag()?.describe(request.get_ref()).await.map(of_groups) }.await))
    }

    async fn seek_group(&self, request: Request<wire::SeekGroupRequest>) -> Reply {
        let audit = auditor(&request, request.get_ref().group.as_ref());
        let wire::SeekGroupRequest { group, shard_index, to } = request.into_inner();
        let seek = async {
            let (group, shard) = (group.unwrap_or_default(), shard_index.map(ShardId::from));
            Ok(of_groups(vec![self.lag()?.seek(&group, shard, destination(to)?).await?]))
        };
        Ok(audit(respond(seek.await)))
    }

    async fn delete_group(&self, request: Request<wire::DeleteGroupRequest>) -> Reply {
        let audit = auditor(&request, request.get_ref().group.as_ref());
        let wire::DeleteGroupRequest { group, force } = request.into_inner();
        let delete = async {
            let deleted_tables = self.lag()?.delete(&group.unwrap_or_default(), force).await?;
            Ok(GroupAdminResponse { deleted_tables, ..GroupAdminResponse::default() })
        };
        Ok(audit(respond(delete.await)))
    }
}

/// Audits the response to a change of a group.
fn auditor<T>(
    request: &Request<T>,
    group: Option<&wire::GroupSelector>,
) -> impl FnOnce(Response<GroupAdminResponse>) -> Response<GroupAdminResponse> + use<T> {
    let parameters = group.map(|it| json!({"group": it.name, "streamName": it.stream}));
    let grant = Grant::of(request);
    move |response| {
        grant.finish(parameters.unwrap_or_default(), response.get_ref().refusal.as_ref());
        response
    }
}

fn destination(to: Option<To>) -> Result<Destination, Error> {
    let number = |text: String| {
        text.parse::<SequenceNumber>().map_err(|error| Error::Invalid(error.to_string()))
    };
    Ok(match to.ok_or_else(|| Error::Invalid("a seek needs a position".to_owned()))? {
        To::TrimHorizon(_) => Destination::TrimHorizon,
        To::Latest(_) => Destination::Latest,
        To::AtTimestampMs(ms) => Destination::Time(Timestamp(ms)),
        To::AtSequenceNumber(text) => Destination::At(number(text)?),
        To::AfterSequenceNumber(text) => Destination::After(number(text)?),
    })
}

fn of_groups(groups: Vec<GroupLag>) -> GroupAdminResponse {
    GroupAdminResponse { groups, ..GroupAdminResponse::default() }
}

fn respond(result: Result<GroupAdminResponse, Error>) -> Response<GroupAdminResponse> {
    Response::new(result.unwrap_or_else(|error| {
        // The client adds the kind to the message.
        let refusal = match error {
            Error::Invalid(why) => status::refusal(Kind::Invalid, why),
            Error::Unknown(why) => status::refusal(Kind::Unknown, why),
            Error::Unavailable(why) => status::refusal(Kind::Unavailable, why),
            error => status::of_router(&error),
        };
        GroupAdminResponse { refusal: Some(refusal), ..GroupAdminResponse::default() }
    }))
}
