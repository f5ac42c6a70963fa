//! The lease tables through failovers, restarts, replacements, and at their limits.

use anyhow::{Context, ensure};
use futures::future::try_join_all;
use serde_json::json;
use tristream_client::Options;
use tristream_client::domain::GroupId;
use tristream_cluster_tests::clients::leases::{
    self, TABLE, attempt, call, call_as, read, renewal,
};
use tristream_cluster_tests::clients::raw_http::Answer;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};

use super::older_releases::upgrade_by_full_stop;

fn is_error(answer: &Answer, status: u16, name: &str) -> anyhow::Result<()> {
    let body = answer.json()?;
    let is_named = body["__type"].as_str().is_some_and(|it| it.ends_with(name));
    ensure!(answer.status == status && is_named, "not {name}: {} {body}", answer.status);
    Ok(())
}

/// The seat that leads the tables. No node may have been replaced.
async fn leader(cluster: &Cluster) -> anyhow::Result<usize> {
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    admin::wait("a leader of the tables", PATIENCE, async || {
        let tables = client.cluster_status().await.ok().and_then(|status| status.tables);
        Ok(tables.and_then(|tables| (tables.leader as usize).checked_sub(1)))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_call_gets_its_first_response_after_a_failover_and_a_restart()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Real).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    ensure!(client.cluster_status().await?.tables.is_none(), "the group exists before its use");
    leases::create(cluster.kinesis(1)).await?;
    let groups = client.cluster_status().await?.groups;
    ensure!(groups.len() == 1, "a released client would take the tables for the metadata");

    let take = renewal("shard", 0, "a");
    let early = renewal("shard", 1, "b");
    let is_repeated = async |address: &str| {
        let refused = call_as(address, "UpdateItem", &early, "early").await?;
        is_error(&refused, 400, "ConditionalCheckFailedException")?;
        let taken = call_as(address, "UpdateItem", &take, "take").await?;
        ensure!(taken.status == 200, "{:?}", taken.json());
        ensure!(read(address, "shard").await? == Some((1, "a".to_owned())));
        anyhow::Ok(())
    };
    for seat in 0..3 {
        is_repeated(cluster.kinesis(seat)).await?;
    }
    let another = call_as(cluster.kinesis(0), "UpdateItem", &take, "another").await?;
    is_error(&another, 400, "ConditionalCheckFailedException")?;

    let lost = leader(&cluster).await?;
    let second = (lost + 1) % 3;
    let third = (lost + 2) % 3;
    cluster.crash(lost).await?;
    is_repeated(cluster.kinesis(second)).await.context("after a failover")?;

    cluster.crash(second).await?;
    let body = json!({ "TableName": TABLE, "Key": { "leaseKey": { "S": "shard" } } });
    let alone = attempt(cluster.kinesis(third), "GetItem", &body, &[]).await?;
    is_error(&alone, 503, "ServiceUnavailableException")?;

    cluster.crash(third).await?;
    for seat in 0..3 {
        let stray = cluster.data_dir(seat).join("tables/stray");
        std::fs::write(stray, "left by a crash")?;
        cluster.run(seat).await?;
    }
    for seat in 0..3 {
        cluster.wait_whole(seat).await?;
        is_repeated(cluster.kinesis(seat)).await.context("after a restart")?;
        ensure!(!cluster.data_dir(seat).join("tables/stray").exists());
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_move_to_each_new_node_while_leases_are_renewed() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Storage::Simulated).await?;
    leases::create(cluster.kinesis(0)).await?;
    let padding = "x".repeat(20_000);
    let mut counter = 0;
    for seat in [2, 0, 1] {
        let address = cluster.kinesis((seat + 1) % 3).to_owned();
        let mut renew = async || {
            call(&address, "UpdateItem", renewal("shard", counter, &padding)).await?;
            counter += 1;
            anyhow::Ok(())
        };
        // The new node then needs a checkpoint.
        let window = cluster.node((seat + 1) % 3).window();
        let is_purged = |(id, status): &(GroupId, tristream_raft::Status)| {
            *id == GroupId::TABLES && status.purged.is_some()
        };
        while !window.replicas().iter().any(is_purged) {
            renew().await?;
        }
        cluster.wipe(seat).await?;
        cluster.run(seat).await?;
        let renewing = async {
            loop {
                renew().await?;
                tokio::time::sleep(PATIENCE / 1_000).await;
            }
        };
        tokio::select! {
            whole = cluster.wait_whole(seat) => drop(whole?),
            failed = renewing => return failed,
        }
        // The interrupted renewal may take effect at any time. It cannot once it has been repeated.
        let found = read(cluster.kinesis(seat), "shard").await?.context("the lease is lost")?.0;
        ensure!((counter..=counter + 1).contains(&found), "{found} after {counter} renewals");
        let _ = call(&address, "UpdateItem", renewal("shard", counter, &padding)).await;
        counter += 1;
    }
    let status = cluster.client(&[0], Options::default())?.cluster_status().await?;
    ensure!(status.tables.context("no tables")?.members == [4, 5, 6]);

    cluster.power_loss_everywhere(34).await?;
    for seat in [0, 1] {
        cluster.run(seat).await?;
    }
    ensure!(read(cluster.kinesis(0), "shard").await? == Some((counter, padding)));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_to_one_lease_have_one_winner_and_items_expire() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    leases::create(cluster.kinesis(0)).await?;
    for counter in 0..5 {
        let take = async |taker: usize| {
            let input = renewal("shard", counter, "a");
            let id = format!("{counter}-{taker}");
            call_as(cluster.kinesis(taker % 3), "UpdateItem", &input, &id).await
        };
        let answers = try_join_all((0..24).map(take)).await?;
        let winners = answers.iter().filter(|answer| answer.status == 200).count();
        ensure!(winners == 1, "{winners} writes have raised the counter from {counter}");
    }

    let elsewhere =
        "AWS4-HMAC-SHA256 Credential=123456789012/20261226/eu-west-1/dynamodb/aws4_request";
    let table = json!({ "TableName": TABLE });
    let signed = [("authorization", elsewhere)];
    let foreign = attempt(cluster.kinesis(1), "DescribeTable", &table, &signed).await?;
    is_error(&foreign, 400, "ResourceNotFoundException")?;

    let address = cluster.kinesis(2);
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    for (key, ends) in [("ended", now - 60), ("running", now + 86_400)] {
        let item = json!({
            "leaseKey": { "S": key }, "leaseCounter": { "N": "0" }, "ends": { "N": ends.to_string() },
        });
        call(address, "PutItem", json!({ "TableName": TABLE, "Item": item })).await?;
    }
    let rule = json!({ "Enabled": true, "AttributeName": "ends" });
    let input = json!({ "TableName": TABLE, "TimeToLiveSpecification": rule });
    call(address, "UpdateTimeToLive", input).await?;
    wait_until("the item expires", async || matches!(read(address, "ended").await, Ok(None)))
        .await?;
    ensure!(read(address, "running").await?.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn full_tables_refuse_new_items_and_still_renew_leases() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Real).await?;
    leases::create(cluster.kinesis(0)).await?;
    let address = cluster.kinesis(leader(&cluster).await?);
    call(address, "UpdateItem", renewal("shard", 0, "a")).await?;
    let padding = "x".repeat(400_000);
    let add = async |key: usize| {
        call_as(address, "UpdateItem", &renewal(&key.to_string(), 0, &padding), "add").await
    };
    let fitting = (32 << 20) / padding.len();
    for key in 0..fitting {
        ensure!(add(key).await?.status == 200, "item {key} is refused");
    }
    is_error(&add(fitting).await?, 400, "ItemCollectionSizeLimitExceededException")?;
    ensure!(read(address, &fitting.to_string()).await?.is_none());
    call(address, "UpdateItem", renewal("shard", 1, &padding)).await?;

    call(address, "DeleteTable", json!({ "TableName": TABLE })).await?;
    leases::create(address).await?;
    ensure!(add(fitting + 1).await?.status == 200 && read(address, "0").await?.is_none());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tables_wait_until_every_node_is_upgraded() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::start_with(Storage::Simulated, |config| config.cluster_version_max = 3).await?;
    cluster.create_stream("orders", 1).await?;
    upgrade_by_full_stop(&mut cluster, &[0, 1]).await?;
    cluster.wait_ready(&[0, 1]).await?;
    let refused = attempt(cluster.kinesis(0), "ListTables", &json!({}), &[]).await?;
    is_error(&refused, 503, "ServiceUnavailableException")?;
    ensure!(String::from_utf8(refused.body)?.contains("needs cluster version 5"));

    cluster.config_mut(2).cluster_version_max = cluster.config(0).cluster_version_max;
    cluster.run(2).await?;
    leases::create(cluster.kinesis(0)).await
}
