//! The leadership transfers that have begun in the groups of this node, until they are collected.
//!
//! A leader announces its transfer to every voter, so whoever leads the group next knows of it.
//! Invariant: only the newest transfer of each group is kept. Must not know how a transfer ends.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_proto::domain::{GroupId, NodeId};

/// A leadership transfer that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The node that is to lead.
    pub to: NodeId,
    /// The term of the leader that hands over.
    pub term: u64,
    /// When this node learned of the transfer.
    pub began: Instant,
}

/// The transfers that were not collected yet.
#[derive(Default)]
pub(crate) struct Transfers(Mutex<BTreeMap<GroupId, Transfer>>);

impl Transfers {
    /// Records that the leader of `term` has just begun a transfer.
    pub(crate) fn record(&self, group: GroupId, term: u64, to: NodeId) {
        let mut transfers = self.0.lock();
        let is_outdated = transfers.get(&group).is_some_and(|known| known.term > term);
        if !is_outdated {
            transfers.insert(group, Transfer { to, term, began: Instant::now() });
        }
    }

    pub(crate) fn take(&self) -> BTreeMap<GroupId, Transfer> {
        std::mem::take(&mut self.0.lock())
    }
}
