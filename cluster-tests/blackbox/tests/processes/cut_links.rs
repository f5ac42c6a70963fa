//! Every node of a secured cluster serves its clients while one link is cut or gray, and a gray
//! node gives way. `cluster-tests/matrix` cuts each link in the kernel, also with six nodes.

use std::time::Duration;

use anyhow::{Context, ensure};
use tristream_blackbox::clients::{raw_http, sdk};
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

async fn start() -> anyhow::Result<Cluster> {
    let mut options = secured::options(true);
    options.up_arguments.extend(["--enable-faults", "--stream", "orders:3"].map(Into::into));
    Cluster::start(options).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_while_one_link_is_cut() -> anyhow::Result<()> {
    let cluster = start().await?;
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
        let client = secured::sdk(cluster, zone)?;
        let mut count = 0;
        for shard in sdk::shards(&client, STREAM).await? {
            let oldest = sdk::oldest(&client, STREAM, &shard).await?;
            count += sdk::read_on(&client, &shard, oldest).await?.len();
        }
        ensure!(count == KEYS * ZONES.len(), "{zone} has {count} records");
    }

    run(cluster, "fault heal").await?;
    wait_relays(cluster, 0).await
}

/// Waits until every shard has taken records that exceed a packet, at each of these zones.
async fn put_large(cluster: &Cluster, zones: &[&str]) -> anyhow::Result<()> {
    for zone in zones {
        let client = secured::sdk(cluster, zone)?;
        for key in 0..KEYS {
            admin::wait(&format!("a put at {zone}"), LIMIT, async || {
                let put = client.put_record().stream_name(STREAM).partition_key(key.to_string());
                put.data(vec![7; 4_000].into()).send().await?;
                Ok(Some(()))
            })
            .await?;
        }
    }
    Ok(())
}

/// Waits until az-c leads groups and passes its health check, or does neither.
async fn wait_in_service(cluster: &Cluster, is_wanted: bool) -> anyhow::Result<()> {
    admin::wait(if is_wanted { "az-c to serve" } else { "az-c to give way" }, LIMIT, async || {
        let check = raw_http::get(&cluster.kinesis("az-c")?, "/readyz?node", LIMIT).await?.status;
        let leaders = secured::view(cluster, "az-a").await?.leaders(STREAM);
        let leads = leaders.iter().any(|(_, zone)| zone.as_deref() == Some("az-c"));
        ensure!([check == 200, leads] == [is_wanted; 2], "{check}, {leaders:?}");
        Ok(Some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gray_link_is_relayed_and_used_again_after_the_heal() -> anyhow::Result<()> {
    let cluster = start().await?;
    let test = async {
        wait_in_service(&cluster, true).await?;
        run(&cluster, "fault gray-link --az az-a --from az-c --for 10m").await?;
        put_large(&cluster, &ZONES).await?;
        wait_relays(&cluster, 2).await?;
        let status = run(&cluster, "status").await?;
        let reason = "began using a relay to az-c (az-b), because ";
        ensure!(status.contains(&format!(" ago, az-a {reason}")), status);
        let list = run(&cluster, "fault list").await?;
        ensure!(list.contains("az-a: no message of more than 1400 bytes to and from az-c;"), list);
        wait_in_service(&cluster, true).await?;
        run(&cluster, "fault heal").await?;
        wait_relays(&cluster, 0).await?;
        put_large(&cluster, &ZONES).await
    };
    test.await.with_context(|| cluster.last_words())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gray_node_gives_way_fails_its_check_and_returns() -> anyhow::Result<()> {
    let cluster = start().await?;
    let test = async {
        wait_in_service(&cluster, true).await?;
        run(&cluster, "fault gray-link --az az-c --for 10m").await?;
        put_large(&cluster, &["az-a", "az-b"]).await?;
        wait_in_service(&cluster, false).await?;
        run(&cluster, "fault heal").await?;
        wait_in_service(&cluster, true).await?;
        put_large(&cluster, &ZONES).await
    };
    test.await.with_context(|| cluster.last_words())
}

#[tokio::test(flavor = "multi_thread")]
async fn gray_links_are_avoided_although_the_other_link_is_narrow() -> anyhow::Result<()> {
    let cluster = start().await?;
    let test = async {
        wait_in_service(&cluster, true).await?;
        run(&cluster, "fault narrow-link --az az-a --from az-b --kbits 10000 --for 10m").await?;
        run(&cluster, "fault gray-link --az az-c --for 10m").await?;
        put_large(&cluster, &["az-a", "az-b"]).await?;
        wait_in_service(&cluster, false).await
    };
    test.await.with_context(|| cluster.last_words())
}
