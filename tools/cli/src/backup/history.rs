//! Decides whether a cluster continues the history that a backup holds. Pure.
//!
//! A run removes whatever the cluster does not have, which is right only if the cluster itself has
//! deleted it. Invariant: no run replaces a backup whose metadata is not an earlier state of the
//! cluster's. It needs only what every release has stored in the checkpoint of the metadata, so it
//! also protects older backups.

use std::collections::BTreeSet;

use serde::Deserialize;
use tristream_proto::domain::Timestamp;
use tristream_proto::domain::admissions::{Admission, has_further_recovery};

/// The part of a checkpoint of the metadata that places it in a history. The default precedes every
/// history.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct History {
    next_group: u64,
    next_incarnation: u64,
    map_version: u64,
    #[serde(default)]
    successors: Vec<Admission>,
    streams: BTreeSet<Stream>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Stream {
    incarnation: u64,
    created: Timestamp,
}

/// Why metadata is not a later state of a backup's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Break {
    /// The cluster was recovered after the backup.
    Recovered,
    /// The backup is of a recovered cluster, and these are the nodes that it gave up.
    GivenUp,
    /// The metadata lacks changes that the backup has: it comes from a replica that lags, or the
    /// cluster was reset.
    Behind,
}

impl History {
    pub(super) fn decode(checkpoint: &[u8]) -> serde_json::Result<History> {
        serde_json::from_slice(checkpoint)
    }

    /// Why this is neither `earlier` nor a later state of it.
    pub(super) fn break_from(&self, earlier: &History) -> Option<Break> {
        if has_further_recovery(&self.successors, &earlier.successors) {
            return Some(Break::Recovered);
        }
        if has_further_recovery(&earlier.successors, &self.successors) {
            return Some(Break::GivenUp);
        }
        let is_explained = |stream: &Stream| {
            stream.incarnation >= earlier.next_incarnation || earlier.streams.contains(stream)
        };
        let continues = self.next_group >= earlier.next_group
            && self.next_incarnation >= earlier.next_incarnation
            && self.map_version >= earlier.map_version
            && self.successors.starts_with(&earlier.successors)
            && self.streams.iter().all(is_explained);
        (!continues).then_some(Break::Behind)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::Index;
    use tristream_proto::domain::NodeId;

    use super::*;

    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Change {
        Create,
        Delete,
        Split,
        Add,
        Replace,
        Recover,
    }

    fn changes() -> impl Strategy<Value = Vec<Change>> {
        use Change::*;
        let all = vec![Create, Delete, Split, Add, Replace, Recover];
        prop::collection::vec(prop::sample::select(all), 0..12)
    }

    /// Applies `changes` as a cluster would whose first founder has the id `first`, and whose clock
    /// shows `now`.
    fn after(mut history: History, changes: &[Change], first: u64, now: u64) -> History {
        for change in changes {
            let newest = history.successors.last().map_or(first + 2, |it| it.node.0);
            let mut admit = |step: u64, replaces: Option<u64>| {
                let node = NodeId(newest + step);
                let replaces = replaces.map(NodeId);
                history.successors.push(Admission { node, nonce: now.to_string(), replaces });
            };
            match change {
                Change::Add => admit(1, None),
                Change::Replace => admit(1, Some(first)),
                Change::Recover => admit(16, Some(first + 2)),
                Change::Delete => drop(history.streams.pop_first()),
                Change::Split => {
                    history.next_group += 2;
                    history.map_version += 1;
                }
                Change::Create => {
                    let incarnation = history.next_incarnation;
                    let created = Timestamp(now);
                    history.streams.insert(Stream { incarnation, created });
                    history.next_incarnation += 1;
                    history.next_group += 1;
                    history.map_version += 1;
                }
            }
        }
        history
    }

    proptest! {
        #![proptest_config(crate::seeded())]

        #[test]
        fn only_a_recovery_breaks_a_history_that_goes_on(
            before in changes(), since in changes(), first in 1..100u64,
        ) {
            let backup = after(History::default(), &before, first, 1);
            let cluster = after(backup.clone(), &since, first, 2);
            let is_recovered = since.contains(&Change::Recover);
            prop_assert_eq!(cluster.break_from(&backup), is_recovered.then_some(Break::Recovered));
            prop_assert_eq!(backup.break_from(&cluster) == Some(Break::GivenUp), is_recovered);
        }

        #[test]
        fn a_cluster_that_has_lost_a_stream_never_continues_its_backup(
            before in changes(), kept: Index, mut since in changes(), first in 1..100u64,
        ) {
            // A reset cannot be seen once the streams that have reused the lost numbers are deleted
            // again.
            if !since.contains(&Change::Recover) {
                since.retain(|change| *change != Change::Delete);
            }
            let backup = after(History::default(), &[&before[..], &[Change::Create]].concat(), first, 1);
            let survivor = after(History::default(), &before[..kept.index(before.len() + 1)], first, 1);
            prop_assert!(after(survivor, &since, first, 2).break_from(&backup).is_some());
        }
    }
}
