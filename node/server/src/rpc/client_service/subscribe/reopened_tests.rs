//! A subscription to a shard whose group stops and is opened again.

use tristream_control::replicas::testing::{StillClock, bench, stop};

use tristream_router::Feed;

use super::*;

const LONG: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_subscription_ends_when_the_group_of_its_shard_is_opened_again() {
    let bench = bench().await;
    let handle = bench.leader().await;
    let views = bench.metadata.watch();
    let stream = views.borrow().streams.values().next().expect("a stream").clone();
    let shard = stream.map.shards()[0].clone();
    let begin = RecordPosition::default();
    let feed = Feed::new(stream, shard.id, handle.clone(), views, begin, PORTION_BYTES);
    let pusher = Pusher {
        shard,
        source: Source::Here(handle.clone()),
        clock: Arc::new(StillClock),
        settled: None,
    };
    let (events, mut receiver) =
        Events::new(Outlet::new(&tristream_base::memory::Budgets::default().responses, || ()));
    let subscriber = async {
        receiver.recv().await.expect("an event");
        stop(&handle).await;
        while receiver.recv().await.is_some() {}
    };
    let ended = tokio::select! {
        ended = timeout(LONG, pusher.run(feed.into_stream(), begin, &events)) => ended.expect("it hears of no new record"),
        () = subscriber => unreachable!("the feed has not ended"),
    };
    let refusal = ended.expect_err("the shard is open");
    assert_eq!(refusal.kind(), Kind::Unavailable, "the client subscribes again");
}
