//! Only the steps of a rotation change what clients of the TLS port must trust.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, ZONES};
use tristream_blackbox::clusters::{ports, secured};
use tristream_blackbox::command;

use super::{run, start};

/// Nodes whose certificates derive from the cluster secret, and the first of their TLS ports.
async fn with_generated_certificates() -> anyhow::Result<(Cluster, u16)> {
    let mut cluster = start("--secure").await?;
    cluster.stop().await?;

    let first_port = ports::free(3, None)?;
    for (port, zone) in (first_port..).zip(ZONES) {
        let path = cluster.data_dir().join(zone).join("node.toml");
        let mut settings: toml::Table = fs::read_to_string(&path)?.parse()?;
        settings.retain(|key, _| !key.starts_with("tls_"));
        settings.insert("tls_listen".to_owned(), format!("127.0.0.1:{port}").into());
        fs::write(path, settings.to_string())?;
    }

    restart(&mut cluster).await?;
    Ok((cluster, first_port))
}

async fn restart(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.stop().await?;
    for zone in ZONES {
        let dir = cluster.data_dir().join(zone).join("generated");
        cluster.restart_with(zone, &["--tls-dir", &dir.display().to_string()])?;
    }
    for zone in ZONES {
        cluster.wait_ready(zone).await?;
    }
    Ok(())
}

/// Copies the authority as an operator does who hands it out.
fn hand_out(cluster: &Cluster, name: &str) -> anyhow::Result<PathBuf> {
    let copy = cluster.data_dir().join(name);
    fs::copy(cluster.data_dir().join("az-a/generated/ca.pem"), &copy)?;
    Ok(copy)
}

/// How many nodes a client trusts that has this authority.
async fn trusted(cluster: &Cluster, first_port: u16, authority: &Path) -> anyhow::Result<usize> {
    let key = secured::root_key(cluster)?.context("no root key")?;
    let mut count = 0;
    for port in first_port..first_port + 3 {
        let client =
            sdk::client_with(&format!("https://localhost:{port}"), &key, Some(authority), 1)?;
        count += usize::from(client.list_streams().send().await.is_ok());
    }
    Ok(count)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_authority_changes_with_an_overlap_and_not_at_a_restart() -> anyhow::Result<()> {
    let (mut cluster, port) = with_generated_certificates().await?;
    let old = hand_out(&cluster, "old.pem")?;
    assert_eq!(trusted(&cluster, port, &old).await?, 3);

    let rotated = command::output(&mut cluster.tristream("secure --rotate"), PATIENCE).await?;
    let advice = String::from_utf8(rotated.stderr)?;
    ensure!(rotated.status.success(), "{advice}");
    let both = hand_out(&cluster, "both.pem")?;
    assert_eq!(trusted(&cluster, port, &old).await?, 3);
    assert_eq!(trusted(&cluster, port, &both).await?, 3);

    run(&cluster, "secure --retire").await?;
    assert_eq!(trusted(&cluster, port, &both).await?, 3);

    restart(&mut cluster).await?;
    assert_eq!(trusted(&cluster, port, &both).await?, 3);
    ensure!(advice.contains("generated/ca.pem"), "{advice}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retired_secret_signs_for_no_node() -> anyhow::Result<()> {
    let (cluster, port) = with_generated_certificates().await?;
    let old = hand_out(&cluster, "old.pem")?;

    run(&cluster, "secure --rotate").await?;
    run(&cluster, "secure --retire").await?;

    admin::wait("the new certificates", PATIENCE, async || {
        Ok((trusted(&cluster, port, &old).await? == 0).then_some(()))
    })
    .await
}
