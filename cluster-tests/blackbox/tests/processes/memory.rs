//! What a node asks of the kernel to keep its resident memory small.

use anyhow::ensure;
use tristream_blackbox::clusters::processes::{Cluster, Options};

/// The line `THP_enabled` of a process. Only Linux has it.
fn may_use_huge_pages(pid: &str) -> Option<bool> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    Some(status.lines().find_map(|line| line.strip_prefix("THP_enabled:"))?.trim() == "1")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_disables_transparent_huge_pages() -> anyhow::Result<()> {
    if may_use_huge_pages("self") != Some(true) {
        return Ok(tristream_blackbox::command::skip(
            "no process can use transparent huge pages here",
        )?);
    }
    let mut cluster = Cluster::start(Options::default()).await?;
    // This one cannot inherit the setting from `tristream up`.
    cluster.kill("az-b").await?;
    cluster.restart("az-b")?;
    cluster.wait_serving("az-b").await?;
    for zone in ["az-a", "az-b"] {
        let may = may_use_huge_pages(&cluster.pid(zone)?.as_raw_nonzero().to_string());
        ensure!(may == Some(false), "{zone} may use transparent huge pages: {may:?}");
    }
    Ok(())
}
