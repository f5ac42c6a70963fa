//! The task that lets the retired replicas of closed shards become dormant.
//!
//! Each replica decides for itself (`group/dormancy`). Must not know why a group is retired.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tristream_base::tasks::Tasks;

use super::Groups;
use crate::group::dormancy::Retired;

const TICK: Duration = Duration::from_millis(500);
/// What each retired replica that is still awake adds to the interval, once the sum exceeds `TICK`.
const TICK_PER_GROUP: Duration = Duration::from_micros(1_500);
/// How many replicas are examined at a time.
const AT_ONCE: usize = 32;

/// Lets retired replicas become dormant, until `groups` returns `None`: the node has closed its
/// groups.
pub(super) async fn run(retired: Arc<Retired>, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    loop {
        let count = retired.awake.lock().len();
        tasks.tick(TICK.max(TICK_PER_GROUP * count as u32)).await;
        let Some(groups) = groups() else { return };
        let mut steps = Vec::new();
        retired.awake.lock().retain(|id| {
            let Some(group) = groups.replica(*id) else { return false };
            steps.push(async move { group.advance_dormancy().await });
            true
        });
        futures::stream::iter(steps).for_each_concurrent(AT_ONCE, |step| step).await;
    }
}
