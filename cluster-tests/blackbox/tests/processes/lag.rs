//! `tristream group` on a real cluster, with leases in the KCL's format and with a native group.

mod expiry;

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::{sleep, timeout};
use tristream_blackbox::clients::leases::{self, TABLE, put_lease};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;
use tristream_cli::when;

const LIMIT: Duration = Duration::from_secs(90);

fn shard(index: u32) -> String {
    format!("shardId-{index:012}")
}

/// An operator with a terminal.
struct Operator {
    cluster: Cluster,
    address: String,
}

impl Operator {
    async fn run(&self, line: &str) -> anyhow::Result<String> {
        command::stdout(&mut self.cluster.tristream(line), LIMIT).await
    }

    async fn is_refused(&self, line: &str, advice: &str) -> anyhow::Result<()> {
        let error = self.run(line).await.err().with_context(|| format!("{line} succeeded"))?;
        ensure!(error.to_string().contains(advice), "{error}");
        Ok(())
    }

    /// Waits until `group show` has a group for which `holds` is true.
    async fn sees(&self, group: &str, holds: impl Fn(&Value) -> bool) -> anyhow::Result<Value> {
        let line = format!("group show {group} --json");
        admin::wait(&line, LIMIT, || async {
            let group = serde_json::from_str::<Value>(&self.run(&line).await?)?["groups"][0].take();
            ensure!(group["unknown_shards"] == 0 && holds(&group), "{group}");
            Ok(Some(group))
        })
        .await
    }

    async fn kinesis(&self, operation: &str, input: Value) -> anyhow::Result<Value> {
        admin::wait(operation, LIMIT, || async {
            let response = raw_http::kinesis(&self.address, operation, &input, LIMIT).await?;
            ensure!(response.status == 200, "{}", response.json()?);
            response.json().map(Some)
        })
        .await
    }

    /// Puts a record with the lowest hash key, and returns its number.
    async fn put(&self, stream: &str, base64: &str) -> anyhow::Result<String> {
        let input = json!({
            "StreamName": stream, "PartitionKey": "k", "ExplicitHashKey": "0", "Data": base64,
        });
        let output = self.kinesis("PutRecord", input).await?;
        Ok(output["SequenceNumber"].as_str().context("no number")?.to_owned())
    }

    /// The first record that the KCL would get for the lease of shard 0.
    async fn resumed(&self) -> anyhow::Result<Value> {
        let (_, checkpoint) = leases::read(&self.address, &shard(0)).await?.context("no lease")?;
        let input = json!({
            "StreamName": "orders", "ShardId": shard(0),
            "ShardIteratorType": "AT_SEQUENCE_NUMBER", "StartingSequenceNumber": checkpoint,
        });
        let iterator = self.kinesis("GetShardIterator", input).await?;
        Ok(self.kinesis("GetRecords", iterator).await?["Records"][0].take())
    }

    /// Takes and renews a lease, as a running worker does.
    async fn work(&self, index: u32) -> anyhow::Result<()> {
        let renewal = json!({
            "TableName": TABLE,
            "Key": { "leaseKey": { "S": shard(index) } },
            "UpdateExpression": "SET leaseOwner = :owner ADD leaseCounter :one",
            "ExpressionAttributeValues": { ":owner": { "S": "alive" }, ":one": { "N": "1" } },
        });
        loop {
            leases::call(&self.address, "UpdateItem", renewal.clone()).await?;
            sleep(Duration::from_millis(300)).await;
        }
    }
}

fn column(group: &Value, name: &str) -> Value {
    group["shards"].as_array().into_iter().flatten().map(|shard| shard[name].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn an_operator_shows_seeks_and_deletes_groups_of_both_kinds() -> anyhow::Result<()> {
    let cluster = Cluster::start(Options::default()).await?;
    let operator = Operator { address: cluster.kinesis(ZONES[0])?, cluster };
    let walk = async {
        ensure!(operator.run("group list --json").await?.trim() == r#"{"groups":[]}"#);
        operator.is_refused("group show nobody", "tristream group list").await?;
        // Usually in the same second, which gives their sequence numbers the same prefix.
        tokio::try_join!(
            operator.run("stream create orders --shards 2 --wait"),
            operator.run("stream create twin --shards 2 --wait"),
        )?;
        let kcl = async {
            lag_and_seeks(&operator).await?;
            across_a_split(&operator).await?;
            several_streams_and_deletion(&operator).await
        };
        tokio::try_join!(Box::pin(kcl), Box::pin(native(&operator))).map(drop)
    };
    walk.await.with_context(|| operator.cluster.last_words())
}

async fn lag_and_seeks(operator: &Operator) -> anyhow::Result<()> {
    let address = &operator.address;
    let first = operator.put("orders", "YQ==").await?;
    sleep(Duration::from_millis(500)).await;
    let second = operator.put("orders", "Yg==").await?;
    sleep(Duration::from_millis(500)).await;
    let third = operator.put("orders", "Yw==").await?;
    leases::create(address).await?;
    put_lease(address, &shard(0), "TRIM_HORIZON", "dead").await?;
    operator.is_refused("group seek leases --to latest", "several streams").await?;
    operator.sees("leases --stream twin", |it| it["lag_ms"] == 0).await?;

    put_lease(address, &shard(0), &third, "dead").await?;
    let group = operator.sees("leases", |it| it["stream"] == "orders").await?;
    ensure!(column(&group, "lag_ms") == json!([0, 0]), "{group}");
    ensure!(column(&group, "checkpoint") == json!([third, null]), "{group}");
    ensure!(column(&group, "owner") == json!(["dead", null]), "{group}");

    operator.run(&format!("group seek leases --to after:{first}")).await?;
    let record = operator.resumed().await?;
    ensure!(record["SequenceNumber"] == second, "{record}");
    let late = leases::call(address, "UpdateItem", leases::renewal(&shard(0), 1, &third)).await;
    ensure!(late.is_err(), "the former owner wrote a checkpoint after the seek");
    let arrival = record["ApproximateArrivalTimestamp"].as_f64().context("no arrival")?;
    let arrival = (arrival * 1e3).round() as u64;
    let least = when::now().0 - arrival;
    let group = operator.sees("leases --stream orders", |it| it["lag_ms"] != 0).await?;
    let ages = least..=when::now().0 - arrival;
    ensure!(group["lag_ms"].as_u64().is_some_and(|it| ages.contains(&it)), "{ages:?}: {group}");
    ensure!(group["owners"] == 0, "{group}");

    operator.run(&format!("group seek leases --stream orders --to {}", arrival + 1)).await?;
    ensure!(operator.resumed().await?["SequenceNumber"] == third);
    let wrong = format!("group seek leases --stream orders --shard 1 --to at:{first}");
    operator.is_refused(&wrong, "not a sequence number of").await
}

async fn across_a_split(operator: &Operator) -> anyhow::Result<()> {
    let address = &operator.address;
    // A seek leaves no owner, but a running worker takes the lease again.
    put_lease(address, &shard(0), "TRIM_HORIZON", "dead").await?;
    operator.run("group seek leases --stream orders --to latest").await?;
    let returns = async {
        sleep(Duration::from_secs(1)).await;
        operator.work(0).await
    };
    tokio::select! {
        ended = returns => ended?,
        refused = operator.is_refused("group delete leases", "--force") => refused?,
    }
    operator.run("stream split orders 0").await?;
    let states = |states: Value| move |group: &Value| column(group, "state") == states;
    operator
        .sees("leases --stream orders", states(json!(["owned", "unowned", "waiting", "waiting"])))
        .await?;

    // The worker finishes the parent, begins a child, and deletes the parent's lease.
    put_lease(address, &shard(2), &operator.put("orders", "ZA==").await?, "alive").await?;
    let parent = json!({ "TableName": TABLE, "Key": { "leaseKey": { "S": shard(0) } } });
    leases::call(address, "DeleteItem", parent).await?;
    operator.sees("leases", states(json!(["finished", "unowned", "owned", "unowned"]))).await?;
    let seek = "group seek leases --to trim-horizon";
    tokio::select! {
        ended = operator.work(2) => ended?,
        refused = operator.is_refused(seek, "stop the workers") => refused?,
    }
    // The last renewal may still be under way.
    admin::wait(seek, LIMIT, || async { operator.run(seek).await.map(Some) }).await?;
    let group = operator.sees("leases", |it| it["lag_ms"] != 0).await?;
    let start = "TRIM_HORIZON";
    ensure!(column(&group, "checkpoint") == json!([start, start, start, null]), "{group}");
    ensure!(states(json!(["unowned", "unowned", "waiting", "waiting"]))(&group), "{group}");
    Ok(())
}

async fn several_streams_and_deletion(operator: &Operator) -> anyhow::Result<()> {
    let address = &operator.address;
    let key = format!("000000000000:twin:1:{}", shard(1));
    put_lease(address, &key, "LATEST", "dead").await?;
    operator.is_refused("group seek leases --to latest", "--stream twin").await?;
    operator.run("group seek leases --stream twin --shard 1 --to trim-horizon").await?;
    ensure!(leases::read(address, &key).await? == Some((2, "TRIM_HORIZON".to_owned())));
    operator.run("group delete leases --stream twin --force").await?;
    ensure!(leases::read(address, &key).await?.is_none());
    ensure!(leases::read(address, &shard(0)).await?.is_some());
    put_lease(address, &key, "LATEST", "").await?;
    operator.run("group delete leases --stream orders --force").await?;
    ensure!(leases::read(address, &key).await?.is_some(), "another stream's lease is gone");
    ensure!(leases::read(address, &shard(0)).await?.is_none());

    // The second table has the name of the KCL's, but not its key.
    for (name, key) in [("leases-WorkerMetricStats", "wid"), ("leases-CoordinatorState", "id")] {
        let table = json!({
            "TableName": name,
            "KeySchema": [{ "AttributeName": key, "KeyType": "HASH" }],
            "AttributeDefinitions": [{ "AttributeName": key, "AttributeType": "S" }],
            "BillingMode": "PAY_PER_REQUEST",
        });
        leases::call(address, "CreateTable", table).await?;
    }
    operator.run("group delete leases").await?;
    let tables = leases::call(address, "ListTables", json!({})).await?.to_string();
    ensure!(tables.matches("leases").count() == 1 && tables.contains("Coordinator"), "{tables}");
    Ok(())
}

async fn native(operator: &Operator) -> anyhow::Result<()> {
    operator.run("stream create clicks --shards 1 --wait").await?;
    operator.put("clicks", "YQ==").await?;
    operator.run("stream split clicks 0").await?;
    operator.put("clicks", "Yg==").await?;
    let mut tail =
        operator.cluster.tristream("tail clicks --group audit --from trim-horizon --raw");
    let mut tail = tail.stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(tail.stdout.take().context("no pipe")?).lines();
    // A member that is starved of CPU time loses its session, and a batch is repeated.
    let mut prints = async |wanted: &str| {
        while timeout(LIMIT, lines.next_line()).await??.context("tail has ended")? != wanted {}
        anyhow::Ok(())
    };
    let is_done = |it: &Value| {
        it["lag_ms"] == 0 && column(it, "state") == json!(["finished", "owned", "owned"])
    };
    prints("b").await?;
    operator.sees("audit", is_done).await?;
    operator.run("group seek audit --to trim-horizon").await?;
    prints("a").await?;
    prints("b").await?;
    operator.sees("audit", is_done).await?;

    tail.kill().await?;
    operator.put("clicks", "Yw==").await?;
    operator.sees("audit", |it| it["owners"] == 0 && it["lag_ms"] != 0).await?;
    let list = operator.run("group list").await?;
    ensure!(list.lines().any(|it| it.starts_with("audit") && it.contains("clicks")), "{list}");
    operator.run("group seek audit --to latest").await?;
    operator.sees("audit", |it| it["lag_ms"] == 0).await?;
    operator.run("group delete audit").await?;
    operator.is_refused("group show audit", "no group audit").await
}
