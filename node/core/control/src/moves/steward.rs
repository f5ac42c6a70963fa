//! Watches the nodes of a cluster that has grown: records their health, surveys their replicas,
//! begins the moves that `plan` asks for, and removes the nodes that have been emptied.
//!
//! Invariant: silence is measured by this process, so a change of the metadata leader can only
//! delay a repair. Must not know how a replica is moved.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tristream_base::tasks::pause_between_passes;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_raft::LOST_LEASES;
use tristream_state::metadata::{Command, Health, Node, Outcome, Reason, View};

use super::plan::{self, Size, Survey};
use super::{PROPOSE_DEADLINE, Parts, TICK};

/// The subject of its warnings.
pub(super) const WARNING: &str = "placement";
/// The least time between two surveys.
const SURVEY_PAUSE: Duration = Duration::from_secs(1);
/// The load of a shard is averaged over about this time.
const LOAD_WINDOW: Duration = Duration::from_secs(300);
/// How long a replica that has moved for balance is exempt from further balancing.
const SETTLE_TIME: Duration = Duration::from_secs(600);
/// A drain is not recorded again if its end time has changed by less than this.
const DRAIN_SLACK: Duration = Duration::from_secs(5);

/// Returns only when the metadata group has closed.
pub(super) async fn run(parts: &Parts) {
    if parts.metadata.watch().wait_for(|view| !view.layout.is_empty()).await.is_err() {
        return;
    }
    let mut steward = Steward {
        parts,
        survey: Survey::default(),
        absences: Absences::default(),
        records: BTreeMap::new(),
        arrivals: BTreeMap::new(),
    };
    let observe = async {
        loop {
            observe(parts).await;
            sleep(TICK).await;
        }
    };
    let arrange = async {
        loop {
            steward.arrange().await;
            sleep(pause_between_passes(SURVEY_PAUSE, steward.records.len())).await;
        }
    };
    let ((), ()) = futures::future::join(observe, arrange).await;
}

/// Keeps the learners of the metadata group and the health in the view up to date.
async fn observe(parts: &Parts) {
    parts.router.learn_members();
    if let Err(error) = parts.groups.teach_all(GroupId::META).await {
        tracing::debug!(%error, "cannot update the learners of the metadata group; retrying");
    }
    let view = parts.metadata.view_for_moves().await;
    let changed = |(node, row): (&NodeId, &Node)| {
        Some((*node, health(parts, *node, row.health))).filter(|(_, now)| *now != row.health)
    };
    let nodes: Vec<(NodeId, Health)> = view.layout.nodes.iter().filter_map(changed).collect();
    if !nodes.is_empty() {
        propose(parts, Command::SetHealth { nodes }).await;
    }
}

fn health(parts: &Parts, node: NodeId, before: Health) -> Health {
    let groups = &parts.groups;
    let now = parts.router.now();
    let liveness = groups.liveness();
    let is_me = node == groups.me();
    let drained_for = if is_me { groups.drained_for() } else { liveness.drained_for(node) };
    let responds = is_me || liveness.responds(node);
    let ends = now.after(drained_for);
    let is_low = if is_me { groups.room().is_low() } else { groups.room().is_low_at(node) };
    let silent_after =
        (groups.lease() * LOST_LEASES).min(parts.repair_after.unwrap_or(Duration::MAX));
    match before {
        Health::Drained { until }
            if until.since(ends).max(ends.since(until)) < DRAIN_SLACK && !drained_for.is_zero() =>
        {
            before
        }
        _ if !drained_for.is_zero() => Health::Drained { until: ends },
        _ if responds && is_low => Health::Full,
        _ if responds => Health::Active,
        // This process may have started after the drained node stopped.
        Health::Drained { until } if now < until => before,
        _ if liveness.silence(node) >= silent_after => Health::Silent,
        _ => before,
    }
}

async fn propose(parts: &Parts, command: Command) {
    match parts.metadata.propose(&command, PROPOSE_DEADLINE).await {
        Ok((_, Outcome::Done)) => match &command {
            Command::BeginMoves { orders } => {
                tracing::info!(groups = orders.len(), "moving replicas")
            }
            _ => tracing::info!(?command, "a node has changed"),
        },
        outcome => tracing::debug!(?command, ?outcome, "cannot change the placement; retrying"),
    }
}

/// Decides which silent nodes count as lost.
#[derive(Default)]
struct Absences {
    overdue: BTreeSet<NodeId>,
    /// When an overdue node of each zone last came back.
    returns: BTreeMap<String, Instant>,
}

impl Absences {
    /// `silences` has each node with its zone. After the outage of a zone its nodes return one by
    /// one, so each return restarts the timeout `after`, at which a node counts as lost.
    fn lost(
        &mut self,
        silences: Vec<(NodeId, &str, Duration)>,
        after: Duration,
        now: Instant,
    ) -> BTreeSet<NodeId> {
        let (overdue, others): (Vec<_>, Vec<_>) =
            silences.into_iter().partition(|it| it.2 >= after);
        let returned = others.iter().filter(|it| self.overdue.contains(&it.0));
        self.returns.extend(returned.map(|it| (it.1.to_owned(), now)));
        self.returns.retain(|_, at| now - *at < after);
        self.overdue = overdue.iter().map(|it| it.0).collect();
        overdue.iter().filter(|it| !self.returns.contains_key(it.1)).map(|it| it.0).collect()
    }
}

struct Steward<'a> {
    parts: &'a Parts,
    survey: Survey,
    absences: Absences,
    /// The number of records of each shard at the last survey.
    records: BTreeMap<GroupId, (u64, Instant)>,
    /// When a replica was sent to a node for balance.
    arrivals: BTreeMap<(GroupId, NodeId), Instant>,
}

impl Steward<'_> {
    async fn arrange(&mut self) {
        self.take_survey().await;
        let Parts { router, metadata, groups, balances, .. } = self.parts;
        let view = metadata.view_for_moves().await;
        let members = router.members();
        let now = Instant::now();
        let plan::Plan { mut orders, warnings } = plan::evacuate(&view, &self.survey, &members);
        if warnings.is_empty() {
            groups.warnings().clear(WARNING)
        } else {
            groups.warnings().set_as(WARNING, wire::WarningKind::StuckReplicas, warnings.join("; "))
        }
        self.arrivals.retain(|_, at| now - *at < SETTLE_TIME);
        let is_idle = view.moves().next().is_none();
        if orders.is_empty() && *balances && is_idle {
            let is_settled = |group, node| !self.arrivals.contains_key(&(group, node));
            orders = plan::balance(&view, &self.survey, is_settled);
        }
        let mut takers = view.layout.nodes.iter().filter(|(_, row)| row.takes_replicas());
        let is_surveyed = takers.all(|(node, _)| self.survey.room.contains_key(node));
        self.parts.moves.show_settled(
            (orders.is_empty() && is_idle && is_surveyed).then(|| view.layout.clone()),
        );
        if !orders.is_empty() {
            propose(self.parts, Command::BeginMoves { orders }).await;
        }
        let balancing = metadata.view();
        let balancing = balancing.moves().filter(|order| order.reason == Reason::Balance);
        self.arrivals.extend(balancing.map(|order| ((order.group, order.to), now)));
        self.remove_emptied(&view).await;
    }

    async fn remove_emptied(&self, view: &View) {
        let voters = self.parts.groups.status(GroupId::META).map(|status| status.members);
        let Some(voters) = voters else { return };
        for (&node, _) in view.layout.nodes.iter().filter(|(_, row)| row.is_leaving) {
            if view.is_vacant(node) && !voters.iter().any(|it| view.in_place_of(*it) == node) {
                propose(self.parts, Command::RemoveNode { node }).await;
            }
        }
    }

    async fn take_survey(&mut self) {
        let Parts { router, reads, groups, repair_after, .. } = self.parts;
        let nodes = router.members().ids();
        let liveness = groups.liveness();
        let asked = nodes.iter().filter(|node| **node == groups.me() || liveness.responds(**node));
        let ask = |&node| async move {
            Some((node, reads.inspect(node, wire::InspectRequest::default()).await?))
        };
        let responses = join_all(asked.map(ask)).await;

        let now = Instant::now();
        let mut found = BTreeMap::<GroupId, (u64, u64)>::new();
        let view = router.view();
        let silences =
            view.layout.nodes.iter().map(|(node, row)| (*node, &*row.az, liveness.silence(*node)));
        let lost = repair_after.map(|after| self.absences.lost(silences.collect(), after, now));
        let mut survey = Survey { lost: lost.unwrap_or_default(), ..Survey::default() };

        for (node, wire::InspectResponse { replicas, storage }) in responses.into_iter().flatten() {
            // A disk that cannot be measured never refuses puts, so its space counts as unlimited.
            let room = storage
                .map(|it| (it.free_bytes.saturating_sub(it.reserve_bytes), it.reserve_bytes));
            survey.room.insert(node, room.unwrap_or((u64::MAX, 0)));
            for replica in replicas {
                let most = found.entry(GroupId(replica.group)).or_default();
                *most = (most.0.max(replica.bytes), most.1.max(replica.records));
            }
        }

        for (&group, &(bytes, records)) in &found {
            let (before, at) = self.records.get(&group).copied().unwrap_or((records, now));
            let kept = (-(now - at).div_duration_f64(LOAD_WINDOW)).exp();
            let earlier = self.survey.sizes.get(&group).map_or(0.0, |it| it.records_per_second);
            let recent = records.saturating_sub(before) as f64 / LOAD_WINDOW.as_secs_f64();
            survey.sizes.insert(group, Size { bytes, records_per_second: earlier * kept + recent });
        }

        self.records =
            found.into_iter().map(|(group, (_, records))| (group, (records, now))).collect();
        self.survey = survey;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_node_to_return_from_the_outage_of_a_zone_gets_time() {
        let mut absences = Absences::default();
        let start = Instant::now();
        let seconds = Duration::from_secs;
        let mut lost = |at, first| {
            let silences = [(1, "a", first), (2, "b", at), (4, "a", at)];
            let silences = silences.map(|(node, zone, time)| (NodeId(node), zone, seconds(time)));
            let lost = absences.lost(silences.into(), seconds(900), start + seconds(at));
            Vec::from_iter(lost.into_iter().map(|node| node.0))
        };
        assert_eq!(lost(1_000, 1_000), [1, 2, 4]);
        assert_eq!(lost(1_001, 0), [2]);
        assert_eq!(lost(1_901, 0), [2, 4]);
    }
}
