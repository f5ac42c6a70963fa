//! `up --zone-delay-ms` delays every put by a round trip, until the flag is changed.

use tokio::time::Instant;
use tristream_client::{Client, Record};

use super::*;

async fn shown(cluster: &Cluster) -> anyhow::Result<Option<u64>> {
    let status: Value = serde_json::from_str(&run(cluster, "status --json").await?)?;
    Ok(status["zone_delay_ms"].as_u64())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn the_delay_survives_a_heal_and_ends_with_its_start() -> anyhow::Result<()> {
    let flags = ["--enable-faults", "--zone-delay-ms=40", "--no-worker", "--stream=s:1"];
    let mut cluster = start(&flags).await?;
    run(&cluster, "fault heal").await?;
    ensure!(shown(&cluster).await? == Some(40));
    ensure!(run(&cluster, "status").await?.contains("the zones are 40 ms apart"));
    let client = Client::connect(cluster.peers(), Default::default())?;
    for _ in 0..10 {
        let begun = Instant::now();
        client.put(&"s".parse()?, Record::new("k", "d")?).await?;
        ensure!(begun.elapsed() >= Duration::from_millis(80), "a put needs a round trip");
    }
    cluster.stop().await?;

    for (flag, why) in [
        ("--zone-delay-ms=40", "requires faults"),
        ("--enable-faults --zone-delay-ms=101", "too long"),
    ] {
        let line = format!("up --data-dir {} {flag}", cluster.data_dir().display());
        let refusal = run(&cluster, &line).await.expect_err("a bad setting").to_string();
        ensure!(refusal.contains(why), "{refusal}");
    }
    cluster.use_up_arguments(&["--no-worker", "--enable-faults"]);
    cluster.up().await?;
    ensure!(shown(&cluster).await?.is_none());
    cluster.stop().await
}
