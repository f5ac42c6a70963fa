//! DescribeStream: a stream with a page of its shards.

use tristream_state::metadata::StreamStatus;

use super::address::Address;
use super::validate::{Checks, NAME};
use super::{Api, Described, Error, Members, Reply, Value, shapes};

/// Shards in one answer, also when `Limit` is higher.
const SHARDS_MAX: usize = 100;

/// Describes a stream and a page of its shards.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let limit = input.integer("Limit")?;
    let after = input.text("ExclusiveStartShardId")?;
    let mut checks = Checks::new();
    checks.integer("limit", limit, 1, 10_000);
    checks.text("exclusiveStartShardId", after.as_deref(), NAME);
    address.check(&mut checks);
    checks.finish()?;

    let Described { stream, stale } = api.described(&address.resolve(api)?).await?;
    let count = limit.map_or(SHARDS_MAX, |limit| (limit as usize).min(SHARDS_MAX));
    // AWS shows no shards of a stream that is being created or deleted.
    let shown = match stream.status {
        StreamStatus::Creating | StreamStatus::Deleting => &[],
        StreamStatus::Active | StreamStatus::Updating => stream.map.shards(),
    };
    let mut rest = shown
        .iter()
        .filter(|shard| after.as_ref().is_none_or(|after| shard.id.to_string() > *after));
    let page: Vec<Value> =
        rest.by_ref().take(count).map(|shard| shapes::shard(shard).into()).collect();
    let description = shapes::description(api, &stream)
        .with("Shards", page)
        .with("HasMoreShards", rest.next().is_some());
    Ok(Reply::of_description(Members::new().with("StreamDescription", description), stale))
}
