//! A node stops when its identity file or a live segment is gone, or its open segment is replaced.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use tristream_cluster_tests::clusters::in_process::{Cluster, Storage};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_file_that_is_certainly_gone_stops_a_node() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Real).await?;

    // A file that cannot be opened may still be there.
    let identity = cluster.data_dir(2).join("identity.toml");
    let link = identity.with_extension("link");
    std::os::unix::fs::symlink(&identity, &link)?;
    fs::rename(&link, &identity)?;

    for (seat, name) in [(0, "identity.toml"), (1, "log/0000000001.seg")] {
        fs::remove_file(cluster.data_dir(seat).join(name))?;
        let reason = cluster.failure(seat).await?;
        ensure!(reason.contains(&format!("{name} was deleted or moved")), "{reason}");
    }

    let failure = tokio::time::timeout(Duration::from_secs(2), cluster.failure(2)).await;
    ensure!(failure.is_err(), "{failure:?}");
    Ok(())
}

/// The open file keeps a name, so its link count shows nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_when_the_path_of_its_open_segment_names_another_file() -> anyhow::Result<()> {
    let cluster = Cluster::start(Storage::Real).await?;

    let segment = cluster.data_dir(0).join("log/0000000001.seg");
    let copy = cluster.data_dir(0).join("copy");
    fs::hard_link(&segment, cluster.data_dir(0).join("original"))?;
    fs::copy(&segment, &copy)?;
    fs::rename(&copy, &segment)?;

    let reason = cluster.failure(0).await?;
    ensure!(reason.contains("0000000001.seg was deleted or moved"), "{reason}");
    Ok(())
}
