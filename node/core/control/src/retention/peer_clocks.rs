//! Asks the other nodes for their clocks, and for what they know of the ages of entries.
//!
//! Must not know how the caller uses them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;
use tristream_boxed::boxed;
use tristream_log::ages::{Aged, Ages};
use tristream_proto::domain::{GroupId, NodeId, Timestamp};
use tristream_proto::wire;
use tristream_router::AttemptError;
use tristream_router::Router;
use tristream_router::forward::{Forward, bounded, repeatable};

/// Groups whose ages are asked for in one call.
const GROUPS_PER_CALL: usize = 1_000;

/// The difference between another node's clock and this one's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockSample {
    /// Whose clock.
    pub(super) node: NodeId,
    /// Upper bound of the difference in milliseconds, in either direction. It includes the time
    /// that the response took, because all of that may have passed on the way there or on the way
    /// back.
    pub(super) apart_ms_max: u64,
}

/// This node's response to a peer's request for its clock and the ages of entries.
pub fn tell_time(router: &Router, asked: &wire::ClockRequest) -> wire::ClockResponse {
    let told = |&group: &u64| {
        let told = router.ages().tell(GroupId(group));
        (!told.is_empty()).then(|| wire::GroupAges {
            group,
            indexes: told.iter().map(|aged| aged.index).collect(),
            ages_ms: told.iter().map(|aged| aged.age.as_millis() as u64).collect(),
        })
    };
    let ages = asked.groups.iter().take(GROUPS_PER_CALL).filter_map(told).collect();
    wire::ClockResponse { now_ms: router.now().0, ages }
}

/// Learns from the other nodes how old the entries of these groups are; each is given with its
/// retention. Returns the clocks of those nodes that answered every call within `deadline`.
#[boxed]
pub(super) async fn ask_ages(
    router: &Router,
    groups: &BTreeMap<GroupId, Duration>,
    deadline: Duration,
) -> Vec<ClockSample> {
    let groups_of: Vec<u64> = groups.keys().map(|group| group.0).collect();
    let members = router.members();
    let ask = members.others().map(|member| async {
        let mut clock = None;
        for groups_of in groups_of.chunks(GROUPS_PER_CALL) {
            let ask = wire::ClockRequest { groups: groups_of.to_vec() };
            let begun = router.now();
            let asked = Instant::now();
            let answer = clock_of(router.forward(), member.node, ask, deadline).await.ok()?;
            let theirs = Timestamp(answer.now_ms);
            clock = Some(sample(member.node, begun, theirs, asked.elapsed()));
            learn(router.ages(), groups, &answer.ages);
        }
        clock
    });
    join_all(ask).await.into_iter().flatten().collect()
}

/// Adopts the ages that another node has reported, but only for the groups that were requested.
fn learn(ages: &Ages, asked: &BTreeMap<GroupId, Duration>, told: &[wire::GroupAges]) {
    for wire::GroupAges { group, indexes, ages_ms } in told {
        let group = GroupId(*group);
        let Some(kept) = asked.get(&group) else { continue };
        let aged = |(&index, &ms)| Aged { index, age: Duration::from_millis(ms) };
        let aged: Vec<Aged> = indexes.iter().zip(ages_ms).map(aged).collect();
        ages.believe(group, &aged, *kept);
    }
}

/// `theirs` was read some time after `begun` on this node's clock, at most `took` later.
fn sample(node: NodeId, begun: Timestamp, theirs: Timestamp, took: Duration) -> ClockSample {
    let latest = begun.0.saturating_add(took.as_millis() as u64);
    let apart_ms_max = theirs.0.abs_diff(begun.0).max(theirs.0.abs_diff(latest));
    ClockSample { node, apart_ms_max }
}

/// Asks a node for its current time, and for the minimum ages of log entries in the requested
/// groups.
async fn clock_of(
    forward: &Forward,
    node: NodeId,
    ask: wire::ClockRequest,
    left: Duration,
) -> Result<wire::ClockResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    let asked = client.clock(bounded(ask, left));
    repeatable(forward.zone(node), asked, left).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_proves_little() {
        let apart = |theirs: u64, took: u64| {
            let took = Duration::from_millis(took);
            sample(NodeId(2), Timestamp(50_000), Timestamp(theirs), took).apart_ms_max
        };
        assert_eq!(apart(50_000, 0), 0);
        assert_eq!(apart(50_300, 0), 300);
        assert_eq!(apart(49_700, 0), 300);
        assert_eq!(apart(50_000, 900), 900, "it may have been read when the question came");
        assert_eq!(apart(50_900, 900), 900, "or when the answer left");
        assert_eq!(apart(52_000, 900), 2_000);
    }
}
