//! Advice about full disks, and about moves that do not advance.

use std::fs;

use serde_json::json;

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_replacement_on_a_small_disk_names_the_disk() -> anyhow::Result<()> {
    let mut cluster = start("").await?;
    keep_a_record(&cluster).await?;
    run(&cluster, "moves --rate 1MiB").await?;
    cluster.wipe("az-b").await?;
    // No disk has room for this reserve.
    let file = cluster.data_dir().join("az-b/node.toml");
    let large_enough = fs::read_to_string(&file)?;
    let mut settings: toml::Table = large_enough.parse()?;
    let log = settings.entry("log").or_insert(toml::Table::new().into());
    log.as_table_mut().context("no table")?.insert("reserve_bytes".into(), (1_i64 << 50).into());
    fs::write(&file, settings.to_string())?;
    cluster.join("az-b")?;

    let moves = async || run(&cluster, "moves").await;
    let message =
        says("the disk of az-b, which is to receive replicas, is full: enlarge it", moves).await?;
    ensure!(!message.contains("raise the limit"), "{message}");
    cluster.kill("az-b").await?;
    fs::write(&file, large_enough)?;
    cluster.restart("az-b")?;
    run(&cluster, "moves --wait").await?;
    cluster.kill("az-a").await?;
    serves(&cluster).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_move_that_puts_outrun_finishes_at_a_higher_rate() -> anyhow::Result<()> {
    let cluster = start("--enable-faults").await?;
    keep_a_record(&cluster).await?;
    put_lines(&cluster, 60, 500_000).await?;
    run(&cluster, "moves --rate 1MiB --wait").await?;
    let wiped = run(&cluster, "fault wipe az-b").await?;
    cluster.wait_ready("az-b").await?;
    let message = says("is not gaining", async || {
        put_lines(&cluster, 8, 500_000).await?;
        tokio::time::sleep(Duration::from_millis(500)).await;
        run(&cluster, "moves").await
    });
    run(&cluster, &format!("{} none", advised(&message.await?, "moves --rate")?)).await?;
    ensure!(follow(&cluster, &wiped, "moves --wait").await?.contains("have every replica"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_put_names_the_full_disk_and_the_dead_node() -> anyhow::Result<()> {
    for frees_space in [true, false] {
        let mut cluster = start("--enable-faults").await?;
        keep_a_record(&cluster).await?;
        run(&cluster, "fault full-disk --az az-b --for 10m").await?;
        says("disk of az-b nearly full", async || run(&cluster, "status").await).await?;
        let address = cluster.kinesis("az-b")?;
        let leader = admin::wait("another leader", LIMIT, async || {
            let view = admin::view(&address).await?;
            let leader = view.groups.iter().find(|it| it.stream.is_some()).and_then(|it| it.leader);
            let leader = view.nodes.into_iter().find(|it| Some(it.id) == leader && it.az != "az-b");
            Ok(leader.map(|it| it.az))
        });
        let dead = leader.await?;
        // az-b declines this record, so the next leader cannot commit anything.
        run(&cluster, "put orders declined").await?;
        cluster.kill(&dead).await?;

        let words = format!(
            "the disk of az-b is nearly full and {dead} does not respond (free disk space on az-b, or start {dead})"
        );
        let record = json!({ "StreamName": "orders", "PartitionKey": "k", "Data": "" });
        let over_http = async || {
            Ok(String::from_utf8(
                raw_http::kinesis(&address, "PutRecord", &record, LIMIT).await?.body,
            )?)
        };
        let native = async || refusal(&cluster, "put orders refused").await;
        tokio::try_join!(says(&words, over_http), says(&words, native))?;
        // `heal` frees the one disk, or starts the other node.
        let node = if frees_space { "az-b" } else { &dead };
        run(&cluster, &format!("fault heal --az {node}")).await?;
        serves(&cluster).await?;
    }
    Ok(())
}
