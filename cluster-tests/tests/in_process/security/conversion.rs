//! A running cluster is secured, grows, and has its secret rotated, while clients with a valid key
//! put without pause.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::future::BoxFuture;
use tokio::task::JoinHandle;
use tristream_client::Start;
use tristream_client::domain::{PartitionKey, Record};
use tristream_cluster_tests::clients::sdk;
use tristream_cluster_tests::clusters::processes::{self, ZONES};
use tristream_cluster_tests::clusters::{admin, binary};
use tristream_security::{Secret, Secrets};

use super::requests::{Grpc, Http, LIMIT, Signer, kinesis, once};
use super::*;

/// Attempts of the AWS SDK. With its pauses they outlast the restart of its node.
const ATTEMPTS: u32 = 20;

/// Puts 0, 1, 2 and so on under its own key, and ends at its first error.
struct Producer {
    key: String,
    acked: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<()>>,
}

impl Producer {
    #[allow(clippy::disallowed_methods)]
    fn start(
        key: &str,
        put: impl Fn(String, String) -> BoxFuture<'static, Result<()>> + Send + 'static,
    ) -> Producer {
        let acked = Arc::new(AtomicUsize::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let own_key = key.to_owned();
        let count = acked.clone();
        let is_over = stop.clone();
        let task = tokio::spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                put(own_key.clone(), count.load(Ordering::Relaxed).to_string()).await?;
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Ok(())
        });
        Producer { key: key.to_owned(), acked, stop, task }
    }

    fn with_sdk(name: &str, address: &str, key: &Credentials) -> Result<Producer> {
        let client = sdk::client_with(&format!("http://{address}"), key, None, ATTEMPTS)?;
        Ok(Producer::start(name, move |key, data| {
            let put = client
                .put_record()
                .stream_name("orders")
                .partition_key(key)
                .data(data.into_bytes().into());
            Box::pin(async { put.send().await.map(drop).map_err(|error| anyhow!("{error:?}")) })
        }))
    }

    fn with_native(name: &str, client: Client) -> Producer {
        Producer::start(name, move |key, data| {
            let client = client.clone();
            let partition_key = PartitionKey::new(&key).unwrap();
            let record =
                Record { partition_key, explicit_hash_key: None, origin: None, data: data.into() };
            Box::pin(async move { Ok(client.put(&"orders".parse()?, record).await.map(drop)?) })
        })
    }

    async fn finish(self) -> Result<(String, usize)> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?.with_context(|| format!("a put of {} failed", self.key))?;
        Ok((self.key, self.acked.load(Ordering::Relaxed)))
    }
}

/// Waits until each producer has stored some more records, or has failed.
async fn progress(producers: &[Producer]) -> Result<()> {
    for producer in producers {
        let goal = producer.acked.load(Ordering::Relaxed) + 10;
        let is_done =
            || producer.acked.load(Ordering::Relaxed) >= goal || producer.task.is_finished();
        admin::wait(&format!("puts of {}", producer.key), PROCESS_LIMIT, async || {
            Ok(is_done().then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_cluster_is_secured_under_load_although_a_node_is_killed_midway() -> Result<()> {
    convert(None).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the previous release: .ci/run upgrade"]
async fn a_cluster_of_the_previous_release_is_upgraded_and_secured_under_load() -> Result<()> {
    let older = std::env::var_os("TRISTREAM_OLDER_BIN").context("set TRISTREAM_OLDER_BIN")?;
    convert(Some(older.into())).await
}

/// With an `older` binary, the cluster begins with that one and is upgraded first.
async fn convert(older: Option<PathBuf>) -> Result<()> {
    let is_upgraded = older.is_some();
    let mut cluster =
        Cluster::start(processes::Options { binary: older, ..Default::default() }).await?;
    run(&cluster, "stream create orders --shards 4 --wait").await?;
    // The secret comes from elsewhere, so the root key is known while the cluster still accepts any
    // key.
    let elsewhere = tempfile::tempdir()?;
    let secret = Secret::new([7; 32]);
    std::fs::write(elsewhere.path().join("secret"), Secrets::from(secret.clone()).text())?;
    let secure = |cluster: &Cluster, flags: &str| {
        let mut command = cluster.tristream(&format!("secure --json{flags}"));
        command.env("TRISTREAM_SECRETS", elsewhere.path());
        async move {
            anyhow::Ok(serde_json::from_str::<Value>(
                &command::stdout(&mut command, PROCESS_LIMIT).await?,
            )?)
        }
    };
    let with_sdk = |cluster: &Cluster, name: &str, key: &Credentials| -> Result<Vec<Producer>> {
        ZONES
            .iter()
            .map(|zone| Producer::with_sdk(&format!("{name}-{zone}"), &cluster.kinesis(zone)?, key))
            .collect()
    };
    let mut of_root = with_sdk(&cluster, "root", &secret.root_key())?;

    if is_upgraded {
        for zone in ZONES {
            progress(&of_root).await?;
            cluster.terminate(zone).await?;
            cluster.use_binary(binary::tristream()?);
            cluster.restart(zone)?;
            cluster.wait_ready(zone).await?;
        }
    }
    admin::wait("the newest cluster version", LIMIT, async || {
        Ok((admin::view(&cluster.addresses()[0]).await?.cluster_version >= Some(6)).then_some(()))
    })
    .await?;
    progress(&of_root).await?;

    secure(&cluster, " --trial").await?;
    // From here on, commands find the secret in the directory of `up`, where the nodes have put it.
    tristream_cli::secrets::ensure(&cluster.data_dir().join("secrets"))?;
    let key = secured::create_user(&cluster, "app", &Policy::Producer("orders")).await?;
    let mut producers = with_sdk(&cluster, "app", &key)?;
    of_root.push(Producer::with_native("native", native(&cluster, &key)?));
    kinesis(&cluster, Signer::Nobody, "ListStreams", json!({})).await.unwrap();
    let trial = secure(&cluster, " --trial").await?.to_string();
    assert!(trial.contains("kinesis:ListStreams"), "{trial}");
    assert!(!trial.contains("kinesis:Put"), "{trial}");
    let mut clear = Grpc::in_the_clear(&cluster).await?;
    let mut impostor = Grpc::over_tls(&cluster).await?;
    clear.user_agent = "tristream-node/az-b";
    impostor.user_agent = "tristream-node/az-b";
    let as_node =
        async |grpc: &Grpc| grpc.call("Peer/LedGroups", Signer::Nobody, once(vec![])).await;
    assert!(
        !as_node(&clear).await?.starts_with("status"),
        "a node may not have begun the trial yet"
    );
    assert!(as_node(&impostor).await?.contains("Only nodes"));

    cluster.kill("az-b").await?;
    let enforcing = secure(&cluster, "");
    let revive = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.restart("az-b")
    };
    tokio::try_join!(enforcing, revive)?;
    progress(&producers).await?;
    progress(&of_root).await?;
    assert!(kinesis(&cluster, Signer::Nobody, "ListStreams", json!({})).await.is_err());
    assert!(as_node(&clear).await.is_err(), "a clear connection has outlived the trial");
    clear = Grpc::in_the_clear(&cluster).await?;
    clear.user_agent = impostor.user_agent;
    assert!(as_node(&clear).await?.contains("requires TLS"));

    run(&cluster, "secure --rotate").await?;
    progress(&of_root).await?;
    // The old root key and the old authority last until the old secret is retired.
    let mut acked = BTreeMap::new();
    for producer in of_root {
        acked.extend([producer.finish().await?]);
    }
    producers.push(Producer::with_native("native-new", native(&cluster, &key)?));
    progress(&producers).await?;
    run(&cluster, "secure --retire").await?;
    progress(&producers).await?;
    for producer in producers {
        acked.extend([producer.finish().await?]);
    }
    let refused =
        kinesis(&cluster, Signer::Key(&secret.root_key()), "ListStreams", json!({})).await;
    assert!(refused.is_err_and(|error| error.starts_with("UnrecognizedClientException")));
    read_back(&cluster, &acked).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_secured_cluster_grows_rotates_its_keys_and_shrinks_under_load() -> Result<()> {
    let cluster = Cluster::start(secured::options(true)).await?;
    run(&cluster, "stream create orders --shards 4 --wait").await?;
    let encrypt = async || {
        let start =
            json!({"StreamName": "orders", "EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"});
        kinesis(&cluster, Signer::Key(&root(&cluster)), "StartStreamEncryption", start)
            .await
            .unwrap();
    };
    encrypt().await;
    let key = secured::create_user(&cluster, "app", &Policy::Producer("orders")).await?;
    let mut producers = vec![Producer::with_sdk("first", &cluster.kinesis("az-a")?, &key)?];
    progress(&producers).await?;

    let mut added = cluster.grow(&[]).await?;
    let address = added[0].kinesis.clone();
    let unsigned = Http::kinesis("ListStreams", &json!({})).send(&address, Signer::Nobody).await?;
    assert_eq!(unsigned.json()?["__type"], "MissingAuthenticationTokenException");
    producers.push(Producer::with_sdk("added", &address, &key)?);
    encrypt().await;
    for step in ["secure --rotate", "secure --retire"] {
        run(&cluster, step).await?;
        progress(&producers).await?;
    }
    cluster.remove(added.remove(1)).await?;
    progress(&producers).await?;
    let mut acked = BTreeMap::new();
    for producer in producers {
        acked.extend([producer.finish().await?]);
    }

    // The added node holds only some of the shards, and forwards the other reads.
    let aws = sdk::client_with(&format!("http://{address}"), &root(&cluster), None, ATTEMPTS)?;
    for shard in aws.list_shards().stream_name("orders").send().await?.shards() {
        let put = aws.put_record().stream_name("orders").partition_key(shard.shard_id());
        let put = put.explicit_hash_key(shard.hash_key_range().unwrap().starting_hash_key());
        let number = put.data(b"0".to_vec().into()).send().await?.sequence_number;
        acked.insert(shard.shard_id().to_owned(), 1);
        let from = aws.get_shard_iterator().stream_name("orders").shard_id(shard.shard_id());
        let from =
            from.shard_iterator_type("AT_SEQUENCE_NUMBER".into()).starting_sequence_number(number);
        let read = aws.get_records().set_shard_iterator(from.send().await?.shard_iterator);
        let record =
            admin::wait("the record", LIMIT, async || Ok(read.clone().send().await?.records.pop()))
                .await?;
        assert_eq!((record.data.as_ref(), record.encryption_type), (&b"0"[..], Some("KMS".into())));
    }
    read_back(&cluster, &acked).await
}

/// Checks that the stream has the records 0, 1, 2 and so on of each key, as many as were
/// acknowledged.
async fn read_back(cluster: &Cluster, acked: &BTreeMap<String, usize>) -> Result<()> {
    let mut consumer =
        native(cluster, &root(cluster))?.consumer(&"orders".parse()?, Start::TrimHorizon).await?;
    let mut read: BTreeMap<String, usize> = BTreeMap::new();
    while read != *acked {
        for record in tokio::time::timeout(LIMIT, consumer.next()).await?.unwrap()?.records {
            let count = read.entry(record.partition_key.as_str().to_owned()).or_default();
            assert_eq!(record.data, count.to_string(), "of {:?}", record.partition_key);
            *count += 1;
        }
    }
    Ok(())
}
