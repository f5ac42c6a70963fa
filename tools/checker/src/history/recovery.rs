//! Which records a recovery from a lost majority was allowed to lose or to repeat. Only the
//! simulation knows this.
//!
//! Must not judge.

use std::collections::{BTreeMap, BTreeSet};

use super::{Copy, History, Position, RecordId};

/// The lowest id of a shard that is created by or after a recovery.
const FIRST_SHARD: &str = "shardId-000001000000";

/// A recovery.
#[derive(Debug)]
pub struct Recovery {
    /// How many events had happened when it began.
    pub began: usize,
    /// By shard: the surviving nodes with a replica of it.
    pub keepers: BTreeMap<String, Vec<&'static str>>,
    /// The shards of which the operator was told that they may lose records.
    pub announced: BTreeSet<String>,
}

impl Recovery {
    /// One that has announced nothing yet.
    pub fn new(began: usize, keepers: BTreeMap<String, Vec<&'static str>>) -> Recovery {
        Recovery { began, keepers, announced: BTreeSet::new() }
    }
}

impl History {
    fn recovery_of(&self, at: &Position) -> Option<&Recovery> {
        self.recovery.as_ref().filter(|it| it.announced.contains(at.shard.as_str()))
    }

    fn copies_at(&self, id: RecordId, at: &Position) -> impl Iterator<Item = &Copy> {
        self.copies(id).iter().filter(move |copy| self.has_number(id, copy, &at.number))
    }

    /// Whether the loss of this record was announced, and no surviving replica had synced it.
    pub fn is_lost(&self, id: RecordId, at: &Position) -> bool {
        self.recovery_of(at).is_some_and(|Recovery { began, keepers, .. }| {
            let keepers = keepers.get(at.shard.as_str()).map_or(&[][..], Vec::as_slice);
            self.copies_at(id, at).all(|copy| copy.after <= *began && !keepers.contains(&copy.zone))
        })
    }

    /// How many acknowledgments name such a record.
    pub fn lost_acks(&self) -> usize {
        self.acks().filter(|(id, at)| self.is_lost(*id, at)).count()
    }

    /// Whether only one replica had this record before its shard was recovered, so that it was not
    /// committed.
    pub(crate) fn is_revived(&self, id: RecordId, at: &Position) -> bool {
        self.recovery_of(at).is_some_and(|recovery| {
            self.copies_at(id, at).filter(|copy| copy.after <= recovery.began).count() <= 1
        })
    }

    /// Whether this place is in a shard that cannot recognize the retry of a put from before the
    /// recovery.
    pub(crate) fn is_beyond_recovery(&self, at: &Position) -> bool {
        self.recovery.is_some() && at.shard.as_str() >= FIRST_SHARD
    }
}
