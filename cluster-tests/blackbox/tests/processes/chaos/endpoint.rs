//! `tristream chaos --url` with endpoints that fail in different ways, and with TLS.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tristream_blackbox::clients::PutClient;
use tristream_blackbox::clients::boto3::Boto3;
use tristream_blackbox::clients::producers::{Pace, Producers};
use tristream_blackbox::clusters::ports;

use super::command::{Running, run, tristream};
use super::verdicts::{has_all, mild, start_with_endpoint};

/// The beginning of the names of the operations that fail, and what they get before their
/// connection is closed.
type Outage = Arc<Mutex<Option<(&'static str, &'static str)>>>;

/// An endpoint in front of one node.
pub(super) struct Endpoint {
    pub(super) address: String,
    /// How long it holds back each put.
    pub(super) delay: Arc<Mutex<Duration>>,
    outage: Outage,
    _task: JoinSet<()>,
}

impl Endpoint {
    pub(super) async fn start(node: String) -> anyhow::Result<Endpoint> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let outage = Outage::default();
        let mut task = JoinSet::new();
        let shared = outage.clone();
        let delay = Arc::<Mutex<Duration>>::default();
        let shared_delay = delay.clone();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(
                    client,
                    node.clone(),
                    shared.clone(),
                    shared_delay.clone(),
                ));
            }
        });
        Ok(Endpoint { address, delay, outage, _task: task })
    }
}

async fn relay(
    mut client: TcpStream,
    node: String,
    outage: Outage,
    delay: Arc<Mutex<Duration>>,
) -> std::io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    client.set_nodelay(true).and(node.set_nodelay(true))?;
    loop {
        let [mut request, mut response] = [1 << 16; 2].map(Vec::<u8>::with_capacity);
        let count = tokio::select! {
            count = client.read_buf(&mut request) => count?,
            count = node.read_buf(&mut response) => count?,
        };
        let is_hit =
            |name| String::from_utf8_lossy(&request).contains(&format!("_20131202.{name}"));
        let refusal = outage.lock().filter(|(name, _)| is_hit(*name));
        if count == 0 || refusal.is_some() {
            client.write_all(refusal.unwrap_or_default().1.as_bytes()).await?;
            client.shutdown().await?;
            return client.read_to_end(&mut request).await.map(drop);
        }
        let delay = *delay.lock();
        if is_hit("Put") && !delay.is_zero() {
            sleep(delay).await;
        }
        node.write_all(&request).await?;
        client.write_all(&response).await?;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn an_endpoint_that_drops_every_get_records_fails_the_run() -> anyhow::Result<()> {
    let cluster = start_with_endpoint("", mild(2_000)).await?;
    let endpoint = Endpoint::start(cluster.kinesis("az-a")?).await?;
    *endpoint.outage.lock() = Some(("GetRecords", ""));
    let line = format!("chaos --scenario script.json --url http://{}", endpoint.address);
    let [out, _] = run(&cluster, &line, 1).await?;
    has_all(&out, &["endpoint-poller was not served", "check that endpoint"])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs boto3: .ci/run aws-cli"]
#[allow(clippy::print_stdout)]
async fn short_outages_fail_as_many_calls_as_they_do_for_boto3() -> anyhow::Result<()> {
    let asks_to_wait = "HTTP/1.1 500 X\r\nx-amz-retry-after: 2000\r\nconnection: close\r\ncontent-length: 2\r\n\r\n{}";
    let cluster = start_with_endpoint("", mild(300_000)).await?;
    let endpoint = Endpoint::start(cluster.kinesis("az-a")?).await?;
    for refusal in ["", asks_to_wait] {
        // Chaos has as many producers at the endpoint, with the same pace.
        let mut clients = Vec::<(String, Box<dyn PutClient>)>::new();
        for number in 0..3 {
            let client = Boto3::start(std::slice::from_ref(&endpoint.address), 0, 3).await?;
            clients.push((format!("boto3-{number}"), Box::new(client)));
        }
        let pace = Pace { batch_max: 10, pause: Duration::from_millis(40), again: false };
        let mut producers = Producers::start(clients, "chaos", 1, pace, &Default::default());
        producers.wait_acks(100, Duration::from_secs(120)).await?;
        let line = format!("chaos --scenario script.json --json --url http://{}", endpoint.address);
        let mut chaos = Running::start(tristream(&cluster, &line))?;
        chaos.until("delayed").await?;
        for (outage, ms) in [(Some(("PutRecord", refusal)), 700), (None, 4_000)].repeat(8) {
            *endpoint.outage.lock() = outage;
            sleep(Duration::from_millis(ms)).await;
        }
        let real = producers.stop().await?.len() as u64;
        chaos.signal(rustix::process::Signal::INT)?;
        let result: Value = serde_json::from_str(&chaos.finish(130).await?)?;
        let counted = result["errors"].as_u64().context("no count")?;
        println!("boto3 failed {real} times, and chaos counted {counted}");
        ensure!(real > 0 || !refusal.is_empty(), "the outages hit nothing");
        // Pauses are random, and a call that is under way misses a part of an outage.
        ensure!(counted.max(real) <= 2 * counted.min(real) + 5);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn https_needs_a_trusted_certificate_and_the_error_is_json() -> anyhow::Result<()> {
    let flags = format!("--secure --tls-port {}", ports::free(3, None)?);
    let cluster = start_with_endpoint(&flags, mild(2_000)).await?;
    let address = cluster.tls("az-a")?.context("no TLS port")?;
    let line = format!("chaos --scenario script.json --json --url https://{address}");
    let refused: Value = serde_json::from_str(&run(&cluster, &line, 2).await?[0])?;
    has_all(&refused["error"].to_string(), &["AWS_CA_BUNDLE", "invalid peer certificate"])?;
    let mut trusting = tristream(&cluster, &line);
    trusting.env("AWS_CA_BUNDLE", "tls/ca.pem");
    Running::start(trusting)?.finish(0).await.map(drop)
}
