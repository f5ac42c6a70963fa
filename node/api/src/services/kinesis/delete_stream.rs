//! DeleteStream: the stream is DELETING until every node has removed its shards. Its consumers go
//! with it.

use tristream_router as router;
use tristream_state::metadata::StreamStatus;

use super::address::Address;
use super::control::Changeable;
use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply};

/// Begins to delete a stream.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let with_consumers = input.boolean("EnforceConsumerDeletion")?.unwrap_or(false);
    let mut checks = Checks::new();
    address.check(&mut checks);
    checks.finish()?;

    let name = address.resolve(api)?;
    let Changeable { view, stream } = api.newest(&name).await?;
    super::queues::check_none(&view, &stream, "deleted")?;
    if stream.status == StreamStatus::Deleting {
        return Err(api.not_active(&name, stream.status));
    }
    super::channels::check_none(api, &stream).await?;
    if !with_consumers && !stream.settings.consumers.is_empty() {
        return Err(Error::InUse(format!(
            "DeleteStream can't delete {} because there are consumers associated with this data \
             stream. To delete {} anyway, set the EnforceConsumerDeletion parameter to true to \
             force the deletion of all the consumers that are associated with it.",
            api.arn(&name),
            name
        )));
    }
    let deleted = if with_consumers {
        api.streams.delete_stream(&stream, CONTROL_DEADLINE).await
    } else {
        api.streams.delete_stream_without_consumers(&stream, CONTROL_DEADLINE).await
    };
    match deleted {
        Ok(()) => Ok(Reply::default()),
        Err(router::Error::StreamNotFound(_)) => Err(api.no_such_stream(&name)),
        Err(router::Error::NotActive(_)) => Err(Error::InUse(format!(
            "Stream {name} was not deleted, because it has just got a consumer or a queue. Remove that first."
        ))),
        Err(other) => Err(super::channels::refused(api, &stream, other).await),
    }
}
