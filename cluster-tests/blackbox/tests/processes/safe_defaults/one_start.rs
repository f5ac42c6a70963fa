//! The flags of `tristream up` that lower safety last for one start.

use anyhow::{Context, ensure};
use tristream_blackbox::clusters::processes::{Cluster, ZONES};

use super::{run, start};

/// Starts the cluster again with these flags. Returns what `up` says during that start.
async fn restart(cluster: &mut Cluster, flags: &[&str]) -> anyhow::Result<String> {
    cluster.stop().await?;
    let said = cluster.data_dir().with_file_name("up.err");
    std::fs::write(&said, "")?;

    cluster.use_up_arguments(flags);
    cluster.up().await?;
    Ok(std::fs::read_to_string(said)?)
}

fn settings(cluster: &Cluster, zone: &str) -> anyhow::Result<toml::Table> {
    Ok(std::fs::read_to_string(cluster.data_dir().join(zone).join("node.toml"))?.parse()?)
}

#[tokio::test]
async fn the_next_start_is_safe_and_says_what_it_has_reset() -> anyhow::Result<()> {
    let mut cluster = start(
        "--durability quorum-memory --enable-faults --zone-delay-ms 2 --retention-override 8s \
         --listen 0.0.0.0 --dedupe off --allow-origin *,https://app.example --stream s:1",
    )
    .await?;

    let said = restart(&mut cluster, &[]).await?;

    let notice = said.lines().find(|line| line.contains("reset")).context(said.clone())?;
    for flag in [
        "--durability",
        "--enable-faults",
        "--zone-delay-ms",
        "--retention-override",
        "--listen",
        "--dedupe",
        "--allow-origin",
    ] {
        ensure!(notice.contains(flag), "{notice}");
    }
    for zone in ZONES {
        let settings = settings(&cluster, zone)?;
        assert_eq!(settings["durability"].as_str(), Some("quorum-fsync"));
        assert_eq!(settings["enable_faults"].as_bool(), Some(false));
        assert_eq!(settings["retention_override_seconds"].as_integer(), Some(86_400));
        assert_eq!(settings["deduplicate"].as_bool(), Some(true));
        assert_eq!(settings["allow_origins"], vec!["https://app.example"].into());
        ensure!(!settings.to_string().contains("0.0.0.0"), "{settings}");
    }

    // The metadata has its own copy of the override.
    run(&cluster, "put s kept").await?;
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    ensure!(run(&cluster, "tail s --from trim-horizon --no-follow").await?.contains("kept"));

    let said = restart(&mut cluster, &[]).await?;
    ensure!(!said.contains("reset"), "{said}");
    Ok(())
}

#[tokio::test]
async fn a_longer_retention_and_the_address_of_a_secured_cluster_stay() -> anyhow::Result<()> {
    let mut cluster = start("--retention-override 48h --secure --listen 0.0.0.0").await?;
    let before = settings(&cluster, "az-a")?;

    let said = restart(&mut cluster, &[]).await?;
    ensure!(!said.contains("reset"), "{said}");
    assert_eq!(settings(&cluster, "az-a")?, before);

    let refused = restart(&mut cluster, &["--retention-override", "24h"]).await.unwrap_err();
    ensure!(refused.to_string().contains("records could be deleted"), "{refused}");
    Ok(())
}
