//! DeregisterStreamConsumer: the consumer is gone when the call returns, and its subscriptions end.

use tristream_router as router;
use tristream_state::metadata::Change;

use super::consumers::ConsumerAddress;
use super::validate::Checks;
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply};

/// Removes a consumer.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = ConsumerAddress::take(&mut input)?;
    let mut checks = Checks::new();
    address.check(&mut checks);
    checks.finish()?;

    let (stream, consumer) = address.find(api).await?;
    let change = Change::Deregister { consumer: consumer.id };
    match api.streams.change_stream(&stream, change, CONTROL_DEADLINE).await {
        Ok(()) => Ok(Reply::default()),
        // Another call has removed it since.
        Err(router::Error::StreamNotFound(_)) => Err(api.no_such_consumer(&consumer.name)),
        Err(error) => Err(api.refused(&stream.name, error).await),
    }
}
