//! The faults that an application sees in its calls to one stream.

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::processes::Cluster;

use super::{LIMIT, run, start};

#[tokio::test(flavor = "multi_thread")]
async fn injected_errors_tell_the_truth_about_what_was_stored() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--stream=s:1,other:1"]).await?;
    calls(&cluster).await.with_context(|| cluster.last_words())
}

async fn calls(cluster: &Cluster) -> anyhow::Result<()> {
    let address = cluster.kinesis("az-b")?;
    let call = async |operation, body: &Value, id: Option<&str>| {
        let connection = TcpStream::connect(&address).await?;
        let response = raw_http::kinesis_over(connection, &address, operation, body, id);
        tokio::time::timeout(LIMIT, response).await.expect("the call hangs")?.json()
    };
    let only = async |fault: &str| {
        run(cluster, "fault heal").await?;
        run(cluster, &format!("fault {fault} --stream s --for 10m")).await
    };
    let put = |stream, key| json!({"StreamName": stream, "PartitionKey": key, "Data": ""});
    let shard = "shardId-000000000000";
    let from = json!({"StreamName": "s", "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON"});
    let read = call("GetShardIterator", &from, None).await?;
    let records = ["0", "1", "2", "3", "4"].map(|key| json!({"PartitionKey": key, "Data": ""}));
    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/s";
    let many = json!({"StreamARN": arn, "Records": records});

    let all = [("GetRecords", &read), ("PutRecord", &put("s", "no")), ("PutRecords", &many)];
    for (fault, exception, calls) in [
        ("throttle", "ProvisionedThroughputExceededException", &all[..]),
        ("internal-error", "InternalFailure", &all),
        ("unavailable", "ServiceUnavailableException", &all),
        ("expired-iterator", "ExpiredIteratorException", &all[..1]),
    ] {
        only(fault).await?;
        for (operation, body) in calls {
            let response = call(operation, body, None).await?;
            ensure!(response["__type"] == exception, "{fault}, {operation}: {response}");
        }
        ensure!(call("PutRecord", &put("other", "k"), None).await?["ShardId"] == shard);
    }

    only("partial-put").await?;
    let response = call("PutRecords", &many, Some("partial")).await?;
    let failed = (0..5).filter(|at| response["Records"][at]["ErrorCode"].is_string());
    ensure!(failed.eq([1, 3]) && response["FailedRecordCount"] == 2, "{response}");
    only("lost-response").await?;
    for _attempt in 0..2 {
        ensure!(call("PutRecord", &put("s", "lost"), Some("lost")).await.is_err());
    }
    let page = call("GetRecords", &read, None).await?;
    let keys = page["Records"].as_array().into_iter().flatten().map(|it| &it["PartitionKey"]);
    ensure!(keys.eq(["0", "2", "4", "lost"]), "{page}");

    only("partial-put --share 50%").await?;
    let mut hits = 0;
    for id in (0..30).map(|id| id.to_string()) {
        let first = call("PutRecords", &many, Some(&id)).await?;
        ensure!(call("PutRecords", &many, Some(&id)).await? == first, "a retry differs");
        hits += first["FailedRecordCount"].as_u64().context("a count")?;
    }
    let listed = run(cluster, "fault list").await?;
    ensure!((1..60).contains(&hits) && listed.contains(&format!("so far: {hits}\n")), "{listed}");
    let refused = run(cluster, "fault throttle --stream typo").await.expect_err("no stream");
    ensure!(refused.to_string().contains("there is no stream typo"), "{refused}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_give_the_responses_of_aws() -> anyhow::Result<()> {
    let cluster = start(&["--enable-faults", "--no-worker", "--stream=s:1"]).await?;
    let address = cluster.kinesis("az-b")?;
    let call = async |operation, body: &Value| {
        raw_http::kinesis(&address, operation, body, LIMIT).await?.json()
    };
    let only = async |fault: &str| {
        run(&cluster, "fault heal").await?;
        run(&cluster, &format!("fault {fault} --stream s --for 10m")).await
    };
    let count = |list: &Value| list.as_array().map_or(0, Vec::len);

    only("double-put").await?;
    call("PutRecord", &json!({"StreamName": "s", "PartitionKey": "k", "Data": ""})).await?;
    only("failed-records").await?;
    let records = ["0", "1"].map(|key| json!({"PartitionKey": key, "Data": ""}));
    let put = call("PutRecords", &json!({"StreamName": "s", "Records": records})).await?;
    ensure!(put["Records"][1]["ErrorCode"] == "InternalFailure", "{put}");
    run(&cluster, "stream split s 0").await?;

    only("paged-shards").await?;
    let first = call("ListShards", &json!({"StreamName": "s"})).await?;
    let second = call("ListShards", &json!({"NextToken": first["NextToken"]})).await?;
    ensure!(count(&first["Shards"]) == 1, "{first}");
    ensure!(second["Shards"][0]["ShardId"] == "shardId-000000000001", "{second}");

    only("empty-page").await?;
    let from = json!({"StreamName": "s", "ShardId": "0", "ShardIteratorType": "TRIM_HORIZON"});
    let empty = call("GetRecords", &call("GetShardIterator", &from).await?).await?;
    ensure!(count(&empty["Records"]) == 0, "{empty}");
    ensure!(empty["MillisBehindLatest"].as_u64() > Some(0), "{empty}");

    only("records-at-end").await?;
    let last = call("GetRecords", &json!({"ShardIterator": empty["NextShardIterator"]})).await?;
    ensure!(count(&last["Records"]) == 3, "{last}");
    ensure!(count(&last["ChildShards"]) == 2 && last["NextShardIterator"].is_null(), "{last}");

    let refused = run(&cluster, "chaos --faults double-put").await.expect_err("it breaks promises");
    ensure!(refused.to_string().contains("imitates AWS"), "{refused}");
    Ok(())
}
