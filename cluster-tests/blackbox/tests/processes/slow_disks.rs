//! Leadership on slow disks: the metadata group elects a leader, and a node that cannot win an
//! election is asked to take over less and less often.

use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::{Instant, sleep_until};
use tristream_blackbox::clients::sdk;
use tristream_blackbox::clusters::admin::{self, PATIENCE};
use tristream_blackbox::clusters::processes::{Cluster, Options, ZONES};
use tristream_blackbox::command;

const STREAM: &str = "quiet";
const SLOW_ZONE: &str = "az-c";
/// A third transfer follows the pauses after two failures, of 10 and 20 seconds.
const TWO_PAUSES: Duration = Duration::from_secs(30);

async fn start() -> anyhow::Result<Cluster> {
    let up_arguments = vec!["--enable-faults".to_owned()];
    Cluster::start(Options { up_arguments, ..Options::default() }).await
}

async fn slow_down(cluster: &Cluster, zone: &str, sync_time: &str) -> anyhow::Result<()> {
    let line = format!("fault slow-disk --az {zone} --by {sync_time} --for 10m");
    command::stdout(&mut cluster.tristream(&line), PATIENCE).await.map(drop)
}

/// Waits until the node at `address` names a leader of the metadata other than `not`.
async fn metadata_leader(address: &str, not: Option<&str>) -> anyhow::Result<String> {
    admin::wait("a leader of the metadata", PATIENCE, async || {
        let view = admin::view(address).await?;
        let metadata = view.groups.iter().find(|group| group.group == "meta");
        let zone = metadata.and_then(|group| view.az(group.leader?));
        Ok(zone.filter(|zone| Some(*zone) != not).map(str::to_owned))
    })
    .await
}

#[tokio::test]
async fn survivors_with_slow_disks_elect_a_leader_of_the_metadata() -> anyhow::Result<()> {
    let mut cluster = start().await?;
    let leader = metadata_leader(&cluster.kinesis("az-a")?, None).await?;
    let survivors: Vec<_> = ZONES.into_iter().filter(|zone| *zone != leader).collect();
    for zone in &survivors {
        slow_down(&cluster, zone, "800ms").await?;
    }

    cluster.kill(&leader).await?;

    let address = cluster.kinesis(survivors[0])?;
    metadata_leader(&address, Some(&leader)).await.with_context(|| cluster.last_words())?;
    Ok(())
}

/// How many times the nodes have begun to hand a shard to its preferred leader.
fn transfers(cluster: &Cluster) -> anyhow::Result<usize> {
    let mut count = 0;
    for zone in ZONES {
        let log = std::fs::read_to_string(cluster.data_dir().join(zone).join("node.log"))?;
        count += log.matches("asked the preferred leader to take over").count();
    }
    Ok(count)
}

#[tokio::test]
async fn a_node_that_loses_its_elections_gets_a_shard_less_and_less_often() -> anyhow::Result<()> {
    let cluster = start().await?;
    let address = cluster.kinesis("az-a")?;
    sdk::create_stream(&sdk::client(&address, 3), STREAM, 3).await?;
    let shard = admin::wait("each zone to lead a shard", PATIENCE, async || {
        let leaders = admin::view(&address).await?.leaders(STREAM);
        let led_by = |zone| leaders.iter().find(|(_, leader)| leader.as_deref() == Some(zone));
        if ZONES.into_iter().any(|zone| led_by(zone).is_none()) {
            return Ok(None);
        }
        Ok(led_by(SLOW_ZONE).map(|(shard, _)| shard.clone()))
    })
    .await?;

    // The zone loses its shard, and from then on needs longer to save a vote than its peers wait.
    slow_down(&cluster, SLOW_ZONE, "1s").await?;
    cluster.pause(SLOW_ZONE)?;
    admin::wait_leader(&address, STREAM, &shard, Some(SLOW_ZONE), PATIENCE).await?;
    let before = transfers(&cluster)?;
    let mut before_first = Instant::now();
    cluster.resume(SLOW_ZONE)?;

    admin::wait("the first transfer", PATIENCE, async || {
        let now = Instant::now();
        if transfers(&cluster)? > before {
            return Ok(Some(()));
        }
        before_first = now;
        Ok(None)
    })
    .await?;
    let before_third = before_first + TWO_PAUSES;
    sleep_until(before_third - Duration::from_secs(2)).await;

    let count = transfers(&cluster)? - before;
    let is_late = Instant::now() >= before_third;
    ensure!(count <= 2 || is_late, "{count} transfers\n{}", cluster.last_words());
    Ok(())
}
