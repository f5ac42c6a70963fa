//! Advice about nodes that have died or were removed.

use std::fs;
use std::io::Write;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_advised_heal_restarts_a_killed_node_and_succeeds() -> anyhow::Result<()> {
    let mut cluster = start("").await?;
    cluster.kill("az-b").await?;
    let message = up_says(&cluster, "az-b exited").await?;
    let healed = follow(&cluster, &message, "fault heal").await?;
    ensure!(healed == "az-b: restarted\n", "{healed}");
    cluster.wait_ready("az-b").await?;

    // Another terminal does not have the variables that name this cluster.
    let heal = advised(&run(&cluster, "fault kill --az az-c").await?, "fault heal")?;
    ensure!(heal.contains("--data-dir"), "{heal}");
    let mut heal = cluster.tristream(&heal);
    command::stdout(heal.env_remove("TRISTREAM_ENDPOINTS").env_remove("TRISTREAM_UP_DIR"), LIMIT)
        .await?;
    cluster.wait_ready("az-c").await?;

    follow(&cluster, &run(&cluster, "fault pause --az az-a").await?, "fault resume").await?;
    ensure!(!cluster.is_paused("az-a"));
    let node = advised(&run(&cluster, "fault kill --az az-a").await?, "node --config")?;
    follow(&cluster, &refusal(&cluster, "fault wipe az-a").await?, "fault heal").await?;
    cluster.wait_ready("az-a").await?;
    cluster.kill("az-a").await?;
    let _by_hand =
        cluster.tristream(&node).stderr(std::process::Stdio::null()).kill_on_drop(true).spawn()?;
    cluster.wait_ready("az-a").await
}

/// A log can quote anything, such as a path or what a client has sent.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_node_has_logged_does_not_decide_its_fate() -> anyhow::Result<()> {
    let mut cluster = start("--enable-faults").await?;
    for (zone, words) in [("az-a", "was removed from the cluster"), ("az-b", "start with --rejoin")]
    {
        // A paused node cannot push the words out of the end of its log.
        cluster.pause(zone)?;
        let log = cluster.data_dir().join(zone).join("node.log");
        writeln!(fs::File::options().append(true).open(log)?, "{words}")?;
        cluster.kill(zone).await?;
        let message = up_says(&cluster, &format!("node {zone} ")).await?;
        ensure!(!message.contains("delete") && !message.contains("--rejoin"), "{message}");
        follow(&cluster, &message, "fault heal").await?;
        cluster.wait_ready(zone).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn commands_reach_a_secured_cluster_after_its_first_node_was_deleted() -> anyhow::Result<()> {
    let mut cluster = start("--secure --nodes 4").await?;
    keep_a_record(&cluster).await?;
    cluster.stop().await?;
    cluster.use_up_arguments(&["--nodes", "3"]);
    let fewer = cluster.up().await.err().context("`up` abandons a node")?.to_string();
    cluster.use_up_arguments(&["--no-worker"]);
    cluster.up().await?;
    run(&cluster, &advised(&fewer, "node remove")?.replace("NAME", "az-a")).await?;

    let dir = cluster.data_dir().join("az-a");
    up_says(&cluster, &format!("you can delete {}", dir.display())).await?;
    let config = format!("node --config {}/node.toml", dir.display());
    let statuses = [("", 1), (" --detailed-exit-status", 80)];
    let mut found = Vec::new();
    for (flag, _) in statuses {
        let output =
            command::output(&mut cluster.tristream(&format!("{config}{flag}")), LIMIT).await?;
        found.push((flag, output.status.code().unwrap_or_default()));
    }
    fs::remove_dir_all(dir)?;
    serves(&cluster).await?;
    ensure!(found == statuses, "{found:?}");
    ensure!(run(&cluster, "fault heal").await? == "no fault was active\n");

    cluster.stop().await?;
    cluster.use_up_arguments(&["--nodes", "3"]);
    cluster.up().await?;
    serves(&cluster).await?;
    ensure!(run(&cluster, "fault heal").await? == "no fault was active\n");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_lost_node_that_needs_no_recovery_is_removed() -> anyhow::Result<()> {
    let mut cluster = start("--nodes 4").await?;
    keep_a_record(&cluster).await?;
    kill_additional(&cluster, "az-a-2")?;
    let recover = async || refusal(&cluster, "recover az-a-2 --yes").await;
    let message = says("still has a majority", recover).await?;
    run(&cluster, &format!("{} az-a-2", advised(&message, "node remove")?)).await?;
    let status = run(&cluster, "status").await?;
    ensure!(status.contains(" of 3 nodes alive"), "{status}");
    // Only the past changes of health still name it.
    ensure!(status.lines().all(|it| !it.contains("az-a-2") || it.contains(" ago, ")), "{status}");

    // `up` has advised this for the dead node, which cannot know that it was removed.
    follow(&cluster, &up_says(&cluster, "az-a-2 exited").await?, "fault heal").await?;
    up_says(&cluster, "az-a-2 was removed from the cluster").await?;
    serves(&cluster).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_cancelled_removal_begins_again() -> anyhow::Result<()> {
    let mut cluster = start("--balance off").await?;
    keep_a_record(&cluster).await?;
    // At this rate, the removal takes a minute.
    put_lines(&cluster, 120, 500_000).await?;
    let limited = run(&cluster, "moves --rate 1MiB").await?;
    cluster.stop().await?;
    cluster.use_up_arguments(&["--nodes", "4", "--no-worker"]);
    cluster.up().await?;
    let cancel = async {
        says("(removal)", async || run(&cluster, "moves").await).await?;
        run(&cluster, "node remove az-a --cancel").await
    };
    let (message, _) = tokio::try_join!(refusal(&cluster, "node remove az-a"), cancel)?;
    run(&cluster, &format!("{} none", advised(&limited, "moves --rate")?)).await?;
    ensure!(follow(&cluster, &message, "node remove").await?.contains("has been removed"));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn two_silent_nodes_of_a_zone_are_repaired_once_they_are_removed() -> anyhow::Result<()> {
    let mut cluster = start("--nodes 7 --repair-after 3s").await?;
    run(&cluster, "stream create spread --shards 6 --wait").await?;
    keep_a_record(&cluster).await?;
    let lost = ["az-a-2", "az-a-3"];
    lost.iter().try_for_each(|name| kill_additional(&cluster, name))?;
    let message = says("is not repaired", async || run(&cluster, "moves").await).await?;
    for name in lost {
        run(&cluster, &format!("{} {name}", advised(&message, "node remove")?)).await?;
    }
    ensure!(!run(&cluster, "moves --wait").await?.contains("is not repaired"));
    cluster.stop().await
}
