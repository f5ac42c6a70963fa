//! Health: one state machine decides how each peer is reached, and whether this node is in service.
//!
//! ```text
//!  pulses, ticks, probes --Observation--> Machine::step --Action--> driver: routes and probes
//!                                              ^
//!                     read by elections, health checks, placement, moves and status
//! ```
//!
//! | question | file |
//! |---|---|
//! | When does this node leave service, and give up its leaderships? | `machine/out_of_service` |
//! | When is a link measured, relayed, and used again? | `link_state`, `link`, `measurement` |
//! | Which links get attention, and which nodes can relay? | `machine/relays` |
//! | When is a peer down? | `machine`, from the evidence in `contact` |
//! | Was this process paused, or is it starved of CPU time? | `machine/own_process` |
//! | What do nodes tell each other? | `pulse`, `claims`, `heartbeats` |
//! | How does the rest of the node read all this? | `peer_liveness`, `monitor` |
//!
//! This file has the machine's inputs, outputs and thresholds, and docs/internals/failover.md
//! explains its rules. The machine and its parts have no I/O and no clock. Invariant: no
//! acknowledgment and no read depends on health, so a mistake here costs time but never a record.

pub(crate) mod claims;
mod contact;
pub(crate) mod driver;
pub(crate) mod heartbeats;
mod link;
mod link_state;
mod machine;
mod measurement;
mod monitor;
pub(crate) mod peer_liveness;
pub(crate) mod pulse;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use tristream_base::members::Members;
use tristream_proto::domain::NodeId;

use crate::config::Config;

/// A peer that has been silent for this many leases is lost: it gets no new replicas, and may be
/// replaced.
pub const LOST_LEASES: u32 = 10;

/// Every threshold of health. Times follow the timeouts of Raft, and the comments give their
/// defaults.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Thresholds {
    /// 100 ms: the interval of pulses and of ticks.
    pub(crate) pulse: Duration,
    /// 300 ms: a peer or its data is late, so its link is measured. After a pause, this node
    /// listens for as long.
    pub(crate) late: Duration,
    /// 600 ms: a silent peer is down. A link is good if it delivers [`Thresholds::PROBE_BYTES`] in
    /// this time.
    pub(crate) down: Duration,
    /// 1 s, the lease of a leader: a peer that has not called for longer cannot reach this node.
    lease: Duration,
    /// 2 s: a disk write, or a peer to which a call was forwarded, has stalled.
    pub(crate) stalled: Duration,
    /// 3 s: slowness, a queue, starvation and a lag of the metadata count once they have lasted
    /// this long.
    lasting: Duration,
    /// 10 s: see [`LOST_LEASES`]. While most zones are starved of CPU time, only this much silence
    /// makes a peer down. It also bounds a measurement.
    lost: Duration,
    /// 360 ms: a link with longer round trips is slow.
    round_trip_max: Duration,
    /// 400 ms: a longer gap between two ticks was a pause of this process.
    paused: Duration,
    /// 50 ms: this process is starved if its ticks are this late on average.
    starved: Duration,
}

impl Thresholds {
    /// Paths are compared by the time in which they deliver this many bytes in each direction.
    const PROBE_BYTES: u64 = 256 << 10;
    /// A link that lacks bandwidth is left for a path that is this many times as fast. Half of this
    /// ratio is enough to leave a slow link, whose round trips are evidence of their own.
    const RATIO: u32 = 4;
    /// No path shows a shorter time reliably, so a link within [`Thresholds::RATIO`] of this is
    /// never measured for its load.
    const RESOLUTION: Duration = Duration::from_millis(2);
    /// The round trips in which a new connection reaches its full rate: the handshakes, and TCP's
    /// slow start.
    const WARM_UP_TRIPS: u32 = 8;
    /// How many relays take part in a measurement.
    const RELAYS_MAX: usize = 3;
    /// The bounds of the pause between two measurements of a link (`Link::next_pause`).
    const PAUSE_MIN: Duration = Duration::from_millis(500);
    const PAUSE_MAX: Duration = Duration::from_secs(8);
    /// How long a link that was left must be good. The time doubles if it fails again before it is
    /// stable.
    const HOLD_MIN: Duration = Duration::from_secs(5);
    const HOLD_MAX: Duration = Duration::from_secs(80);
    const STABLE_AFTER: Duration = Duration::from_secs(300);

    /// 5 s: a path that takes longer for a probe's bytes, and so has less than 420 kbit/s, counts
    /// as delivering nothing.
    fn probe_time_max(&self) -> Duration {
        self.lost / 2
    }

    pub(crate) fn of(config: &Config) -> Thresholds {
        Thresholds {
            pulse: config.pulse(),
            late: config.election_timeout_min / 2,
            down: config.election_timeout_min,
            lease: config.lease(),
            stalled: 2 * config.lease(),
            lasting: 3 * config.lease(),
            lost: LOST_LEASES * config.lease(),
            round_trip_max: config.heartbeat * 9 / 5,
            paused: 4 * config.pulse(),
            starved: config.pulse() / 2,
        }
    }
}

/// Why this node is out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// It has no two-way contact with another zone.
    Isolated,
    /// Its disk completes no write.
    Stalled,
    /// All of its links to the other zones are much worse than the link between those.
    Slow,
    /// It stays behind a commit of the metadata.
    Behind,
}

/// Whether this node should lead groups. It always votes, and leads a group that no other node can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leading {
    Allowed,
    /// It accepts no leadership transfer, and is the last to start an election.
    Avoided,
    /// It also hands over the groups that it leads.
    MustHandOver,
}

/// A path with which a direct link is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Path {
    /// To the same peer, through this node.
    Relay(NodeId),
    /// The link between two nodes of the other zones, which the first one measures.
    Between(NodeId, NodeId),
}

/// The input of the machine.
#[derive(Clone, Debug)]
pub(crate) enum Observation {
    /// Once per pulse, with the age of the disk's oldest unfinished write, and the bytes that this
    /// process has appended to its log.
    Tick {
        members: Arc<Members>,
        disk_wait: Duration,
        stored_bytes: u64,
    },
    /// Whether this node lacks a commit of the metadata that it knows of.
    MetadataLags(bool),
    Peer(NodeId, Signal),
    Probe(NodeId, ProbeResult),
}

/// An observation of one peer.
#[derive(Clone, Debug)]
pub(crate) enum Signal {
    /// A request has arrived from it.
    Called,
    /// Its pulse has arrived. `delivered` counts the bytes that it has received on the direct link.
    Pulse { delivered: Option<u64>, is_waiting: bool, is_queued: bool, is_starved: bool },
    /// It has responded to a pulse, with the nodes to which it can relay, and whether it is out of
    /// service: because of its links, or for any reason.
    Response { round_trip: Duration, reaches: Vec<u64>, is_slow: bool, is_out_of_service: bool },
    /// The bytes that this node has received on the direct link. Since the last tick: the longest
    /// wait of data, and whether live traffic has queued.
    Traffic { received: u64, wait: Duration, is_queued: bool },
    /// Its port refuses connections.
    Died,
}

/// What a probe has found.
#[derive(Clone, Debug)]
pub(crate) enum ProbeResult {
    /// Whether a new connection on the direct link has reached the peer.
    Connected(Result<(), String>),
    /// The direct link has carried one probe.
    Carried { is_upload: bool, time: Duration },
    /// A new connection through a relay has reached the peer.
    Reached(Path),
    /// The time in which another path has carried one probe each way. `None` if it has failed.
    Timed(Path, Option<Duration>),
}

/// The output of the machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send probes over the direct link, in each direction until one takes at most the time that is
    /// `enough`.
    Load {
        peer: NodeId,
        enough: Duration,
    },
    /// Send one probe each way over another path, and give it up unless it arrives `within` this
    /// time.
    Time {
        peer: NodeId,
        path: Path,
        within: Duration,
    },
    EndProbes(NodeId),
    /// Make a small call. Its response ends the wait of forwarded reads that only wait for records.
    Ping(NodeId),
    Route {
        peer: NodeId,
        via: Option<NodeId>,
    },
    /// Tell the operator of a change of state, and its reason.
    Report {
        text: String,
        is_warning: bool,
    },
}
