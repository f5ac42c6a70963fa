//! What a backup keeps, and who can read it.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::secured::{self, Policy};
use tristream_blackbox::command;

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

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_was_revoked_after_the_backup_stays_useless() -> anyhow::Result<()> {
    let mut cluster = start("--secure --stream s:1").await?;
    let revoked = secured::create_user(&cluster, "leaver", &Policy::Producer("s")).await?;
    let valid = secured::create_user(&cluster, "shop", &Policy::Producer("s")).await?;
    let elsewhere = tempfile::tempdir()?;
    let [backup, old] = ["backup", "old"].map(|it| elsewhere.path().join(it).display().to_string());
    run(&cluster, &format!("backup {backup}")).await?;
    run(&cluster, &format!("key revoke {}", revoked.access_key_id)).await?;

    cluster.stop().await?;
    std::fs::rename(cluster.data_dir(), &old)?;
    let mut restore = cluster.tristream(&format!("restore {backup} --secret-file {old}/secrets"));
    let output =
        command::output(restore.arg("--data-dir").arg(cluster.data_dir()), PATIENCE).await?;
    cluster.up().await?;

    let url = format!("http://{}", cluster.kinesis("az-b")?);
    let is_paused = async |key| {
        let put = sdk::client_with(&url, key, None, 1)?.put_record().stream_name("s");
        let Err(error) = put.partition_key("k").data(vec![0].into()).send().await else {
            return Ok(false);
        };
        let status = error.raw_response().map(|response| response.status().as_u16());
        let names_command = format!("{error:?}").contains("tristream key resume");
        ensure!(status == Some(503) && names_command, "{error:?}");
        anyhow::Ok(true)
    };
    ensure!(is_paused(&revoked).await? && is_paused(&valid).await?, "a restored key works");
    run(&cluster, "put s of-root").await?;

    let said = String::from_utf8(output.stderr)?;
    for expected in [&revoked.access_key_id, &valid.access_key_id, "tristream key resume"] {
        ensure!(said.contains(expected), "{said}");
    }

    super::refusal(&cluster, "key resume --except mistyped").await?;
    ensure!(is_paused(&valid).await?);
    run(&cluster, &format!("key resume --except {}", revoked.access_key_id)).await?;
    ensure!(is_paused(&revoked).await? && !is_paused(&valid).await?);

    run(&cluster, &format!("key revoke {}", revoked.access_key_id)).await?;
    let resumed = run(&cluster, "key resume --json").await?;
    ensure!(!resumed.contains(&revoked.access_key_id), "{resumed}");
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
