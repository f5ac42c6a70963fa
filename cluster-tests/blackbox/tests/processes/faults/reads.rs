//! A single GetRecords returns every record that was acknowledged before it, also at a replica that
//! lags.

use tristream_blackbox::clients::sdk;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn one_read_returns_all_records_that_were_just_put() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--no-worker", "--stream=s:1"]).await?;
    let leader = admin::wait("a leader", LIMIT, async || {
        Ok(admin::view(&cluster.kinesis("az-a")?).await?.leaders("s").pop().and_then(|it| it.1))
    })
    .await?;
    let follower = if leader == "az-c" { "az-b" } else { "az-c" };
    let writer = sdk::client(&cluster.kinesis(&leader)?, 5);
    let reader = sdk::client(&cluster.kinesis(follower)?, 5);
    let oldest = sdk::oldest(&reader, "s", "shardId-000000000000").await?;
    // Replication pauses after 16 requests that the follower has not synced.
    run(&cluster, &format!("fault slow-disk --az {follower} --by 1s --for 5m")).await?;
    for round in 1..=10 {
        for _ in 0..5 {
            writer
                .put_record()
                .stream_name("s")
                .partition_key("k")
                .data(vec![7].into())
                .send()
                .await?;
        }
        let count = reader.get_records().shard_iterator(&oldest).send().await?.records().len();
        ensure!(count == 5 * round, "{count} of {} records", 5 * round);
    }
    Ok(())
}
