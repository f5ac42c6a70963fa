//! Repairs damaged entries in the background, and keeps their replicas from leading meanwhile.
//!
//! A replica that has damaged entries of a group
//! - does not start an election: it could not send these entries to the others;
//! - stays leader if they are committed: a majority holds them, and the other replicas may be
//!   damaged too;
//! - gives up leadership if one of them may be uncommitted: no other replica may hold it;
//! - gives up leadership, too, if a follower may still need an entry that one peer has purged and
//!   no peer that responds holds: the peer that has purged it can lead without it.
//!
//! An unreadable entry that may be uncommitted restricts its replica like a damaged one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tristream_base::tasks::Tasks;
use tristream_proto::domain::GroupId;

use super::Groups;
use crate::Status;
use crate::repair::{ENTRIES_MAX, Indexes, Repair};

/// How often the damaged entries are looked up. Scrubbing finds them at about this pace.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);
/// How many groups are repaired at a time.
const GROUPS_AT_ONCE: usize = 8;

/// Runs until `groups` returns `None`: the node has closed its groups.
pub(super) async fn run(repair: Arc<Repair>, tasks: Tasks, groups: impl Fn() -> Option<Groups>) {
    // The damaged entries that a peer has purged.
    let mut purged = Indexes::new();
    let mut has_restrictions = false;

    for round in 0.. {
        tasks.tick(INTERVAL).await;
        let damaged = repair.damaged();
        let unreadable: BTreeSet<GroupId> = repair.with_unreadable_tail().collect();
        let is_sound = damaged.is_empty() && unreadable.is_empty();
        let Some(here) = groups() else { return };

        // Skip the pass over all groups.
        if is_sound && !has_restrictions {
            continue;
        }
        has_restrictions = !is_sound;

        for (group, indexes) in fetch_all(&repair, damaged, round).await {
            purged.entry(group).or_default().extend(indexes);
        }
        let still_damaged = repair.damaged();
        has_restrictions |= !still_damaged.is_empty();
        forget_repaired(&mut purged, &still_damaged);

        let stepping_down =
            restrict_leadership(&repair, &here, &still_damaged, &purged, &unreadable);
        let transfers =
            futures::stream::iter(stepping_down).for_each_concurrent(GROUPS_AT_ONCE, |group| {
                // A replica that lacks a committed entry would accept leadership, and not be
                // elected.
                here.transfer_to_best_peer(group, repair.log.group(group).state().committed)
            });
        transfers.await;
    }
}

/// Asks the peers for damaged entries. Returns for each group those that a peer has purged.
async fn fetch_all(repair: &Repair, damaged: Indexes, round: usize) -> Vec<(GroupId, Vec<u64>)> {
    let fetches = futures::stream::iter(damaged).map(|(group, indexes)| {
        let fetch = repair.fetch(group, next_to_ask(indexes, round));
        async move { (group, fetch.await.purged) }
    });
    fetches.buffer_unordered(GROUPS_AT_ONCE).collect().await
}

/// Keeps in `purged` only the entries that are still `damaged`, in order and once each.
fn forget_repaired(purged: &mut Indexes, damaged: &Indexes) {
    for (group, indexes) in &mut *purged {
        let still_damaged = damaged.get(group).map_or(&[][..], Vec::as_slice);
        indexes.retain(|index| still_damaged.binary_search(index).is_ok());
        indexes.sort_unstable();
        indexes.dedup();
    }
    purged.retain(|_, indexes| !indexes.is_empty());
}

/// Sets which groups may start an election here, and which may stay leader. Returns those that may
/// not stay leader.
fn restrict_leadership(
    repair: &Repair,
    here: &Groups,
    damaged: &Indexes,
    purged: &Indexes,
    unreadable: &BTreeSet<GroupId>,
) -> BTreeSet<GroupId> {
    let mut stepping_down = unreadable.clone();
    for (&group, indexes) in damaged {
        let last_purged = purged.get(&group).and_then(|indexes| indexes.last());
        let follower_needs_purged = last_purged.is_some_and(|&index| {
            here.status(group).is_some_and(|status| is_needed(&status, index))
        });
        if !repair.are_committed(group, indexes) || follower_needs_purged {
            stepping_down.insert(group);
        }
    }

    here.allow_leading(|group| !stepping_down.contains(&group));
    stepping_down
}

/// Whether a leader may have to send this entry: a follower is not known to have it.
pub(super) fn is_needed(status: &Status, index: u64) -> bool {
    status.leader.is_some() && status.matched.iter().any(|(_, matched)| *matched < Some(index))
}

/// The entries to ask for next, as many as one call takes. Each round asks for others, because no
/// peer may hold the first ones.
pub(super) fn next_to_ask(mut indexes: Vec<u64>, round: usize) -> Vec<u64> {
    let begin = round.wrapping_mul(ENTRIES_MAX) % indexes.len().max(1);
    indexes.rotate_left(begin);
    indexes.truncate(ENTRIES_MAX);
    indexes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_entries_are_requested_in_each_round() {
        assert_eq!(next_to_ask(vec![], 3), [0; 0]);
        assert_eq!(next_to_ask(vec![7, 9], 3), [7, 9]);
        let many: Vec<u64> = (0..150).collect();
        let asked: Vec<u64> = (0..3).flat_map(|round| next_to_ask(many.clone(), round)).collect();
        assert!(many.iter().all(|index| asked.contains(index)));
        assert!((0..3).all(|round| next_to_ask(many.clone(), round).len() == ENTRIES_MAX));
    }
}
