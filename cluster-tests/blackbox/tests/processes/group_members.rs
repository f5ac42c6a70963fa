//! Runs `tristream-lab group-members` for three rounds, and checks how `tristream tail --group`
//! ends.

#![allow(clippy::print_stdout)]

use std::process::Stdio;

use anyhow::ensure;
use tokio::time::timeout;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT};
use tristream_blackbox::runs::group_members::{self, STREAM, Settings};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn three_members_deliver_every_record_in_order_through_kills_and_reshards()
-> anyhow::Result<()> {
    let seed = rand::random::<u32>().into();
    println!("seed {seed}");
    let mut cluster = Cluster::start(Options::default()).await?;
    let report =
        group_members::run(&mut cluster, Settings { takeovers: 1, rounds: 3, seed }).await?;
    println!("{report:#?}");
    ensure!(report.verdict.violations.is_empty() && report.verdict.acked > 0, "{report:#?}");
    a_closed_pipe_ends_the_command_before_its_commit(&cluster).await?;
    wrong_arguments_are_explained(&cluster).await
}

async fn a_closed_pipe_ends_the_command_before_its_commit(cluster: &Cluster) -> anyhow::Result<()> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let mut tail = cluster.tristream(&format!("tail {STREAM} --group piped --from trim-horizon"));
    let tail = tail.stdout(writer).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = timeout(PROCESS_LIMIT, tail.wait_with_output()).await??;
    ensure!(output.status.success(), "{output:?}");
    let mut items = group_members::items(&cluster.addresses()[0]).await?;
    items.retain(|item| item["group"]["S"].as_str().is_some_and(|it| it.ends_with("/piped")));
    ensure!(items.iter().any(|item| item["upto"].is_object()), "no batch was fixed: {items:?}");
    for position in items.iter().filter_map(|item| item["position"]["S"].as_str()) {
        let position: tristream_client::domain::SequenceNumber = position.parse()?;
        ensure!(position.counter == 0, "a batch that was not printed is committed: {items:?}");
    }
    Ok(())
}

async fn wrong_arguments_are_explained(cluster: &Cluster) -> anyhow::Result<()> {
    let number = "49674026002850188218576229259473476449429298564223254594";
    for (arguments, expected) in [
        ("shared --group a --shard 1", "cannot be used with"),
        (&format!("shared --group a --from at:{number}"), "--group reads all shards"),
        ("shared --group a/b", "invalid: a group name has 1 to 128 characters"),
        ("missing --group a", "stream not found"),
    ] {
        let mut tail = cluster.tristream(&format!("tail {arguments}"));
        let output = timeout(PROCESS_LIMIT, tail.kill_on_drop(true).output()).await??;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && message.contains(expected), "{arguments}: {message}");
    }
    Ok(())
}
