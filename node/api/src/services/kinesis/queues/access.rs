//! The permissions that a call on a queue needs, and the account in which it runs.
//!
//! Invariant: policies are evaluated only once this node knows the queue, or knows that it does not
//! exist, so that a Deny that depends on its tags or its stream cannot be outrun.

use std::sync::Arc;

use tristream_aws::Exception;
use tristream_services::access::{Call, Need, Part, QueueArn, Resource};

use crate::services::kinesis::{Api, Error, Members};

/// The ARN of the stream in a request of CreateQueue.
pub(crate) fn first_stream(input: &mut Members) -> Option<String> {
    let first = input.list("StreamConfigurationList").ok()??.into_iter().next()?;
    first.into_structure().ok()??.text("StreamARN").ok()?
}

/// Checks CreateQueue. `need` has its action and tags.
pub(crate) async fn permit_creation(
    call: &Call,
    own: Arc<Api>,
    need: Need,
    stream: Option<&str>,
) -> Result<(Arc<Api>, Vec<Need>), Exception> {
    let need = Need { resource: Resource::Other(own.queue_arn("*")), ..need };
    let mut needs = vec![need.clone()];
    if !need.tags.is_empty() {
        needs.push(Need { action: "kinesis:TagResource".into(), ..need });
    }
    // An ARN that `stream_in` rejects needs no permission, because the operation finds no stream
    // for it.
    if let Some(name) = stream.and_then(|arn| own.stream_in(arn).ok()) {
        let view = own.streams.confirmed_view().await.map_err(refusal)?;
        needs.push(Need::new(
            "kinesis:AssociateStreamsWithQueue",
            name.resource(&view, Part::Whole),
        ));
    }
    call.permit(&needs).await.map(|()| (own, needs))
}

/// Checks a call on the queue that `arn` names. `need` gives its action and tags.
pub(crate) async fn permit(
    call: &Call,
    (cluster, own): (&Arc<Api>, Arc<Api>),
    arn: QueueArn<'_>,
    need: impl FnOnce() -> Need,
) -> Result<(Arc<Api>, Vec<Need>), Exception> {
    let is_own = arn.account == own.account;
    if is_own && !call.is_checked() {
        return Ok((own, Vec::new()));
    }
    let api = if is_own { own.clone() } else { cluster.within(arn.account, &own.region) };
    if let Some(id) = arn.id() {
        api.queues.queue(id).await.map_err(refusal)?;
    }
    let view = api.streams.watch_view().borrow().clone();
    let arn = arn.to_string();
    let stream = api.queue_in(&view, &arn).ok().map(|(_, stream)| stream);
    let needs = vec![Need { resource: Resource::Other(arn), ..need() }];
    call.permit(&needs).await?;
    if let Some(stream) = stream.filter(|it| it.is_of_delivery()) {
        let resource = stream.name.resource(&view, Part::Whole);
        call.permit_unless_denied(Need { resource, ..needs[0].clone() }).await?;
    }
    // On an open cluster, the queue of another account is not found without an invitation.
    let is_admitted =
        is_own || call.is_enforced() || call.is_invited(&own.account, &needs).await.is_ok();
    Ok((if is_admitted { api } else { own }, needs))
}

fn refusal(error: impl Into<Error>) -> Exception {
    Exception::from(&error.into())
}
