//! A node without the storage key stops nobody.

use std::fs;

use anyhow::{Context, ensure};
use tristream_blackbox::clients::{raw_http, sdk};
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::clusters::secured;

use super::{Expected, STREAM, put, read_all, run, start};

const KEY_FILE_VARIABLE: &str = "TRISTREAM_STORAGE_KEY_FILE";

async fn encrypted() -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(Options::default()).await?;
    let client = secured::sdk(&cluster, ZONES[0])?;
    sdk::create_stream(&client, STREAM, 6).await?;
    start(&client, "alias/aws/kinesis").await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_the_key_serves_through_the_others_and_is_not_whole() -> anyhow::Result<()> {
    let mut cluster = encrypted().await?;
    let other_key = tempfile::NamedTempFile::new()?;
    fs::write(&other_key, "5a".repeat(32))?;
    cluster.terminate("az-c").await?;
    cluster.use_variables(vec![(KEY_FILE_VARIABLE, other_key.path().display().to_string().leak())]);
    cluster.restart("az-c")?;

    let keyless = cluster.kinesis("az-c")?;
    cluster.wait_ready("az-c").await?;
    admin::wait_caught_up(&cluster.kinesis("az-a")?, "az-c", PATIENCE).await?;
    admin::wait("the node to say why it is not whole", PATIENCE, async || {
        let response = raw_http::get(&keyless, "/readyz?whole", PATIENCE).await?;
        Ok(String::from_utf8_lossy(&response.body).contains("storage key").then_some(()))
    })
    .await?;
    run(&cluster, "moves --wait --timeout 30s").await?;

    // Leaderships would return to the node within this time.
    let mut expected = Expected::new();
    for round in 0..50 {
        for address in cluster.addresses() {
            let name = format!("{round}-{address}");
            put(&sdk::client(&address, 1), &name).await?;
            expected.push((name, true));
        }
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    }
    expected.sort();
    for address in cluster.addresses() {
        ensure!(read_all(&sdk::client(&address, 1)).await? == expected, "{address}");
    }

    cluster.terminate("az-c").await?;
    let key = cluster.data_dir().join("secrets/storage-key");
    cluster.use_variables(vec![(KEY_FILE_VARIABLE, key.display().to_string().leak())]);
    cluster.restart("az-c")?;
    admin::wait_whole(&keyless, PATIENCE).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn a_drain_of_the_only_node_with_the_key_says_why_it_fails() -> anyhow::Result<()> {
    let mut cluster = encrypted().await?;
    let other_key = tempfile::NamedTempFile::new()?;
    fs::write(&other_key, "5a".repeat(32))?;
    cluster.use_variables(vec![(KEY_FILE_VARIABLE, other_key.path().display().to_string().leak())]);
    for zone in ["az-b", "az-c"] {
        cluster.terminate(zone).await?;
        cluster.restart(zone)?;
        cluster.wait_ready(zone).await?;
    }
    run(&cluster, "moves --wait").await?;

    let refused = run(&cluster, "drain az-a --timeout 10s").await.err();
    let said = format!("{:#}", refused.context("the node was drained")?);
    ensure!(said.contains("az-b: encrypted streams need the storage key"), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_all_lack_the_key_are_whole_and_up_says_what_is_missing() -> anyhow::Result<()> {
    let mut cluster = encrypted().await?;
    cluster.stop().await?;
    fs::remove_file(cluster.data_dir().join("secrets/storage-key"))?;
    cluster.up().await?;

    let said = fs::read_to_string(cluster.data_dir().with_file_name("up.err"))?;
    ensure!(said.contains("generated a new storage key, but encrypted streams need"), "{said}");
    for address in cluster.addresses() {
        admin::wait_whole(&address, PATIENCE).await?;
    }
    run(&cluster, "stream describe orders").await.map(drop)
}
