//! Reopens the replicas of shards that were busy and have become quiet, which frees their memory.
//!
//! openraft before 0.10.2 reserves about 1 MiB of ring buffers for each group, and about a thousand entries touch all
//! of it. Invariant: to Raft a renewal is a restart, so a mistake here costs time, never a record. A leader hands over
//! first. Must not know who opens the replica again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tristream_base::metrics::Metrics;
use tristream_base::tasks::pause_between_passes;
use tristream_proto::domain::GroupId;

use super::groups::Groups;
use super::leader_status::Standing;

/// A replica is quiet if it got at most this many entries between two passes. Each change of leader is one.
const QUIET_ENTRIES_MAX: u64 = 4;
/// The pause after each renewal, which spreads their cost.
const PAUSE: Duration = Duration::from_millis(50);
/// A long pause follows this many renewals, so that the readiness check can see a leader in every group.
const IN_A_ROW_MAX: u32 = 20;

/// When replicas are renewed.
#[derive(Clone, Copy, Debug)]
pub struct Renewal {
    /// After how many entries since the replica was opened.
    pub entries: u64,
    /// For how long it must have been quiet.
    pub quiet: Duration,
}

impl Renewal {
    /// Whether a replica is due that had got `before` entries at the last pass, and has got `now`.
    fn is_due(&self, before: Option<u64>, now: u64) -> bool {
        let recent = before.and_then(|before| now.checked_sub(before));
        now >= self.entries && recent.is_some_and(|recent| recent <= QUIET_ENTRIES_MAX)
    }
}

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(
    renewal: Renewal,
    metrics: Arc<Metrics>,
    groups: impl Fn() -> Option<Groups>,
) {
    let (mut counts, mut in_a_row) = (BTreeMap::new(), 0);
    // Nodes that start together take turns. Two replicas that close at once would only delay a put.
    let turn = groups().map_or(0, |groups| groups.me().0 % 3) as u32;
    sleep(renewal.quiet / 3 * turn).await;
    loop {
        sleep(pause_between_passes(renewal.quiet, counts.len())).await;
        let before = std::mem::take(&mut counts);
        for id in groups().map(|groups| groups.ids()).unwrap_or_default() {
            let Some(groups) = groups() else { return };
            let Some(now) = groups.peer(id).and_then(|group| group.wear()) else { continue };
            if renewal.is_due(before.get(&id).copied(), now) && renew(&groups, id).await {
                metrics.observe_renewal();
                in_a_row = (in_a_row + 1) % IN_A_ROW_MAX;
                sleep(if in_a_row == 0 { PAUSE * IN_A_ROW_MAX } else { PAUSE }).await;
            } else {
                counts.insert(id, now);
            }
        }
        if groups().is_none() {
            return;
        }
    }
}

/// Returns whether the replica will be reopened. It is not while the node of another voter is silent.
async fn renew(groups: &Groups, id: GroupId) -> bool {
    let Some(group) = groups.peer(id) else { return false };
    let answers = |node| groups.neighbours().get(node).is_some_and(|peer| peer.signs().answers);
    if !group.voters().ids().into_iter().all(|node| node == groups.me() || answers(node)) {
        return false;
    }
    if matches!(group.standing(), Standing::Leads { .. }) {
        let mut leadership = group.leadership();
        groups.yield_leadership(id, None).await;
        let replaced = leadership.wait_for(|now| now.leader.is_some_and(|it| it != groups.me()));
        let _ = timeout(groups.lease(), replaced).await;
    }
    // So that it opens without reading many entries.
    let _ = timeout(groups.lease(), group.prepare_restart()).await;
    matches!(group.standing(), Standing::Follows { .. }) && group.renew()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replica_that_was_busy_and_is_quiet_is_due() {
        let renewal = Renewal { entries: 256, quiet: Duration::ZERO };
        assert!(renewal.is_due(Some(252), 256));
        assert!(!renewal.is_due(Some(255), 255), "it holds little");
        assert!(!renewal.is_due(Some(300), 305), "it is busy");
        assert!(!renewal.is_due(None, 300), "it was not observed yet");
        assert!(!renewal.is_due(Some(900), 300), "it was reopened, and is busy");
    }
}
