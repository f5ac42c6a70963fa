//! Ages for records that an older program has stored: it kept none, but stamped them by a wall clock.
//!
//! Without this a node that was upgraded keeps up to twice as much as before, for one retention. Invariant: stamps count
//! only in the first minute after the first start of a program that keeps ages, and only while a majority of the clocks
//! agrees.

mod clocks;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tristream_log::ages::Aged;
use tristream_proto::domain::{GroupId, Timestamp};
use tristream_router::router::{ClockSample, Router};
use tristream_state::shard;

use super::Open;

/// For so long after the start stamps count.
const TIME: Duration = Duration::from_secs(60);
/// Searches in each shard.
const PARTS: u32 = 8;

/// The groups whose ages are still to be taken from stamps.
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

    /// Takes the ages of the shards that are `open` from their stamps, if the clocks of the `others` allow it.
    pub(super) async fn sow(
        &mut self,
        router: &Router,
        open: &BTreeMap<GroupId, Open>,
        others: &[ClockSample],
    ) {
        let nodes = router.members().members.len();
        for (&group, Open { handle, kept }) in open {
            let (retained, now) = (handle.retained(), router.now());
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

/// How old records are by their stamps, if the clock shows `now`.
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
