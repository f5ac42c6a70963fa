//! Derives ages for the records of an older release, which stored wall-clock timestamps but no
//! ages.
//!
//! Without this a node that was upgraded keeps up to twice as much data as before, for one
//! retention period. Invariant: timestamps are used only in the first minute after the first start
//! of a release that keeps ages, and only while a majority of the clocks agrees.

mod clocks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tristream_log::ages::Aged;
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_router::Router;
use tristream_state::shard;

use super::Open;
use super::peer_clocks::ClockSample;

/// How long after startup timestamps are used.
const TIME: Duration = Duration::from_secs(60);
/// The number of timestamp searches in each shard.
const PARTS: u32 = 8;

/// The groups whose ages are still to be taken from timestamps.
pub(super) struct Seeds {
    groups: BTreeSet<GroupId>,
    begun: Instant,
}

impl Seeds {
    pub(super) fn new(groups: Vec<GroupId>) -> Seeds {
        Seeds { groups: groups.into_iter().collect(), begun: Instant::now() }
    }

    /// Whether the group waits for ages, and so for the clocks of the other nodes.
    pub(super) fn wants(&self, group: GroupId) -> bool {
        self.groups.contains(&group) && self.begun.elapsed() < TIME
    }

    /// Takes the ages of the shards that are `open` from their timestamps, if the clocks of the
    /// `others` allow it.
    pub(super) async fn sow(
        &mut self,
        router: &Router,
        open: &BTreeMap<GroupId, Open>,
        others: &[ClockSample],
    ) {
        let nodes = router.members().members.len();
        for (&group, Open { handle, kept }) in open {
            let retained = handle.retained();
            let now = router.now();
            // Before a replica knows a leader it may not have applied its whole log.
            if !self.wants(group)
                || (handle.leadership().leader.is_none() && !handle.is_retired())
                || !clocks::agree(others, nodes, &retained, *kept, now)
            {
                continue;
            }
            self.groups.remove(&group);
            match aged(handle, *kept, now).await {
                Ok(aged) => router.ages().believe(group, &aged, *kept),
                Err(error) => {
                    tracing::info!(%group, %error, "cannot read timestamps: records will be kept longer");
                }
            }
        }
    }
}

/// The ages of the records at `now`, according to their timestamps.
async fn aged(
    handle: &shard::Handle,
    kept: Duration,
    now: Timestamp,
) -> Result<Vec<Aged>, shard::ReadError> {
    let mut aged = vec![];
    for part in 1..=PARTS {
        let age = kept * part / PARTS;
        if let Some(index) = handle.last_before(now.before(age)).await? {
            aged.push(Aged { index, age });
        }
    }
    Ok(aged)
}
