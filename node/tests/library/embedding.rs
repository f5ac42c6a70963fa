//! Starts a cluster inside this process. The struct literals name every field, so a new field fails
//! here as it would in a user's program.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use tristream_node::clock::SystemClock;
use tristream_node::config::{Log, NodeAddress, Placement, Raft};
use tristream_node::disk::RealDisk;
use tristream_node::entropy::OsEntropy;
use tristream_node::failpoint::NoFailpoints;
use tristream_node::net::TcpNet;
use tristream_node::quotas::Quotas;
use tristream_node::{Config, Node, World};
use tristream_proto::domain::Durability;

const ZONES: [&str; 3] = ["az-a", "az-b", "az-c"];
const LIMIT: Duration = Duration::from_secs(120);

fn config(az: &str, dir: &Path, nodes: &[NodeAddress]) -> Config {
    Config {
        az: az.to_owned(),
        name: None,
        data_dir: dir.join(az),
        join: false,
        rejoin: false,
        kinesis_listen: None,
        peer_listen: None,
        tls_listen: None,
        tls_certificate: None,
        tls_key: None,
        tls_is_optional: false,
        secure: false,
        secret_file: None,
        trusted_proxies: Vec::new(),
        audit_data_calls: false,
        audit_stream: None,
        allow_origins: Vec::new(),
        account: "000000000000".to_owned(),
        region: "us-east-1".to_owned(),
        raft: Raft {
            heartbeat_ms: 200,
            election_timeout_ms_min: 600,
            election_timeout_ms_max: 1_000,
            rebalance_after_ms: 5_000,
            renew_after_entries: 256,
            renew_quiet_ms: 60_000,
        },
        placement: Placement { repair_after_seconds: 900, balance: true },
        log: Log {
            segment_bytes: 16 << 20,
            tail_bytes: 16 << 20,
            queue_bytes: 16 << 20,
            rewrite_bytes_per_second: 64 << 20,
            scrub_bytes_per_second: 8 << 20,
            direct_writes: true,
            reserve_bytes: Some(0),
        },
        iterator_seconds: 300,
        put_deadline_ms: 30_000,
        http_idle_seconds: 180,
        memory_limit_bytes: None,
        quotas: Quotas::On,
        deduplicate: true,
        aws_quirks: false,
        durability: Durability::default(),
        retention_override_seconds: None,
        on_demand_window_seconds: 600,
        enable_faults: false,
        fault_token: None,
        kms_endpoint: None,
        cluster_version_max: 7,
        nodes: nodes.to_vec(),
    }
}

fn world() -> World {
    World {
        disk: Arc::new(RealDisk),
        net: Arc::new(TcpNet),
        clock: Arc::new(SystemClock),
        entropy: Arc::new(OsEntropy),
        failpoints: Arc::new(NoFailpoints),
    }
}

/// The addresses of three nodes, on ports below those that the system gives to outgoing
/// connections.
fn free_addresses() -> anyhow::Result<Vec<NodeAddress>> {
    let ports = 10_000 + (std::process::id() % 18_000) as u16..32_000;
    let addresses = ports.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let mut free = addresses.filter(|at| TcpSocket::new_v4().and_then(|it| it.bind(*at)).is_ok());
    let mut next = || free.next().map(|address| address.to_string()).context("no free port");
    let node = |az: &str| {
        Ok(NodeAddress { az: az.to_owned(), name: None, peer: next()?, kinesis: next()? })
    };
    ZONES.into_iter().map(node).collect()
}

async fn call(node: &Node, operation: &str, input: Value) -> anyhow::Result<Value> {
    let address = node.kinesis_addr();
    let body = input.to_string();
    let request = format!(
        "POST / HTTP/1.0\r\nHost: {address}\r\nX-Amz-Target: Kinesis_20131202.{operation}\r\n\
         Content-Type: application/x-amz-json-1.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut connection = TcpStream::connect(address).await?;
    connection.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    connection.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").context("an incomplete response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{operation}: {response}");
    Ok(if body.is_empty() { Value::Null } else { serde_json::from_str(body)? })
}

async fn put_and_read(nodes: &[Node]) -> anyhow::Result<()> {
    for node in nodes {
        node.readiness().wait_for(Result::is_ok).await?;
    }
    call(&nodes[0], "CreateStream", json!({ "StreamName": "s", "ShardCount": 1 })).await?;
    let is_active = |it: Value| it["StreamDescription"]["StreamStatus"] == "ACTIVE";
    for node in nodes {
        while !call(node, "DescribeStream", json!({ "StreamName": "s" })).await.is_ok_and(is_active)
        {
            sleep(Duration::from_millis(50)).await;
        }
    }
    let record = json!({ "StreamName": "s", "PartitionKey": "k", "Data": "eA==" });
    let shard = call(&nodes[1], "PutRecord", record).await?["ShardId"].take();
    let from = json!({ "StreamName": "s", "ShardId": shard, "ShardIteratorType": "TRIM_HORIZON" });
    let iterator = call(&nodes[2], "GetShardIterator", from).await?;
    loop {
        let page = call(&nodes[2], "GetRecords", iterator.clone()).await?;
        if let Some(record) = page["Records"].get(0) {
            ensure!(record["Data"] == "eA==", "{page}");
            return Ok(());
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_started_through_the_released_library_serve() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let addresses = free_addresses()?;
    let mut nodes = Vec::new();
    for az in ZONES {
        let config = config(az, dir.path(), &addresses);
        config.validate()?;
        nodes.push(Box::pin(Node::start(config, world())).await?);
    }
    let served = timeout(LIMIT, put_and_read(&nodes)).await;
    for node in nodes {
        node.shutdown().await;
    }
    served.context("the nodes did not serve in time")?
}
