//! The first election of a new group: the preferred leader starts it at once, instead of after an
//! election timeout.
//!
//! This only saves time and spreads the leaders. Without it, or while the preferred leader is down,
//! another replica starts the election after its timeout. Must not know how an election works.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tristream_base::tasks::{Kind, Tasks};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_raft::{Groups, Status};
use tristream_state::metadata::{self, View};

use super::reconcile::Present;
use super::retries::Retries;

/// How often the groups are examined while some are new.
const TICK: Duration = Duration::from_millis(100);
/// The first election may fail, because the other nodes have not opened the group yet.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(200);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The new groups whose preferred leader is `me`, and which never had a leader.
pub(super) fn unled(
    view: &View,
    me: NodeId,
    was_never_led: impl Fn(GroupId) -> bool,
) -> BTreeSet<GroupId> {
    let mine = super::new_shards(view).filter(|shard| shard.replicas.first() == Some(&me));
    mine.map(|shard| shard.group).filter(|&group| was_never_led(group)).collect()
}

/// Whether the group never had a leader: its log has only the first entry, which every replica
/// writes by itself.
pub fn was_never_led(status: &Status) -> bool {
    status.leader.is_none() && status.last_index == Some(0)
}

/// Starts the loop. `present` changes when a group is opened here.
pub(super) fn spawn(
    me: NodeId,
    metadata: metadata::Handle,
    groups: Groups,
    present: Present,
    tasks: &Tasks,
) {
    tasks.spawn(Kind::Reconciler, run(me, metadata, groups, present));
}

async fn run(me: NodeId, metadata: metadata::Handle, groups: Groups, mut present: Present) {
    let mut views = metadata.watch();
    let mut retries = Retries::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
    loop {
        present.mark_unchanged();
        let view = views.borrow_and_update().clone();
        let unled = unled(&view, me, |group| {
            groups.leadership(group).is_some_and(|now| now.borrow().leader.is_none())
                && groups.status(group).is_some_and(|status| was_never_led(&status))
        });
        retries.retain(|group| unled.contains(&group));
        let now = Instant::now();
        for group in unled {
            if !retries.is_due(group, now) {
                continue;
            }
            retries.failed(group, now);
            groups.campaign(group);
        }
        let some_are_new = super::new_shards(&view).next().is_some();
        let changed = tokio::select! {
            changed = views.changed() => changed,
            changed = present.changed(), if some_are_new => changed,
            () = sleep(TICK), if some_are_new => Ok(()),
        };
        if changed.is_err() {
            return;
        }
    }
}
