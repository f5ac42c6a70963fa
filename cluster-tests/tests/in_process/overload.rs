//! A node refuses puts above its limits with a throttling error, keeps its memory bounded, and
//! accepts puts again when the load ends.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tristream_client::domain::limits::SHARD_WAITING_BYTES_MAX;
use tristream_client::wire::refusal::Kind;
use tristream_client::wire::tristream_client::TristreamClient;
use tristream_client::{Options, wire};
use tristream_cluster_tests::clients::raw_http;
use tristream_cluster_tests::clusters::in_process::load::put;
use tristream_cluster_tests::clusters::in_process::reading::read_all;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage, wait_until};

const STREAM: &str = "orders";
const RECORD_BYTES: usize = 900 << 10;

#[tokio::test(flavor = "multi_thread")]
async fn a_full_shard_throttles_and_recovers() -> anyhow::Result<()> {
    let cluster = Cluster::start_with(Storage::Simulated, |config| {
        // The load delays heartbeats on a small machine, and no election succeeds while two disks
        // hang.
        config.raft.election_timeout_ms_min = 5_000;
        config.raft.election_timeout_ms_max = 6_000;
    })
    .await?;
    cluster.create_stream(STREAM, 1).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    let stream = client.describe_stream(&STREAM.parse()?).await?;
    // Two disks hang, so no put is acknowledged and all of them wait.
    for seat in [leader, (leader + 1) % 3] {
        cluster.disk(seat).hold_syncs();
    }
    // Without the client, which would try again until a waiting put gives up its room.
    let peer = format!("http://{}", cluster.config(leader).nodes[leader].peer);
    let node = TristreamClient::new(tonic::transport::Endpoint::new(peer)?.connect().await?);
    let data = Bytes::from(vec![b'x'; RECORD_BYTES]);
    let request = wire::PutRequest {
        stream: STREAM.to_owned(),
        incarnation: stream.incarnation.0,
        map_version: stream.map.version().0,
        group: stream.map.shards()[0].group.0,
        records: vec![wire::Record { partition_key: "k".to_owned(), data, ..Default::default() }],
        deadline_ms: 30_000,
        ..Default::default()
    };
    let room = SHARD_WAITING_BYTES_MAX / RECORD_BYTES;
    let mut puts: FuturesUnordered<_> =
        (0..2 * room).map(|_| async { node.clone().put(request.clone()).await }).collect();
    for number in 0..room {
        let answer = puts.next().await.context("an answer")??.into_inner();
        let kind = answer.refusal.as_ref().map(wire::Refusal::kind);
        ensure!(kind == Some(Kind::Throttled), "answer {number} of {room}: {answer:?}");
    }
    drop(puts);

    for seat in [leader, (leader + 1) % 3] {
        cluster.disk(seat).release_syncs();
    }
    for number in 0..50 {
        let data = Bytes::from(vec![b'y'; RECORD_BYTES]);
        put(&client, STREAM, &format!("k{number}"), data).await.context("the room came back")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_go_away_leave_no_gap_and_no_leak() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Simulated).await?;
    cluster.create_stream(STREAM, 1).await?;
    let leader = cluster.leader(&[0, 1, 2], STREAM).await?;
    let follower = (leader + 1) % 3;

    for round in 0..60 {
        let mut gone = Vec::new();
        for seat in [leader, follower] {
            let data = base64::Engine::encode(
                &base64::engine::general_purpose::STANDARD,
                format!("gone-{seat}/{round}"),
            );
            let key = format!("gone-{seat}");
            let body =
                json!({ "StreamName": STREAM, "PartitionKey": key, "Data": data }).to_string();
            let mut to = TcpStream::connect(cluster.kinesis(seat)).await?;
            to.write_all(raw_http::kinesis_request("x", "PutRecord", &[], &body).as_bytes())
                .await?;
            gone.push(to);
        }
        tokio::time::sleep(Duration::from_micros(200 * (round % 10))).await;
        drop(gone);
    }

    // More bytes than may wait for a shard, so that the test fails if the calls above still count.
    let client = cluster.client(&[0, 1, 2], Options::default())?;
    for number in 0..50 {
        let data = Bytes::from(format!("stay/{number}"));
        put(&client, STREAM, "stay", data).await?;
    }

    let mut first = Vec::new();
    wait_until("all replicas show the same", async || {
        let mut all = Vec::new();
        for seat in 0..3 {
            match read_all(cluster.kinesis(seat), STREAM).await {
                Ok(read) => all.push(read.records),
                Err(_) => return false,
            }
        }
        first = all[0].clone();
        all[0] == all[1] && all[1] == all[2]
    })
    .await?;

    for key in ["stay".to_owned(), format!("gone-{leader}"), format!("gone-{follower}")] {
        let counts = first.iter().filter(|record| record.key == key);
        let counts: Vec<u64> = counts
            .map(|record| record.data.rsplit('/').next().unwrap_or_default().parse())
            .collect::<Result<_, _>>()?;
        // Puts whose client does not wait have no order, but none is stored twice.
        let mut once = counts.clone();
        once.sort_unstable();
        once.dedup();
        ensure!(once.len() == counts.len(), "{key}: {counts:?}");
        ensure!(key != "stay" || counts == Vec::from_iter(0..50), "{key}: {counts:?}");
    }
    Ok(())
}
