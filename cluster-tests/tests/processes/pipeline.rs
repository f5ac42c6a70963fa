//! Runs the quick tests of Firehose, Lambda, SQL and the agent, which are in `cluster-tests/pipeline`.

#![allow(clippy::print_stdout)]

use std::time::Duration;

use tokio::process::Command;
use tristream_cluster_tests::clusters::binary;
use tristream_cluster_tests::command;

#[tokio::test]
async fn the_pipeline_works_with_real_clients() -> anyhow::Result<()> {
    if !command::is_installed("python3") {
        println!("SKIPPED: the tests of the pipeline need python3");
        return Ok(());
    }
    let mut run = Command::new(binary::workspace_root().join("cluster-tests/pipeline/run"));
    run.env("TRISTREAM_BIN", binary::tristream()?);
    let output = command::output(&mut run, Duration::from_secs(20 * 60)).await?;
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{said}");
    anyhow::ensure!(output.status.success(), "{}", command::tail(&said, 10));
    Ok(())
}
