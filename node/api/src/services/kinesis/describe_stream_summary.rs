//! DescribeStreamSummary: a stream without its shards.

use super::address::Address;
use super::validate::Checks;
use super::{Api, Described, Error, Members, Reply, shapes};

/// Describes a stream without its shards.
pub(super) async fn run(api: &Api, mut input: Members) -> Result<Reply, Error> {
    let address = Address::take(&mut input)?;
    let mut checks = Checks::new();
    address.check(&mut checks);
    checks.finish()?;

    let Described { stream, stale } = api.described(&address.resolve(api)?).await?;
    let queues = stream.name.queues(&api.streams.watch_view().borrow()).count();
    let summary = shapes::description(api, &stream)
        .with("OpenShardCount", stream.map.open().count())
        .with("ConsumerCount", stream.settings.consumers.len())
        .with("QueueCount", queues)
        .with_some("ChannelCount", super::channels::count(api, &stream).await)
        .with_some("WarmThroughput", shapes::warm_throughput(&stream))
        .with("MaxRecordSizeInKiB", stream.record_bytes_max / 1024)
        .with_some("RecordDistributionStrategy", shapes::told_distribution(&stream));
    Ok(Reply::of_description(Members::new().with("StreamDescriptionSummary", summary), stale))
}
