//! Runs the boto3 example under faults, with the commands of its page.

use std::os::unix::fs::symlink;

use anyhow::{Context, ensure};
use tristream_cluster_tests::clusters::binary::workspace_root;
use tristream_cluster_tests::clusters::ports;
use tristream_cluster_tests::clusters::processes::{Cluster, Options};

use super::commands::is_script;
use super::page::pages;
use super::running::{run, script_of};

/// Returns the output and the report.
async fn trial(level: &str, edit: fn(String) -> String) -> anyhow::Result<(String, String)> {
    let page = pages().into_iter().find(|page| page.path.ends_with("reference/lines.md"));
    let script = page.and_then(|page| script_of(&page, is_script)).context("no block to run")?;
    let port = ports::free(1, None)?;
    let flags =
        format!("--enable-faults --zone-delay-ms 1 --durability {level} --endpoint-port {port}");
    let up_arguments = flags.split(' ').map(str::to_owned).collect();
    let mut cluster = Cluster::start(Options { up_arguments, ..Options::default() }).await?;
    let dir = tempfile::tempdir()?;
    symlink(workspace_root().join("docs"), dir.path().join("docs"))?;
    let script = format!(
        "export TRISTREAM_ENDPOINTS={} AWS_ENDPOINT_URL_KINESIS=http://127.0.0.1:{port}\n{}",
        cluster.peers().join(","),
        edit(script).replace("python3", r#""${TRISTREAM_PYTHON:-python3}""#)
    );
    let printed = run(&script, &cluster, None, dir.path()).await;
    let printed = printed.with_context(|| cluster.last_words())?;
    cluster.kill_all().await?;
    Ok((printed, std::fs::read_to_string(dir.path().join("trial.html"))?))
}

#[tokio::test]
#[ignore = "needs boto3: .ci/run aws-cli"]
async fn the_example_passes_under_faults() -> anyhow::Result<()> {
    let (printed, report) = trial("quorum-fsync", |script| script).await?;
    ensure!(
        printed.contains("No mistake was found") && printed.contains("Every tested promise held")
    );
    ensure!(printed.contains("PASSED: no mistake was found"));
    ensure!(report.contains(r#""zone_delay_ms":1,"#));
    for lane in [r#""label":"down""#, r#""name":"producer""#, r#""name":"consumer""#] {
        ensure!(report.contains(lane), "the report lacks {lane}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs boto3: .ci/run aws-cli"]
async fn a_loss_at_leader_memory_is_blamed_on_the_cluster() -> anyhow::Result<()> {
    let (printed, report) = trial("leader-memory", |script| {
        let script = script.replace("tristream trial", "true");
        let script = script.replace(
            "--faults-only",
            "--faults-only --scenario power-loss --minutes 0.8 --watch trial",
        );
        // `--watch` needs records until the end, however long a busy machine takes to recover.
        let script = script.replace("--seconds 90", "--seconds 300");
        let script = script.replace("\nwait\n", "\nkill $(jobs -pr); wait\n");
        script.replace("trial.html", "trial.html || echo \"exit status $?\"")
    })
    .await?;
    ensure!(printed.contains("The cluster is at fault") && printed.contains("exit status 1"));
    ensure!(printed.contains("The remedy is the durability quorum-fsync"));
    ensure!(report.contains("× lost") && report.contains(r#""mistakes":[]"#));
    Ok(())
}
