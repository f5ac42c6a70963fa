//! A node of a secured cluster that has just started does not deny what it has yet to learn.

use std::time::Duration;

use tokio::time::timeout;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run processes"]
async fn a_member_outlasts_a_node_that_does_not_know_its_stream() -> Result<()> {
    let mut cluster = Cluster::start(secured::options(true)).await?;
    cluster.kill("az-c").await?;
    run(&cluster, "stream create orders --shards 1 --wait").await?;
    let mut member = native(&cluster, &root(&cluster))?.group(&"orders".parse()?, "g").await?;
    cluster.kill("az-a").await?;
    cluster.kill("az-b").await?;
    cluster.restart("az-c")?;
    if let Ok(ended) = timeout(Duration::from_secs(6), member.next()).await {
        anyhow::bail!("the member did not wait: {:?}", ended.err());
    }
    cluster.restart("az-a")?;
    cluster.wait_ready("az-c").await?;
    run(&cluster, "put orders later").await?;
    assert_eq!(timeout(PROCESS_LIMIT, member.next()).await??.user_records().count(), 1);
    Ok(())
}
