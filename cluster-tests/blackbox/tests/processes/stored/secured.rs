//! The secured clusters of releases since 0.7.0 open whole, and their backups restore.
//!
//! Each archive holds `data` with four nodes, `backup`, the key of the user `shop`, and
//! `expected.json`. Its secret and keys are public test values. Its jobs reach no network: the
//! bucket is a directory, and the function runs `false`.

use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde_json::{Value, json};
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::processes::{Cluster, PROCESS_LIMIT, ZONES};
use tristream_blackbox::clusters::{admin, secured};
use tristream_blackbox::command;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4::{self, Credentials};

use super::{LIMIT, extract, move_in, objects, without_data};
use tristream_blackbox::command::first_lines;

const NODES: [&str; 4] = ["az-a", "az-b", "az-c", "az-a-2"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    /// The lines that `tristream tail` prints for the stream `orders`, sorted.
    records: Vec<String>,
    #[serde(rename = "encryption, asked with the key of the user shop")]
    encryption: String,
    #[serde(rename = "items of the table leases")]
    items: Vec<Value>,
    #[serde(rename = "prefix of the delivery archive")]
    prefix: String,
    #[serde(rename = "functions of mappings")]
    functions: Vec<Value>,
    #[serde(rename = "records that the group billing has not read")]
    unread: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_84a29e9_opens_whole() -> anyhow::Result<()> {
    opens_whole("84a29e9-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_502ab28_opens_whole() -> anyhow::Result<()> {
    opens_whole("502ab28-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_577767f_opens_whole() -> anyhow::Result<()> {
    opens_whole("577767f-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_7db41dc_opens_whole() -> anyhow::Result<()> {
    opens_whole("7db41dc-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_525c0e2_opens_whole() -> anyhow::Result<()> {
    opens_whole("525c0e2-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_35ea9f6_opens_whole() -> anyhow::Result<()> {
    opens_whole("35ea9f6-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_5e1a049_opens_whole() -> anyhow::Result<()> {
    opens_whole("5e1a049-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_84a29e9_restores_whole() -> anyhow::Result<()> {
    restores_whole("84a29e9-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_502ab28_restores_whole() -> anyhow::Result<()> {
    restores_whole("502ab28-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_577767f_restores_whole() -> anyhow::Result<()> {
    restores_whole("577767f-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_7db41dc_restores_whole() -> anyhow::Result<()> {
    restores_whole("7db41dc-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_525c0e2_restores_whole() -> anyhow::Result<()> {
    restores_whole("525c0e2-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_35ea9f6_restores_whole() -> anyhow::Result<()> {
    restores_whole("35ea9f6-secured").await
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_5e1a049_restores_whole() -> anyhow::Result<()> {
    restores_whole("5e1a049-secured").await
}

async fn opens_whole(name: &str) -> anyhow::Result<()> {
    let (stored, expected) = extract(name)?;
    let mut cluster = without_data().await?;
    move_in(stored.path(), &cluster, &NODES)?;
    cluster.up().await?;
    compare(&cluster, NODES.len(), stored.path(), &expected)
        .await
        .with_context(|| cluster.last_words())?;
    cluster.stop().await?;

    cluster.use_up_arguments(&[]);
    cluster.up().await?;
    delivery_continues(&cluster, &expected).await.with_context(|| cluster.last_words())?;
    cluster.stop().await
}

async fn restores_whole(name: &str) -> anyhow::Result<()> {
    let (stored, expected) = extract(name)?;
    let mut cluster = without_data().await?;
    let backup = stored.path().join("backup");
    command::stdout(cluster.tristream("backup --verify").arg(&backup), LIMIT).await?;
    let mut restore = cluster.tristream("restore");
    restore.arg(backup).arg("--secret-file").arg(stored.path().join("data/secrets/secret"));
    command::stdout(restore.arg("--data-dir").arg(cluster.data_dir()), LIMIT).await?;
    cluster.up().await?;
    for address in cluster.addresses() {
        admin::wait_whole(&address, PROCESS_LIMIT).await?;
    }
    command::stdout(&mut cluster.tristream("key resume"), LIMIT).await?;
    compare(&cluster, ZONES.len(), stored.path(), &expected)
        .await
        .with_context(|| cluster.last_words())?;
    cluster.stop().await
}

async fn compare(
    cluster: &Cluster,
    count: usize,
    stored: &Path,
    expected: &Expected,
) -> anyhow::Result<()> {
    let nodes = secured::view(cluster, ZONES[0]).await?.nodes;
    ensure!(nodes.len() == count, "{nodes:?}");
    let shop = read_key(&stored.join("shop.credentials"))?;
    for node in nodes {
        compare_as_user(&node.kinesis, &shop, expected).await.context(node.kinesis)?;
    }
    let records = sorted_records(cluster).await?;
    ensure!(records == expected.records, "the records differ: {records:#?}");
    for zone in ZONES {
        compare_table(cluster, zone, expected).await.context(zone)?;
        compare_jobs(cluster, zone, expected).await.context(zone)?;
    }
    let mut unread = first_lines(cluster, "tail orders --group billing", expected.unread).await?;
    unread.sort();
    ensure!(unread == records[records.len() - expected.unread..], "billing reads {unread:#?}");

    command::stdout(&mut cluster.tristream("put orders new --key new"), LIMIT).await?;
    ensure!(sorted_records(cluster).await?.len() == records.len() + 1);
    let listed = secured::sdk(cluster, ZONES[0])?.list_streams().send().await?;
    let is_shown = listed.stream_names().iter().any(|name| name == "tristream.firehose.archive");
    ensure!(!is_shown, "the stream of the delivery has become an ordinary one");
    Ok(())
}

async fn sorted_records(cluster: &Cluster) -> anyhow::Result<Vec<String>> {
    let mut tail = cluster.tristream("tail orders --from trim-horizon --no-follow");
    let output = command::stdout(&mut tail, PROCESS_LIMIT).await?;
    let mut lines: Vec<String> = output.lines().map(str::to_owned).collect();
    lines.sort();
    Ok(lines)
}

fn read_key(path: &Path) -> anyhow::Result<Credentials> {
    let text = fs::read_to_string(path)?;
    let mut values = text.lines().filter_map(|line| Some(line.split_once(" = ")?.1.to_owned()));
    let (access_key_id, secret_access_key) = values.next().zip(values.next()).context("no key")?;
    Ok(Credentials { access_key_id, secret_access_key })
}

/// The user's policy allows reading `orders`, and no puts.
async fn compare_as_user(
    address: &str,
    key: &Credentials,
    expected: &Expected,
) -> anyhow::Result<()> {
    let client = sdk::client_with(&format!("http://{address}"), key, None, 3)?;
    let summary = client.describe_stream_summary().stream_name("orders").send().await?;
    let encryption = summary.stream_description_summary().and_then(|it| it.encryption_type());
    ensure!(encryption.is_some_and(|it| it.as_str() == expected.encryption), "{encryption:?}");
    let mut found = Vec::new();
    for shard in sdk::shards(&client, "orders").await? {
        let records = super::read(&client, "orders", &shard).await?;
        found.extend(records.into_iter().map(|(.., key, digest)| (key, digest)));
    }
    let key_and_digest = |line: &String| {
        let mut words = line.split_once(' ')?.1.trim_start().splitn(3, ' ').skip(1);
        Some((words.next()?.to_owned(), super::digest(words.next()?.as_bytes())))
    };
    let mut wanted: Vec<_> = expected.records.iter().filter_map(key_and_digest).collect();
    found.sort();
    wanted.sort();
    ensure!(found == wanted, "the user reads other records: {found:?}");
    let put = client.put_record().stream_name("orders").partition_key("k").data(vec![0].into());
    let refusal = put.send().await.err().context("the user may put")?;
    ensure!(sdk::code(&refusal) == Some("AccessDeniedException"), "{refusal:?}");
    Ok(())
}

async fn compare_table(cluster: &Cluster, zone: &str, expected: &Expected) -> anyhow::Result<()> {
    let input = json!({ "TableName": "leases", "ConsistentRead": true });
    let mut scan =
        secured::call(cluster, zone, "dynamodb", "DynamoDB_20120810.Scan", &input).await?;
    let items = scan["Items"].as_array_mut().context("no Items")?;
    items.sort_by_key(|item| item["leaseKey"].to_string());
    ensure!(*items == expected.items, "the items differ: {items:?}");
    Ok(())
}

async fn compare_jobs(cluster: &Cluster, zone: &str, expected: &Expected) -> anyhow::Result<()> {
    let target = "Firehose_20150804.DescribeDeliveryStream";
    let input = json!({ "DeliveryStreamName": "archive" });
    let delivery = secured::call(cluster, zone, "firehose", target, &input).await?;
    let destination = &delivery["DeliveryStreamDescription"]["Destinations"][0];
    let s3 = &destination["ExtendedS3DestinationDescription"];
    ensure!(
        s3["BucketARN"] == "arn:aws:s3:::lake" && s3["Prefix"] == *expected.prefix,
        "{delivery}"
    );
    let listed = list_mappings(cluster, zone).await?;
    let mappings = listed["EventSourceMappings"].as_array().with_context(|| listed.to_string())?;
    ensure!(mappings.iter().map(|it| &it["FunctionArn"]).eq(&expected.functions), "{listed}");
    Ok(())
}

async fn list_mappings(cluster: &Cluster, zone: &str) -> anyhow::Result<Value> {
    let address = cluster.kinesis(zone)?;
    let path = "/2015-03-31/event-source-mappings";
    let (mut head, ()) =
        hyper::Request::get(format!("http://{address}{path}")).body(())?.into_parts();
    let key = secured::root_key(cluster)?.context("the cluster is not secured")?;
    let now = Timestamp(std::time::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    sigv4::sign(&mut head, &sigv4::payload_hash(&[]), &key, (sigv4::OWN_REGION, "lambda"), now)?;
    let headers = head.headers.iter().map(|(name, value)| Ok((name.as_str(), value.to_str()?)));
    let headers = headers.collect::<anyhow::Result<Vec<_>>>()?;
    raw_http::send(&address, "GET", path, &headers, &[], LIMIT).await?.json()
}

/// The worker delivers a new record with the stored role, and the bucket then has the stored record
/// once. Release 0.9.0 was stopped before it had delivered that record, so the two may share an
/// object.
async fn delivery_continues(cluster: &Cluster, expected: &Expected) -> anyhow::Result<()> {
    let dir = cluster.data_dir().join("buckets/lake").join(&expected.prefix);
    let old = &b"not delivered yet\n"[..];
    let new = &b"new"[..];
    let wanted = [[old, new].concat(), [new, old].concat()];
    let unbuffered = json!({
        "DeliveryStreamName": "archive",
        "CurrentDeliveryStreamVersionId": "1",
        "DestinationId": "destinationId-000000000001",
        "ExtendedS3DestinationUpdate": { "BufferingHints": { "SizeInMBs": 1, "IntervalInSeconds": 0 } },
    });
    secured::call(
        cluster,
        ZONES[0],
        "firehose",
        "Firehose_20150804.UpdateDestination",
        &unbuffered,
    )
    .await?;
    let input = json!({ "DeliveryStreamName": "archive", "Record": { "Data": "bmV3" } });
    secured::call(cluster, ZONES[0], "firehose", "Firehose_20150804.PutRecord", &input).await?;
    admin::wait("the delivery", PROCESS_LIMIT, async || {
        let found = objects(&dir)?;
        ensure!(wanted.contains(&found.concat()), "the bucket holds {found:?}");
        Ok(Some(()))
    })
    .await
}
