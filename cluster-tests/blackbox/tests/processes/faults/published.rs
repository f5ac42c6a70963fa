//! A client that cannot reach the advertised addresses, as on the host of a compose cluster,
//! survives a failover.

use std::io;

use futures::StreamExt;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tristream_client::{Client, Connection, Connector, Record};

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_and_a_group_follow_the_leader_over_published_ports() -> anyhow::Result<()> {
    let mut cluster = start(&["--no-worker", "--stream=faulty:1"]).await?;
    let connector = Connector::new(|address: String| async move {
        let real = address.strip_prefix("published.").ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(TcpStream::connect(real).await?) as Connection)
    });
    let options = tristream_client::Options {
        connector: Some(connector),
        deadline: LIMIT,
        ..Default::default()
    };
    let published = cluster.peers().into_iter().rev().map(|peer| format!("published.{peer}"));
    let client = Client::connect(published, options)?;

    let stream = STREAM.parse()?;
    let mut batches = client.group(&stream, "g").await?.into_stream();
    let producer = client.producer(&stream).await?;

    for data in ["before", "after"] {
        if data == "after" {
            let zones =
                admin::wait("a leader", LIMIT, async || leaders(&cluster, "az-a").await).await?;
            cluster.kill(&zones[0]).await?;
        }
        producer.send(Record::new("k", data)?).await;
        producer.flush().await?;
    }

    // The failover may fence a commit, and that batch is then repeated.
    let mut read = Vec::new();
    while read.len() < 2 {
        let batch = timeout(LIMIT, batches.next()).await?.context("the group has ended")??;
        read.extend(batch.records.iter().map(|record| record.data.clone()));
        read.dedup();
        batch.commit().await?;
    }
    ensure!(read == ["before", "after"], "{read:?}");
    cluster.stop().await
}
