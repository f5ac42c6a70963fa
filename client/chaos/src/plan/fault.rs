//! A fault as a schedule or a script describes it: the nodes that it means, its request, and its
//! description. Pure.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use tristream_client::recording::FaultKind;

use crate::cluster::{Node, zones};
use crate::plan::expect::Expect;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Kind {
    /// SIGKILL, then a restart.
    Kill,
    /// The process stands still, so a leader may not notice that another one was elected.
    Pause,
    /// A node is cut off from the other zones.
    Isolate,
    /// One direction between a node and other zones is cut.
    OneWay,
    /// A node is cut off from one zone.
    Bridge,
    /// Messages are slow.
    Delay,
    /// Messages and their connections are lost.
    Loss,
    /// A node loses its data, and a new one takes its place.
    Wipe,
    /// SIGKILL in two zones at once.
    KillTwo,
    /// A graceful stop, then a restart.
    Terminate,
    /// A disk is slow.
    SlowDisk,
    /// A disk completes nothing.
    StalledDisk,
    /// A disk has no space.
    FullDisk,
    /// A bit flips in a stored record of the run's stream.
    FlipBit,
    /// Not a fault: a shard of the run's stream is split.
    Split,
    /// No node can reach the archive.
    ArchiveOutage,
    /// SIGKILL, which also takes the writes that were not synced.
    PowerLoss,
    /// Links have a limited bandwidth.
    NarrowLink,
    /// Links pass only small messages.
    GrayLink,
}

impl Kind {
    pub(crate) fn effect(self) -> FaultKind {
        match self {
            Kind::Kill | Kind::KillTwo | Kind::Terminate | Kind::Wipe | Kind::PowerLoss => {
                FaultKind::Down
            }
            Kind::Pause => FaultKind::Paused,
            Kind::Isolate | Kind::OneWay | Kind::Bridge => FaultKind::Cut,
            Kind::Delay | Kind::NarrowLink => FaultKind::Slow,
            Kind::Loss | Kind::GrayLink => FaultKind::Lossy,
            Kind::SlowDisk | Kind::StalledDisk => FaultKind::SlowDisk,
            Kind::FullDisk | Kind::FlipBit => FaultKind::BadDisk,
            Kind::Split | Kind::ArchiveOutage => FaultKind::Other,
        }
    }
}

/// One or more nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// As in the simulation, node `n` is in zone `n % 3`.
    Number(usize),
    Name(String),
    Zone(usize),
    /// The node that leads the most shards when the fault begins.
    Leader,
    LeaderZone,
}

impl Target {
    fn find<'a>(&self, nodes: &'a [Node], leader: &str) -> anyhow::Result<&'a [Node]> {
        let zones = zones(nodes);
        let one = std::slice::from_ref;
        let named = |name: &str| nodes.iter().find(|node| node.name == name).map(one);
        let (found, wanted) = match self {
            Target::Number(number) => {
                (zones[number % 3].get(number / 3).map(one), number.to_string())
            }
            Target::Name(name) => (named(name), format!("{name:?}")),
            Target::Zone(zone) => return Ok(zones[*zone]),
            Target::Leader => (named(leader), leader.to_owned()),
            Target::LeaderZone => {
                let has_leader = |zone: &&[Node]| zone.iter().any(|node| node.name == leader);
                (zones.into_iter().find(has_leader), leader.to_owned())
            }
        };
        found.with_context(|| format!("there is no node {wanted}: the nodes are {}", names(nodes)))
    }
}

/// A fault whose nodes have yet to be found.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    /// When it begins, from the start of its step.
    pub(crate) at: Duration,
    /// Whom it hits, and for how long.
    pub(crate) targets: Vec<(Target, Duration)>,
    /// The other end of the link; by default both other zones.
    pub(crate) peer: Option<Target>,
    /// Whether a one-way cut blocks what the node receives, instead of what it sends.
    pub(crate) is_inbound: bool,
    /// The shortest and the longest delay.
    pub(crate) delay_ms: (u64, u64),
    /// How many of a thousand messages are lost.
    pub(crate) permille: u64,
    /// The kilobits per second of a narrow link, or the bytes of the largest message on a gray one.
    pub(crate) limit: u64,
    pub(crate) expect: Expect,
}

/// Faults that may overlap. The next step begins when all of them are over.
pub(crate) type Step = Vec<Fault>;

/// The part of a fault at one node.
#[derive(Debug)]
pub(crate) struct Part<'a> {
    pub(crate) node: &'a Node,
    pub(crate) lasts: Duration,
    /// The zones at the other end of the affected links.
    peers: Vec<&'a str>,
}

impl Fault {
    pub(crate) fn new(kind: Kind, targets: Vec<(Target, Duration)>) -> Fault {
        Fault {
            kind,
            at: Duration::ZERO,
            targets,
            peer: None,
            is_inbound: false,
            delay_ms: (0, 0),
            permille: 0,
            limit: 0,
            expect: Expect::default(),
        }
    }

    pub(crate) fn archive_outage(lasts: Duration) -> Fault {
        Fault::new(Kind::ArchiveOutage, (0..3).map(|zone| (Target::Zone(zone), lasts)).collect())
    }

    pub(crate) fn needs_leader(&self) -> bool {
        let mut all = self.targets.iter().map(|(target, _)| target).chain(&self.peer);
        all.any(|target| matches!(target, Target::Leader | Target::LeaderZone))
    }

    /// Finds its nodes, each once.
    pub(crate) fn parts<'a>(
        &self,
        nodes: &'a [Node],
        leader: &str,
    ) -> anyhow::Result<Vec<Part<'a>>> {
        let others = self.peer.as_ref().map_or(Ok(nodes), |peer| peer.find(nodes, leader))?;
        let mut parts = Vec::<Part<'a>>::new();
        for (target, lasts) in &self.targets {
            for node in target.find(nodes, leader)? {
                let peers = zones(others).into_iter().map(|zone| zone[0].zone.as_str());
                let peers: Vec<&str> = peers.filter(|zone| *zone != node.zone).collect();
                ensure!(!peers.is_empty(), "a link within {} cannot be cut", node.zone);
                if parts.iter().all(|part| part.node.name != node.name) {
                    parts.push(Part { node, lasts: *lasts, peers });
                }
            }
        }
        Ok(parts)
    }

    /// The request to the fault API, without its times.
    pub(crate) fn order(&self, Part { peers, .. }: &Part<'_>, stream: Option<String>) -> Value {
        let (least, most) = self.delay_ms;
        match self.kind {
            Kind::KillTwo => json!({"fault": "kill"}),
            Kind::Terminate => json!({"fault": "stop"}),
            Kind::Isolate | Kind::Bridge => json!({"fault": "partition", "az": peers}),
            Kind::OneWay => {
                let direction = if self.is_inbound { "from" } else { "to" };
                json!({"fault": "partition", "az": peers, "direction": direction})
            }
            Kind::Delay => {
                json!({"fault": "delay", "az": peers, "delay_ms": least, "random_ms": most - least})
            }
            Kind::Loss => {
                json!({"fault": "loss", "az": peers, "share": self.permille as f64 / 1000.0})
            }
            Kind::NarrowLink => json!({"fault": "narrow_link", "az": peers, "kbits": self.limit}),
            Kind::GrayLink => json!({"fault": "gray_link", "az": peers, "bytes_max": self.limit}),
            Kind::SlowDisk => json!({"fault": "slow_disk", "delay_ms": most}),
            Kind::FlipBit => json!({"fault": "flip_bit", "stream": stream}),
            kind => json!({"fault": kind}),
        }
    }

    pub(crate) fn describe(&self, parts: &[Part<'_>]) -> String {
        let who = names(parts.iter().map(|part| part.node));
        let peers = parts[0].peers.join(" and ");
        let (least, most) = self.delay_ms;
        match self.kind {
            Kind::Kill | Kind::KillTwo => format!("{who} killed"),
            Kind::PowerLoss => format!("power loss at {who}"),
            Kind::Terminate => format!("{who} stopped gracefully"),
            Kind::Pause => format!("{who} paused"),
            Kind::Isolate | Kind::Bridge => format!("{who} cut off from {peers}"),
            Kind::OneWay if self.is_inbound => format!("messages from {peers} to {who} blocked"),
            Kind::OneWay => format!("messages from {who} to {peers} blocked"),
            Kind::Delay if least == most => format!("messages of {who} delayed by {most} ms"),
            Kind::Delay => format!("messages of {who} delayed by {least} to {most} ms"),
            Kind::Loss => {
                format!("{}% of the messages of {who} dropped", self.permille as f64 / 10.0)
            }
            Kind::NarrowLink => {
                format!("link of {who} to {peers} limited to {} kbit/s", self.limit)
            }
            Kind::GrayLink => format!("link of {who} to {peers} gray above {} bytes", self.limit),
            Kind::Wipe => format!("disk of {who} wiped"),
            Kind::SlowDisk => format!("disk of {who} slowed by {most} ms"),
            Kind::StalledDisk => format!("disk of {who} stalled"),
            Kind::FullDisk => format!("disk of {who} full"),
            Kind::FlipBit => format!("record corrupted on the disk of {who}"),
            Kind::Split => format!("split of a shard that {who} leads"),
            Kind::ArchiveOutage => "archive unreachable".to_owned(),
        }
    }
}

pub(crate) fn names<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> String {
    nodes.into_iter().map(|node| node.name.as_str()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Zones of unequal size.
    pub(crate) fn nodes() -> [Node; 4] {
        ["az-a", "az-b", "az-b-2", "az-c"].map(|name| Node {
            name: name.to_owned(),
            zone: name[..4].to_owned(),
            peer: String::new(),
            port: (&String::new()).into(),
        })
    }

    #[test]
    fn targets_are_numbered_as_in_the_simulation() {
        let find = |target: Target| target.find(&nodes(), "az-b-2").map(names).unwrap_or_default();
        let numbered = [0, 1, 2, 3, 4].map(Target::Number).map(find);
        assert_eq!(numbered, ["az-a", "az-b", "az-c", "", "az-b-2"]);
        assert_eq!([Target::Leader, Target::LeaderZone].map(find), ["az-b-2", "az-b, az-b-2"]);
    }
}
