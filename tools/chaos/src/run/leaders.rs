//! Follows who leads which shard, to aim faults, to narrate failovers, and for the lanes of the
//! report.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch::Sender;
use tristream_checker::history::{Shared, with};
use tristream_client::Onlooker;
use tristream_client::domain::{ShardId, ShardIndex, StreamName};
use tristream_client::recording::Note;
use tristream_client::wire::GroupStatus;

use crate::cluster::Cluster;

const STATUS_PAUSE: Duration = Duration::from_millis(250);

/// The name of each open shard's leader, if it has one.
pub(crate) type Leaders = BTreeMap<String, Option<String>>;

/// The shards that this node leads.
pub(crate) fn led_by(leaders: &Leaders, node: &str) -> Vec<String> {
    let led = leaders.iter().filter(|(_, leader)| leader.as_deref() == Some(node));
    led.map(|(shard, _)| shard.clone()).collect()
}

/// Follows the shards of one stream, and notes their changes and samples of their logs in the
/// history.
pub(crate) async fn of_stream(
    cluster: &Cluster,
    stream: &StreamName,
    history: &Shared,
    leaders: &Sender<Leaders>,
) -> anyhow::Result<!> {
    let access = cluster.client.access().cloned();
    let mut onlooker = Onlooker::connect_with(cluster.peers(), stream, access).await?;
    let status = cluster.client.cluster_status().await?;
    if let ms @ 1.. = status.zone_delay_ms {
        with(history, |history| history.note(Note::ZoneDelay { ms }));
    }
    onlooker.take_status(status);
    with(history, |history| history.note(onlooker.watching()));

    let mut open = BTreeMap::<String, (u128, u128)>::new();
    let mut logs = onlooker.logs();
    loop {
        let notes = tokio::select! {
            look = onlooker.look() => look.notes,
            Some(log) = logs.next() => vec![log],
        };

        for note in notes {
            match &note {
                Note::Map { opened } => {
                    // A whole generation may pass between two looks, so the parents do not tell
                    // what has closed.
                    for shard in opened {
                        let first = shard.range[0].parse()?;
                        let last = shard.range[1].parse()?;
                        open.retain(|_, range| range.1 < first || last < range.0);
                        open.insert(shard.shard.clone(), (first, last));
                    }
                    leaders.send_modify(|all| all.retain(|shard, _| open.contains_key(shard)));
                }
                Note::Leaders { leaders: new } => {
                    leaders.send_modify(|all| all.extend(new.clone()))
                }
                _ => {}
            }
            with(history, |history| history.note(note));
        }
    }
}

/// Follows the shards of all streams, or the metadata group if there are none. Only the shards of
/// the watched stream go by their IDs, so that a split or a merge can be aimed at them.
pub(crate) async fn of_cluster(
    cluster: &Cluster,
    watched: Option<&StreamName>,
    leaders: &Sender<Leaders>,
) -> ! {
    let key = |group: &GroupStatus| {
        if watched.is_some_and(|stream| stream.as_str() == group.stream) {
            ShardId(ShardIndex(group.shard_index)).to_string()
        } else {
            group.group.to_string()
        }
    };

    loop {
        if let Ok(status) = cluster.client.cluster_status().await {
            let name = |id| Some(status.nodes.iter().find(|it| it.id == id)?.name().to_owned());
            let groups = status.groups.iter();
            let groups = groups.filter(|it| !it.stream.is_empty() || status.groups.len() == 1);
            leaders.send_replace(groups.map(|it| (key(it), name(it.leader))).collect());
        }
        tokio::time::sleep(STATUS_PAUSE).await;
    }
}
