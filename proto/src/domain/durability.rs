//! The levels of durability: where a record must be before its put is acknowledged.
//!
//! Invariant: a level has one name, in settings, on the wire and in reports. Must not know how it
//! is reached.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// Where a record is at least when its put is acknowledged. Only the default loses no acknowledged
/// record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Durability {
    /// On the disks of two zones.
    #[default]
    QuorumFsync,
    /// In the memory of two zones.
    QuorumMemory,
    /// On the disk of the shard's leader.
    LeaderFsync,
    /// In the memory of the shard's leader.
    LeaderMemory,
}

/// The text names no level.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is none of quorum-fsync, quorum-memory, leader-fsync, leader-memory")]
pub struct InvalidDurability(pub String);

impl Durability {
    /// All levels, the default first.
    pub const ALL: [Durability; 4] =
        [Self::QuorumFsync, Self::QuorumMemory, Self::LeaderFsync, Self::LeaderMemory];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::QuorumFsync => "quorum-fsync",
            Self::QuorumMemory => "quorum-memory",
            Self::LeaderFsync => "leader-fsync",
            Self::LeaderMemory => "leader-memory",
        }
    }

    /// The level that a node names. Older programs name none, and have only the default.
    pub fn from_wire(name: &str) -> Durability {
        name.parse().unwrap_or_default()
    }

    /// Whether it keeps every acknowledged record.
    pub fn is_full(&self) -> bool {
        *self == Self::QuorumFsync
    }

    /// Completes "a put is acked once it is ...".
    pub fn acked_when(self) -> &'static str {
        match self {
            Self::QuorumFsync => "on the disks of two zones",
            Self::QuorumMemory => "in the memory of two zones",
            Self::LeaderFsync => "on the leader's disk",
            Self::LeaderMemory => "in the leader's memory",
        }
    }

    /// The sentence that marks a cluster at this level; `None` for the default.
    pub fn warning(self) -> Option<String> {
        (!self.is_full()).then(|| {
            format!("DURABILITY IS TURNED DOWN to {self}: acknowledged records can be lost")
        })
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Durability {
    type Err = InvalidDurability;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let level = Self::ALL.into_iter().find(|level| level.name() == text);
        level.ok_or_else(|| InvalidDurability(text.to_owned()))
    }
}
