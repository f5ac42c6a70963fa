//! Encryption at rest: what a cluster's files hold, what clients are told, and what a
//! restore needs.

mod backups;
mod kms;
mod missing_key;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use aws_sdk_kinesis::Client;
use aws_sdk_kinesis::config::Credentials;
use aws_sdk_kinesis::primitives::Blob;
use aws_sdk_kinesis::types::{
    EncryptionType, Record, ShardIteratorType, StartingPosition, SubscribeToShardEventStream,
};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT, ZONES};
use tristream_blackbox::command;
use tristream_security::Secrets;

const STREAM: &str = "orders";
const FIRST_SHARD: &str = "shardId-000000000000";

/// Records by their names, each with whether it is encrypted.
type Expected = Vec<(String, bool)>;

fn options(arguments: &[&str]) -> Options {
    let up_arguments = arguments.iter().map(|word| (*word).to_owned()).collect();
    Options { up_arguments, ..Options::default() }
}

fn secret_file(cluster: &Cluster) -> PathBuf {
    cluster.data_dir().join("secrets/secret")
}

fn client(cluster: &Cluster, node: usize, id: &str, secret: &str) -> Client {
    let config = sdk::client(&cluster.addresses()[node], 3).config().to_builder();
    let credentials = Credentials::new(id, secret, None, None, "static");
    Client::from_conf(config.credentials_provider(credentials).build())
}

fn root(cluster: &Cluster, node: usize) -> anyhow::Result<Client> {
    let secrets = Secrets::parse(&std::fs::read_to_string(secret_file(cluster))?);
    let key = secrets.map_err(anyhow::Error::msg)?.newest().root_key();
    Ok(client(cluster, node, &key.access_key_id, &key.secret_access_key))
}

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), PROCESS_LIMIT).await
}

async fn start(client: &Client, key: &str) -> anyhow::Result<()> {
    let start = client.start_stream_encryption().stream_name(STREAM).key_id(key);
    start.encryption_type(EncryptionType::Kms).send().await?;
    Ok(())
}

async fn stop(client: &Client) -> anyhow::Result<()> {
    let stop = client.stop_stream_encryption().stream_name(STREAM).key_id("any");
    stop.encryption_type(EncryptionType::Kms).send().await?;
    Ok(())
}

/// Puts a record whose data and key derive from `name`. Returns whether the response calls it
/// encrypted.
async fn put(client: &Client, name: &str) -> anyhow::Result<bool> {
    let put = client.put_record().stream_name(STREAM).partition_key(format!("key-of-{name}"));
    let response = put.data(Blob::new(format!("data-of-{name}"))).send().await?;
    Ok(response.encryption_type() == Some(&EncryptionType::Kms))
}

/// Puts a record through each node.
async fn put_everywhere(
    cluster: &Cluster,
    step: &str,
    is_encrypted: bool,
    expected: &mut Expected,
) -> anyhow::Result<()> {
    for node in 0..3 {
        let name = format!("{step}-{node}");
        let is_reported = put(&root(cluster, node)?, &name).await?;
        // A node that has just started, or whose replica lags, does not know.
        ensure!(is_encrypted || !is_reported, "{name} was reported as encrypted");
        expected.push((name, is_encrypted));
    }
    expected.sort();
    Ok(())
}

fn describe(record: &Record) -> (String, bool) {
    let data = String::from_utf8_lossy(record.data().as_ref());
    let name = data.trim_start_matches("data-of-").to_owned();
    assert_eq!(record.partition_key(), Some(format!("key-of-{name}").as_str()));
    (name, record.encryption_type() == Some(&EncryptionType::Kms))
}

async fn read_all(client: &Client) -> anyhow::Result<Expected> {
    let mut all = Vec::new();
    for shard in sdk::shards(client, STREAM).await? {
        let mut next = Some(sdk::oldest(client, STREAM, &shard).await?);
        while let Some(iterator) = next {
            let page = client.get_records().shard_iterator(iterator).send().await?;
            all.extend(page.records().iter().map(describe));
            let has_more = page.millis_behind_latest() != Some(0);
            next = if has_more { page.next_shard_iterator } else { None };
        }
    }
    all.sort();
    Ok(all)
}

/// The records of the first shard, which is closed.
async fn subscribe(client: &Client) -> anyhow::Result<Expected> {
    let arn = format!("arn:aws:kinesis:us-east-1:000000000000:stream/{STREAM}");
    let register = client.register_stream_consumer().stream_arn(arn).consumer_name("reader");
    let consumer = register.send().await?.consumer.context("no consumer")?;
    let from = StartingPosition::builder().r#type(ShardIteratorType::TrimHorizon).build()?;
    let subscribe = client.subscribe_to_shard().consumer_arn(consumer.consumer_arn);
    let mut response = subscribe.shard_id(FIRST_SHARD).starting_position(from).send().await?;
    let mut all = Vec::new();
    while let Some(SubscribeToShardEventStream::SubscribeToShardEvent(event)) =
        response.event_stream.recv().await?
    {
        all.extend(event.records().iter().map(describe));
    }
    all.sort();
    Ok(all)
}

fn contents(dir: &Path, all: &mut Vec<Vec<u8>>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        match entry?.path() {
            path if path.is_dir() => contents(&path, all)?,
            path => all.push(std::fs::read(path)?),
        }
    }
    Ok(())
}

/// Checks that the files below `dir` show exactly the records that are not encrypted.
fn check_files(dir: &Path, expected: &Expected) -> anyhow::Result<()> {
    let mut files = Vec::new();
    let mut found = Vec::new();
    contents(dir, &mut files)?;
    for file in &files {
        let around = |at: usize| &file[at.saturating_sub(4)..file.len().min(at + 40)];
        found.extend(memchr::memmem::find_iter(file, "-of-").map(around));
    }
    for (name, is_encrypted) in expected {
        for text in [format!("data-of-{name}"), format!("key-of-{name}")] {
            let is_found =
                found.iter().any(|it| memchr::memmem::find(it, text.as_bytes()).is_some());
            ensure!(is_found != *is_encrypted, "{text} in {}: {is_found}", dir.display());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn encrypted_records_are_in_no_file_and_are_restored_only_with_the_secret()
-> anyhow::Result<()> {
    let mut cluster = Cluster::start(options(&["--secure"])).await?;
    let first = root(&cluster, 0)?;
    let mut expected = Expected::new();
    sdk::create_stream(&first, STREAM, 1).await?;
    put_everywhere(&cluster, "before", false, &mut expected).await?;
    start(&first, "a").await?;
    ensure!(put(&first, "reported").await?, "an encrypted record was not reported as one");
    expected.push(("reported".to_owned(), true));
    put_everywhere(&cluster, "started", true, &mut expected).await?;
    start(&root(&cluster, 1)?, "a").await?;
    put_everywhere(&cluster, "rotated", true, &mut expected).await?;
    stop(&root(&cluster, 2)?).await?;
    put_everywhere(&cluster, "stopped", false, &mut expected).await?;

    cluster.kill("az-c").await?;
    start(&first, "b").await?;
    cluster.restart("az-c")?;
    cluster.wait_ready("az-c").await?;
    put_everywhere(&cluster, "missed", true, &mut expected).await?;

    let split = first.split_shard().stream_name(STREAM).shard_to_split(FIRST_SHARD);
    split.new_starting_hash_key((1_u128 << 127).to_string()).send().await?;
    sdk::wait_shards(&first, STREAM, 2, PROCESS_LIMIT).await?;
    ensure!(subscribe(&first).await? == expected);
    put_everywhere(&cluster, "split", true, &mut expected).await?;

    let elsewhere = tempfile::tempdir()?;
    let [old_secret, secret, backup] = ["old", "new", "backup"].map(|it| elsewhere.path().join(it));
    std::fs::copy(secret_file(&cluster), &old_secret)?;
    run(&cluster, "secure --rotate").await?;
    run(&cluster, "secure --retire").await?;
    std::fs::copy(secret_file(&cluster), &secret)?;
    let newest = tristream_cli::secrets::read(&secret)?.newest().id().to_owned();
    let new_key = format!(r#""wrapped":{{"secret":"{newest}""#);
    tristream_blackbox::clusters::admin::wait(
        "a data key that the old secret cannot open",
        PROCESS_LIMIT,
        async || {
            let mut files = Vec::new();
            contents(&cluster.data_dir().join("az-a/log"), &mut files)?;
            Ok(files.iter().find_map(|file| memchr::memmem::find(file, new_key.as_bytes())))
        },
    )
    .await?;
    cluster.stop().await?;
    cluster.up().await?;
    put_everywhere(&cluster, "restarted", true, &mut expected).await?;
    for node in 0..3 {
        ensure!(read_all(&root(&cluster, node)?).await? == expected, "node {node}");
    }

    run(&cluster, "user create alice").await?;
    let mut back_up = cluster.tristream(&format!("backup {}", backup.display()));
    let output = command::output(&mut back_up, PROCESS_LIMIT).await?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() && said.contains("needs the cluster secret"), "{output:?}");
    cluster.stop().await?;
    // The parent directory also has the output of the processes.
    check_files(cluster.data_dir().parent().context("no parent")?, &expected)?;
    check_files(&backup, &expected)?;

    let survivor = elsewhere.path().join("survivor");
    std::fs::rename(cluster.data_dir(), &survivor)?;
    for source in [backup, survivor.join("az-b")] {
        let line =
            format!("restore {} --data-dir {}", source.display(), cluster.data_dir().display());
        let with = |file: &Path| format!("{line} --secret-file {}", file.display());
        for (line, why) in [(line.clone(), "is secured"), (with(&old_secret), "does not hold")] {
            let output = command::output(&mut cluster.tristream(&line), PROCESS_LIMIT).await?;
            ensure!(String::from_utf8_lossy(&output.stderr).contains(why), "{output:?}");
            ensure!(!output.status.success() && !cluster.data_dir().exists());
        }
        let output = command::output(&mut cluster.tristream(&with(&secret)), PROCESS_LIMIT).await?;
        let says = |text| String::from_utf8_lossy(&output.stderr).contains(text);
        ensure!(output.status.success() && says("delivered twice"), "{output:?}");
        cluster.use_up_arguments(&[]);
        cluster.up().await?;
        let mut expected = expected.clone();
        put_everywhere(&cluster, "restored", true, &mut expected).await?;
        ensure!(read_all(&root(&cluster, 0)?).await? == expected);
        ensure!(run(&cluster, "user list").await?.contains("alice"));
        ensure!(put(&client(&cluster, 1, "test", "test"), "stranger").await.is_err());
        cluster.stop().await?;
        check_files(&cluster.data_dir(), &expected)?;
        std::fs::remove_dir_all(cluster.data_dir())?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_encrypts_with_its_storage_key() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    let open = client(&cluster, 0, "test", "test");
    sdk::create_stream(&open, STREAM, 1).await?;
    ensure!(!put(&open, "before").await?);
    start(&open, "a").await?;
    ensure!(put(&open, "open").await?);
    let mut expected = vec![("before".to_owned(), false), ("open".to_owned(), true)];
    ensure!(read_all(&open).await? == expected);

    run(&cluster, "stream create plain --shards 1 --wait").await?;
    run(&cluster, "put plain readable").await?;

    let elsewhere = tempfile::tempdir()?;
    let [key, backup] = ["key", "backup"].map(|it| elsewhere.path().join(it));
    let mut back_up = cluster.tristream(&format!("backup {} --storage-key kept", backup.display()));
    let backed_up = command::output(&mut back_up, PROCESS_LIMIT).await?;
    cluster.stop().await?;
    check_files(cluster.data_dir().parent().context("no parent")?, &expected)?;
    check_files(&backup, &expected)?;
    ensure!(String::from_utf8_lossy(&backed_up.stderr).contains("needs the storage key"));

    std::fs::copy(cluster.data_dir().join("secrets/storage-key"), &key)?;
    std::fs::remove_dir_all(cluster.data_dir())?;
    let line = format!("restore {} --data-dir {}", backup.display(), cluster.data_dir().display());
    let refused = run(&cluster, &line).await.unwrap_err().to_string();
    ensure!(refused.contains("need the storage key"), "{refused}");

    run(&cluster, &format!("{line} --without-storage-key")).await?;
    cluster.up().await?;
    let plain = run(&cluster, "tail plain --from trim-horizon --no-follow --raw").await?;
    ensure!(plain == "readable\n" && read_all(&open).await.is_err());
    cluster.stop().await?;
    std::fs::remove_dir_all(cluster.data_dir())?;

    run(&cluster, &format!("{line} --storage-key-file {}", key.display())).await?;
    cluster.up().await?;
    ensure!(read_all(&open).await? == expected);

    run(&cluster, "secure").await?;
    put_everywhere(&cluster, "secured", true, &mut expected).await?;
    cluster.stop().await?;
    cluster.up().await?;
    ensure!(read_all(&root(&cluster, 1)?).await? == expected);
    check_files(&cluster.data_dir(), &expected)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_any_key_refuses_to_encrypt() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options::default()).await?;
    cluster.stop().await?;
    std::fs::remove_dir_all(cluster.data_dir().join("secrets"))?;
    ZONES.into_iter().try_for_each(|zone| cluster.restart(zone))?;
    cluster.wait_ready("az-a").await?;
    let open = client(&cluster, 0, "test", "test");
    sdk::create_stream(&open, STREAM, 1).await?;

    let refused = format!("{:?}", start(&open, "a").await.unwrap_err());

    ensure!(refused.contains("storage key"), "{refused}");
    ensure!(!put(&open, "plain").await?);

    run(&cluster, "secure --trial").await?;
    start(&open, "a").await?;
    ensure!(put(&open, "secured").await?);
    Ok(())
}
