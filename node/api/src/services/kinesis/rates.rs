//! How often an operation may be called (docs/reference/limits.md, "Per second").
//!
//! Each node counts the calls that it gets. Invariant: a call counts before its members are
//! checked, because a client that sends nonsense costs as much. Must not know the figures.

use tokio::time::Instant;
use tristream_aws::echo;
use tristream_base::quotas::Per;
use tristream_proto::domain::ShardId;

use super::address::without_partition;
use super::{Api, Error, Members, Name};

/// Counts a call, or refuses it.
pub(super) fn check(api: &Api, operation: &str, input: &Members) -> Result<(), Error> {
    let Some(per) = api.calls.counts(operation) else { return Ok(()) };
    let stream = stream(input);
    let shard = input.peek("ShardId").and_then(ShardId::parse_lenient);
    let of_whom = match per {
        Per::Account => (None, None, None),
        Per::Stream => (stream, None, None),
        Per::Shard => (stream, shard, None),
        Per::Consumer => (stream, shard, consumer(input)),
    };
    if api.calls.admit(operation, &(&api.account, &api.region, of_whom), Instant::now()) {
        return Ok(());
    }
    let account = api.account.clone();
    // GetShardIterator, the only operation that counts for each shard, has no
    // LimitExceededException.
    if per == Per::Shard
        && let Some(shard) = shard
        && let Some(stream) = stream.and_then(Name::at_home)
    {
        return Err(Error::Throttled { shard, stream, account });
    }
    Err(Error::LimitExceeded(match stream {
        Some(stream) => {
            format!("Rate exceeded for stream {} under account {account}.", echo(stream))
        }
        None => format!("Rate exceeded for account {account}."),
    }))
}

/// The plain name of the stream that a request names, whichever way.
fn stream(input: &Members) -> Option<&str> {
    input.peek("StreamName").or_else(|| {
        let arn = input.peek("StreamARN").or_else(|| input.peek("ConsumerARN"))?;
        arn.split_once(":stream/")?.1.split('/').next()
    })
}

/// The consumer that a request names, however its ARN spells the partition.
fn consumer(input: &Members) -> Option<&str> {
    input.peek("ConsumerARN").map(without_partition)
}
