//! The progress of a group in one stream, in the same terms for KCL applications and native groups.
//!
//! Pure. Must not know how leases are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use tristream_proto::domain::{HashKeyRange, SequenceNumber, Shard, ShardId, ShardMap, Timestamp};
use tristream_state::metadata::Stream;

use super::Table;
use crate::consumer_groups::items;

/// A KCL application that reads several streams is one group for each.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// The group's name, qualified by its account and region unless they are the cluster's own.
    pub(super) name: String,
    pub(super) source: Source,
    /// The streams to which the leases may belong.
    pub(super) streams: Vec<Arc<Stream>>,
    pub(super) leases: Leases,
}

/// Where a group is stored.
#[derive(Clone, Debug)]
pub(super) enum Source {
    /// `stream_id` is `ACCOUNT:NAME:EPOCH` in multi-stream leases. Single-stream leases name no
    /// stream.
    Kcl {
        table: Table,
        stream_id: Option<String>,
    },
    Native {
        key: items::Key,
        items: items::Group,
    },
}

pub(super) type Leases = BTreeMap<ShardId, Lease>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lease {
    pub(super) owner: Option<String>,
    pub(super) checkpoint: Checkpoint,
    /// The last processed user record within an aggregated record.
    pub(super) sub_sequence_number: u64,
    /// A KCL worker raises it with each renewal.
    pub(super) counter: u64,
    /// The shard's range, which KCL 1.14, 2.3 and later store.
    pub(super) range: Option<HashKeyRange>,
    /// When a seek took the lease from a KCL worker that may still be running.
    pub(super) owner_removed: Option<Timestamp>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Checkpoint {
    #[default]
    TrimHorizon,
    Latest,
    After(SequenceNumber),
    ShardEnd,
    /// `AT_TIMESTAMP`, whose time is only in the application's settings, or text that this cluster
    /// did not issue.
    Unknown(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Readable,
    /// A parent is not finished.
    Waiting,
    Finished,
}

impl Group {
    /// The stream, if exactly one fits.
    pub(super) fn stream(&self) -> Option<&Stream> {
        match &self.streams[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    pub(super) fn is_kcl(&self) -> bool {
        matches!(self.source, Source::Kcl { .. })
    }

    pub(super) fn kind(&self) -> &'static str {
        if self.is_kcl() { "kcl" } else { "native" }
    }

    /// The state of every shard of the map. A shard without a lease is unread, with one exception:
    /// the KCL deletes the leases of finished shards, and creates none for shards before its
    /// initial position, so there a shard is finished if a descendant has a lease.
    pub(super) fn states(&self, map: &ShardMap) -> BTreeMap<ShardId, State> {
        // Children have higher ids than their parents.
        let mut passed = BTreeSet::<ShardId>::new();
        if self.is_kcl() {
            for shard in map.shards().iter().rev() {
                if self.leases.contains_key(&shard.id) || passed.contains(&shard.id) {
                    passed.extend(&shard.parents);
                }
            }
        }
        let mut states = BTreeMap::new();
        for Shard { id, parents, .. } in map.shards() {
            let waits = (parents.iter())
                .any(|parent| states.get(parent).is_some_and(|it| *it != State::Finished));
            let is_finished = match self.leases.get(id) {
                Some(lease) => lease.checkpoint == Checkpoint::ShardEnd,
                None => !waits && passed.contains(id),
            };
            let state = match (is_finished, waits) {
                (true, _) => State::Finished,
                (false, true) => State::Waiting,
                (false, false) => State::Readable,
            };
            states.insert(*id, state);
        }
        states
    }
}

impl From<&str> for Checkpoint {
    fn from(text: &str) -> Checkpoint {
        match text {
            "TRIM_HORIZON" => Checkpoint::TrimHorizon,
            "LATEST" => Checkpoint::Latest,
            "SHARD_END" => Checkpoint::ShardEnd,
            _ => text.parse().map_or_else(|_| Checkpoint::Unknown(text.into()), Checkpoint::After),
        }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Checkpoint::TrimHorizon => to.write_str("TRIM_HORIZON"),
            Checkpoint::Latest => to.write_str("LATEST"),
            Checkpoint::After(number) => number.fmt(to),
            Checkpoint::ShardEnd => to.write_str("SHARD_END"),
            Checkpoint::Unknown(text) => to.write_str(text),
        }
    }
}

impl Checkpoint {
    /// The checkpoint that a seek writes. Its number lies between two records. With the number of
    /// the preceding record, the KCL would repeat all but the first user record if that one is
    /// aggregated.
    pub(super) fn of_target(shard: &Shard, target: items::Target) -> Checkpoint {
        match target {
            items::Target::Ended => Checkpoint::ShardEnd,
            items::Target::At(position) if position.counter() == 0 => Checkpoint::TrimHorizon,
            items::Target::At(position) => Checkpoint::After(SequenceNumber::of_place(
                shard.id,
                shard.creation_second,
                position,
            )),
        }
    }
}

/// The leases of a native group.
pub(super) fn native_leases(group: &items::Group) -> Leases {
    let lease = |(id, item): (&ShardId, &items::Lease)| {
        let checkpoint = match (item.ended, item.position.position_after().counter()) {
            (true, _) => Checkpoint::ShardEnd,
            (false, 0) => Checkpoint::TrimHorizon,
            (false, _) => Checkpoint::After(item.position),
        };
        (*id, Lease { owner: group.owner(*id).map(str::to_owned), checkpoint, ..Lease::default() })
    };
    group.leases.iter().map(lease).collect()
}
