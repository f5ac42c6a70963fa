//! Samples the logs of a stream's shards, from the cluster status of each node in turn.
//!
//! A leader that is cut off appears only in its own status, which then takes a second to collect.
//! Requests therefore overlap. Invariant: within a term, each note of a shard shows progress. Must
//! not know where notes go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tokio::time::{sleep, timeout};
use tristream_proto::domain::ShardId;
use tristream_proto::recording::Note;
use tristream_proto::wire::{ClusterStatusRequest, ClusterStatusResponse, GroupStatus};

use super::{Onlooker, PAUSE};

const STATUS_TIME: Duration = Duration::from_secs(2);
const REQUESTS_MAX: usize = 16;

impl Onlooker {
    /// A [`Note::Log`] whenever a log is seen to have advanced. The nodes are asked only while this
    /// is polled.
    #[doc(hidden)]
    pub fn logs(&self) -> BoxStream<'static, Note> {
        let stubs = self.nodes.iter().filter_map(|node| self.connections.stub(&node.peer).ok());
        // Each group of the cluster adds a millisecond to the pause, since it makes the response
        // longer.
        let groups = Arc::new(AtomicU64::new(0));
        let known = groups.clone();
        let turns = stream::iter(Vec::from_iter(stubs)).cycle().then(move |stub| {
            let pause = PAUSE + Duration::from_millis(known.load(Ordering::Relaxed));
            async move {
                sleep(pause).await;
                stub
            }
        });
        let statuses = turns.map(|mut stub| async move {
            let response =
                timeout(STATUS_TIME, stub.cluster_status(ClusterStatusRequest::default())).await;
            Some(response.ok()?.ok()?.into_inner())
        });
        let statuses = statuses.buffer_unordered(REQUESTS_MAX).filter_map(std::future::ready);
        let name = self.stream.to_string();
        let mut noted = BTreeMap::new();
        let notes = statuses.flat_map(move |status| {
            let count = status.groups.len() + status.dormant_groups.len();
            groups.store(count as u64, Ordering::Relaxed);
            let ours = status.groups.iter().filter(|group| group.stream == name);
            stream::iter(Vec::from_iter(ours.filter_map(|group| news(&status, group, &mut noted))))
        });
        notes.boxed()
    }
}

/// A note on the group's log, if it has advanced. `noted` has the sum of the indexes in the last
/// note, by group and term.
fn news(
    status: &ClusterStatusResponse,
    group: &GroupStatus,
    noted: &mut BTreeMap<(u64, u64), u64>,
) -> Option<Note> {
    let GroupStatus { term, committed, ref replicas, .. } = *group;
    let name = |id| Some(status.nodes.iter().find(|node| node.id == id)?.name().to_owned());
    // Only a leader lists replicas. Take the minimum, because a replica that has confirmed nothing
    // has a lag that also counts entry 0.
    let last = replicas.iter().map(|it| it.matched + it.lag).min()?;
    // A leader whose lease has ended reports no leader, so use the node that collected the status.
    let leader = name(if group.leader == 0 { status.collected_by } else { group.leader })?;
    let progress = last + committed + replicas.iter().map(|it| it.matched).sum::<u64>();
    let known = noted.entry((group.group, term)).or_default();
    if progress <= *known || replicas.iter().all(|it| it.matched == 0) {
        return None;
    }
    *known = progress;
    let matched = replicas.iter().filter_map(|it| Some((name(it.node)?, it.matched))).collect();
    let shard = ShardId::from(group.shard_index).to_string();
    Some(Note::Log { shard, leader, term, last, committed, matched })
}
