//! RegisterStreamConsumer: a consumer may subscribe to the shards of its stream.
//!
//! The answer says CREATING, as AWS's does. The consumer is ACTIVE by the time that the caller
//! reads it, unless `aws_quirks` is set.

use tristream_router as router;
use tristream_state::metadata::{Change, DoneCall, StreamStatus, View};

use super::consumers::shape;
use super::validate::{Checks, NAME, STREAM_ARN};
use super::{Api, CONTROL_DEADLINE, Error, Members, Reply, Stream, tags};

/// Registers a consumer.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let arn = input.text("StreamARN")?;
    let consumer = input.text("ConsumerName")?;
    let sent = input.map("Tags")?;
    let mut checks = Checks::new();
    if let Some(sent) = &sent {
        tags::check(&mut checks, sent);
    }
    checks.required("consumerName", &consumer);
    checks.text("consumerName", consumer.as_deref(), NAME);
    checks.required("streamARN", &arn);
    checks.text("streamARN", arn.as_deref(), STREAM_ARN);
    checks.finish()?;

    let arn = arn.unwrap_or_default();
    let consumer = consumer.unwrap_or_default();
    let name = api.stream_in(&arn)?;
    let stream = api.newest(&name).await?.stream;
    if !matches!(stream.status, StreamStatus::Active | StreamStatus::Updating) {
        return Err(api.not_active(&name, stream.status));
    }
    let failed = format!("Failed to register consumer {consumer} under account {}", api.account);
    let tags = tags::legal(sent.unwrap_or_default(), &failed)?;
    let change = Change::Register { consumer: consumer.clone(), tags };
    match api.streams.change_stream(&stream, change, CONTROL_DEADLINE).await {
        Ok(()) => {}
        Err(router::Error::AlreadyExists(_)) => {
            return Err(Error::InUse(format!(
                "Consumer {consumer} under stream {name} already exists for account {}.",
                api.account
            )));
        }
        Err(error) => return Err(api.refused(&name, error).await),
    }
    output(api, &api.newest(&name).await?.stream, &consumer)
}

/// The output that the first attempt of a call has got, unless the consumer is gone.
pub(super) fn repeat(
    api: &Api,
    mut input: Members,
    view: &View,
    _: &DoneCall,
) -> Result<Reply, Error> {
    let name = api.stream_in(&input.text("StreamARN")?.unwrap_or_default())?;
    let stream = name.find(view).ok_or_else(|| api.no_such_stream(&name))?;
    output(api, &stream, &input.text("ConsumerName")?.unwrap_or_default())
}

fn output(api: &Api, stream: &Stream, consumer: &str) -> Result<Reply, Error> {
    let registered = stream.settings.consumer(consumer);
    let registered = registered.ok_or_else(|| api.no_such_consumer(consumer))?;
    Ok(Members::new().with("Consumer", shape(api, stream, registered, "CREATING")).into())
}
