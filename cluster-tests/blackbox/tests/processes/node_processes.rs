//! Faults find the right process of a node, and its log tells the truth about them.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;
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
    sleep(Duration::from_millis(1_200)).await;
    cluster.pause("az-b")?;
    sleep(Duration::from_millis(1_200)).await;
    let in_outage = logged_until(log()?.len(), &missed("az-b")?).await?;
    ensure!(!in_outage.contains(ALL_RESPOND), "{in_outage}");

    let at_the_end = log()?.len();
    cluster.resume("az-b")?;
    logged_until(at_the_end, ALL_RESPOND).await.map(drop)
}
