//! The gRPC service by which an operator inspects and maintains consumer groups.

use std::sync::Arc;

use serde_json::{Value, json};
use tokio::sync::watch;
use tonic::{Request, Response, Status};
use tristream_proto::domain::{SequenceNumber, ShardId, Timestamp};
use tristream_proto::wire::group_admin_server::GroupAdmin;
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::seek_group_request::To;
use tristream_proto::wire::{self, GroupAdminResponse, GroupLag};
use tristream_router::Error;
use tristream_services::consumer_groups::lag::{Destination, Lag};

use super::access::{Grant, denial};
use super::status;

type Reply = Result<Response<GroupAdminResponse>, Status>;

/// The service. It refuses calls until the node has joined its cluster.
pub(super) struct GroupAdminService(pub(super) watch::Receiver<Option<Arc<Lag>>>);

impl GroupAdminService {
    fn lag(&self) -> Result<Arc<Lag>, Error> {
        let lag = self.0.borrow().clone();
        lag.ok_or_else(|| Error::Unavailable("this node is not serving requests yet".to_owned()))
    }

    /// Makes a change, unless the caller is denied the group's stream or the group belongs to a
    /// job. A job allows only two seeks: past a record that blocks it, and for a channel that
    /// replaces another, to a time.
    async fn change(
        &self,
        grant: &Grant,
        selector: &wire::GroupSelector,
        seek: Option<&To>,
        change: impl Future<Output = Result<GroupAdminResponse, Error>>,
    ) -> Reply {
        let checked = async {
            for GroupLag { name, stream, job, .. } in self.lag()?.describe(selector).await? {
                if let (Some(call), Ok(stream)) = (grant.call(), stream.parse())
                    && let Err(denied) = call.permit_reader_of(&stream).await
                {
                    return Ok(GroupAdminResponse {
                        refusal: Some(denial(&denied)),
                        ..GroupAdminResponse::default()
                    });
                }
                let is_allowed = |kind: &str| {
                    matches!(
                        (seek, kind),
                        (Some(To::AfterSequenceNumber(_)), _)
                            | (Some(To::AtTimestampMs(_)), "channel")
                    )
                };
                if let Some(wire::JobStatus { kind, .. }) = job.filter(|it| !is_allowed(&it.kind)) {
                    return Err(Error::Invalid(format!(
                        "the group {name} belongs to a {kind}, so only workers may use it: delete the {kind} \
                         instead, or skip a record that blocks it with `group seek --to after:NUMBER`"
                    )));
                }
            }
            change.await
        };
        let parameters = json!({"group": selector.name, "streamName": selector.stream});
        Ok(respond(grant, parameters, checked.await))
    }
}

#[tonic::async_trait]
impl GroupAdmin for GroupAdminService {
    async fn list_group_lags(&self, request: Request<wire::ListGroupLagsRequest>) -> Reply {
        let only_jobs = request.get_ref().only_jobs;
        Ok(respond(
            &Grant::of(&request),
            Value::Null,
            async { self.lag()?.list(only_jobs).await.map(of_groups) }.await,
        ))
    }

    async fn describe_group_lag(&self, request: Request<wire::GroupSelector>) -> Reply {
        Ok(respond(
            &Grant::of(&request),
            Value::Null,
            async { self.lag()?.describe(request.get_ref()).await.map(of_groups) }.await,
        ))
    }

    async fn seek_group(&self, request: Request<wire::SeekGroupRequest>) -> Reply {
        let grant = Grant::of(&request);
        let wire::SeekGroupRequest { group, shard_index, to } = request.into_inner();
        let group = group.unwrap_or_default();
        let shard = shard_index.map(ShardId::from);
        let asked = to.clone();
        let seek =
            async { Ok(of_groups(vec![self.lag()?.seek(&group, shard, destination(to)?).await?])) };
        self.change(&grant, &group, asked.as_ref(), seek).await
    }

    async fn delete_group(&self, request: Request<wire::DeleteGroupRequest>) -> Reply {
        let grant = Grant::of(&request);
        let wire::DeleteGroupRequest { group, force } = request.into_inner();
        let group = group.unwrap_or_default();
        let delete = async {
            let deleted_tables = self.lag()?.delete(&group, force).await?;
            Ok(GroupAdminResponse { deleted_tables, ..GroupAdminResponse::default() })
        };
        self.change(&grant, &group, None, delete).await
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

fn respond(
    grant: &Grant,
    parameters: Value,
    mut result: Result<GroupAdminResponse, Error>,
) -> Response<GroupAdminResponse> {
    for group in result.iter_mut().flat_map(|response| &mut response.groups) {
        let error = group.job.as_mut().and_then(|job| job.report.as_mut()?.last_error.as_mut());
        if let Some((call, error)) = grant.call().zip(error) {
            call.redact(&group.stream, &error.code, &mut error.message);
        }
    }
    let response = result.unwrap_or_else(|error| {
        // The client adds the kind to the message.
        let refusal = match error {
            Error::Invalid(why) => status::refusal(Kind::Invalid, why),
            Error::Unknown(why) => status::refusal(Kind::Unknown, why),
            Error::Unavailable(why) => status::refusal(Kind::Unavailable, why),
            error => status::of_router(&error),
        };
        GroupAdminResponse { refusal: Some(refusal), ..GroupAdminResponse::default() }
    });
    grant.finish(parameters, response.refusal.as_ref());
    Response::new(response)
}
