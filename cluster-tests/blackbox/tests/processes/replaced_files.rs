//! A node whose files are replaced by copies while it runs counts as no copy of a record.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options};

/// Does to the segments what an archive does that is extracted over them.
fn replace_by_copies(log_dir: &Path) -> anyhow::Result<()> {
    let copy = log_dir.with_file_name("copy");
    for entry in fs::read_dir(log_dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "seg") {
            fs::copy(&path, &copy)?;
            fs::rename(&copy, &path)?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_put_is_not_acknowledged_by_a_node_whose_segments_were_replaced() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(Options { as_compose: true, ..Options::default() }).await?;
    let address = cluster.kinesis("az-a")?;
    let client = sdk::client(&address, 1);
    sdk::create_stream(&client, "orders", 1).await?;
    let put = client.put_record().stream_name("orders").partition_key("k").data(vec![7].into());

    cluster.kill("az-c").await?;
    admin::wait("a put", PATIENCE, async || Ok(Some(put.clone().send().await?))).await?;

    replace_by_copies(&cluster.data_dir().join("az-b/log"))?;
    ensure!(put.send().await.is_err(), "a put was acknowledged with one copy");

    cluster.wait_gone("az-b").await?;
    let words = cluster.last_words();
    ensure!(words.contains("replaced by a copy"), "{words}");
    Ok(())
}
