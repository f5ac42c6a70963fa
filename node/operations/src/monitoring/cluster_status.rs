//! Collects the status of the cluster (nodes, groups, leaders, lag) from this node and from every
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use tristream_base::clock::steps::in_words;
use tristream_base::members::Member;
use tristream_boxed::boxed;
use tristream_control::group_status::{add_to_ages, all_groups, known_groups};
use tristream_control::shard_load::{CLIENT_KEYS_MAX, thin_all};
use tristream_proto::domain::{Durability, GroupId, NodeId, Shard};
use tristream_proto::wire;
use tristream_state::shard::Summary;

use super::Monitoring;
use crate::backups::serving;

/// Clocks that differ by more than this are reported.
const OFFSET_MAX: Duration = Duration::from_secs(5);
const OTHER: i32 = wire::WarningKind::Other as i32;
const VERSION: &str = env!("CARGO_PKG_VERSION");

impl Monitoring {
    /// The status of the cluster, from every node that answers within a second.
    #[boxed]
    pub async fn cluster_status(&self) -> wire::ClusterStatusResponse {
        let members = &*self.router.members();
        let before = self.router.now().0;
        let (answers, mut groups) = all_groups(&self.router).await;
        let after = self.router.now().0;
        let collected = Instant::now();

        let set = self.router.groups().ack_tracker().levels().set;
        let agree = answers.values().all(|answer| Durability::from_wire(&answer.durability) == set);
        let durability = if agree { set } else { Durability::QuorumFsync }.to_string();
        thin_all(&mut groups, CLIENT_KEYS_MAX);

        let view = self.router.view();
        let mut replicas = BTreeMap::<NodeId, u64>::new();
        for node in view.groups().flat_map(|(_, nodes)| nodes) {
            *replicas.entry(*node).or_default() += 1;
        }

        let node = |member: &Member| {
            let answer = answers.get(&member.node);
            let is_me = member.node == members.me;
            let (warning_kinds, warnings) = match answer {
                Some(answer) => (answer.warning_kinds.clone(), answer.warnings.clone()),
                None if is_me => self.router.warnings(),
                None => self.why_silent(member.node).map(|why| (OTHER, why)).into_iter().unzip(),
            };
            wire::NodeStatus {
                id: member.node.0,
                name: member.name.clone(),
                replicas: replicas.get(&member.node).copied().unwrap_or(0),
                log_bytes: match answer {
                    None if is_me => self.router.groups().stored_bytes(),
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
                    None if is_me => self.router.storage(),
                    answer => answer.and_then(|answer| answer.storage),
                },
                cluster_version_max: match answer {
                    Some(answer) => answer.cluster_version_max,
                    None if is_me => self.router.metadata().cluster_version_max(),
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
        let cluster_version = self.router.view().cluster_version;
        let tables = groups.pop_if(|group| group.group == GroupId::TABLES.0);

        let shards = view.streams.values().flat_map(|stream| stream.map.shards());
        let retired: Vec<&Shard> = shards.filter(|shard| self.router.is_retired(shard)).collect();
        let ids: BTreeSet<u64> = retired.iter().map(|shard| shard.group.0).collect();
        let (mut dormant_groups, groups): (Vec<_>, _) =
            groups.into_iter().partition(|group| group.leader == 0 && ids.contains(&group.group));
        let mut summaries = Box::pin(self.reads.summaries(&retired, None)).await;
        for group in &mut dormant_groups {
            if let Some(Summary(found)) = summaries.remove(&GroupId(group.group)) {
                group.records = found.records;
                group.last_sequence_number = found.last_sequence_number;
            }
        }

        let archive = self.archive_status().await;
        let is_planning =
            self.moves.is_planning() || answers.values().any(|answer| answer.is_planning);

        let mut health_changes =
            Vec::from_iter(answers.values().flat_map(|it| it.health_changes.clone()));
        add_to_ages(&mut health_changes, collected.elapsed());
        health_changes.extend(self.router.groups().liveness().changes());
        health_changes.sort_by_cached_key(|change| change.age_ms);
        health_changes.reverse();

        let own = self.moves.driven_moves();
        let moves = own.or_else(|| answers.into_values().find_map(|answer| answer.moves));

        let status = wire::ClusterStatusResponse {
            moves: moves.or_else(|| self.moves.unreported_moves()),
            move_bytes_per_second: self.router.view().move_bytes_per_second.unwrap_or(0),
            collected_by: members.me.0,
            zone_delay_ms: self.router.shards().metrics().zone_delay_ms(),
            requires_tls: self.router.view().security.requires_tls,
            retention_override_seconds: view.day_or(None).map(|day| day.as_secs()),
            is_planning,
            outages: Vec::new(),
            stale: false,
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
        wire::ClusterStatusResponse { outages: self.router.outages(&status), ..status }
    }

    /// Why a node that is running has not sent its status, if that is known.
    fn why_silent(&self, node: NodeId) -> Option<String> {
        if let Some(what) = self.router.impaired().get(&node) {
            return Some(format!("the node {what}: see its /readyz and its log"));
        }
        self.router.is_running(node).then(|| {
            let me = self.router.members().name_of(self.router.me());
            format!(
                "the node is running, but its status came late: check the link between it and {me}"
            )
        })
    }

    /// What this node reports to a peer that collects the status: the groups that it leads, and its
    /// disk space.
    pub fn led_groups(&self) -> wire::LedGroupsResponse {
        let me = self.router.me().0;
        let mut groups = known_groups(&self.router);
        groups.retain(|group| group.leader == me);
        thin_all(&mut groups, usize::MAX);
        let version = VERSION.to_owned();
        let storage = self.router.storage();
        let cluster_version_max = self.router.metadata().cluster_version_max();
        let (warning_kinds, warnings) = self.router.warnings();
        wire::LedGroupsResponse {
            node: me,
            clock_ms: self.router.now().0,
            version,
            groups,
            storage,
            cluster_version_max,
            warnings,
            warning_kinds,
            durability: self.router.groups().ack_tracker().levels().set.to_string(),
            moves: self.moves.driven_moves(),
            is_planning: self.moves.is_planning(),
            drained_seconds: self.drained_seconds(),
            log_bytes: self.router.groups().stored_bytes(),
            health_changes: self.router.groups().liveness().changes(),
        }
    }

    fn drained_seconds(&self) -> u64 {
        self.router.groups().drained_for().as_millis().div_ceil(1_000) as u64
    }

    /// The archive of the whole cluster, according to one replica of each shard.
    #[boxed]
    pub async fn archive_status(&self) -> Option<wire::ArchiveStatus> {
        let settings = self.router.archive()?.settings();
        let view = self.router.view();
        let shards = Vec::from_iter(serving(&view).flat_map(|stream| stream.map.shards()));
        let summaries = self.reads.summaries(&shards, None).await;
        let state = view.archive.clone().unwrap_or_default();
        let all = || summaries.values().map(|it| &it.0);
        let age = |ms: u64| (ms > 0).then(|| self.router.now().0.saturating_sub(ms) / 1_000);
        Some(wire::ArchiveStatus {
            url: settings.url.clone(),
            prefix: state.prefix.clone().unwrap_or_default(),
            local_seconds: settings.local.as_secs(),
            archived_bytes: all().map(|it| it.archived_bytes).sum(),
            unarchived_age_seconds: all().filter_map(|it| age(it.unarchived_since_ms)).max(),
            restore_point_age_seconds: age(state.newest_ms),
        })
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
            node.warning_kinds.push(OTHER);
            node.warnings.push(format!(
                "the clock is {} {way} that of {owner}: beyond 5 minutes, signed requests and shard iterators are \
                 refused. Check NTP",
                in_words(offset)
            ));
        }
    }
}
