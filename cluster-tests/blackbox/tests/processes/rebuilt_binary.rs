//! `tristream up` goes on after a build has replaced its binary.

use std::fs;

use tristream_blackbox::clusters::binary;
use tristream_blackbox::clusters::processes::{Cluster, Options, PROCESS_LIMIT};
use tristream_blackbox::command;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_returns() -> anyhow::Result<()> {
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
    anyhow::ensure!(cluster.pid("az-b")? != before, "it was not killed");
    Ok(())
}
