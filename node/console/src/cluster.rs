//! The cluster now, put together from the reports of the nodes: zones, streams, and who leads each
//! group.
//!
//! Invariant: it is the same from every node that gets all reports, also from one that is cut off.
//! Where a report is missing, this node's own replicas stand in. Must not know the past.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde::Serialize;
use serde_json::{Value, json};
use tristream_base::faults::Halt;
use tristream_proto::domain::{
    GroupId, Incarnation, MapVersion, NodeId, Shard, ShardId, StreamName, Timestamp,
};
use tristream_proto::wire::ArchiveStatus;
use tristream_state::metadata::{StreamMode, StreamStatus};

use super::Console;
use super::report::{Health, Lag, Led, Link, Missing, PATIENCE, Report};
use super::sample::Point;

#[derive(Serialize)]
struct Cluster {
    now: Timestamp,
    me: usize,
    /// The directory of the `tristream up` whose nodes can be paused and killed.
    folder: Option<String>,
    /// The command of Compose, if that runs the nodes.
    compose: Option<String>,
    zones: Vec<Zone>,
    figures: Point,
    metadata: Group,
    /// The group of the lease tables, once they are in use.
    tables: Option<Group>,
    streams: Vec<Stream>,
    lags: Vec<Lag>,
    missing: Vec<Missing>,
    /// The nodes that have a replica of each group. A group that is not here has one on every node.
    holders: BTreeMap<GroupId, Vec<usize>>,
    /// The `MoveStatus`, while replicas are being moved.
    moves: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive: Option<ArchiveStatus>,
}

#[derive(Serialize)]
struct Zone {
    az: String,
    name: String,
    is_leaving: bool,
    kinesis: String,
    peer: String,
    /// For how long it has answered no other zone.
    silent_ms: Option<u64>,
    halted: Option<Halt>,
    /// When that ends by itself, if it does.
    heals_in_ms: Option<u64>,
    /// `None` without its report.
    health: Option<Health>,
}

#[derive(Serialize)]
struct Stream {
    name: StreamName,
    incarnation: Incarnation,
    status: StreamStatus,
    mode: StreamMode,
    version: MapVersion,
    /// The parents of the splits and merges under way.
    changing: Vec<ShardId>,
    shards: Vec<(ShardId, Group)>,
    closed: Vec<ShardId>,
    /// The closed shards that need no leader.
    retired: Vec<ShardId>,
}

/// The zone that leads a group, and what it says of it.
type Group = (Option<usize>, Led);

impl Console {
    /// The cluster now.
    pub async fn cluster(self: &Arc<Self>) -> impl Serialize + use<> {
        let (peers, own, halts, archive) =
            tokio::join!(self.reports_of_peers(), self.report(), self.halts(), self.archive());
        let members = self.members();
        let me = self.me();
        let view = self.parts.handles.router.view();
        let report =
            |at| if at == me { Some(&own) } else { peers.get(at).and_then(Option::as_deref) };
        let reports: Vec<Option<&Report>> = (0..members.len()).map(report).collect();

        let processes = self.parts.processes.get();
        let halt = |zone: usize| halts.get(zone).copied().flatten();
        let zones = members.iter().enumerate().map(|(zone, member)| Zone {
            az: member.az.clone(),
            name: member.name.clone(),
            is_leaving: view.is_leaving(member.node),
            kinesis: member.kinesis.clone(),
            peer: member.peer.clone(),
            silent_ms: silent_ms(&reports, zone),
            halted: halt(zone).map(|halted| halted.how),
            heals_in_ms: halt(zone).and_then(|halted| Some(halted.heals_in?.as_millis() as u64)),
            health: reports[zone].map(|report| report.health.clone()),
        });

        let led = leaders(&reports);
        let group = |id| led.get(&id).copied().unwrap_or_else(|| self.group_here(id));
        let now = self.parts.clock.now();
        let is_retired = |it: &&Shard| self.parts.handles.router.is_retired(it);
        let place =
            |node: &NodeId| members.iter().position(|it| it.node == view.in_place_of(*node));
        let placed = view.groups().take_while(|_| !view.layout.is_empty());
        let newest: Vec<_> = reports.iter().map(|&report| report?.newest.as_ref()).collect();
        let streams = view.streams.values().map(|stream| Stream {
            name: stream.name.clone(),
            incarnation: stream.incarnation,
            status: stream.status,
            mode: stream.mode,
            version: stream.map_version(),
            changing: stream.reshards.iter().flat_map(|it| &it.parents).copied().collect(),
            shards: stream.map.shards().iter().map(|it| (it.id, group(it.group))).collect(),
            closed: stream.map.shards().iter().filter(|it| !it.is_open()).map(|it| it.id).collect(),
            retired: stream.map.shards().iter().filter(is_retired).map(|it| it.id).collect(),
        });

        Cluster {
            now,
            me,
            folder: processes.map(|processes| processes.folder().display().to_string()),
            compose: super::compose::command(),
            zones: zones.collect(),
            figures: Point::of(now.0, &newest),
            metadata: group(GroupId::META),
            tables: view.tables.as_ref().map(|_| group(GroupId::TABLES)),
            streams: streams.collect(),
            lags: reports.iter().flatten().flat_map(|report| &report.lags).copied().collect(),
            missing: reports.iter().flatten().flat_map(|it| &it.missing).copied().collect(),
            holders: placed
                .map(|(group, nodes)| (group, nodes.iter().filter_map(place).collect()))
                .collect(),
            moves: (reports.iter().flatten().find_map(|report| report.moves.clone()))
                .or_else(|| self.parts.handles.moves.unreported_moves().map(|moves| json!(moves))),
            archive,
        }
    }

    async fn archive(&self) -> Option<ArchiveStatus> {
        self.parts.handles.router.archive()?;
        let monitoring = self.parts.handles.monitoring.clone();
        let ask = async move { monitoring.archive_status().await };
        self.archive.get(&self.parts.tasks, PATIENCE, ask).await?
    }

    /// A group as this node's replica sees it.
    fn group_here(&self, group: GroupId) -> Group {
        let status = self.parts.groups.status(group).unwrap_or_default();
        (
            self.parts.groups.led_by(group).and_then(|node| self.index_of(node)),
            (group, status.term, 0.0, 0),
        )
    }
}

/// Of two nodes that claim a group, the one with the higher term has replaced the other.
fn leaders(reports: &[Option<&Report>]) -> HashMap<GroupId, Group> {
    let count = reports.iter().flatten().map(|report| report.led.len()).sum();
    let mut leaders = HashMap::with_capacity(count);
    for report in reports.iter().flatten() {
        for &led @ (group, term, ..) in &report.led {
            let claim = (Some(report.zone), led);
            let known = leaders.entry(group).or_insert(claim);
            let (_, (_, known_term, ..)) = *known;
            if known_term < term {
                *known = claim;
            }
        }
    }
    leaders
}

/// `None` while one of the others hears the zone, or none can tell.
fn silent_ms(reports: &[Option<&Report>], zone: usize) -> Option<u64> {
    let links = reports.iter().flatten().filter_map(|report| *report.health.links.get(zone)?);
    let silences = links.map(|link| match link {
        Link::RoundTripMs(_) => None,
        Link::SilentMs(time) => Some(time),
    });
    silences.min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zone_is_silent_when_no_other_hears_it() {
        let report = |links: [Option<Link>; 3]| Report {
            health: Health { links: links.to_vec(), ..Health::default() },
            ..Report::default()
        };
        let heard = Some(Link::RoundTripMs(1.0));
        let silent = |ms| Some(Link::SilentMs(ms));
        let a = report([None, silent(9), heard]);
        let b = report([silent(9), None, silent(7)]);
        let c = report([heard, silent(7), None]);
        let judged = |reports: [_; 3]| [0, 1, 2].map(|zone| silent_ms(&reports, zone));
        assert_eq!(judged([Some(&a), Some(&b), Some(&c)]), [None, Some(7), None]);
        assert_eq!(judged([None, Some(&b), None]), [Some(9), None, Some(7)]);
    }

    #[test]
    fn the_leader_of_the_highest_term_is_believed() {
        let claim = |zone, term| Report {
            zone,
            led: vec![(GroupId(4), term, 0.0, 0)],
            ..Report::default()
        };
        let reports = [claim(0, 2), claim(1, 3), claim(2, 1)];
        assert_eq!(leaders(&reports.each_ref().map(Some))[&GroupId(4)].0, Some(1));
    }
}
