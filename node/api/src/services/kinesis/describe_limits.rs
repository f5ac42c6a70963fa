//! DescribeLimits: how many shards and streams on demand the caller has, and may have.

use tristream_proto::domain::limits::SHARDS_DEFAULT;
use tristream_services::consumer_groups::jobs::JOBS_MAX;
use tristream_state::metadata::StreamMode;

use super::{Api, Error, Members, Reply, Stream};

/// Describes the limits of the account in the region.
pub(super) async fn run(api: &Api, _: Members) -> Result<Reply, Error> {
    let fresh = api.streams.fresh_view().await;
    let channels = if fresh.is_confirmed { super::channels::count_all(api).await } else { None };
    let view = fresh.view;
    let own = api.own_streams(&view);
    let of = |mode: StreamMode| own.iter().filter(move |stream| stream.mode == mode);
    let open = |stream: &Stream| stream.map.open().count();
    let limits = Members::new()
        .with("ShardLimit", view.shards_max())
        .with("OpenShardCount", of(StreamMode::Provisioned).map(open).sum::<usize>())
        .with("OnDemandStreamCount", of(StreamMode::OnDemand).count())
        // A stream on demand begins with that many shards, so no more streams find room.
        .with("OnDemandStreamCountLimit", view.shards_max() / SHARDS_DEFAULT as usize)
        .with_some("ChannelCount", channels)
        .with("ChannelCountLimit", JOBS_MAX);
    Ok(Reply::of_description(limits, !fresh.is_confirmed))
}
