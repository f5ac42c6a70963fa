//! Slow readers of large pages do not take a node beyond its memory limit.

use tristream_blackbox::runs::slow_readers::{Settings, run};

/// Without a budget for responses, these readers take more than 600 MiB of each node.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: .ci/run processes"]
async fn slow_readers_of_large_pages_stay_within_the_memory_limit() -> anyhow::Result<()> {
    let readers = 120;
    let writers = 1;
    let seconds = 15;
    let limit_mib = 384;
    let settings =
        Settings { binary: None, readers, writers, seconds, limit_mib, tells_limit: true };
    let report = run(&settings).await?;
    anyhow::ensure!(report.is_clean(), "{report:?}");
    Ok(())
}
