//! What a call has checked still holds when it takes effect, and `LATEST` never points into the
//! past.
//!
//! Each race runs for several rounds, with its calls on different nodes. The assertions hold for
//! every order of the calls.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tristream_blackbox::clients::event_stream::{self, Answer};
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::admin;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;
use tristream_client::domain::Retry;
use tristream_client::wire::ProposeMetadataRequest;
use tristream_client::wire::peer_client::PeerClient;
use tristream_client::{Client, Start};

const LIMIT: Duration = Duration::from_secs(60);
const ROUNDS: u32 = 20;
const ROLE: &str = "arn:aws:iam::000000000000:role/job";
const SHARD: &str = "shardId-000000000000";

/// The Kinesis port of a node.
struct Node(String);

impl Node {
    /// The output of a call, or its error. Like an SDK, this repeats a call that has had no effect.
    async fn send(
        &self,
        path: &str,
        target: Option<String>,
        input: Value,
    ) -> Result<Value, String> {
        let mut headers = vec![("content-type", "application/x-amz-json-1.1")];
        headers.extend(target.as_deref().map(|target| ("x-amz-target", target)));
        let body = input.to_string();
        let attempt = async || {
            let response =
                raw_http::send(&self.0, "POST", path, &headers, body.as_bytes(), LIMIT).await?;
            ensure!(response.status != 503, "{}", String::from_utf8_lossy(&response.body));
            Ok(Some(response))
        };
        let response =
            admin::wait("a response", LIMIT, attempt).await.map_err(|it| format!("{it:#}"))?;
        let output = response.json().unwrap_or_default();
        let name = response.header("x-amzn-errortype").unwrap_or_default();
        if response.status < 300 { Ok(output) } else { Err(format!("{name} {output}")) }
    }

    async fn kinesis(&self, operation: &str, input: Value) -> Result<Value, String> {
        self.send("/", Some(format!("Kinesis_20131202.{operation}")), input).await
    }

    async fn firehose(&self, operation: &str, input: Value) -> Result<Value, String> {
        self.send("/", Some(format!("Firehose_20150804.{operation}")), input).await
    }

    async fn must(&self, operation: &str, input: Value) -> Result<Value> {
        self.kinesis(operation, input)
            .await
            .map_err(|error| anyhow::anyhow!("{operation}: {error}"))
    }

    async fn summary(&self, arn: &str) -> Result<Value> {
        let mut output = self.must("DescribeStreamSummary", json!({"StreamARN": arn})).await?;
        Ok(output["StreamDescriptionSummary"].take())
    }

    /// Creates a stream with one shard, and returns its ARN once it is active.
    async fn create_stream(&self, name: &str) -> Result<String> {
        self.must("CreateStream", json!({"StreamName": name, "ShardCount": 1})).await?;
        let arn = format!("arn:aws:kinesis:us-east-1:000000000000:stream/{name}");
        let is_active =
            async || Ok((self.summary(&arn).await?["StreamStatus"] == "ACTIVE").then_some(()));
        admin::wait(name, LIMIT, is_active).await.map(|()| arn.clone())
    }
}

/// A cluster whose worker has a directory for buckets and the function `f`.
async fn start() -> Result<(Cluster, [Node; 3])> {
    let up_arguments = ["--quotas", "off"].map(str::to_owned).into();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let settings = "bucket_root = '../buckets'\n[functions.f]\ncommand = ['false']\nrole = 'job'\n";
    std::fs::write(cluster.data_dir().join("worker/worker.toml"), settings)?;
    let nodes = [0, 1, 2].map(|seat| Node(cluster.addresses()[seat].clone()));
    Ok((cluster, nodes))
}

/// Runs two calls at once. The second one starts later in each round, so that the rounds cover
/// several orders.
async fn race<T>(
    round: u32,
    first: impl Future<Output = T>,
    second: impl Future<Output = T>,
) -> [T; 2] {
    let late = async {
        if round > 0 {
            sleep(Duration::from_millis(1) * (round - 1) * round / 4).await;
        }
        second.await
    };
    tokio::join!(first, late).into()
}

fn is_refused(outcome: &Result<Value, String>, names: &[&str]) -> bool {
    outcome.as_ref().is_err_and(|error| names.iter().any(|name| error.contains(name)))
}

/// A channel into the bucket of the same name.
fn channel(name: &str, stream: &str) -> Value {
    let bucket = format!("arn:aws:s3:::{name}");
    let storage = json!({"BucketARN": bucket, "ExpectedBucketOwner": "000000000000", "CompressionType": "NONE"});
    json!({
        "ChannelName": name,
        "ServiceExecutionRoleARN": ROLE,
        "StreamConfigurationList": [{"StreamARN": stream, "RecordConfiguration": {"RecordFormatType": "JSON"}}],
        "S3DestinationConfiguration": {"DataFreshnessInSeconds": 0, "StorageConfiguration": storage},
    })
}

fn delivery(name: &str) -> Value {
    let bucket = json!({"BucketARN": "arn:aws:s3:::lake", "RoleARN": ROLE});
    json!({"DeliveryStreamName": name, "S3DestinationConfiguration": bucket})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_retention_never_goes_the_wrong_way() -> Result<()> {
    let (_cluster, nodes) = start().await?;
    let arn = nodes[0].create_stream("orders").await?;
    let period = |hours: u32| json!({"StreamARN": arn, "RetentionPeriodHours": hours});
    for round in 0..ROUNDS as usize {
        let one = &nodes[round % 3];
        let other = &nodes[(round + 1) % 3];
        for (operation, far) in
            [("IncreaseStreamRetentionPeriod", 8_760), ("DecreaseStreamRetentionPeriod", 24)]
        {
            let [far_one, near_one] =
                race(0, one.kinesis(operation, period(far)), other.kinesis(operation, period(48)))
                    .await;
            ensure!(far_one.is_ok(), "{far_one:?}");
            ensure!(
                near_one.is_ok() || is_refused(&near_one, &["than existing retention period"]),
                "{near_one:?}"
            );
            let hours = one.summary(&arn).await?["RetentionPeriodHours"].take();
            ensure!(hours == far, "{operation} to {far} and to 48 hours has left {hours}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_deletion_that_is_not_enforced_deletes_no_consumer() -> Result<()> {
    let (_cluster, nodes) = start().await?;
    for round in 0..ROUNDS as usize {
        let one = &nodes[round % 3];
        let other = &nodes[(round + 1) % 3];
        let arn = one.create_stream(&format!("orders-{round}")).await?;
        let register =
            one.kinesis("RegisterStreamConsumer", json!({"StreamARN": arn, "ConsumerName": "c"}));
        let outcomes =
            race(0, register, other.kinesis("DeleteStream", json!({"StreamARN": arn}))).await;
        let refused =
            outcomes.iter().filter(|it| is_refused(it, &["ResourceInUse", "ResourceNotFound"]));
        ensure!(refused.count() == 1 && outcomes.iter().any(Result::is_ok), "{outcomes:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_new_channel_and_a_change_that_it_prevents_never_both_succeed() -> Result<()> {
    let (_cluster, nodes) = start().await?;
    for round in 0..ROUNDS {
        let one = &nodes[round as usize % 3];
        let other = &nodes[(round as usize + 1) % 3];
        let name = format!("orders-{round}");
        let arn = one.create_stream(&name).await?;
        let mode = |mode| json!({"StreamARN": arn, "StreamModeDetails": {"StreamMode": mode}});
        one.must("UpdateStreamMode", mode("ON_DEMAND")).await?;
        let change = match round % 2 {
            0 => other.kinesis("UpdateStreamMode", mode("PROVISIONED")),
            _ => other.kinesis("DeleteStream", json!({"StreamARN": arn})),
        };
        let [created, changed] =
            race(round, one.kinesis("CreateChannel", channel(&name, &arn)), change).await;
        let is_right = match changed {
            Ok(_) => {
                is_refused(&created, &["on-demand stream", "ResourceInUse", "ResourceNotFound"])
            }
            Err(_) => created.is_ok() && is_refused(&changed, &["ResourceInUse"]),
        };
        let listed =
            one.must("ListChannels", json!({})).await?.to_string().contains(&format!("\"{name}\""));
        ensure!(is_right && listed == created.is_ok(), "round {round}: {created:?}, {changed:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_channel_that_has_lost_its_stream_fails_and_does_not_read_its_namesake() -> Result<()> {
    let (cluster, [node, _, _]) = start().await?;
    let on_demand = async || {
        let arn = node.create_stream("orders").await?;
        let mode = json!({"StreamARN": arn, "StreamModeDetails": {"StreamMode": "ON_DEMAND"}});
        node.must("UpdateStreamMode", mode).await.map(|_| arn)
    };
    let arn = on_demand().await?;
    let lost =
        node.must("CreateChannel", channel("lost", &arn)).await?["ChannelDescription"].take();
    // The command of release 0.8.0, which could be committed after the creation. Only the leader
    // accepts it.
    let delete = json!({"command": "delete_stream", "name": "orders"}).to_string();
    let is_deleted = async || {
        for peer in cluster.peers() {
            let request =
                ProposeMetadataRequest { command: delete.clone().into(), deadline_ms: 30_000 };
            let peer = tonic::transport::Endpoint::new(format!("http://{peer}"))?.connect_lazy();
            PeerClient::new(peer).propose_metadata(request).await?;
        }
        let summary = node.kinesis("DescribeStreamSummary", json!({"StreamARN": arn})).await;
        Ok(is_refused(&summary, &["ResourceNotFound"]).then_some(()))
    };
    admin::wait("the deletion", LIMIT, is_deleted).await?;
    on_demand().await?;

    let listed = node.must("ListChannels", json!({"StreamFilter": [{"StreamARN": arn}]})).await?;
    let failed = &listed["ChannelSummaries"][0];
    ensure!(
        failed["ChannelStatus"] == "FAILED"
            && failed["ChannelStatusReason"].to_string().contains("deleted"),
        "{listed}"
    );
    let named = json!({"ChannelARN": lost["ChannelARN"], "S3DestinationConfiguration": {"DataFreshnessInSeconds": 1}});
    ensure!(is_refused(&node.kinesis("UpdateChannel", named).await, &["ResourceInUse"]));
    node.must("CreateChannel", channel("heir", &arn)).await?;
    node.must("PutRecord", json!({"StreamARN": arn, "PartitionKey": "k", "Data": "e30="})).await?;
    admin::wait("one channel to deliver and one to fail", LIMIT, async || {
        let listed: Value = serde_json::from_str(
            &command::stdout(&mut cluster.tristream("group list --json"), LIMIT).await?,
        )?;
        let job = |prefix| {
            let mut groups = listed["groups"].as_array().into_iter().flatten();
            let group =
                groups.find(|it| it["name"].as_str().is_some_and(|name| name.starts_with(prefix)));
            group.map_or(Value::Null, |it| it["job"].clone())
        };
        ensure!(
            job("channel.heir.")["report"]["delivered"] == 1
                && job("channel.lost.")["state"] == "failing",
            "{listed}"
        );
        Ok(Some(()))
    })
    .await?;
    let buckets = cluster.data_dir().join("buckets");
    ensure!(buckets.join("heir").exists() && !buckets.join("lost").exists());
    node.must("DeleteChannel", json!({"ChannelARN": lost["ChannelARN"]})).await?;
    ensure!(is_refused(
        &node.kinesis("DeleteStream", json!({"StreamARN": arn})).await,
        &["ResourceInUse"]
    ));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn equal_mappings_are_created_once_and_different_ones_all() -> Result<()> {
    let (_cluster, nodes) = start().await?;
    let mut arns = Vec::new();
    for name in ["a", "b", "c", "d"] {
        arns.push(nodes[0].create_stream(name).await?);
    }
    let create = |(arn, node): (&String, usize)| {
        let mapping =
            json!({"EventSourceArn": arn, "FunctionName": "f", "StartingPosition": "LATEST"});
        nodes[node].send("/2015-03-31/event-source-mappings/", None, mapping)
    };
    let calls =
        Vec::from_iter(arns.iter().flat_map(|arn| [(arn, 0), (arn, 1), (arn, 2)]).map(create));
    for outcomes in join_all(calls).await.chunks(3) {
        let refused = outcomes.iter().filter(|it| is_refused(it, &["mapping already exists"]));
        ensure!(refused.count() == 2 && outcomes.iter().any(Result::is_ok), "{outcomes:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_deletion_spares_the_stream_of_the_next_delivery() -> Result<()> {
    let (_cluster, [one, other, _]) = start().await?;
    let input = delivery("d");
    let create = async || {
        one.firehose("CreateDeliveryStream", input.clone()).await.map_err(anyhow::Error::msg)
    };
    create().await?;
    let arn = "arn:aws:kinesis:us-east-1:000000000000:stream/tristream.firehose.d";
    for round in 0..3 {
        // A new consumer delays the deletion of the stream, which follows that of the delivery.
        one.must(
            "RegisterStreamConsumer",
            json!({"StreamARN": arn, "ConsumerName": format!("c{round}")}),
        )
        .await?;
        let (deleted, created) = tokio::join!(
            other.firehose("DeleteDeliveryStream", input.clone()),
            admin::wait("the next delivery", LIMIT, async || create().await.map(Some)),
        );
        ensure!(deleted.is_ok() && created.is_ok(), "{deleted:?}, {created:?}");
        let status = other.summary(arn).await?["StreamStatus"].take();
        let stored = other
            .firehose("PutRecord", json!({"DeliveryStreamName": "d", "Record": {"Data": "eA=="}}))
            .await;
        ensure!(stored.is_ok(), "the stream is {status}: {stored:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_delivery_is_encrypted_as_its_description_says() -> Result<()> {
    let (cluster, [one, other, _]) = start().await?;
    for round in 0..ROUNDS {
        let plain = delivery(&format!("d{round}"));
        let mut encrypted = plain.clone();
        encrypted["DeliveryStreamEncryptionConfigurationInput"] =
            json!({"KeyType": "AWS_OWNED_CMK"});

        let matches = async |outcomes: [Result<Value, String>; 2]| {
            let described = one.firehose("DescribeDeliveryStream", plain.clone()).await;
            let described = described
                .map_err(anyhow::Error::msg)?
                .to_string()
                .contains(r#""Status":"ENABLED""#);
            let line = format!("stream settings tristream.firehose.d{round} --json");
            let settings = command::stdout(&mut cluster.tristream(&line), LIMIT).await?;
            ensure!(
                described == settings.contains("alias/aws/kinesis"),
                "round {round}: {outcomes:?}, {settings}"
            );
            Ok(())
        };

        let create = "CreateDeliveryStream";
        matches(
            race(
                round,
                one.firehose(create, encrypted.clone()),
                other.firehose(create, plain.clone()),
            )
            .await,
        )
        .await?;

        let start = one.firehose("StartDeliveryStreamEncryption", encrypted.clone());
        matches(
            race(round, start, other.firehose("StopDeliveryStreamEncryption", plain.clone())).await,
        )
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn latest_needs_a_quorum() -> Result<()> {
    let (mut cluster, [a, _, c]) = start().await?;
    let arn = c.create_stream("orders").await?;
    let registered =
        c.must("RegisterStreamConsumer", json!({"StreamARN": arn, "ConsumerName": "c"})).await?;
    let put = |data| json!({"StreamARN": arn, "PartitionKey": "k", "Data": data});
    let from = |kind| json!({"StreamARN": arn, "ShardId": SHARD, "ShardIteratorType": kind});
    // "kept", which the read brings to az-c.
    c.must("PutRecord", put("a2VwdA==")).await?;
    c.must("GetRecords", c.must("GetShardIterator", from("TRIM_HORIZON")).await?).await?;
    admin::wait_caught_up(&a.0, "az-c", LIMIT).await?;
    let peers = cluster.peers();
    let stream = "orders".parse()?;
    let options =
        tristream_client::Options { deadline: Duration::from_secs(3), ..Default::default() };
    let client = Client::connect(peers, options)?;
    let mut native = client.subscribe(&stream, 0.into(), Start::Latest).await?;

    // Only the other two nodes get the next record, and then only az-c runs.
    cluster.pause("az-c")?;
    admin::wait("a put", LIMIT, async || Ok(Some(a.must("PutRecord", put("b2xk")).await?))).await?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    cluster.resume("az-c")?;

    let response = raw_http::kinesis(&c.0, "GetShardIterator", &from("LATEST"), LIMIT).await?;
    ensure!(response.status == 503, "{}", response.json()?);
    let consumer = &registered["Consumer"]["ConsumerARN"];
    let input =
        json!({"ConsumerARN": consumer, "ShardId": SHARD, "StartingPosition": {"Type": "LATEST"}});
    let subscribed = event_stream::subscribe(TcpStream::connect(&c.0).await?, &c.0, &input).await?;
    ensure!(matches!(subscribed, Answer::Refused(503, _)), "SubscribeToShard is not refused");
    let error = native.next().await.err().context("the native subscription has begun")?;
    ensure!(error.retry() != Retry::Never, "{error}");
    // What the survivor has can still be read to its end.
    let mut tail =
        cluster.tristream("tail orders --from trim-horizon --no-follow --raw --allow-stale");
    ensure!(command::stdout(&mut tail, LIMIT).await?.starts_with("kept\n"));

    cluster.restart("az-a")?;
    cluster.wait_ready("az-a").await?;
    let iterator = c.must("GetShardIterator", from("LATEST")).await?;
    let mut first = Err(error);
    for _ in 0..ROUNDS {
        if first.is_err() {
            first = native.next().await;
        }
    }
    let mut records = first?.context("no event")?.records;
    admin::wait("a put", LIMIT, async || Ok(Some(c.must("PutRecord", put("bmV3")).await?))).await?;
    ensure!(c.must("GetRecords", iterator).await?["Records"][0]["Data"] == "bmV3");
    while records.is_empty() {
        records = native.next().await?.context("no event")?.records;
    }
    ensure!(records[0].data == "new", "{records:?}");
    Ok(())
}
