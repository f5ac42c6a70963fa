//! Faults find the right process of a node, and its log tells the truth about them.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use tokio::time::sleep;
use tristream_blackbox::clients::raw_http;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT};
use tristream_blackbox::clusters::{admin, binary};
use tristream_blackbox::command;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_returns_after_a_build_has_replaced_the_binary() -> anyhow::Result<()> {
    // A hard link, because a file that was just written may be too busy to run.
    let original = binary::tristream()?;
    let directory = tempfile::tempdir_in(original.with_file_name("."))?;
    let path = directory.path().join("tristream");
    fs::hard_link(&original, &path)?;

    let up_arguments = vec!["--enable-faults".to_owned(), "--no-worker".to_owned()];
    let options = Options { binary: Some(path.clone()), up_arguments, ..Options::default() };
    let cluster = Cluster::start(options).await?;
    fs::remove_file(&path)?;
    fs::hard_link(&original, &path)?;

    let before = cluster.pid("az-b")?;
    command::stdout(&mut cluster.tristream("fault kill --az az-b --for 1s"), PROCESS_LIMIT).await?;
    cluster.wait_ready("az-b").await?;
    ensure!(cluster.pid("az-b")? != before, "it was not killed");
    Ok(())
}

async fn start() -> anyhow::Result<Cluster> {
    let up_arguments = vec!["--no-worker".to_owned()];
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_the_process_id_of_a_dead_one_is_not_taken_for_it() -> anyhow::Result<()> {
    let mut cluster = start().await?;
    cluster.kill("az-b").await?;
    let survivor = cluster.pid("az-c")?;
    fs::write(cluster.data_dir().join("az-b/node.pid"), survivor.to_string())?;

    let mut kill = cluster.tristream("fault kill --az az-b --for 1s");
    let output = command::output(&mut kill, PROCESS_LIMIT).await?;
    let said = String::from_utf8(output.stderr)?;
    ensure!(!output.status.success() && said.contains("az-b is not running"), "{said}");
    ensure!(cluster.pid("az-c")? == survivor && cluster.is_running("az-c"), "az-c was killed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_does_not_log_that_all_respond_during_a_new_outage() -> anyhow::Result<()> {
    const ALL_RESPOND: &str = "all nodes are responding again";

    let cluster = start().await?;
    let log = || fs::read_to_string(cluster.data_dir().join("az-a/node.log"));
    let missed = |zone| cluster.peer(zone).map(|peer| format!("this node's settings is {peer}"));
    // Returns what was logged after the first `start` bytes, up to these words.
    let logged_until = async |start: usize, words: &str| {
        admin::wait(words, PROCESS_LIMIT, async || {
            Ok(log()?[start..].split_once(words).map(|(before, _)| before.to_owned()))
        })
        .await
    };

    cluster.pause("az-c")?;
    logged_until(0, &missed("az-c")?).await?;
    cluster.resume("az-c")?;

    // The good news is due three seconds after the outage, and so well within the next one.
    sleep(Duration::from_millis(2_000)).await;
    let before_outage = log()?.len();
    cluster.pause("az-b")?;
    let until_warning = logged_until(before_outage, &missed("az-b")?).await?;
    let (_, in_outage) = until_warning.split_once("this node lost az-b").context("no loss")?;
    ensure!(!in_outage.contains(ALL_RESPOND), "{in_outage}");

    let at_the_end = log()?.len();
    cluster.resume("az-b")?;
    logged_until(at_the_end, ALL_RESPOND).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_node_that_was_paused_blames_neither_its_disk_nor_another_node() -> anyhow::Result<()> {
    let up_arguments = ["--no-worker", "--enable-faults", "--stream=s:3"].map(str::to_owned).into();
    let cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let slow = "fault slow-disk --az az-a,az-b,az-c --by 1s --for 5m";
    command::stdout(&mut cluster.tristream(slow), PROCESS_LIMIT).await?;

    // The pause begins during a sync, and outlasts the deadline of the put.
    let address = cluster.kinesis("az-a")?;
    let records =
        Vec::from_iter((0..30).map(|key| json!({"PartitionKey": key.to_string(), "Data": ""})));
    let input = json!({"StreamName": "s", "Records": records});
    let pause = async {
        sleep(Duration::from_millis(500)).await;
        cluster.pause("az-a")?;
        sleep(Duration::from_secs(12)).await;
        cluster.resume("az-a")
    };
    let put = raw_http::kinesis(&address, "PutRecords", &input, PROCESS_LIMIT);
    let (response, ()) = tokio::try_join!(put, pause)?;

    cluster.wait_ready("az-a").await?;
    let log = fs::read_to_string(cluster.data_dir().join("az-a/node.log"))?;
    let response = response.json()?.to_string();
    ensure!(!response.contains("does not respond"), "{response}");
    for text in [response, log] {
        ensure!(!text.contains("completes no write"), "{text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_age_of_a_change_includes_the_wait_for_a_paused_node() -> anyhow::Result<()> {
    // The collecting node waits a second for the paused one, and the command half a second.
    const WAITS_MS: u64 = 1_400;

    let cluster = start().await?;
    let log = || fs::read_to_string(cluster.data_dir().join("az-b/node.log"));
    let before_pause = log()?.len();
    cluster.pause("az-c")?;
    admin::wait("the loss of az-c", PROCESS_LIMIT, async || {
        Ok(log()?[before_pause..].contains("this node lost az-c").then_some(()))
    })
    .await?;

    let status = command::stdout(&mut cluster.tristream("status --json"), PROCESS_LIMIT).await?;
    let status: serde_json::Value = serde_json::from_str(&status)?;
    let changes = status["health_changes"].as_array().context("no changes")?;
    let is_the_loss = |change: &&serde_json::Value| {
        let text = change["text"].as_str().unwrap_or_default();
        change["node"] == "az-b" && text.starts_with("lost az-c")
    };
    let loss = changes.iter().rfind(is_the_loss).context("the loss is not shown")?;
    ensure!(loss["age_ms"].as_u64() >= Some(WAITS_MS), "{loss}");
    cluster.resume("az-c")
}
