//! Data that released versions wrote opens whole: every shard, every record, on every node.
//!
//! `stored/COMMIT.tar.gz` holds the data directory of a cluster that the program of that commit
//! stopped cleanly, and `expected.json`: the shards as `ListShards` told them, and each record's
//! shard, sequence number, partition key and the start of its data's SHA-256. Newer archives also
//! have the settings of each stream, and a record in another account and region. A new format on
//! disk adds an archive; none is ever changed.

mod archive;
mod secured;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use aws_sdk_kinesis::config::{Credentials, Region};
use aws_sdk_kinesis::primitives::Blob;
use flate2::read::GzDecoder;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::ports;
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;

/// The commits whose data is stored.
const RELEASES: [&str; 9] = [
    "19e5a39", "0cdde0a", "84a29e9", "502ab28", "577767f", "7db41dc", "525c0e2", "35ea9f6",
    "5e1a049",
];
/// Where a data directory has its storage key, since 0.10.0.
const STORAGE_KEY: &str = "secrets/storage-key";
/// What a node's directory holds besides its settings.
const STORED: [&str; 6] = ["identity.toml", "log", "state", "ages", "marks", "watermark"];
/// Records expire by the wall clock: these are to stay for good.
const RETENTION_SECONDS: i64 = 10 * 365 * 24 * 3600;
/// For one request.
const LIMIT: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    commit: String,
    #[serde(rename = "written")]
    _written: String,
    /// By stream.
    shards: BTreeMap<String, Vec<Value>>,
    /// By stream: shard, sequence number, partition key, digest.
    records: BTreeMap<String, Vec<(String, String, String, String)>>,
    /// By stream: fields of its summary, its tags, the ARNs of its consumers, and its policy.
    #[serde(default)]
    settings: BTreeMap<String, BTreeMap<String, Value>>,
    elsewhere: Option<Elsewhere>,
}

/// The only record of a stream in another account and region.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Elsewhere {
    account: String,
    region: String,
    stream: String,
    number: String,
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_19e5a39_opens_whole() -> anyhow::Result<()> {
    opens_whole("19e5a39").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_0cdde0a_opens_whole() -> anyhow::Result<()> {
    opens_whole("0cdde0a").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_84a29e9_opens_whole() -> anyhow::Result<()> {
    opens_whole("84a29e9").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_502ab28_opens_whole() -> anyhow::Result<()> {
    opens_whole("502ab28").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_577767f_opens_whole() -> anyhow::Result<()> {
    opens_whole("577767f").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_7db41dc_opens_whole() -> anyhow::Result<()> {
    opens_whole("7db41dc").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_525c0e2_opens_whole() -> anyhow::Result<()> {
    opens_whole("525c0e2").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_35ea9f6_opens_whole() -> anyhow::Result<()> {
    opens_whole("35ea9f6").await
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_5e1a049_opens_whole() -> anyhow::Result<()> {
    opens_whole("5e1a049").await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_directory_of_each_release_restores_whole() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    for commit in RELEASES {
        let (directory, expected) = unpack(commit)?;
        cluster.stop().await?;
        fs::remove_dir_all(cluster.data_dir())?;
        let mut restore = tokio::process::Command::new(cluster.binary());
        restore.arg("restore").arg(directory.path().join("data/az-b"));
        if let Some(key) = storage_key(directory.path()) {
            restore.arg("--storage-key-file").arg(key);
        }
        command::stdout(restore.arg("--data-dir").arg(cluster.data_dir()), LIMIT).await?;
        cluster.up().await?;
        compare(&cluster, &expected, true).await.with_context(|| cluster.last_words())?;
    }
    cluster.stop().await
}

/// The files of an archive, and its `expected.json`.
fn extract<T: DeserializeOwned>(name: &str) -> anyhow::Result<(tempfile::TempDir, T)> {
    let directory = tempfile::tempdir()?;
    let archive = format!("{}/../stored/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    tar::Archive::new(GzDecoder::new(File::open(&archive)?)).unpack(directory.path())?;
    let expected = fs::read_to_string(directory.path().join("expected.json"))?;
    Ok((directory, serde_json::from_str(&expected)?))
}

/// The file of the storage key among the extracted files, if they have one.
fn storage_key(stored: &Path) -> Option<PathBuf> {
    let path = stored.join("data").join(STORAGE_KEY);
    path.exists().then_some(path)
}

/// A stopped cluster without a data directory. It has ports for four nodes, and starts no worker.
async fn without_data() -> anyhow::Result<Cluster> {
    let first = ports::free(8, None)?;
    let ports = Some((first, first + 4));
    let up_arguments = vec!["--no-worker".to_owned()];
    let mut cluster = Cluster::start(Options { ports, up_arguments, ..Options::default() }).await?;
    cluster.stop().await?;
    fs::remove_dir_all(cluster.data_dir())?;
    Ok(cluster)
}

/// Gives a cluster without data the stored directory, which has these nodes.
fn move_in(stored: &Path, cluster: &Cluster, nodes: &[&str]) -> anyhow::Result<()> {
    fs::rename(stored.join("data"), cluster.data_dir())?;
    // `up` moves the other ports by its flags, but would keep the stored TLS ports.
    for node in nodes {
        fs::remove_file(cluster.data_dir().join(node).join("tls.toml"))?;
    }
    Ok(())
}

/// The contents of the files at or below `path`, sorted.
fn objects(path: &Path) -> anyhow::Result<Vec<Vec<u8>>> {
    if path.is_file() {
        return Ok(vec![fs::read(path)?]);
    }
    let mut found = Vec::new();
    for entry in fs::read_dir(path)? {
        found.extend(objects(&entry?.path())?);
    }
    found.sort();
    Ok(found)
}

fn unpack(commit: &str) -> anyhow::Result<(tempfile::TempDir, Expected)> {
    let (directory, expected) = extract::<Expected>(commit)?;
    ensure!(expected.commit == commit, "{commit}.tar.gz has the data of {}", expected.commit);
    Ok((directory, expected))
}

async fn opens_whole(commit: &str) -> anyhow::Result<()> {
    let (directory, expected) = unpack(commit)?;
    let keep = |settings: &mut toml::Table| {
        settings.insert("retention_override_seconds".to_owned(), RETENTION_SECONDS.into());
    };
    let mut cluster = Cluster::start_with(Options::default(), keep).await?;
    cluster.stop().await?;
    for zone in ZONES {
        replace(&directory.path().join("data").join(zone), &cluster.data_dir().join(zone))?;
    }
    if let Some(key) = storage_key(directory.path()) {
        fs::rename(key, cluster.data_dir().join(STORAGE_KEY))?;
    }
    cluster.up().await?;
    let compared = compare(&cluster, &expected, false).await;
    let compared = compared.with_context(|| cluster.last_words());
    let has_tables = |zone: &&str| cluster.data_dir().join(zone).join("state/db").exists();
    let with_tables: Vec<&str> = ZONES.into_iter().filter(has_tables).collect();
    ensure!(with_tables.is_empty(), "old metadata tables stay on {with_tables:?}");
    cluster.stop().await?;
    compared
}

/// The new cluster keeps its ports, and gets everything else of the stored node.
fn replace(stored: &Path, node: &Path) -> anyhow::Result<()> {
    for name in STORED {
        let from = stored.join(name);
        let to = node.join(name);
        if to.is_dir() {
            fs::remove_dir_all(&to)?;
        } else if to.exists() {
            fs::remove_file(&to)?;
        }
        // Only older versions have `state`, and only newer ones have `ages`.
        if from.exists() {
            fs::rename(&from, &to)
                .with_context(|| format!("{} to {}", from.display(), to.display()))?;
        }
    }
    Ok(())
}

async fn compare(cluster: &Cluster, expected: &Expected, is_restored: bool) -> anyhow::Result<()> {
    for address in cluster.addresses() {
        let client = sdk::client(&address, 3);
        for (stream, shards) in &expected.shards {
            let mut found = list_shards(&address, stream).await?;
            if is_restored {
                undo_restore(&mut found);
            }
            ensure!(&found == shards, "{address}, {stream}: {found:#?}\nexpected {shards:#?}");

            let mut records = Vec::new();
            for shard in shards.iter().filter_map(|shard| shard[0].as_str()) {
                records.extend(read(&client, stream, shard).await?);
            }
            let mut wanted = expected.records[stream].clone();
            wanted.sort();
            records.sort();
            let differ = records.iter().zip(&wanted).find(|(found, wanted)| found != wanted);
            ensure!(differ.is_none(), "{address}, {stream}: {differ:?}");
            let found = records.len();
            let wanted = wanted.len();
            ensure!(found == wanted, "{address}, {stream}: {found} of {wanted} records");
        }

        for (stream, wanted) in &expected.settings {
            let found = settings(&address, stream).await?;
            for (name, wanted) in wanted {
                let found = &found[name];
                ensure!(found == wanted, "{address}, {stream}: {name} is {found}, not {wanted}");
            }
        }
        if let Some(elsewhere) = &expected.elsewhere {
            compare_elsewhere(&address, elsewhere).await?;
        }
    }

    // What opened whole goes on.
    let client = sdk::client(&cluster.addresses()[0], 3);
    let put = client.put_record().stream_name("plain").partition_key("new").data(Blob::new("new"));
    put.send().await.context("a put to a stored stream")?;
    Ok(())
}

/// Removes the children that a restore has added, and reopens their parents.
fn undo_restore(shards: &mut Vec<Value>) {
    let is_added = |shard: &mut Value| shard[0].as_str() >= Some("shardId-000001000000");
    let parents: Vec<Value> = shards.extract_if(.., is_added).map(|it| it[1].clone()).collect();
    for shard in shards.iter_mut().filter(|shard| parents.contains(&shard[0])) {
        shard[4].as_object_mut().and_then(|range| range.remove("EndingSequenceNumber"));
    }
}

async fn call(address: &str, operation: &str, request: Value) -> anyhow::Result<Value> {
    let response = raw_http::kinesis(address, operation, &request, LIMIT).await?;
    let body = response.json()?;
    ensure!(response.status == 200, "{operation} at {address}: {body}");
    Ok(body)
}

/// The summary of a stream, with the other settings added in the form of `expected.json`.
async fn settings(address: &str, stream: &str) -> anyhow::Result<Value> {
    let name = json!({ "StreamName": stream });
    let mut summary = call(address, "DescribeStreamSummary", name.clone()).await?;
    let mut settings = summary["StreamDescriptionSummary"].take();
    let arn = settings["StreamARN"].clone();
    settings["Tags"] = call(address, "ListTagsForStream", name).await?["Tags"].take();
    let consumers = call(address, "ListStreamConsumers", json!({ "StreamARN": arn })).await?;
    let consumers = consumers["Consumers"].as_array().context("no Consumers")?;
    settings["Consumers"] = consumers.iter().map(|it| it["ConsumerARN"].clone()).collect();
    let mut policy = call(address, "GetResourcePolicy", json!({ "ResourceARN": arn })).await?;
    settings["Policy"] = policy["Policy"].take();
    Ok(settings)
}

async fn compare_elsewhere(address: &str, elsewhere: &Elsewhere) -> anyhow::Result<()> {
    let Elsewhere { account, region, stream, number } = elsewhere;
    // An access key of 12 digits selects the account.
    let config = sdk::client(address, 3).config().to_builder().region(Region::new(region.clone()));
    let config = config.credentials_provider(Credentials::new(account, "any", None, None, "test"));
    let client = aws_sdk_kinesis::Client::from_conf(config.build());
    let mut numbers = Vec::new();
    for shard in client.list_shards().stream_name(stream).send().await?.shards() {
        let records = read(&client, stream, shard.shard_id()).await?;
        numbers.extend(records.into_iter().map(|(_, number, ..)| number));
    }
    ensure!(numbers == [number.as_str()], "{address}, {stream} of {account}: {numbers:?}");
    Ok(())
}

/// In the form of `expected.json`: id, parents, key range, range of sequence numbers.
async fn list_shards(address: &str, stream: &str) -> anyhow::Result<Vec<Value>> {
    let answer = call(address, "ListShards", json!({ "StreamName": stream })).await?;
    let shards = answer["Shards"].as_array().context("no Shards")?;
    let told = [
        "ShardId",
        "ParentShardId",
        "AdjacentParentShardId",
        "HashKeyRange",
        "SequenceNumberRange",
    ];
    Ok(shards.iter().map(|shard| told.iter().map(|name| shard[name].clone()).collect()).collect())
}

fn digest(data: &[u8]) -> String {
    Sha256::digest(data).iter().take(8).map(|byte| format!("{byte:02x}")).collect()
}

async fn read(
    client: &aws_sdk_kinesis::Client,
    stream: &str,
    shard: &str,
) -> anyhow::Result<Vec<(String, String, String, String)>> {
    let mut iterator = Some(sdk::oldest(client, stream, shard).await?);
    let mut records = Vec::new();
    while let Some(from) = iterator {
        let answer = client.get_records().shard_iterator(from).send().await?;
        for record in answer.records() {
            let digest = digest(record.data().as_ref());
            let key = record.partition_key().context("a record without its key")?.to_owned();
            records.push((shard.to_owned(), record.sequence_number().to_owned(), key, digest));
        }
        let behind = answer.millis_behind_latest().unwrap_or_default();
        iterator = if behind > 0 { answer.next_shard_iterator().map(str::to_owned) } else { None };
    }
    Ok(records)
}
