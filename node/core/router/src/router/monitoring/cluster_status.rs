//! Collects the status of the cluster (nodes, groups, leaders, lag) from this node and from every
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tristream_base::clock::steps::in_words;
use tristream_base::members::Member;
use tristream_boxed::boxed;
use tristream_proto::domain::{Durability, GroupId, NodeId, Shard};
use tristream_proto::wire;
use tristream_raft::Status;
use tristream_state::metadata::{View, cluster_version};
use tristream_state::shard::Summary;

use super::shard_load::{CLIENT_KEYS_MAX, on_demand, thin_all};
use crate::router::Router;

/// A node that does not answer within this time counts as not alive.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Clocks that differ by more than this are reported.
const OFFSET_MAX: Duration = Duration::from_secs(5);
const OTHER: i32 = wire::WarningKind::Other as i32;
const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Router {
    /// The status of the cluster, from every node that answers within a second.
    #[boxed]
    pub async fn cluster_status(&self) -> wire::ClusterStatusResponse {
        let members = &*self.members();
        let before = self.inner.clock.now().0;
        let (answers, mut groups) = self.all_groups().await;
        let after = self.inner.clock.now().0;

        let set = self.inner.groups.ack_tracker().levels().set;
        let agree = answers.values().all(|answer| Durability::from_wire(&answer.durability) == set);
        let durability = if agree { set } else { Durability::QuorumFsync }.to_string();
        thin_all(&mut groups, CLIENT_KEYS_MAX);

        let view = self.view();
        let mut replicas = BTreeMap::<NodeId, u64>::new();
        for node in view.groups().flat_map(|(_, nodes)| nodes) {
            *replicas.entry(*node).or_default() += 1;
        }

        let node = |member: &Member| {
            let answer = answers.get(&member.node);
            let is_me = member.node == members.me;
            let (warning_kinds, warnings) = match answer {
                Some(answer) => (answer.warning_kinds.clone(), answer.warnings.clone()),
                None if is_me => self.warnings(),
                None => self.why_silent(member.node).map(|why| (OTHER, why)).into_iter().unzip(),
            };
            wire::NodeStatus {
                id: member.node.0,
                name: member.name.clone(),
                replicas: replicas.get(&member.node).copied().unwrap_or(0),
                log_bytes: match answer {
                    None if is_me => self.inner.groups.stored_bytes(),
                    answer => answer.map_or(0, |answer| answer.log_bytes),
                },
                is_leaving: view.is_leaving(member.node),
                az: member.az.clone(),
                kinesis: member.kinesis.clone(),
                peer: member.peer.clone(),
                alive: is_me || answer.is_some(),
                version: match answer {
                    Some(answer) => answer.version.clone(),
                    None if is_me => VERSION.to_owned(),
                    None => String::new(),
                },
                storage: match answer {
                    None if is_me => self.storage(),
                    answer => answer.and_then(|answer| answer.storage),
                },
                cluster_version_max: match answer {
                    Some(answer) => spoken(answer.cluster_version_max),
                    None if is_me => self.inner.metadata.cluster_version_max(),
                    None => 0,
                },
                warnings,
                warning_kinds,
                durability: match answer {
                    Some(answer) => Durability::from_wire(&answer.durability).to_string(),
                    None if is_me => set.to_string(),
                    None => String::new(),
                },
                drained_seconds: match answer {
                    None if is_me => self.drained_seconds(),
                    answer => answer.map_or(0, |answer| answer.drained_seconds),
                },
            }
        };
        let mut nodes: Vec<_> = members.members.iter().map(node).collect();

        let clocks = answers.iter().map(|(node, answer)| (answer.clock_ms, *node));
        let clocks = clocks.filter(|(ms, _)| *ms != 0).chain([(before, members.me)]).collect();
        warn_of_clocks(&mut nodes, clocks, Duration::from_millis(after.abs_diff(before)));

        let cluster = members.cluster.clone();
        let cluster_version = self.view().cluster_version;
        let tables = groups.pop_if(|group| group.group == GroupId::TABLES.0);

        let shards = view.streams.values().flat_map(|stream| stream.map.shards());
        let retired: Vec<&Shard> = shards.filter(|shard| self.is_retired(shard)).collect();
        let ids: BTreeSet<u64> = retired.iter().map(|shard| shard.group.0).collect();
        let (mut dormant_groups, groups): (Vec<_>, _) =
            groups.into_iter().partition(|group| group.leader == 0 && ids.contains(&group.group));
        let mut summaries = Box::pin(self.summaries(&retired, None)).await;
        for group in &mut dormant_groups {
            if let Some(Summary(found)) = summaries.remove(&GroupId(group.group)) {
                group.records = found.records;
                group.last_sequence_number = found.last_sequence_number;
            }
        }

        let archive = self.archive_status().await;
        let is_planning = self.is_planning() || answers.values().any(|answer| answer.is_planning);
        let mut health_changes = self.inner.groups.liveness().changes();
        health_changes.extend(answers.values().flat_map(|it| it.health_changes.clone()));
        health_changes.sort_by_cached_key(|change| change.age_ms);
        health_changes.reverse();
        let own = self.inner.moves.lock().clone();
        let moves = own.or_else(|| answers.into_values().find_map(|answer| answer.moves));

        let status = wire::ClusterStatusResponse {
            moves: moves.or_else(|| self.unreported_moves()),
            move_bytes_per_second: self.view().move_bytes_per_second.unwrap_or(0),
            collected_by: members.me.0,
            zone_delay_ms: self.inner.shards.metrics().zone_delay_ms(),
            requires_tls: self.view().security.requires_tls,
            is_planning,
            outages: Vec::new(),
            health_changes,
            archive,
            cluster,
            nodes,
            groups,
            dormant_groups,
            tables,
            cluster_version,
            durability,
        };
        wire::ClusterStatusResponse { outages: self.outages(&status), ..status }
    }

    /// Why a node that is running has not sent its status, if that is known.
    fn why_silent(&self, node: NodeId) -> Option<String> {
        if let Some(what) = self.impaired().get(&node) {
            return Some(format!("the node {what}: see its /readyz and its log"));
        }
        self.is_running(node).then(|| {
            let me = self.members().name_of(self.inner.me);
            format!(
                "the node is running, but its status came late: check the link between it and {me}"
            )
        })
    }

    /// The newest cluster version that each other node speaks; `None` for one that does not answer
    /// as a node of this cluster.
    #[boxed]
    pub async fn cluster_versions_max(&self) -> Vec<Option<u32>> {
        let answers = self.probe_others().await.into_iter();
        answers.map(|(_, answer)| Some(spoken(answer?.cluster_version_max))).collect()
    }

    /// The name of each other node, and the durability that it is set to if it answers.
    #[boxed]
    pub async fn durabilities(&self) -> Vec<(String, Option<Durability>)> {
        let answers = self.probe_others().await.into_iter();
        let level = |answer: wire::ProbeResponse| Durability::from_wire(&answer.durability);
        answers.map(|(member, answer)| (member.name, answer.map(level))).collect()
    }

    #[boxed]
    pub(crate) async fn probe_others(&self) -> Vec<(Member, Option<wire::ProbeResponse>)> {
        let members = &*self.members();
        let own_az = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();
        let ask = members.others().map(|member| {
            let answer = self.inner.forward.probe(member.node, own_az.clone(), ANSWER_TIME);
            async move {
                let answer = answer.await.ok();
                (
                    member.clone(),
                    answer.filter(|it| it.cluster == members.cluster && it.az == member.az),
                )
            }
        });
        join_all(ask).await
    }

    /// The responses of the other nodes that arrive within a second, without their groups; and
    /// every group as its leader reports it.
    #[boxed]
    pub(crate) async fn all_groups(
        &self,
    ) -> (BTreeMap<NodeId, wire::LedGroupsResponse>, Vec<wire::GroupStatus>) {
        let members = self.members();
        let ask = members.others().map(|member| async move {
            let answer = self.inner.forward.led_groups(member.node, ANSWER_TIME).await;
            (member.node, answer.ok())
        });
        let mut answers = BTreeMap::new();
        let mut told = vec![];
        for (node, answer) in join_all(ask).await {
            let Some(mut answer) = answer else { continue };
            let groups = std::mem::take(&mut answer.groups);
            answers.insert(node, answer);
            // A node reports only the groups that it leads.
            told.extend(groups.into_iter().filter(|group| group.leader == node.0));
        }
        (answers, merge(self.known_groups(), told.into_iter()))
    }

    /// What this node reports to a peer that collects the status: the groups that it leads, and its
    /// disk space.
    pub fn led_groups(&self) -> wire::LedGroupsResponse {
        let me = self.inner.me.0;
        let mut groups = self.known_groups();
        groups.retain(|group| group.leader == me);
        thin_all(&mut groups, usize::MAX);
        let version = VERSION.to_owned();
        let storage = self.storage();
        let cluster_version_max = self.inner.metadata.cluster_version_max();
        let (warning_kinds, warnings) = self.warnings();
        wire::LedGroupsResponse {
            node: me,
            clock_ms: self.inner.clock.now().0,
            version,
            groups,
            storage,
            cluster_version_max,
            warnings,
            warning_kinds,
            durability: self.inner.groups.ack_tracker().levels().set.to_string(),
            moves: self.inner.moves.lock().clone(),
            is_planning: self.is_planning(),
            drained_seconds: self.drained_seconds(),
            log_bytes: self.inner.groups.stored_bytes(),
            health_changes: self.inner.groups.liveness().changes(),
        }
    }

    fn drained_seconds(&self) -> u64 {
        self.inner.groups.drained_for().as_millis().div_ceil(1_000) as u64
    }

    pub(crate) fn storage(&self) -> Option<wire::StorageStatus> {
        let storage = self.inner.groups.room().storage()?;
        Some(wire::StorageStatus {
            free_bytes: storage.free_bytes,
            total_bytes: storage.total_bytes,
            reserve_bytes: storage.reserve_bytes,
            low: storage.is_low,
        })
    }

    /// Every group of the view, as this node sees it.
    fn known_groups(&self) -> Vec<wire::GroupStatus> {
        let view = self.view();
        let outline = outline(&view, &self.members().ids());
        let groups = &self.inner.groups;
        let on_demand = on_demand(&view);
        outline
            .into_iter()
            .map(|group| match groups.status(GroupId(group.group)) {
                Some(status) => with_status(group, &status),
                None => group,
            })
            .map(|group| self.with_records(group))
            .map(
                |group| {
                    if on_demand.contains(&group.group) { self.with_load(group) } else { group }
                },
            )
            .collect()
    }

    /// Adds the number of records and the last sequence number, as this node's replica has them.
    fn with_records(&self, group: wire::GroupStatus) -> wire::GroupStatus {
        let Some(shard) = self.local_shard(GroupId(group.group)) else { return group };
        let last = shard.last_sequence_number();
        wire::GroupStatus {
            records: shard.records(),
            last_sequence_number: last.map(|number| number.to_string()).unwrap_or_default(),
            ..group
        }
    }
}

/// Adds a warning to each node whose clock is far from the median. All `clocks` were read within
/// `span`.
fn warn_of_clocks(nodes: &mut [wire::NodeStatus], mut clocks: Vec<(u64, NodeId)>, span: Duration) {
    clocks.sort_unstable();
    let Some(&(median, owner)) = clocks.get(clocks.len() / 2) else { return };
    let owner =
        nodes.iter().find(|it| it.id == owner.0).map(|it| it.name.clone()).unwrap_or_default();
    for (ms, id) in clocks {
        let offset = Duration::from_millis(ms.abs_diff(median));
        if offset > OFFSET_MAX + span
            && let Some(node) = nodes.iter_mut().find(|it| it.id == id.0)
        {
            let way = if ms > median { "ahead of" } else { "behind" };
            // The warnings of an older node have no kinds.
            if node.warning_kinds.len() == node.warnings.len() {
                node.warning_kinds.push(OTHER);
            }
            node.warnings.push(format!(
                "the clock is {} {way} that of {owner}: beyond 5 minutes, signed requests and shard iterators are \
                 refused. Check NTP",
                in_words(offset)
            ));
        }
    }
}

/// The newest cluster version that a node supports, given the value in its response. Older releases
/// report none.
pub(crate) fn spoken(cluster_version_max: u32) -> u32 {
    cluster_version_max.max(cluster_version::FIRST)
}

/// The groups that the metadata view requires, without leaders: the metadata group, the tables, and
/// one per shard, also for the children of reshards under way.
fn outline(view: &View, nodes: &[NodeId]) -> Vec<wire::GroupStatus> {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let mut groups =
        vec![wire::GroupStatus { group: 0, members: ids(nodes), ..Default::default() }];
    for stream in view.streams.values() {
        groups.extend(stream.all_shards().map(|shard| wire::GroupStatus {
            group: shard.group.0,
            stream: stream.name.to_string(),
            shard_index: shard.id.index(),
            members: ids(&shard.replicas),
            ..Default::default()
        }));
    }
    groups.extend(view.tables.iter().map(|tables| wire::GroupStatus {
        group: GroupId::TABLES.0,
        members: ids(&tables.replicas),
        ..Default::default()
    }));
    groups.sort_by_key(|group| group.group);
    groups
}

fn with_status(group: wire::GroupStatus, status: &Status) -> wire::GroupStatus {
    let replicas = status.matched.iter().map(|&(node, matched)| wire::ReplicaStatus {
        node: node.0,
        matched: matched.unwrap_or(0),
        lag: after(status.last_index).saturating_sub(after(matched)),
    });
    wire::GroupStatus {
        leader: status.led_by().map_or(0, |leader| leader.0),
        term: status.term,
        members: if status.members.is_empty() {
            group.members
        } else {
            status.members.iter().map(|node| node.0).collect()
        },
        committed: status.committed.unwrap_or(0),
        replicas: replicas.collect(),
        ..group
    }
}

/// How many entries there are up to an index.
fn after(index: Option<u64>) -> u64 {
    index.map_or(0, |index| index + 1)
}

/// The groups as this node knows them, each replaced by the report of its leader with the highest
/// term. A report of an older term than this node knows of is ignored, because that leader was
/// replaced.
fn merge(
    known: Vec<wire::GroupStatus>,
    told: impl Iterator<Item = wire::GroupStatus>,
) -> Vec<wire::GroupStatus> {
    let mut groups: BTreeMap<u64, wire::GroupStatus> =
        known.into_iter().map(|group| (group.group, group)).collect();
    for told in told {
        match groups.get_mut(&told.group) {
            Some(known) if known.term > told.term => {}
            Some(known) => *known = told,
            // The group of a stream that this node does not know yet, or that was deleted.
            None => {
                groups.insert(told.group, told);
            }
        }
    }
    groups.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(group: u64, term: u64, leader: u64, committed: u64) -> wire::GroupStatus {
        wire::GroupStatus { group, term, leader, committed, ..Default::default() }
    }

    #[test]
    fn the_leader_of_the_highest_term_is_believed() {
        let known = vec![group(0, 5, 1, 50), group(1, 3, 2, 10), group(2, 7, 0, 10)];
        let told =
            vec![group(1, 3, 2, 12), group(2, 6, 3, 99), group(1, 2, 3, 99), group(9, 1, 3, 1)];
        let merged = merge(known, told.into_iter());
        let expected =
            [group(0, 5, 1, 50), group(1, 3, 2, 12), group(2, 7, 0, 10), group(9, 1, 3, 1)];
        assert_eq!(merged, expected);
    }

    #[test]
    fn lag_counts_the_entries_that_a_replica_lacks() {
        let status = Status {
            leader: Some(NodeId(1)),
            proof_age_ms: Some(0),
            term: 4,
            members: [1, 2, 3].map(NodeId).to_vec(),
            last_index: Some(9),
            committed: Some(8),
            matched: vec![(NodeId(1), Some(9)), (NodeId(2), Some(7)), (NodeId(3), None)],
            ..Status::default()
        };
        let seen = with_status(group(3, 0, 0, 0), &status);
        let lags: Vec<u64> = seen.replicas.iter().map(|replica| replica.lag).collect();
        assert_eq!(lags, [0, 2, 10]);
        assert_eq!((seen.leader, seen.term, seen.committed), (1, 4, 8));
        assert_eq!(seen.members, [1, 2, 3]);
    }

    #[test]
    fn a_group_that_is_not_initialised_keeps_its_planned_members() {
        let planned = wire::GroupStatus { members: vec![1, 2, 3], ..group(3, 0, 0, 0) };
        assert_eq!(with_status(planned, &Status::default()).members, [1, 2, 3]);
    }
}
