//! With default settings, nothing is lost, leaked or wrong.

mod backups;
mod exposure;
mod one_start;
mod rotation;
mod tokens;
mod whole_results;

use anyhow::ensure;
use tristream_blackbox::clusters::admin::PATIENCE;
use tristream_blackbox::clusters::processes::{Cluster, Options};
use tristream_blackbox::command;

/// Starts a cluster with these flags of `tristream up`.
async fn start(flags: &str) -> anyhow::Result<Cluster> {
    let up_arguments = flags.split_whitespace().map(str::to_owned).collect();
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

/// The standard output of a command that must succeed.
async fn run(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    command::stdout(&mut cluster.tristream(line), PATIENCE).await
}

/// The standard error of a command that must fail.
async fn refusal(cluster: &Cluster, line: &str) -> anyhow::Result<String> {
    let output = command::output(&mut cluster.tristream(line), PATIENCE).await?;
    ensure!(!output.status.success(), "`{line}` succeeded: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

#[tokio::test]
async fn a_plain_name_changes_no_stream_of_another_region() -> anyhow::Result<()> {
    let cluster = start("--stream events:1").await?;
    let other = "000000000000/eu-west-1/events";
    run(&cluster, &format!("stream create {other} --shards 1 --wait")).await?;
    run(&cluster, "stream delete events").await?;
    let is_gone = async || {
        let listed = run(&cluster, "stream list").await?;
        Ok((listed.matches("events").count() == 1).then_some(()))
    };
    tristream_blackbox::clusters::admin::wait("the deletion", PATIENCE, is_gone).await?;

    for line in [
        "stream delete events",
        "stream split events 0",
        "stream scale events --shards 2",
        "stream mode events on-demand",
        "stream settings events --retention 48h",
        "stream tags events team=a",
        "stream consumers events --register reader",
    ] {
        let said = refusal(&cluster, line).await?;
        ensure!(said.contains(other), "`{line}`: {said}");
    }

    ensure!(run(&cluster, "stream describe events").await?.contains("ACTIVE"));
    run(&cluster, &format!("stream delete {other}")).await.map(drop)
}
