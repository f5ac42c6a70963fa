//! What a node does with its secret, without it, and with another one, and what a listener between
//! nodes sees.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tristream_cluster_tests::clusters::admin;
use tristream_cluster_tests::clusters::processes::{self, ZONES};

use super::requests::{Http, LIMIT, Signer, kinesis};
use super::*;

/// Waits until a node has logged `text`.
async fn logged(cluster: &Cluster, text: &str) -> Result<()> {
    let look = async || Ok(cluster.last_words().contains(text).then_some(()));
    admin::wait(text, LIMIT, look).await.map_err(|error| error.context(cluster.last_words()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_node_never_restarts_open_and_joins_only_with_the_secret() -> Result<()> {
    let mut cluster = Cluster::start(secured::options(true)).await?;
    let key = user(&cluster, "app", allow("kinesis:*", "*")).await?;
    let file = cluster.data_dir().join("secrets/secret");
    let secret = std::fs::read(&file)?;
    let list = Http::kinesis("ListStreams", &json!({}));
    cluster.stop().await?;

    // Alone, a node cannot know whether a user's key was revoked in the meantime.
    cluster.restart("az-a")?;
    cluster.wait_serving("az-a").await?;
    let address = cluster.kinesis("az-a")?;
    assert_eq!(
        list.send(&address, Signer::Nobody).await?.json()?["__type"],
        "MissingAuthenticationTokenException"
    );
    assert_eq!(list.send(&address, Signer::Key(&key)).await?.status, 503);
    cluster.terminate("az-a").await?;

    std::fs::remove_file(&file)?;
    assert!(cluster.up().await.is_err());
    assert!(!file.exists(), "a lost secret was replaced");
    logged(&cluster, "secret is missing").await?;
    std::fs::write(&file, "ab".repeat(32))?;
    cluster.restart("az-a")?;
    logged(&cluster, "has another secret").await?;
    cluster.wait_gone("az-a").await?;

    std::fs::write(&file, &secret)?;
    cluster.use_up_arguments(&[]);
    cluster.up().await?;
    assert!(kinesis(&cluster, Signer::Nobody, "ListStreams", json!({})).await.is_err());
    kinesis(&cluster, Signer::Key(&key), "ListStreams", json!({})).await.unwrap();

    // A secret in the node's own directory takes precedence.
    cluster.wipe("az-c").await?;
    let own = cluster.data_dir().join("az-c/secret");
    std::fs::write(&own, "ab".repeat(32))?;
    cluster.join("az-c")?;
    logged(&cluster, "has another cluster secret").await?;
    cluster.terminate("az-c").await?;
    std::fs::remove_file(&own)?;
    cluster.join("az-c")?;
    cluster.wait_ready("az-c").await?;
    let address = cluster.kinesis("az-c")?;
    assert_eq!(list.send(&address, Signer::Nobody).await?.status, 400);
    assert_eq!(list.send(&address, Signer::Key(&key)).await?.status, 200);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_variable_of_compose_founds_a_secured_cluster() -> Result<()> {
    let cluster =
        Cluster::start(processes::Options { as_compose: true, ..secured::options(true) }).await?;
    assert!(kinesis(&cluster, Signer::Nobody, "ListStreams", json!({})).await.is_err());
    let key = user(&cluster, "app", allow("kinesis:ListStreams", "*")).await?;
    kinesis(&cluster, Signer::Key(&key), "ListStreams", json!({})).await.unwrap();
    Ok(())
}

type Heard = Arc<Mutex<Vec<Vec<u8>>>>;

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    heard: &Heard,
) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let at = {
        let mut heard = heard.lock();
        heard.push(Vec::new());
        heard.len() - 1
    };
    loop {
        let length = from.read(&mut buffer).await?;
        anyhow::ensure!(length > 0, "the end");
        heard.lock()[at].extend(&buffer[..length]);
        to.write_all(&buffer[..length]).await?;
    }
}

/// Relays connections to `target`, and keeps their bytes.
async fn tap(listener: TcpListener, target: String, heard: Heard) {
    let mut connections = JoinSet::new();
    while let Ok((near, _)) = listener.accept().await {
        let target = target.clone();
        let heard = heard.clone();
        connections.spawn(async move {
            let far = TcpStream::connect(target).await?;
            near.set_nodelay(true).and(far.set_nodelay(true))?;
            let (from_near, to_near) = near.into_split();
            let (from_far, to_far) = far.into_split();
            tokio::try_join!(copy(from_near, to_far, &heard), copy(from_far, to_near, &heard))
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypted_record_is_in_no_traffic_between_nodes() -> Result<()> {
    let mut cluster = Cluster::start(processes::Options::default()).await?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    cluster.stop().await?;
    let heard = Heard::default();
    let mut taps = JoinSet::new();
    for zone in ZONES {
        let path = cluster.data_dir().join(zone).join("node.toml");
        let mut settings: toml::Table = toml::from_str(&std::fs::read_to_string(&path)?)?;
        for other in settings["nodes"]
            .as_array_mut()
            .unwrap()
            .iter_mut()
            .filter(|it| it["az"].as_str() != Some(zone))
        {
            for port in ["peer", "kinesis"] {
                let listener = TcpListener::bind("127.0.0.1:0").await?;
                let address =
                    std::mem::replace(&mut other[port], listener.local_addr()?.to_string().into());
                taps.spawn(tap(listener, address.as_str().unwrap().to_owned(), heard.clone()));
            }
        }
        std::fs::write(&path, toml::to_string(&settings)?)?;
        cluster.restart(zone)?;
    }
    for zone in ZONES {
        cluster.wait_ready(zone).await?;
    }
    // Through every node, so that puts are forwarded, and with a look at the console, which asks
    // the other nodes.
    let exercise = async |word: &str, signer: Signer<'_>| {
        for zone in ZONES {
            let put = secured::sdk(&cluster, zone)?.put_record().stream_name("orders");
            put.partition_key(format!("key-{word}"))
                .data(format!("data-{word}").into_bytes().into())
                .send()
                .await?;
            for page in ["cluster", "hour", "keys?stream=orders&shard=0", "records?stream=orders"] {
                let page = Http::page("GET", &format!("/console/api/{page}"), "");
                assert_eq!(
                    page.send(&cluster.kinesis(zone)?, signer).await?.status,
                    200,
                    "{page:?}"
                );
            }
        }
        let is_heard = |text: String| {
            heard.lock().iter().any(|it| memchr::memmem::find(it, text.as_bytes()).is_some())
        };
        anyhow::Ok([is_heard(format!("key-{word}")), is_heard(format!("data-{word}"))])
    };
    assert_eq!(exercise("in-the-clear", Signer::Nobody).await?, [true, true]);

    let secrets = cluster.data_dir().join("secrets");
    run(&cluster, &format!("secure --trial --secrets {}", secrets.display())).await?;
    let key = root(&cluster);
    let start =
        json!({"StreamName": "orders", "EncryptionType": "KMS", "KeyId": "alias/aws/kinesis"});
    kinesis(&cluster, Signer::Key(&key), "StartStreamEncryption", start).await.unwrap();
    assert_eq!(exercise("encrypted", Signer::Key(&key)).await?, [false, false]);
    let secret = std::fs::read_to_string(secrets.join("secret"))?;
    assert!(
        !heard.lock().iter().any(|it| memchr::memmem::find(it, secret.trim().as_bytes()).is_some())
    );
    Ok(())
}
