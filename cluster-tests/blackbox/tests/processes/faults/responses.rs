//! What an SDK is told under faults is true, without any private header.

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tristream_blackbox::clients::raw_http::{self, Answer};
use tristream_blackbox::clients::{leases, queues};
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};

use super::{LIMIT, hits, run, start};

const FLAGS: [&str; 3] = ["--enable-faults", "--no-worker", "--stream=s:1"];
const SHARD: &str = "shardId-000000000000";
const THROTTLED: &str = "ProvisionedThroughputExceededException";

/// An attempt of the call `id`, which puts two records.
async fn put(address: &str, agent: &str, id: &str, attempt: u32) -> anyhow::Result<Answer> {
    let records = ["a", "b"].map(|key| json!({"PartitionKey": key, "Data": "eA=="}));
    let body = json!({"StreamName": "s", "Records": records}).to_string();
    let headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("x-amz-target", "Kinesis_20131202.PutRecords"),
        ("user-agent", agent),
        ("amz-sdk-invocation-id", id),
        ("amz-sdk-request", &format!("attempt={attempt}; max=3")),
    ];
    raw_http::send(address, "POST", "/", &headers, body.as_bytes(), LIMIT).await
}

async fn call(address: &str, operation: &str, body: &Value) -> anyhow::Result<Value> {
    let response = raw_http::kinesis(address, operation, body, LIMIT).await?;
    ensure!(response.status == 200, "{operation}: {}", response.json()?);
    response.json()
}

async fn oldest(address: &str) -> anyhow::Result<Value> {
    let from = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    call(address, "GetShardIterator", &from).await
}

/// How many records a job reads that stops at a lag of 0.
pub(super) async fn count(address: &str) -> anyhow::Result<usize> {
    let mut read = oldest(address).await?;
    let mut count = 0;
    admin::wait("a lag of 0", LIMIT, async || {
        let page = call(address, "GetRecords", &read).await?;
        count += page["Records"].as_array().map_or(0, Vec::len);
        read["ShardIterator"] = page["NextShardIterator"].clone();
        Ok((page["MillisBehindLatest"] == 0).then_some(count))
    })
    .await
}

async fn wait_unhealthy(address: &str) -> anyhow::Result<()> {
    admin::wait("a failing health check", LIMIT, async || {
        Ok((raw_http::get(address, "/readyz?node", LIMIT).await?.status == 503).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lag_of_zero_means_that_every_acknowledged_record_was_read() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    let leader = admin::wait_leader(&cluster.kinesis("az-a")?, "s", SHARD, None, LIMIT).await?;
    let follower = ZONES.into_iter().find(|zone| *zone != leader).context("no follower")?;
    reads_all_at_a_stalled_node(&cluster, follower, &leader).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_former_leader_with_a_stalled_disk_reads_up_to_the_tip() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    let leader = admin::wait_leader(&cluster.kinesis("az-a")?, "s", SHARD, None, LIMIT).await?;
    let follower = ZONES.into_iter().find(|zone| *zone != leader).context("no follower")?;
    reads_all_at_a_stalled_node(&cluster, &leader, follower).await
}

async fn reads_all_at_a_stalled_node(
    cluster: &Cluster,
    zone: &str,
    healthy_zone: &str,
) -> anyhow::Result<()> {
    let healthy = cluster.kinesis(healthy_zone)?;
    let behind = cluster.kinesis(zone)?;
    run(cluster, &format!("fault stalled-disk --az {zone} --for 5m")).await?;
    for id in 0..50 {
        admin::wait("a put", LIMIT, async || {
            let response = put(&healthy, "", &id.to_string(), 2).await?.json()?;
            Ok((response["FailedRecordCount"] == 0).then_some(()))
        })
        .await?;
    }
    admin::wait_leader(&healthy, "s", SHARD, Some(zone), LIMIT).await?;
    assert_eq!(count(&behind).await?, 100);
    run(cluster, &format!("fault partition --az {zone} --for 5m")).await?;
    let page = call(&behind, "GetRecords", &oldest(&behind).await?).await?;
    ensure!(page["MillisBehindLatest"].as_u64() > Some(0), "{page}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ids_of_an_sdk_that_repeats_them_are_ignored() -> anyhow::Result<()> {
    for (setting, calls_of_cpp) in [("", 4), ("on", 1)] {
        let variables = vec![("TRISTREAM_DEDUPE_ALL_SDKS", setting)];
        let up_arguments = FLAGS.map(Into::into).into();
        let cluster =
            Cluster::start(Options { variables, up_arguments, ..Options::default() }).await?;
        let address = cluster.kinesis("az-a")?;
        for agent in ["aws-sdk-cpp/1.11.600 ua/2.1 lang/c++", "Boto3/1.45.11"].repeat(4) {
            assert_eq!(put(&address, agent, agent, 2).await?.json()?["FailedRecordCount"], 0);
        }
        assert_eq!(count(&address).await?, 2 * (calls_of_cpp + 1));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_retry_of_a_stored_call_is_never_told_that_nothing_was_stored() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    let stored = put(&cluster.kinesis("az-a")?, "", "stored", 1).await?.json()?;
    for fault in ["throttle", "partial-put", "unavailable"] {
        run(&cluster, &format!("fault {fault} --stream s --for 5m")).await?;
        for zone in ZONES {
            let address = cluster.kinesis(zone)?;
            let retry = put(&address, "", "stored", 3).await?.json()?;
            if fault == "unavailable" {
                assert_eq!(retry["__type"], "InternalFailure");
                continue;
            }
            assert_eq!(retry, stored, "{fault} at {zone}");
            let new = put(&address, "", &format!("{fault} {zone}"), 3).await?.json()?;
            ensure!(new.to_string().contains(THROTTLED), "{fault} at {zone}: {new}");
        }
        run(&cluster, "fault heal").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fault_that_leaves_the_response_unchanged_counts_no_hit() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    let address = cluster.kinesis("az-a")?;
    let stored = put(&address, "", "stored", 1).await?.json()?;
    for fault in ["throttle", "partial-put"] {
        run(&cluster, &format!("fault {fault} --stream s --for 5m")).await?;
        assert_eq!(put(&address, "", "stored", 2).await?.json()?, stored, "{fault}");
        assert_eq!(hits(&cluster).await?, 0, "{fault}");

        for attempt in 1..=2 {
            let new = put(&address, "", fault, attempt).await?.json()?;
            ensure!(new.to_string().contains(THROTTLED), "{fault}, attempt {attempt}: {new}");
            assert_eq!(hits(&cluster).await?, u64::from(attempt), "{fault}");
        }
        run(&cluster, "fault heal").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_a_batch_fails_as_a_whole() -> anyhow::Result<()> {
    let mut cluster = start(&FLAGS).await?;
    let address = cluster.kinesis("az-c")?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    admin::wait("the loss of the leaders", LIMIT, async || {
        Ok((raw_http::get(&address, "/readyz", LIMIT).await?.status == 503).then_some(()))
    })
    .await?;
    let (first, last) = tokio::try_join!(put(&address, "", "1", 1), put(&address, "", "2", 3))?;
    assert_eq!((first.status, last.status), (503, 500));
    ensure!(first.header("x-amz-retry-after").is_some());
    ensure!(!last.json()?.to_string().contains("nothing was stored"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_a_resent_write_is_not_told_that_it_had_no_effect() -> anyhow::Result<()>
{
    let mut cluster = start(&FLAGS).await?;
    let address = cluster.kinesis("az-c")?;
    leases::create(&address).await?;
    let queue = queues::create(&cluster).await?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    wait_unhealthy(&address).await?;

    let lease = json!({"TableName": leases::TABLE, "Item": {"leaseKey": {"S": "k"}}});
    let status = async |agent: &str, operation: &str, body: &Value| {
        let id = ("amz-sdk-invocation-id", "1");
        let headers = [("user-agent", agent), id, ("amz-sdk-request", "attempt=1; max=3")];
        if operation == "PutItem" {
            return anyhow::Ok(leases::attempt(&address, operation, body, &headers).await?.status);
        }
        let connection = TcpStream::connect(&address).await?;
        Ok(raw_http::kinesis_with(connection, &address, operation, body, &headers).await?.status)
    };
    let calls = [
        ("PutItem", lease),
        ("ReceiveQueueRecords", json!({"QueueARN": queue})),
        ("DeleteQueue", json!({"QueueARN": queue})),
        ("DeleteStream", json!({"StreamName": "s"})),
    ];
    let statuses = |agent| try_join_all(calls.iter().map(|(name, body)| status(agent, name, body)));

    let (counted, resent) = tokio::try_join!(statuses("Boto3/1"), statuses("aws-sdk-php/3.416.2"))?;
    assert_eq!(counted, [503; 4]);
    assert_eq!(resent, [500; 4]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_node_closes_its_connections() -> anyhow::Result<()> {
    let cluster = start(&FLAGS).await?;
    let address = cluster.kinesis("az-c")?;
    let mut connection = TcpStream::connect(&address).await?;
    run(&cluster, "fault partition --az az-c --for 5m").await?;
    wait_unhealthy(&address).await?;
    let request = raw_http::kinesis_request(&address, "ListShards", &[], r#"{"StreamName": "s"}"#);
    connection.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    timeout(LIMIT, connection.read_to_string(&mut response)).await??;
    ensure!(response.contains("connection: close") && response.contains("ShardId"), "{response}");
    Ok(())
}
