//! Advice of the client commands about streams, groups, keys and jobs.

use std::time::SystemTime;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tristream_blackbox::clusters::secured;
use tristream_proto::domain::Timestamp;
use tristream_proto::sigv4;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn refused_stream_commands_succeed_after_their_advice() -> anyhow::Result<()> {
    let mut cluster = start("").await?;
    for (line, name) in [("stream list", "clicks"), ("put orders kept", "orders")] {
        let create = advised(&attempt(&cluster, line).await?.1, "stream create")?;
        run(&cluster, &format!("{} --wait", create.replace("NAME", name))).await?;
        ensure!(!run(&cluster, line).await?.contains("stream create"));
    }

    run(&cluster, "stream mode clicks on-demand").await?;
    follow(&cluster, &refusal(&cluster, "stream split clicks 0").await?, "stream mode").await?;
    run(&cluster, "stream split clicks 0").await?;
    let shards =
        follow(&cluster, &refusal(&cluster, "stream split clicks 0").await?, "stream shards")
            .await?;
    ensure!(shards.contains("clicks"), "{shards}");

    let message = refusal(&cluster, "stream create web --shards 1 --warm-throughput 2").await?;
    run(&cluster, &format!("{} --retention 2d", advised(&message, "stream settings")?)).await?;

    let tail = advised(&run(&cluster, "group list").await?, "tail")?;
    let tail = tail.replace("STREAM", "orders").replace("NAME", "readers");
    let mut tail = cluster.tristream(&tail);
    let mut tail = tail.stdout(std::process::Stdio::null()).kill_on_drop(true).spawn()?;
    says("readers", async || run(&cluster, "group list").await).await?;
    tail.kill().await?;

    let limit = refusal(&cluster, "stream scale orders --shards 9").await?;
    ensure!(limit.contains("`--quotas off`"), "{limit}");
    cluster.stop().await?;
    ensure!(advised(&refusal(&cluster, "status").await?, "up")? == "up");
    cluster.use_up_arguments(&["--no-worker", "--quotas", "off"]);
    cluster.up().await?;
    run(&cluster, "stream scale orders --shards 9 --no-wait").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn refused_security_commands_succeed_after_their_advice() -> anyhow::Result<()> {
    let cluster = start("").await?;
    keep_a_record(&cluster).await?;
    let rotation = refusal(&cluster, "secure --rotate").await?;
    follow(&cluster, &refusal(&cluster, "user create shop").await?, "secure --trial").await?;
    let key = advised(&run(&cluster, "user create shop").await?, "key create")?;
    let credentials = cluster.data_dir().with_file_name("credentials");
    std::fs::write(&credentials, command::stdout(&mut cluster.tristream(&key), LIMIT).await?)?;
    follow(&cluster, &rotation, "secure").await?;

    let as_shop = |line: &str| {
        let mut command = cluster.tristream(line);
        command.env("TRISTREAM_CA", cluster.data_dir().join("secrets/ca.pem"));
        command.env("AWS_SHARED_CREDENTIALS_FILE", &credentials).env("AWS_PROFILE", "shop");
        command.env_remove("AWS_ACCESS_KEY_ID").env_remove("AWS_SECRET_ACCESS_KEY");
        command
    };
    let denied =
        command::stdout(&mut as_shop("put orders more"), LIMIT).await.err().context("allowed")?;
    let check =
        format!("{} shop kinesis:PutRecords orders", advised(&denied.to_string(), "policy check")?);
    refusal(&cluster, &check).await?;
    run(&cluster, "policy create write --producer orders --attach shop").await?;
    run(&cluster, &check).await?;
    command::stdout(&mut as_shop("put orders more"), LIMIT).await?;

    let address = cluster.kinesis("az-a")?;
    let unsigned = String::from_utf8(raw_http::get(&address, "/metrics", LIMIT).await?.body)?;
    let token =
        command::stdout(&mut cluster.tristream(&advised(&unsigned, "key token")?), LIMIT).await?;
    let head = format!("Host: {address}\r\nAuthorization: Bearer {}", token.trim());
    let mut connection = TcpStream::connect(&address).await?;
    let mut status = [0; 12];
    connection.write_all(format!("GET /metrics HTTP/1.1\r\n{head}\r\n\r\n").as_bytes()).await?;
    tokio::time::timeout(LIMIT, connection.read_exact(&mut status)).await??;
    ensure!(status == *b"HTTP/1.1 200", "{}", status.escape_ascii());

    follow(&cluster, &run(&cluster, "secure --rotate").await?, "secure --retire").await?;
    run(&cluster, "secure --rotate").await?;
    follow(&cluster, &refusal(&cluster, "secure --rotate").await?, "secure --retire").await?;
    serves(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_runs_once_its_role_and_a_worker_exist() -> anyhow::Result<()> {
    let cluster = start("--secure").await?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    let role = "arn:aws:iam::000000000000:role/job";
    let stream = "arn:aws:kinesis:us-east-1:000000000000:stream/orders";
    let delivery = json!({
        "DeliveryStreamName": "logs",
        "DeliveryStreamType": "KinesisStreamAsSource",
        "KinesisStreamSourceConfiguration": { "KinesisStreamARN": stream, "RoleARN": role },
        "S3DestinationConfiguration":
            { "BucketARN": "arn:aws:s3:::lake", "RoleARN": role, "BufferingHints": { "IntervalInSeconds": 0 } },
    });
    let create = async || {
        let target = "Firehose_20150804.CreateDeliveryStream";
        let response = secured::call(&cluster, "az-a", "firehose", target, &delivery).await;
        Ok(response.map_or_else(|error| error.to_string(), |output| output.to_string()))
    };
    let mut worker = cluster.tristream(&advised(&says("No worker", create).await?, "worker")?);
    let dir = tempfile::tempdir()?;
    std::fs::write(dir.path().join("worker.toml"), "bucket_root = 'buckets'")?;
    let _worker =
        worker.current_dir(&dir).stderr(std::process::Stdio::null()).kill_on_drop(true).spawn()?;
    says("DeliveryStreamARN", create).await?;
    run(&cluster, "put orders delivered").await?;
    let job = async || run(&cluster, "group show firehose.logs").await;
    follow(&cluster, &says("There is no role", job).await?, "user create").await?;
    run(&cluster, "policy create all --administrator --attach role/job").await?;
    says("  1 delivered", job).await?;

    follow(
        &cluster,
        &says("has no", async || assume(&cluster, "reader").await).await?,
        "user create",
    )
    .await?;
    says("<SessionToken>", async || assume(&cluster, "reader").await).await.map(drop)
}

/// The response to AssumeRole with the root key.
async fn assume(cluster: &Cluster, role: &str) -> anyhow::Result<String> {
    let address = cluster.kinesis("az-a")?;
    let key = secured::root_key(cluster)?.context("no key")?;
    let form = format!(
        "Action=AssumeRole&RoleSessionName=test&RoleArn=arn:aws:iam::000000000000:role/{role}"
    );
    let request = hyper::Request::post(format!("http://{address}/"));
    let (mut head, ()) =
        request.header("content-type", "application/x-www-form-urlencoded").body(())?.into_parts();
    let now = Timestamp(SystemTime::UNIX_EPOCH.elapsed()?.as_millis().try_into()?);
    sigv4::sign(
        &mut head,
        &sigv4::payload_hash(form.as_bytes()),
        &key,
        (sigv4::OWN_REGION, "sts"),
        now,
    )?;
    let headers =
        head.headers.iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
    let headers = Vec::from_iter(headers);
    Ok(String::from_utf8(
        raw_http::send(&address, "POST", "/", &headers, form.as_bytes(), LIMIT).await?.body,
    )?)
}
