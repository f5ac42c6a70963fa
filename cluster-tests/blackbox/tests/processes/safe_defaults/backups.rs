//! What a backup keeps, and who can read it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use tristream_blackbox::clusters::admin::{self, PATIENCE};

use super::{run, start};

#[tokio::test]
async fn a_deleted_stream_is_restored_after_two_further_backups() -> anyhow::Result<()> {
    let mut cluster = start("--stream s:1").await?;
    let backup = tempfile::tempdir()?;
    let back_up = format!("backup {} --json", backup.path().display());
    run(&cluster, "put s precious").await?;
    let first: Value = serde_json::from_str(&run(&cluster, &back_up).await?)?;

    run(&cluster, "stream delete s").await?;
    admin::wait("the deletion", PATIENCE, async || {
        Ok((!run(&cluster, "stream list").await?.contains("DELETING")).then_some(()))
    })
    .await?;
    run(&cluster, &back_up).await?;
    run(&cluster, &back_up).await?;
    run(&cluster, &format!("backup {} --verify", backup.path().display())).await?;

    cluster.stop().await?;
    std::fs::remove_dir_all(cluster.data_dir())?;
    let begun = first["begun"].as_str().context("no time")?;
    let source = backup.path().display();
    let dir = cluster.data_dir();
    run(&cluster, &format!("restore {source} --before {begun} --data-dir {}", dir.display()))
        .await?;
    cluster.use_up_arguments(&[]);
    cluster.up().await?;
    ensure!(run(&cluster, "tail s --from trim-horizon --no-follow").await?.contains("precious"));
    Ok(())
}

/// Checks every file at or below `path`, and returns how many there are.
fn count_private(path: &Path) -> anyhow::Result<usize> {
    if path.is_dir() {
        return std::fs::read_dir(path)?.map(|entry| count_private(&entry?.path())).sum();
    }

    let metadata = path.metadata()?;
    let mode = metadata.permissions().mode() & 0o777;
    ensure!(mode == 0o600 || metadata.len() == 0, "{} has the mode {mode:o}", path.display());
    Ok(1)
}

#[tokio::test]
async fn only_the_owner_can_read_records_and_a_report_shows_none() -> anyhow::Result<()> {
    let cluster = start("--stream s:1").await?;
    let dir = tempfile::tempdir()?;
    let [backup, history, report] = ["backup", "h.jsonl", "r.html"].map(|it| dir.path().join(it));
    std::fs::create_dir(&backup)?;

    run(&cluster, &format!("put s confidential --history {}", history.display())).await?;
    run(&cluster, &format!("backup {}", backup.display())).await?;
    run(&cluster, &format!("report {} --output {}", history.display(), report.display())).await?;

    for path in [backup, history, report.clone(), cluster.data_dir().join("az-a/log")] {
        ensure!(count_private(&path)? > 0, "{} has no file", path.display());
    }
    ensure!(!std::fs::read_to_string(report)?.contains("confidential"));
    Ok(())
}
