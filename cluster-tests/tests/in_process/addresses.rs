//! Nodes and native clients that find each other by host names, which are stale or slow to resolve.

use std::time::Duration;

use bytes::Bytes;
use tristream_client::{Client, Options};
use tristream_cluster_tests::clusters::in_process::load::{Load, put};
use tristream_cluster_tests::clusters::in_process::{Cluster, PATIENCE, Storage, wait_until};

const STREAM: &str = "orders";
const NAMES: [&str; 3] = ["node-a.test:5567", "node-b.test:5567", "node-c.test:5567"];

/// A cluster that does not run yet, and the addresses at which its nodes will listen.
fn named() -> anyhow::Result<(Cluster, [String; 3])> {
    let cluster = Cluster::prepare(Storage::Real, |config| {
        config.peer_listen = Some(config.own().peer.clone());
        config.nodes.iter_mut().zip(NAMES).for_each(|(node, name)| node.peer = name.to_owned());
    })?;
    let addresses = [0, 1, 2].map(|seat| cluster.config(seat).peer_listen.clone());
    let addresses = addresses.map(Option::unwrap_or_default);
    point(&cluster, addresses.each_ref());
    Ok((cluster, addresses))
}

fn point(cluster: &Cluster, addresses: [&String; 3]) {
    NAMES.iter().zip(addresses).for_each(|(name, at)| cluster.wires().names().point(name, at));
}

async fn run(cluster: &mut Cluster, seats: &[usize]) -> anyhow::Result<()> {
    for seat in seats {
        cluster.run(*seat).await?;
    }
    Ok(())
}

/// A client with a new stream that has a shard for each node to lead.
async fn client(cluster: &Cluster) -> anyhow::Result<Client> {
    let connector = Some(cluster.wires().names().connector());
    let client =
        Client::connect(NAMES, Options { connector, deadline: PATIENCE, ..Options::default() })?;
    client.create_stream(&STREAM.parse()?, Some(3)).await?;
    wait_until("a put succeeds", async || put_everywhere(&client).await.is_ok()).await?;
    Ok(client)
}

async fn put_everywhere(client: &Client) -> anyhow::Result<()> {
    for key in 0..20 {
        put(client, STREAM, &key.to_string(), Bytes::from_static(b"data")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_clients_recover_from_swapped_addresses() -> anyhow::Result<()> {
    let (mut cluster, [a, b, c]) = named()?;
    run(&mut cluster, &[0, 1, 2]).await?;
    cluster.wait_ready(&[0, 1, 2]).await?;
    let client = client(&cluster).await?;
    let load = Load::start(&client, STREAM, "writer", 6);
    for (seat, address) in [(1, &c), (2, &b)] {
        cluster.crash(seat).await?;
        cluster.config_mut(seat).peer_listen = Some(address.clone());
    }
    run(&mut cluster, &[1, 2]).await?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    point(&cluster, [&a, &c, &b]);
    cluster.wait_ready(&[0, 1, 2]).await?;
    // Now every leader is one of the two nodes that have moved.
    cluster.stop(0).await?;
    put_everywhere(&client).await?;
    load.finish().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_founded_although_addresses_were_swapped_at_first() -> anyhow::Result<()> {
    let (mut cluster, [a, b, c]) = named()?;
    point(&cluster, [&a, &c, &b]);
    run(&mut cluster, &[1, 2, 0]).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;
    point(&cluster, [&a, &b, &c]);
    cluster.wait_ready(&[0, 1, 2]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_forms_and_fails_over_with_lookups_of_five_seconds() -> anyhow::Result<()> {
    let (mut cluster, _) = named()?;
    cluster.wires().names().slow_down(Duration::from_secs(5));
    run(&mut cluster, &[0, 1, 2]).await?;
    cluster.wait_ready(&[0, 1, 2]).await?;
    let client = client(&cluster).await?;
    cluster.crash(0).await?;
    put_everywhere(&client).await
}
