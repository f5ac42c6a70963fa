//! Records that expire before they are read.

use tristream_client::{Client, Start};

use super::*;

impl Operator {
    /// Runs a command until it reports that records up to `last` have expired.
    async fn is_told(&self, line: &str, last: &str) -> anyhow::Result<tokio::process::Child> {
        let mut command = self.cluster.tristream(line);
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(child.stderr.as_mut().context("no pipe")?).lines();
        let wanted = format!("expired unread, up to {last}");
        let silent = || format!("`{line}` reports no gap");
        while !timeout(LIMIT, lines.next_line())
            .await
            .with_context(silent)??
            .with_context(silent)?
            .contains(&wanted)
        {}
        Ok(child)
    }

    /// Creates a group without members.
    async fn create_group(&self, stream: &str, name: &str, start: Start) -> anyhow::Result<()> {
        let client = Client::connect(self.cluster.peers(), Default::default())?;
        client.cursor(&stream.parse()?, name, start).await?;
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn records_that_expire_unread_are_reported_to_readers_and_operators() -> anyhow::Result<()> {
    let up_arguments = ["--retention-override", "15s"].map(String::from).into();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let operator = Operator { address: cluster.kinesis(ZONES[0])?, cluster };
    for stream in ["orders", "closed"] {
        operator.run(&format!("stream create {stream} --shards 1 --wait")).await?;
    }
    leases::create(&operator.address).await?;
    operator.create_group("orders", "unstarted", Start::TrimHorizon).await?;
    operator.create_group("closed", "parent", Start::Latest).await?;
    let read = operator.put("orders", "YQ==").await?;
    operator.create_group("orders", "slow", Start::Latest).await?;
    let lease = format!("000000000000:orders:1:{}", shard(0));
    put_lease(&operator.address, &lease, &read, "dead").await?;
    let unread = operator.put("orders", "Yg==").await?;
    operator.create_group("orders", "quick", Start::Latest).await?;
    let in_parent = operator.put("closed", "Yw==").await?;
    operator.run("stream split closed 0").await?;

    operator.sees("slow", |it| it["lag_ms"] != 0).await?;
    let group = operator.sees("slow", |it| it["lag_ms"] == 0).await?;
    ensure!(column(&group, "expired_unread") == json!([unread]), "{group}");
    let newer = operator.put("orders", "ZA==").await?;
    operator.create_group("orders", "young", Start::TrimHorizon).await?;
    let tail = |from: &str| format!("tail orders --shard 0 --no-follow --from {from}");
    operator.is_told(&tail(&format!("after:{read}")), &unread).await?;
    for from in [&format!("after:{unread}"), "trim-horizon"] {
        let output = command::output(&mut operator.cluster.tristream(&tail(from)), LIMIT).await?;
        ensure!(!String::from_utf8_lossy(&output.stderr).contains(&unread), "{output:?}");
    }
    // The gap is still shown when the group has moved on.
    let member = operator.is_told("tail orders --group slow", &unread).await?;
    operator
        .sees("slow", |it| it["shards"][0]["checkpoint"] == newer && it["expired_unread"] == unread)
        .await?;
    drop(member);
    ensure!(operator.run("group show slow").await?.contains("expired unread"));
    for group in ["leases", "unstarted"] {
        operator.sees(group, |it| it["expired_unread"].is_string()).await?;
    }
    for group in ["quick", "young"] {
        let group = operator.sees(group, |_| true).await?;
        ensure!(group["expired_unread"] != unread, "{group}");
    }

    // `consume` runs batches as deliveries and mappings do.
    operator
        .sees("parent", |it| {
            it["shards"][0]["shard"] == shard(1) && it["expired_unread"] == in_parent
        })
        .await?;
    let handler = operator.cluster.data_dir().join("handler.sh");
    std::fs::write(
        &handler,
        "curl -s --noproxy '*' $AWS_LAMBDA_RUNTIME_API/2018-06-01/runtime/invocation/next",
    )?;
    operator
        .is_told(&format!("consume closed --group parent -- sh {}", handler.display()), &in_parent)
        .await?;
    let is_exported = async || {
        let series = "tristream_consumer_expired_unread_timestamp_seconds{";
        let mut pages = String::new();
        for address in operator.cluster.addresses() {
            let page = raw_http::send(&address, "GET", "/metrics", &[], &[], LIMIT).await?;
            pages += &String::from_utf8_lossy(&page.body);
        }
        let line = pages.lines().find(|it| it.starts_with(series) && it.contains("\"slow\""));
        Ok(line.and_then(|it| it.rsplit(' ').next()?.parse::<f64>().ok()).filter(|it| *it > 0.0))
    };
    admin::wait("the metric", LIMIT, is_exported).await?;
    operator.run("group seek slow --to latest").await?;
    operator.sees("slow", |it| it["expired_unread"].is_null()).await.map(drop)
}
