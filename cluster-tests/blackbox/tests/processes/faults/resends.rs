//! Clients whose transports send a request again without counting it, with their real headers.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{bail, ensure};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tristream_blackbox::clients::leases;
use tristream_blackbox::clients::raw_http::{self, Answer};
use tristream_blackbox::clusters::processes::Cluster;

use super::responses::count;
use super::{LIMIT, run, start};

const CHROMIUM: &str = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) \
                        Chrome/156.0.0.0 Safari/537.36";
const PUTS: usize = 30;
/// More requests than a call needs to outlast a failover.
const REQUESTS_MAX: usize = 100;

/// The headers by which an SDK is known.
struct Sdk {
    agents: &'static [(&'static str, &'static str)],
    id_header: &'static str,
    /// The header that counts an attempt, given its number from 1.
    counter: fn(u32) -> (&'static str, String),
}

impl Sdk {
    const fn current(agents: &'static [(&'static str, &'static str)]) -> Sdk {
        let counter = |number| ("amz-sdk-request", format!("attempt={number}; max=3"));
        Sdk { agents, id_header: "amz-sdk-invocation-id", counter }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn php_takes_effect_once() -> anyhow::Result<()> {
    let agent = &[("user-agent", "aws-sdk-php/3.416.2 ua/2.1 OS/Linux#6.1 lang/php#8.2.29")];
    takes_effect_once(Sdk::current(agent)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn older_php_takes_effect_once() -> anyhow::Result<()> {
    takes_effect_once(Sdk {
        agents: &[("user-agent", "aws-sdk-php/3.390.0 ua/2.1 OS/Linux#6.1 lang/php#8.2.29")],
        id_header: "aws-sdk-invocation-id",
        counter: |number| ("aws-sdk-retry", format!("{}/0", number - 1)),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn dotnet_takes_effect_once() -> anyhow::Result<()> {
    let agent =
        &[("user-agent", "aws-sdk-dotnet-coreclr/4.0.8.1 ua/2.1 md/aws-sdk-dotnet-core#4.0.3.10")];
    takes_effect_once(Sdk::current(agent)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn kotlin_takes_effect_once() -> anyhow::Result<()> {
    takes_effect_once(Sdk::current(&[
        ("user-agent", "aws-sdk-kotlin/1.8.17 ua/2.1 api/kinesis#1.8.17 lang/kotlin#2.4.0"),
        ("x-amz-user-agent", "aws-sdk-kotlin/1.8.17"),
    ]))
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript_in_a_browser_takes_effect_once() -> anyhow::Result<()> {
    takes_effect_once(Sdk::current(&[
        ("user-agent", CHROMIUM),
        ("x-amz-user-agent", "aws-sdk-js/3.1196.0 ua/2.1 os/Linux lang/js md/browser#Chrome_156"),
    ]))
    .await
}

async fn takes_effect_once(sdk: Sdk) -> anyhow::Result<()> {
    let mut cluster = start(&["--enable-faults", "--no-worker", "--stream=s:1"]).await?;
    let client = Client { sdk, nodes: cluster.addresses(), resends: Cell::new(0) };

    changes_once(&cluster, &client).await?;
    is_never_told_of_no_effect(&cluster, &client).await?;

    run(&cluster, "fault lost-response --stream s --share 40% --for 5m").await?;
    for number in 0..PUTS {
        client.put(&format!("lost-{number}"), number).await?;
    }
    run(&cluster, "fault heal").await?;
    ensure!(client.resends.get() > 0, "no response was lost");
    assert_eq!(count(&client.nodes[0]).await?, 1 + PUTS);

    put_through_a_pause(&cluster, &client).await?;
    assert_eq!(count(&client.nodes[0]).await?, 2 + PUTS);

    // The node dies before its response has left.
    let stored = client.put("killed", 2).await?;
    cluster.kill("az-c").await?;
    assert_eq!(client.put("killed", 2).await?, stored);
    assert_eq!(count(&client.nodes[0]).await?, 3 + PUTS);
    Ok(())
}

/// Each resend gets the response of its original, although it would fail as a new call.
async fn changes_once(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    leases::create(&client.nodes[0]).await?;
    run(cluster, "stream create work --mode on-demand --wait").await?;

    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/work";
    let lease = json!({
        "TableName": leases::TABLE,
        "Item": {"leaseKey": {"S": "k"}},
        "ConditionExpression": "attribute_not_exists(leaseKey)",
    });
    for (operation, body) in [
        ("CreateStream", json!({"StreamName": "other", "ShardCount": 1})),
        ("RegisterStreamConsumer", json!({"StreamARN": arn, "ConsumerName": "c"})),
        ("CreateQueue", json!({"QueueName": "q", "StreamConfigurationList": [{"StreamARN": arn}]})),
        ("PutItem", lease),
    ] {
        let original = client.request(0, operation, &body, "change", 1).await?;
        let resend = client.request(1, operation, &body, "change", 1).await?;

        let text = String::from_utf8_lossy(&resend.body);
        assert_eq!([original.status, resend.status], [200, 200], "{operation}: {text}");
        assert_eq!(text, String::from_utf8_lossy(&original.body), "{operation}");
    }
    Ok(())
}

/// Stores one record.
async fn is_never_told_of_no_effect(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    let stored = client.put("refused", 0).await?;
    let record = record();
    let resend = async || client.request(1, "PutRecord", &record, "refused", 1).await?.json();

    run(cluster, "fault throttle --stream s --for 5m").await?;
    assert_eq!(resend().await?, stored);

    run(cluster, "fault unavailable --stream s --for 5m").await?;
    assert_eq!(resend().await?["__type"], "InternalFailure");
    run(cluster, "fault heal").await.map(drop)
}

/// The original waits at a paused node, and runs after its resend.
async fn put_through_a_pause(cluster: &Cluster, client: &Client) -> anyhow::Result<()> {
    let address = &client.nodes[2];
    let counter = (client.sdk.counter)(1);
    let mut headers = client.headers("paused", &counter);
    headers.push(("connection", "close"));
    let request = raw_http::kinesis_request(address, "PutRecord", &headers, &record().to_string());

    let mut connection = TcpStream::connect(address).await?;
    cluster.pause("az-c")?;
    connection.write_all(request.as_bytes()).await?;
    client.put("paused", 0).await?;

    cluster.resume("az-c")?;
    timeout(LIMIT, connection.read_to_end(&mut Vec::new())).await??;
    Ok(())
}

fn record() -> Value {
    json!({"StreamName": "s", "PartitionKey": "k", "Data": "eA=="})
}

struct Client {
    sdk: Sdk,
    nodes: Vec<String>,
    resends: Cell<usize>,
}

impl Client {
    /// A whole call, which begins at `node`. Without a response, the same request goes to the next
    /// node. Only a server error makes the SDK count another attempt.
    async fn put(&self, id: &str, mut node: usize) -> anyhow::Result<Value> {
        let mut number = 1;
        for _ in 0..REQUESTS_MAX {
            match self.request(node, "PutRecord", &record(), id, number).await {
                Ok(response) if response.status == 200 => return response.json(),
                Ok(response) => {
                    ensure!(response.status >= 500, "{}", response.json()?);
                    number += 1;
                    sleep(Duration::from_millis(100)).await;
                }
                Err(_) => {
                    self.resends.update(|count| count + 1);
                    node += 1;
                }
            }
        }
        bail!("the call {id} has not succeeded")
    }

    async fn request(
        &self,
        node: usize,
        operation: &str,
        body: &Value,
        id: &str,
        number: u32,
    ) -> anyhow::Result<Answer> {
        let address = &self.nodes[node % self.nodes.len()];
        let counter = (self.sdk.counter)(number);
        let headers = self.headers(id, &counter);
        if operation.ends_with("Item") {
            return leases::attempt(address, operation, body, &headers).await;
        }

        let connection = TcpStream::connect(address).await?;
        let exchange = raw_http::kinesis_with(connection, address, operation, body, &headers);
        timeout(LIMIT, exchange).await?
    }

    fn headers<'a>(&self, id: &'a str, counter: &'a (&str, String)) -> Vec<(&'a str, &'a str)> {
        [self.sdk.agents, &[(self.sdk.id_header, id), (counter.0, &counter.1)]].concat()
    }
}
