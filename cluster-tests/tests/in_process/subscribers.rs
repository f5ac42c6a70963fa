//! A crowd of subscribers on one shard: each gets the records, and others are served as before.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;
use tristream_client::domain::{SequenceNumber, ShardId};
use tristream_client::{Options, Start, Subscription};
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

const STREAM: &str = "news";
const SUBSCRIBERS: usize = 1_000;
/// Ends a wait that would last for ever.
const LIMIT: Duration = Duration::from_secs(120);

/// Checks that these are its next records.
async fn gets(
    subscription: &mut Subscription,
    stored: &[(SequenceNumber, Bytes)],
) -> anyhow::Result<()> {
    let mut pushed = vec![];
    while pushed.len() < stored.len() {
        let event = subscription.next().await?.context("the shard is open")?;
        pushed.extend(event.records.into_iter().map(|r| (r.sequence_number, r.data)));
    }
    ensure!(pushed == stored, "pushed {pushed:?}, stored {stored:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_subscribers_of_one_shard_get_its_records_and_others_are_served()
-> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Real).await?;
    cluster.create_stream(STREAM, 1).await?;
    let patient = || Options { deadline: LIMIT, attempt_timeout: LIMIT / 4, ..Options::default() };
    let crowd = cluster.client(&[0, 1, 2], patient())?;
    let other = cluster.client(&[0, 1, 2], patient())?;
    let name = STREAM.parse()?;
    let shard = ShardId::from(0);
    let store = async |data: &'static str| {
        anyhow::Ok((put(&other, STREAM, "k", data.into()).await?, Bytes::from(data)))
    };
    let mut stored = vec![store("before").await?];

    // A subscription reaches its node when it is first read.
    let opening = stream::iter(0..SUBSCRIBERS).map(|_| async {
        let mut subscription = crowd.subscribe(&name, shard, Start::TrimHorizon).await?;
        gets(&mut subscription, &stored).await?;
        anyhow::Ok(subscription)
    });
    let opening = opening.buffer_unordered(50).try_collect::<Vec<_>>();
    let mut subscriptions = timeout(LIMIT, opening).await.context("the crowd subscribes")??;

    for data in ["one", "two"] {
        stored.push(store(data).await?);
    }
    let mut reader = other.subscribe(&name, shard, Start::TrimHorizon).await?;
    timeout(LIMIT, gets(&mut reader, &stored)).await.context("another reader")??;
    for (number, subscription) in subscriptions.iter_mut().enumerate() {
        let got = timeout(LIMIT, gets(subscription, &stored[1..])).await;
        got.with_context(|| format!("subscriber {number}"))??;
    }
    Ok(())
}
