//! Decides from the survivors' logs which groups are rebuilt, from which replica, and on which
//! nodes. Pure.
//!
//! Invariants: the source of a group is its best surviving replica, so it has every committed entry
//! that any survivor has. A rebuilt shard is sealed, because the lost nodes may have issued later
//! sequence numbers. If the metadata may be behind the replicas, all groups are rebuilt, which
//! makes the two agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tristream_base::members::Members;
use tristream_proto::domain::{GroupId, NodeId, Shard, ShardMap, Timestamp};
use tristream_proto::wire;
use tristream_raft::Voters;
use tristream_raft::salvage::{Refounding, Remains};
use tristream_services::consumer_groups::lag::clamp::Ends;
use tristream_state::metadata::{
    Stream, StreamStatus, Tables, View, cluster_version, continuation, offline,
};
use tristream_state::shard::salvage::{Archived, End};

use super::Replicas;
use super::nodes::Nodes;

/// Terms skip the elections that the lost nodes may have held by themselves, ...
pub(super) const TERM_STEP: u64 = 1_000;
/// ... and the counters of the metadata skip the values that they may have given out.
const COUNTER_STEP: u64 = 1_000_000;

/// Why the operator's request is refused. Repeating it does not help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refused(pub(super) String);

/// What the survivors hold.
pub(super) struct Survey {
    pub(super) members: Arc<Members>,
    /// For each lost name, the nonce of the empty node that waits under it.
    pub(super) heirs: BTreeMap<String, Option<String>>,
    /// The state and the voters of the best replica of the metadata.
    pub(super) view: Arc<View>,
    pub(super) voters: Voters,
    /// The term in which the metadata continues, and the highest index that it has anywhere.
    pub(super) term: u64,
    pub(super) index: u64,
    /// The replicas on each survivor. Every survivor has an entry.
    pub(super) replicas: BTreeMap<NodeId, Replicas>,
    /// The shards of which the archive has more than any survivor.
    pub(super) archived: BTreeMap<GroupId, Archived>,
    /// The objects of each shard in the newest restore point. Earlier ones, which a survivor may
    /// list, may be gone.
    pub(super) kept: BTreeMap<GroupId, wire::ArchivedShard>,
    /// Whether an earlier plan may have been written in part.
    pub(super) is_interrupted: bool,
    /// The latest time of any survivor.
    pub(super) now: Timestamp,
}

/// What the survivors write.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) survivors: Vec<NodeId>,
    /// All nodes of the recovered cluster.
    pub(super) nodes: Vec<NodeId>,
    pub(super) metadata: Refounding,
    /// The checkpoint with which the metadata continues.
    pub(super) view: String,
    pub(super) groups: BTreeMap<GroupId, Refounding>,
    /// The ends of the shards that may have lost records. No consumer checkpoint may remain beyond
    /// them.
    pub(super) ends: Ends,
}

impl Survey {
    fn survives(&self, node: NodeId) -> bool {
        self.replicas.contains_key(&node)
    }

    fn holders(&self, group: GroupId) -> impl Iterator<Item = (NodeId, &Remains, &End)> {
        self.replicas
            .iter()
            .filter_map(move |(node, all)| all.get(&group).map(|it| (*node, &it.0, &it.1)))
    }

    pub(super) fn best(&self, group: GroupId) -> Option<(NodeId, &Remains, &End)> {
        self.holders(group)
            .filter(|it| it.1.last.is_some())
            .max_by_key(|it| (it.1.last, !it.1.is_damaged))
    }

    /// Whether entries may have been committed that no survivor has.
    pub(super) fn has_lost_majority(&self, group: GroupId) -> bool {
        self.best(group).is_none_or(|(_, best, _)| {
            !best.voters.is_quorum(|node| self.survives(node))
                || self.holders(group).any(|(_, other, _)| other.floor > best.last)
        })
    }
}

/// The plan, and what an operator should know about it.
pub(super) fn make(survey: &Survey) -> anyhow::Result<(Plan, wire::RecoverResponse)> {
    let metadata_lost_majority = !survey.voters.is_quorum(|node| survey.survives(node));
    let mut report = wire::RecoverResponse { metadata_lost_majority, ..Default::default() };
    let mut view = View::clone(&survey.view);
    let nodes = Nodes::fence(survey, &mut view, &mut report)?;

    view.cluster_version = view.cluster_version.max(cluster_version::JOINS);
    if let Some(state) = &mut view.archive {
        // The lost nodes may still write to the old prefix.
        *state = Arc::new(state.succeeded(state.halted.is_none()));
        view.cluster_version = view.cluster_version.max(cluster_version::ARCHIVE);
    }

    let rebuilds_all = metadata_lost_majority || survey.is_interrupted;
    if rebuilds_all {
        view.next_group += COUNTER_STEP;
        view.next_incarnation += COUNTER_STEP;
        view.map_version += COUNTER_STEP;
    }

    let terms = survey.replicas.values().flat_map(BTreeMap::values).map(|it| it.0.term);
    let term = terms.chain(survey.archived.values().map(|it| it.last().term)).max().unwrap_or(0)
        + TERM_STEP;
    let mut planner = Planner {
        survey,
        rebuilds_all,
        term,
        nodes,
        view,
        groups: BTreeMap::new(),
        ends: Ends::new(),
        report,
    };

    for stream in survey.view.streams.values().filter(|it| it.status != StreamStatus::Deleting) {
        planner.stream(stream).with_context(|| format!("stream {}", stream.name))?;
    }
    if survey.view.tables.as_ref().is_some_and(|it| {
        !planner.ends.is_empty() || planner.is_broken(GroupId::TABLES, &it.replicas, false)
    }) {
        planner.report.tables_lost_majority = survey.has_lost_majority(GroupId::TABLES);
        let replicas = planner.rebuild(GroupId::TABLES).voters().to_vec();
        planner.view.tables = Some(Tables { founders: Vec::new(), replicas });
    }

    let Planner { mut nodes, mut view, groups, ends, report, .. } = planner;
    Arc::make_mut(&mut view.layout).moves.retain(|group, _| !groups.contains_key(group));
    let voters = nodes.choose(|node| survey.survives(node));
    let metadata =
        Refounding::new(survey.term, survey.members.me, Some(survey.index + COUNTER_STEP), voters);
    let view = String::from_utf8(offline::encode_at(view, metadata.last())?.into())?;
    let survivors = survey.replicas.keys().copied().collect();
    Ok((Plan { survivors, nodes: nodes.members.ids(), metadata, view, groups, ends }, report))
}

struct Planner<'a> {
    survey: &'a Survey,
    rebuilds_all: bool,
    term: u64,
    nodes: Nodes,
    view: View,
    groups: BTreeMap<GroupId, Refounding>,
    ends: Ends,
    report: wire::RecoverResponse,
}

impl Planner<'_> {
    /// Moves repair one zone of a group at a time, so one with lost members in two zones is rebuilt
    /// even if it has a majority.
    fn is_broken(&self, group: GroupId, listed: &[NodeId], is_new: bool) -> bool {
        let survey = self.survey;
        let view = &self.survey.view;
        let moving = view
            .layout
            .moves
            .get(&group)
            .into_iter()
            .flat_map(|it| it.former.iter().chain([&it.to]));
        let lost = listed.iter().chain(moving).filter(|node| !survey.survives(**node));
        let zones: BTreeSet<_> =
            lost.map(|node| self.nodes.members.get(*node).map(|it| &it.az)).collect();
        let is_unopened = is_new && survey.best(group).is_none();
        self.rebuilds_all || zones.len() > 1 || survey.has_lost_majority(group) && !is_unopened
    }

    /// Continues a group from its best replica, or begins it if there is none.
    fn rebuild(&mut self, group: GroupId) -> &mut Refounding {
        let survey = self.survey;
        let best = self.survey.best(group);
        let emptiest = || self.nodes.best(survey.replicas.keys().copied(), |_| ());
        let source = best.map(|it| it.0).or_else(emptiest).unwrap_or(survey.members.me);
        let held = |node| survey.replicas.get(&node)?.get(&group)?.0.last;
        let mut voters = self.nodes.choose(|node| (node == source, held(node)));
        // The first replica is the preferred leader.
        let turn = group.0 % voters.len() as u64;
        voters.rotate_left(turn as usize);
        let archived = survey.archived.get(&group).map(|it| it.last().index);
        let refounding = Refounding::new(
            self.term,
            source,
            archived.max(best.and_then(|it| it.1.usable)),
            voters,
        );
        self.groups.entry(group).or_insert(refounding)
    }

    fn stream(&mut self, old: &Stream) -> anyhow::Result<()> {
        let survey = self.survey;
        let is_new =
            |shard: &Shard| old.status == StreamStatus::Creating || old.map.get(shard.id).is_none();
        let broken =
            old.all_shards().filter(|it| self.is_broken(it.group, &it.replicas, is_new(it)));
        let mut broken: BTreeSet<_> = broken.map(|shard| shard.id).collect();
        if broken.is_empty() {
            return Ok(());
        }

        // Work in progress ends here, and any shard that takes part in it may be sealed or
        // unopened.
        let busy = old.all_shards().filter(|it| is_new(it) || old.reshard_of(it.id).is_some());
        broken.extend(busy.map(|shard| shard.id));

        let end = |shard: &Shard| {
            let best = || survey.best(shard.group).map(|it| it.2.clone()).unwrap_or_default();
            survey.archived.get(&shard.group).map_or_else(best, Archived::end)
        };
        let opened = old.all_shards().filter_map(|it| Some((it.id, end(it).creation_second?)));
        let mut stream = continuation::settle(old, &opened.collect())?;

        let mut closed = Vec::new();
        let mut ends = BTreeMap::new();
        for shard in stream.map.shards().iter().filter(|shard| broken.contains(&shard.id)) {
            let end = ends.entry(shard.id).or_insert(end(shard));
            let log = self.rebuild(shard.group);
            let has_released =
                survey.kept.get(&shard.group).map_or(Ok(false), |it| end.release(it, log))?;
            closed.push(end.seal(shard, survey.now, log)?);
            if let Some((archived, log)) =
                survey.archived.get(&shard.group).zip(self.groups.get_mut(&shard.group))
            {
                archived.continue_in(log)?;
            }
            self.ends.insert(shard.group, end.last_number);
            self.report.sealed_shards += u32::from(shard.is_open());
            self.report.shards.extend(loss(survey, old, shard, has_released));
        }

        let second = continuation::creation_second(closed.into_iter(), survey.now);
        let first_child = self.view.next_group;
        continuation::add_children(
            &mut stream,
            |it| broken.contains(&it.id),
            second,
            &mut self.view,
        )?;

        let mut shards = stream.map.shards().to_vec();
        for shard in &mut shards {
            if shard.group.0 >= first_child {
                ends[&shard.parents[0]].open(shard, self.rebuild(shard.group))?;
            }
            if let Some(rebuilt) = self.groups.get(&shard.group) {
                shard.replicas = rebuilt.voters().to_vec();
            }
        }
        stream.map = ShardMap::new(stream.map_version(), shards)?;
        self.view.streams.insert(stream.name.clone(), Arc::new(stream));
        Ok(())
    }
}

/// What a rebuilt shard may have lost.
fn loss(
    survey: &Survey,
    stream: &Stream,
    shard: &Shard,
    has_released: bool,
) -> Option<wire::RecoveredShard> {
    let named = wire::RecoveredShard {
        stream: stream.name.to_string(),
        shard: shard.id.to_string(),
        ..Default::default()
    };

    if let Some(end) = survey.archived.get(&shard.group).map(Archived::end) {
        let last_sequence_number = end.last_number.map(|it| it.to_string()).unwrap_or_default();
        let source = "the archive".to_owned();
        let last_arrival_ms = end.last_arrival.0;
        return Some(wire::RecoveredShard {
            source,
            last_sequence_number,
            last_arrival_ms,
            ..named
        });
    }

    let Some((source, remains, end)) = survey.best(shard.group) else {
        return Some(wire::RecoveredShard { warning: "no replica survives".to_owned(), ..named });
    };

    let warning = if remains.usable < remains.last.map(|last| last.2) {
        "its later records are dropped, because their data key was lost"
    } else if has_released {
        "its earlier records are dropped, because they had expired or their stream was deleted"
    } else if !survey.has_lost_majority(shard.group) {
        return None;
    } else if remains.is_damaged {
        "this replica has damaged entries, and readers stop at the first one"
    } else {
        ""
    };

    Some(wire::RecoveredShard {
        source: survey.members.name_of(source),
        last_sequence_number: end.last_number.map(|it| it.to_string()).unwrap_or_default(),
        last_arrival_ms: end.last_number.map_or(0, |_| end.last_arrival.0),
        warning: warning.to_owned(),
        ..named
    })
}
