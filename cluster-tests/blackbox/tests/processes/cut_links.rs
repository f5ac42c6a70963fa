//! Every node of a secured cluster serves its clients while one link is cut. `cluster-tests/cut_links.py` cuts each link
//! in the kernel, also with six nodes.

use std::time::Duration;

use anyhow::{Context, ensure};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::processes::{Cluster, ZONES};
use tristream_blackbox::clusters::{admin, secured};
use tristream_blackbox::command;

const LIMIT: Duration = Duration::from_secs(60);
const STREAM: &str = "orders";
/// Enough to reach all three shards.
const KEYS: usize = 12;

async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let mut tristream = cluster.tristream(line);
    tristream.env("TRISTREAM_SECRETS", secured::secrets_dir(cluster).context("no secrets")?);
    command::stdout(&mut tristream, LIMIT).await
}

async fn wait_relays(cluster: &Cluster, count: usize) -> anyhow::Result<()> {
    admin::wait(&format!("{count} warnings of a relay"), LIMIT, async || {
        let status = run(cluster, "status").await?;
        Ok((status.matches(" through az-b, because ").count() == count).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_while_one_link_is_cut() -> anyhow::Result<()> {
    let mut options = secured::options(true);
    options.up_arguments.extend(["--enable-faults", "--stream", "orders:3"].map(Into::into));
    let cluster = Cluster::start(options).await?;
    serves(&cluster).await.with_context(|| cluster.last_words())
}

async fn serves(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, "fault partition --az az-a --from az-c --for 5m").await?;
    // A put of this size takes many chunks of a tunnel.
    let data = vec![7; 300_000];
    for zone in ZONES {
        let client = secured::sdk(cluster, zone)?;
        admin::wait(&format!("a new stream at {zone}"), LIMIT, async || {
            let _ = client.create_stream().stream_name(zone).shard_count(1).send().await;
            sdk::open_shards(&client, zone).await
        })
        .await?;
    }
    wait_relays(cluster, 2).await?;
    for zone in ZONES {
        let client = secured::sdk(cluster, zone)?;
        for key in 0..KEYS {
            let put = client.put_record().stream_name(STREAM).partition_key(key.to_string());
            put.data(data.clone().into())
                .send()
                .await
                .with_context(|| format!("a put at {zone}"))?;
        }
    }
    for zone in ZONES {
        let (client, mut count) = (secured::sdk(cluster, zone)?, 0);
        for shard in sdk::shards(&client, STREAM).await? {
            let oldest = sdk::oldest(&client, STREAM, &shard).await?;
            count += sdk::read_on(&client, &shard, oldest).await?.len();
        }
        ensure!(count == KEYS * ZONES.len(), "{zone} has {count} records");
    }
    run(cluster, "fault heal").await?;
    wait_relays(cluster, 0).await
}
