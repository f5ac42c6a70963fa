//! The catalog of faults.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tristream_proto::recording::FaultKind as Effect;

use crate::parameter::{
    BYTES_MAX, DELAY, JITTER, KBITS, OFFSET, PPM, Parameter, SHARE_OF_CALLS, SHARE_OF_MESSAGES,
};

/// A kind of fault. `tristream fault --help` describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Kill,
    Stop,
    Pause,
    Wipe,
    SlowDisk,
    StalledDisk,
    FullDisk,
    FlipBit,
    Throttle,
    InternalError,
    Unavailable,
    ExpiredIterator,
    PartialPut,
    LostResponse,
    ArchiveOutage,
    PowerLoss,
    NarrowLink,
    GrayLink,
    Partition,
    Delay,
    Loss,
    BlockedPort,
    TornWrite,
    FailedSync,
    FailedReads,
    ClockJump,
    ClockDrift,
    SlowResponse,
    FailedRecords,
    EmptyPage,
    RecordsAtEnd,
    PagedShards,
    DoublePut,
}

/// What a fault acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    /// The links between a node and some other zones, in one direction or both.
    Links,
    /// A node's process, port, disk or clock.
    Node,
    /// A node's calls to the archive.
    Archive,
    /// The calls of applications to one stream.
    Calls,
}

/// The entry of a kind in the catalog.
pub struct Spec {
    name: &'static str,
    /// The text of the help and the manual.
    pub summary: &'static str,
    pub scope: Scope,
    /// How a report draws it.
    pub effect: Effect,
    pub parameters: &'static [Parameter],
}

impl Kind {
    /// All kinds, in the order of the help and the manual.
    pub const ALL: &[Kind] = &[
        Kind::Partition,
        Kind::Delay,
        Kind::Loss,
        Kind::NarrowLink,
        Kind::GrayLink,
        Kind::BlockedPort,
        Kind::Pause,
        Kind::Kill,
        Kind::Stop,
        Kind::PowerLoss,
        Kind::TornWrite,
        Kind::Wipe,
        Kind::SlowDisk,
        Kind::StalledDisk,
        Kind::FullDisk,
        Kind::FailedSync,
        Kind::FailedReads,
        Kind::FlipBit,
        Kind::ClockJump,
        Kind::ClockDrift,
        Kind::ArchiveOutage,
        Kind::Throttle,
        Kind::InternalError,
        Kind::Unavailable,
        Kind::ExpiredIterator,
        Kind::PartialPut,
        Kind::LostResponse,
        Kind::SlowResponse,
        Kind::FailedRecords,
        Kind::EmptyPage,
        Kind::RecordsAtEnd,
        Kind::PagedShards,
        Kind::DoublePut,
    ];

    /// Its name in the fault API and in metrics.
    pub fn name(self) -> &'static str {
        self.spec().name
    }

    /// Whether it keeps the process from running.
    pub fn halts(self) -> bool {
        matches!(self, Kind::Kill | Kind::Stop | Kind::Pause | Kind::Wipe) || self.cuts_power()
    }

    /// Whether it destroys data.
    pub fn destroys(self) -> bool {
        matches!(self, Kind::Wipe | Kind::FlipBit)
    }

    /// Whether it takes the writes that are not synced.
    pub fn cuts_power(self) -> bool {
        matches!(self, Kind::PowerLoss | Kind::TornWrite)
    }

    /// Whether it gives a response that a cluster promises never to give, although AWS may.
    pub fn imitates_aws(self) -> bool {
        matches!(self, Kind::EmptyPage | Kind::RecordsAtEnd | Kind::PagedShards | Kind::DoublePut)
    }

    /// Whether it names a stream.
    pub fn needs_stream(self) -> bool {
        self.spec().scope == Scope::Calls || self == Kind::FlipBit
    }

    /// Whether it hits all nodes unless some are named.
    pub fn hits_all_by_default(self) -> bool {
        matches!(self.spec().scope, Scope::Archive | Scope::Calls)
    }

    /// How long before its beginning a halt is requested, so that several nodes halt together.
    /// Before a power loss, the disk completes no sync for this long. `None` if the kind cannot be
    /// postponed: a wipe, for example, must follow its guard at once.
    pub fn notice(self) -> Option<Duration> {
        if self.cuts_power() {
            Some(Duration::from_millis(500))
        } else if self.halts() && !self.destroys() {
            Some(Duration::from_millis(300))
        } else {
            None
        }
    }

    /// An effect that outlasts the fault, and of which the user must be told.
    pub fn warning(self) -> Option<&'static str> {
        (self.spec().effect == Effect::Clock).then_some(
            "a shard's arrival times never go back, so after a clock was ahead, they stand still \
             in every stream until the real time has caught up",
        )
    }

    /// Its entry in the catalog.
    pub fn spec(self) -> Spec {
        match self {
            Kind::Partition => Spec {
                name: "partition",
                summary: "Block the messages between these nodes and the other zones",
                scope: Scope::Links,
                effect: Effect::Cut,
                parameters: &[],
            },
            Kind::Delay => Spec {
                name: "delay",
                summary: "Delay the messages between these nodes and the other zones",
                scope: Scope::Links,
                effect: Effect::Slow,
                parameters: &[DELAY, JITTER],
            },
            Kind::Loss => Spec {
                name: "loss",
                summary: "Drop some of the messages between these nodes and the other zones. \
                          Each drop breaks the connection",
                scope: Scope::Links,
                effect: Effect::Lossy,
                parameters: &[SHARE_OF_MESSAGES],
            },
            Kind::NarrowLink => Spec {
                name: "narrow_link",
                summary: "Limit the bandwidth between these nodes and the other zones",
                scope: Scope::Links,
                effect: Effect::Slow,
                parameters: &[KBITS],
            },
            Kind::GrayLink => Spec {
                name: "gray_link",
                summary: "Pass only small messages between these nodes and the other zones, as a \
                          wrong MTU does. A connection hangs at its first large message",
                scope: Scope::Links,
                effect: Effect::Lossy,
                parameters: &[BYTES_MAX],
            },
            Kind::BlockedPort => Spec {
                name: "blocked_port",
                summary: "Block the connections that other zones make to the peer ports of these \
                          nodes, as a firewall does. The nodes' own connections work",
                scope: Scope::Node,
                effect: Effect::Cut,
                parameters: &[],
            },
            Kind::Pause => Spec {
                name: "pause",
                summary: "Pause the processes of these nodes (SIGSTOP). Their connections stay \
                          open",
                scope: Scope::Node,
                effect: Effect::Paused,
                parameters: &[],
            },
            Kind::Kill => Spec {
                name: "kill",
                summary: "Kill the processes of these nodes (SIGKILL)",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::Stop => Spec {
                name: "stop",
                summary: "Stop these nodes gracefully, and keep them down",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::PowerLoss => Spec {
                name: "power_loss",
                summary: "Kill these nodes and discard the writes that they have not synced. \
                          Their disks complete no sync in the last half second",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::TornWrite => Spec {
                name: "torn_write",
                summary: "Cut the power of these nodes in the middle of a write. Synced bytes \
                          stay intact",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::Wipe => Spec {
                name: "wipe",
                summary: "Delete a node's data and kill it, as if its disk had failed. A new \
                          node then replaces it. Requires --enable-faults, and that the other \
                          two zones have caught up",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::SlowDisk => Spec {
                name: "slow_disk",
                summary: "Delay each disk sync of these nodes",
                scope: Scope::Node,
                effect: Effect::SlowDisk,
                parameters: &[DELAY],
            },
            Kind::StalledDisk => Spec {
                name: "stalled_disk",
                summary: "Keep the disks of these nodes from completing any write",
                scope: Scope::Node,
                effect: Effect::SlowDisk,
                parameters: &[],
            },
            Kind::FullDisk => Spec {
                name: "full_disk",
                summary: "Make the disks of these nodes report no free space",
                scope: Scope::Node,
                effect: Effect::BadDisk,
                parameters: &[],
            },
            Kind::FailedSync => Spec {
                name: "failed_sync",
                summary: "Fail the next disk sync of these nodes. They stop by themselves, and \
                          stay down until the fault ends",
                scope: Scope::Node,
                effect: Effect::Down,
                parameters: &[],
            },
            Kind::FailedReads => Spec {
                name: "failed_reads",
                summary: "Fail every disk read of these nodes with an I/O error. Recent records \
                          are still read from memory",
                scope: Scope::Node,
                effect: Effect::BadDisk,
                parameters: &[],
            },
            Kind::FlipBit => Spec {
                name: "flip_bit",
                summary: "Corrupt one record on a node's disk. Requires that the other two zones \
                          have caught up",
                scope: Scope::Node,
                effect: Effect::BadDisk,
                parameters: &[],
            },
            Kind::ClockJump => Spec {
                name: "clock_jump",
                summary: "Set the clocks of these nodes forward or back, until the fault ends",
                scope: Scope::Node,
                effect: Effect::Clock,
                parameters: &[OFFSET],
            },
            Kind::ClockDrift => Spec {
                name: "clock_drift",
                summary: "Let the clocks of these nodes run fast or slow. They are set right \
                          when the fault ends",
                scope: Scope::Node,
                effect: Effect::Clock,
                parameters: &[PPM],
            },
            Kind::ArchiveOutage => Spec {
                name: "archive_outage",
                summary: "Make the archive unreachable",
                scope: Scope::Archive,
                effect: Effect::Other,
                parameters: &[],
            },
            Kind::Throttle => Spec {
                name: "throttle",
                summary: "Throttle Kinesis API calls to a stream",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::InternalError => Spec {
                name: "internal_error",
                summary: "Fail Kinesis API calls to a stream with InternalFailure (500)",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::Unavailable => Spec {
                name: "unavailable",
                summary: "Fail Kinesis API calls to a stream with ServiceUnavailable (503)",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::ExpiredIterator => Spec {
                name: "expired_iterator",
                summary: "Fail GetRecords calls with ExpiredIteratorException",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::PartialPut => Spec {
                name: "partial_put",
                summary: "Refuse every second record of PutRecords calls",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::LostResponse => Spec {
                name: "lost_response",
                summary: "Store the records of puts, and close the connection without a response",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::SlowResponse => Spec {
                name: "slow_response",
                summary: "Carry out Kinesis API calls to a stream at once, and delay their \
                          responses",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[DELAY, SHARE_OF_CALLS],
            },
            Kind::FailedRecords => Spec {
                name: "failed_records",
                summary: "Fail every second record of PutRecords calls with InternalFailure",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::EmptyPage => Spec {
                name: "empty_page",
                summary: "Give GetRecords calls no records although some follow, as AWS may",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::RecordsAtEnd => Spec {
                name: "records_at_end",
                summary: "End a closed shard in the same GetRecords response as its last records, \
                          as AWS does",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::PagedShards => Spec {
                name: "paged_shards",
                summary: "List one shard in each response of ListShards. AWS also uses several \
                          pages for a large stream",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
            Kind::DoublePut => Spec {
                name: "double_put",
                summary: "Store the records of puts twice, as AWS does when an SDK retries",
                scope: Scope::Calls,
                effect: Effect::Other,
                parameters: &[SHARE_OF_CALLS],
            },
        }
    }
}

/// The name that users write, with hyphens.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.name().replace('_', "-"))
    }
}

/// Accepts hyphens and underscores.
impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Kind> {
        let name = text.trim().replace('-', "_");
        let found = Kind::ALL.iter().find(|kind| kind.name() == name);
        found.copied().with_context(|| {
            let names = Vec::from_iter(Kind::ALL.iter().map(Kind::to_string));
            format!("{text:?} is not a fault; the faults are {}", names.join(", "))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_kind_is_listed_under_the_name_that_json_has() {
        // serde's error lists all variants, each in backticks.
        let error = serde_json::from_value::<Kind>(json!("")).unwrap_err().to_string();
        let names = Vec::from_iter(error.split('`').skip(3).step_by(2));
        assert_eq!(names.len(), Kind::ALL.len());

        for name in names {
            let kind: Kind = name.parse().unwrap();
            assert_eq!(json!(kind), name);
            assert_eq!(kind.to_string().parse::<Kind>().unwrap(), kind);
        }
    }
}
