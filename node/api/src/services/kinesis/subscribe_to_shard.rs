//! SubscribeToShard: a registered consumer gets the records of a shard as they are committed
//! (docs/reference/kinesis-api.md, "Subscriptions").
//!
//! Invariant: what is wrong with the request is told before the first event. Everything later is an
//! event (`subscription.rs`).

use tristream_proto::domain::ShardId;

use super::consumers::check_active;
use super::get_shard_iterator::{Start, TYPES};
use super::resource::ConsumerArn;
use super::subscription::{Subscriber, events};
use super::validate::{CONSUMER_ARN, Checks, NAME, SEQUENCE_NUMBER};
use super::{Api, Error, Members, Reply, Stream};

/// Begins a subscription.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    const TYPE: &str = "startingPosition.type";
    let arn = input.text("ConsumerARN")?;
    let shard = input.text("ShardId")?;
    let position = input.structure("StartingPosition")?;
    let dry_run = input.boolean("DryRun")?.unwrap_or(false);
    let is_given = position.is_some();
    let mut position = position.unwrap_or_default();
    let kind = position.text("Type")?;
    let number = position.text("SequenceNumber")?;
    let time = position.time("Timestamp")?;
    let mut checks = Checks::new();
    checks.required("shardId", &shard);
    checks.text("shardId", shard.as_deref(), NAME);
    checks.required("startingPosition", &is_given.then_some(()));
    if is_given {
        checks.required(TYPE, &kind);
    }
    checks.one_of(TYPE, kind.as_deref(), &TYPES);
    checks.text("startingPosition.sequenceNumber", number.as_deref(), SEQUENCE_NUMBER);
    checks.required("consumerARN", &arn);
    checks.text("consumerARN", arn.as_deref(), CONSUMER_ARN);
    checks.finish()?;

    let arn = arn.unwrap_or_default();
    let shard = shard.unwrap_or_default();
    let consumer = ConsumerArn::split(&arn).ok_or_else(|| api.no_such_consumer(&arn))?;
    let (stream, id) = find(api, &arn, &consumer, &shard).await?;
    let consumer = consumer.find(&stream).ok_or_else(|| api.no_such_consumer(&arn))?.clone();
    check_active(api, &consumer, &format!("stream: {} ,", stream.name))?;
    let shard = stream.map.get(id).ok_or_else(|| api.no_such_shard(&stream.name, id))?.clone();
    let kind = kind.unwrap_or_default();
    let start = Start { operation: "SubscribeToShard", kind, number, time };
    let from = start.resolve(api, &stream, &shard).await?;
    if dry_run {
        return Err(Error::DryRun);
    }
    let position = api.streams.seek(&shard, from).await?;
    let subscriber = Subscriber { stream, shard, consumer, arn };
    Ok(Reply { events: Some(events(api, subscriber, position)), ..Reply::default() })
}

/// The stream, which has the consumer and the shard. This node's view is enough to find them, but
/// not to deny them.
async fn find(
    api: &Api,
    arn: &str,
    consumer: &ConsumerArn<'_>,
    shard: &str,
) -> Result<(Stream, ShardId), Error> {
    let name = api.stream_in(consumer.stream)?;
    let id = ShardId::parse_lenient(shard);
    let has_both = |stream: &Stream| {
        consumer.find(stream).is_some() && id.is_some_and(|id| stream.map.get(id).is_some())
    };
    if let (Some(stream), Some(id)) = (api.serving_if(&name, has_both).await?, id) {
        return Ok((stream, id));
    }
    let stream = api.serving(&name).await?.ok_or_else(|| api.no_such_stream(&name))?;
    if consumer.find(&stream).is_none() {
        return Err(api.no_such_consumer(arn));
    }
    Err(match id {
        Some(id) => api.no_such_shard(&name, id),
        None => {
            let shard = shard.to_owned();
            let account = api.account.clone();
            Error::NoShardId { shard, stream: name, account }
        }
    })
}
