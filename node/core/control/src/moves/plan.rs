//! Decides which replicas move, and where. Pure.
//!
//! Invariants: a replica stays in its zone, and goes only to an active node that has room for it.
//! Nothing moves away from a drained node, or from several silent nodes of a zone, unless an
//! operator removes them. Every move for balance lowers the sum of the squared shares of a zone's
//! nodes by a margin, so none is reversed while the shards stay as they are.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use tristream_base::invariant;
use tristream_base::members::Members;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_state::metadata::{Health, Order, Reason, StreamStatus, View};

use super::MOVES_PER_COMMAND;

/// Balancing begins when two nodes of a zone differ by this fraction of the larger one, ...
const UNEVEN: f64 = 0.2;
/// ... and goes on until they differ by this fraction at most.
const EVEN: f64 = 0.05;
/// A move must close a gap of at least this many times the replica's weight. At 1 it would only
/// swap the two nodes.
const MARGIN: f64 = 1.5;
/// A node takes a replica only if this fraction of its data then remains free, so that it does not
/// fill up right afterwards.
const HEADROOM: f64 = 0.125;
/// The lower bound of a zone's total weight. A difference of less than a quarter of this is
/// ignored.
const TOTAL_MIN: Weight = [(64u64 << 20) as f64, 1_000.0, 1.0, 1.0];

/// Bytes, records per second, open shards, and shards to lead.
type Weight = [f64; 4];

/// What the nodes have reported.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// For each node that has responded: the free bytes above its reserve, and the reserve.
    pub(super) room: BTreeMap<NodeId, (u64, u64)>,
    /// The nodes that have been silent for the time after which they are repaired.
    pub(super) lost: BTreeSet<NodeId>,
    pub(super) sizes: BTreeMap<GroupId, Size>,
}

/// The size and the load of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Size {
    pub(super) bytes: u64,
    pub(super) records_per_second: f64,
}

/// The moves to begin, and why other necessary ones cannot.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) orders: Vec<Order>,
    pub(super) warnings: Vec<String>,
}

/// A replica that can be moved, on the node where it will be after the moves under way.
struct Replica<'a> {
    group: GroupId,
    /// All replicas of its group, as the view lists them.
    listed: &'a [NodeId],
    is_open: bool,
    is_resharding: bool,
    bytes: u64,
    weight: Weight,
}

/// One node as the plan so far leaves it.
#[derive(Default)]
struct Holder<'a> {
    replicas: Vec<Replica<'a>>,
    weight: Weight,
    /// See [`Survey::room`]. `None` if it takes no replicas.
    room: Option<(u64, u64)>,
}

/// The nodes of one zone.
struct Zone<'a> {
    nodes: BTreeMap<NodeId, Holder<'a>>,
    total: Weight,
}

impl<'a> Holder<'a> {
    fn put(&mut self, replica: Replica<'a>, is_arriving: bool) {
        self.weight = std::array::from_fn(|at| self.weight[at] + replica.weight[at]);
        if is_arriving && let Some((free, _)) = &mut self.room {
            *free = free.saturating_sub(replica.bytes);
        }
        self.replicas.push(replica);
    }

    /// Sets room aside for a replica that another node of the plan was to get.
    fn expect(&mut self, bytes: u64) {
        self.weight[0] += bytes as f64;
        self.room = self.room.map(|(free, reserve)| (free.saturating_sub(bytes), reserve));
    }

    fn take(&mut self, index: usize) -> Replica<'a> {
        let replica = self.replicas.swap_remove(index);
        self.weight = std::array::from_fn(|at| self.weight[at] - replica.weight[at]);
        replica
    }

    /// Whether the node has room for `bytes` more. Without `spares_reserve`, a node whose full disk
    /// was just relieved would immediately take replicas back.
    fn has_room(&self, bytes: u64, spares_reserve: bool) -> bool {
        let needed = bytes + ((self.weight[0] + bytes as f64) * HEADROOM) as u64;
        self.room.is_some_and(|(free, reserve)| {
            free >= needed + if spares_reserve { reserve } else { 0 }
        })
    }
}

impl Zone<'_> {
    /// The dot product of two weights, as shares of the zone.
    fn product(&self, one: &Weight, other: &Weight) -> f64 {
        (0..one.len()).map(|at| one[at] * other[at] / self.total[at].powi(2)).sum()
    }
}

fn zones<'a>(view: &'a View, survey: &Survey) -> Vec<Zone<'a>> {
    let holder = |(node, row): (&NodeId, &tristream_state::metadata::Node)| {
        let room = if row.takes_replicas() { survey.room.get(node).copied() } else { None };
        (*node, Holder { room, ..Holder::default() })
    };
    let mut holders: BTreeMap<NodeId, Holder<'a>> = view.layout.nodes.iter().map(holder).collect();

    let serves = |status| matches!(status, StreamStatus::Active | StreamStatus::Updating);
    let shards = view.streams.values().filter(|stream| serves(stream.status)).flat_map(|stream| {
        let shards = stream.map.shards().iter();
        shards.map(|it| (it.group, &it.replicas, it.is_open(), stream.reshard_of(it.id).is_some()))
    });
    let tables = view.tables.iter().map(|it| (GroupId::TABLES, &it.replicas, true, false));

    for (group, listed, is_open, is_resharding) in tables.chain(shards) {
        let Size { bytes, records_per_second } =
            survey.sizes.get(&group).copied().unwrap_or_default();
        let counts = is_open && group.is_shard();
        for (at, node) in view.settled(group, listed).into_iter().enumerate() {
            let weight =
                [bytes as f64, records_per_second, f64::from(counts), f64::from(counts && at == 0)];
            let replica = Replica { group, listed, is_open, is_resharding, bytes, weight };
            if let Some(holder) = holders.get_mut(&node) {
                holder.put(replica, !listed.contains(&node));
            }
        }
    }

    let zone = |rows: Vec<(NodeId, _)>| {
        let nodes: BTreeMap<_, _> =
            rows.iter().filter_map(|(id, _)| holders.remove_entry(id)).collect();
        let sum =
            |at: usize| nodes.values().map(|it| it.weight[at]).sum::<f64>().max(TOTAL_MIN[at]);
        Zone { total: std::array::from_fn(sum), nodes }
    };
    view.layout.zones().into_values().map(zone).collect()
}

/// Moves the replicas away from nodes that are lost, full or leaving.
pub(super) fn evacuate(view: &View, survey: &Survey, members: &Members) -> Plan {
    let mut plan = Plan::default();
    let mut taken = BTreeSet::new();
    let mut sources = Vec::new();
    let mut zones = zones(view, survey);

    for (at, zone) in zones.iter().enumerate() {
        let holding = zone.nodes.iter().filter(|(_, holder)| !holder.replicas.is_empty());
        let rows: Vec<_> =
            holding.filter_map(|(node, _)| Some((*node, view.node(*node)?))).collect();
        let silent =
            rows.iter().filter(|it| it.1.health == Health::Silent && !it.1.is_leaving).count();
        for (node, row) in rows {
            let is_lost = row.health == Health::Silent && survey.lost.contains(&node);
            match row.health {
                Health::Silent if row.is_leaving => sources.push((Reason::Repair, at, node)),
                _ if row.is_leaving => sources.push((Reason::Removal, at, node)),
                Health::Full => sources.push((Reason::FullDisk, at, node)),
                _ if is_lost && silent == 1 => sources.push((Reason::Repair, at, node)),
                _ if is_lost => plan.warnings.push(format!(
                    "{} is not repaired, because several nodes in {} are silent: start them, or run `tristream node \
                     remove` for those that are lost",
                    members.name_of(node),
                    row.az
                )),
                _ => {}
            }
        }
    }

    sources.sort_unstable();
    for (reason, at, node) in sources {
        if evacuate_node(view, &mut zones[at], (node, reason), &mut taken, &mut plan.orders) {
            continue;
        }
        let name = members.name_of(node);
        let az = view.node(node).map_or("", |row| &row.az);
        plan.warnings.push(format!(
            "the replicas of {name} cannot move, because no other node in {az} is active and has room: add one"
        ));
    }

    for (group, listed) in view.groups().filter(|(group, _)| !taken.contains(group)) {
        let Some(order) = view.move_of(group, listed) else { continue };
        let awaits_successor = listed.iter().any(|it| view.in_place_of(*it) != *it);
        let back = if awaits_successor { give_way(view, order, listed) } else { None };
        plan.orders.extend(back.or_else(|| reconsider(view, survey, &mut zones, order, listed)));
    }

    plan.orders.truncate(MOVES_PER_COMMAND);
    invariant!(costly: are_sound(view, &plan.orders), "unsound moves: {:?}", plan.orders);
    plan
}

/// Whether each group moves once, to a node that takes replicas or back to the one that has its
/// replica.
fn are_sound(view: &View, orders: &[Order]) -> bool {
    let mut groups = BTreeSet::new();
    orders.iter().all(|&Order { group, to, .. }| {
        let returns = view.replicas(group).unwrap_or_default().contains(&to);
        groups.insert(group) && (returns || view.node(to).is_some_and(|row| row.takes_replicas()))
    })
}

/// Cancels a repair or a removal whose node stays after all, and finds another destination for an
/// urgent move that cannot proceed.
fn reconsider(
    view: &View,
    survey: &Survey,
    zones: &mut [Zone<'_>],
    order: Order,
    listed: &[NodeId],
) -> Option<Order> {
    let takes_replicas = |node| view.node(node).is_some_and(|row| row.takes_replicas());
    let origin = view.replica_beside(listed, order.to)?;
    if view.in_place_of(origin) == order.to || order.reason == Reason::Balance {
        return None;
    }
    let is_needless = order.reason != Reason::FullDisk || !takes_replicas(order.to);
    if is_needless && view.in_place_of(origin) == origin && takes_replicas(origin) {
        return Some(Order { to: origin, ..order });
    }
    let zone = zones.iter_mut().find(|zone| zone.nodes.contains_key(&order.to))?;
    if takes_replicas(order.to) {
        return None;
    }
    let bytes = survey.sizes.get(&order.group).map_or(0, |size| size.bytes);
    let others = zone.nodes.iter_mut().filter(|(_, holder)| holder.has_room(bytes, true));
    let (&to, holder) =
        others.min_by(|one, other| one.1.weight[0].total_cmp(&other.1.weight[0]))?;
    holder.expect(bytes);
    Some(Order { to, ..order })
}

/// Cancels a move that blocks a more urgent one in another zone, if it is only for balance or
/// cannot proceed.
fn give_way(view: &View, order: Order, listed: &[NodeId]) -> Option<Order> {
    let is_silent = |node| view.node(node).is_none_or(|row| row.health == Health::Silent);
    let origin = view.replica_beside(listed, order.to)?;
    let can_return = origin != order.to && view.in_place_of(origin) == origin && !is_silent(origin);
    let is_stuck = view.node(order.to).is_none_or(|row| row.health != Health::Active);
    (can_return && (order.reason == Reason::Balance || is_stuck))
        .then_some(Order { to: origin, ..order })
}

/// Returns whether there was room for every replica. `taken` has the groups that this plan moves
/// already.
fn evacuate_node(
    view: &View,
    zone: &mut Zone<'_>,
    (node, reason): (NodeId, Reason),
    taken: &mut BTreeSet<GroupId>,
    orders: &mut Vec<Order>,
) -> bool {
    let mut replicas = zone.nodes.remove(&node).unwrap_or_default().replicas;
    // Open shards go first because they take puts, and large ones because they are the hardest to
    // place.
    replicas.sort_by_key(|it| (!it.is_open, std::cmp::Reverse(it.bytes)));

    let mut has_room = true;
    for replica in replicas {
        let Replica { group, listed, bytes, weight, .. } = replica;
        let under_way = view.move_of(group, listed);
        // A full disk blocks only open shards.
        if reason == Reason::FullDisk && !replica.is_open && under_way.is_none() {
            continue;
        }

        let origin = |of| view.replica_beside(listed, of).map(|it| view.in_place_of(it));
        if let Some(other) = under_way.filter(|order| order.to != node) {
            if let Some(back) = give_way(view, other, listed)
                && taken.insert(group)
            {
                orders.push(back);
            }
            continue;
        }

        let fits =
            zone.nodes.iter().filter(|(_, it)| it.has_room(bytes, reason == Reason::FullDisk));
        let cost = |holder: &Holder<'_>| zone.product(&holder.weight, &weight);
        let lightest =
            fits.min_by(|one, other| cost(one.1).total_cmp(&cost(other.1))).map(|it| *it.0);
        let has_it =
            origin(node).filter(|it| zone.nodes.get(it).is_some_and(|it| it.room.is_some()));
        let Some((to, holder)) =
            has_it.or(lightest).and_then(|to| Some((to, zone.nodes.get_mut(&to)?)))
        else {
            has_room = false;
            continue;
        };

        holder.put(replica, has_it.is_none());
        orders.extend(taken.insert(group).then_some(Order { group, to, reason }));
    }
    has_room
}

/// Evens out the active nodes of each zone. `is_settled` tells whether a group has been on a node
/// for long enough.
pub(super) fn balance(
    view: &View,
    survey: &Survey,
    is_settled: impl Fn(GroupId, NodeId) -> bool,
) -> Vec<Order> {
    let is_active = |node: &NodeId| view.node(*node).is_some_and(|row| row.takes_replicas());
    let mut orders = BTreeMap::new();
    let mut zones = zones(view, survey);
    let most = MOVES_PER_COMMAND / zones.len().max(1);
    for zone in &mut zones {
        zone.nodes.retain(|_, holder| holder.room.is_some());
        for count in 0..most {
            let may_move = |it: &Replica<'_>, node| {
                !it.is_resharding
                    && survey.sizes.contains_key(&it.group)
                    && !orders.contains_key(&it.group)
                    && it.listed.iter().all(is_active)
                    && is_settled(it.group, node)
            };
            let limit = if count == 0 { UNEVEN } else { EVEN };
            let found = (0..zone.total.len()).find_map(|by| best_move(zone, by, limit, &may_move));
            let Some((from, index, to)) = found else { break };
            let Some(replica) = zone.nodes.get_mut(&from).map(|it| it.take(index)) else { break };
            orders
                .insert(replica.group, Order { group: replica.group, to, reason: Reason::Balance });
            zone.nodes.entry(to).or_default().put(replica, true);
        }
    }
    let orders: Vec<Order> = orders.into_values().collect();
    invariant!(costly: are_sound(view, &orders), "unsound moves: {orders:?}");
    orders
}

/// The best move from the heaviest node by the component `by` to the lightest one that can take a
/// replica, if the two differ by more than `limit`.
fn best_move(
    zone: &Zone<'_>,
    by: usize,
    limit: f64,
    may_move: &impl Fn(&Replica<'_>, NodeId) -> bool,
) -> Option<(NodeId, usize, NodeId)> {
    let mut nodes = Vec::from_iter(&zone.nodes);
    nodes.sort_by(|one, other| one.1.weight[by].total_cmp(&other.1.weight[by]));
    let (&from, heavy) = nodes.pop()?;
    nodes.into_iter().find_map(|(&to, light)| {
        let gap: Weight = std::array::from_fn(|at| heavy.weight[at] - light.weight[at]);
        if gap[by] <= (limit * heavy.weight[by]).max(TOTAL_MIN[by] / 4.0) {
            return None;
        }
        let gain = |(index, replica): (usize, &Replica<'_>)| {
            let closes = zone.product(&gap, &replica.weight);
            let own = zone.product(&replica.weight, &replica.weight);
            let is_worth = closes >= MARGIN * own && replica.weight[by] > gap[by] / 100_000.0;
            (is_worth && light.has_room(replica.bytes, true) && may_move(replica, from))
                .then_some((closes - own, index))
        };
        let gains = heavy.replicas.iter().enumerate().filter_map(gain);
        gains.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, index)| (from, index, to))
    })
}

/// The vote of the metadata group that has to move, if any. Every node has the metadata, so that
/// costs nothing, and a vote leaves a silent node at once.
pub(super) fn metadata_vote(view: &View, voters: &[NodeId]) -> Option<Order> {
    let order = |to, reason| Some(Order { group: GroupId::META, to, reason });
    let flaw = |node: NodeId| match view.layout.nodes.get(&node) {
        _ if view.in_place_of(node) != node => Some(Reason::Replacement),
        None => (!view.layout.is_empty()).then_some(Reason::Removal),
        Some(row) if row.is_leaving => Some(Reason::Removal),
        Some(row) => (row.health == Health::Silent).then_some(Reason::Repair),
    };
    // A joint membership is ended first, with whichever of its two nodes of a zone can vote.
    let shares_zone = |node: &&NodeId| {
        let others: Vec<NodeId> = voters.iter().copied().filter(|it| it != *node).collect();
        view.replica_beside(&others, view.in_place_of(**node)).is_some()
    };
    let pair: Vec<NodeId> = voters.iter().filter(shares_zone).copied().collect();
    if let Some(&to) = pair.iter().rfind(|node| flaw(**node).is_none()) {
        return order(to, pair.iter().find_map(|node| flaw(*node)).unwrap_or(Reason::Removal));
    }
    (if pair.is_empty() { voters } else { &pair }).iter().find_map(|&voter| {
        let reason = flaw(voter)?;
        let heir = view.in_place_of(voter);
        if flaw(heir).is_none() {
            return order(heir, reason);
        }
        let az = &view.node(voter)?.az;
        let mut rows = view.layout.nodes.iter();
        order(*rows.find(|(_, row)| row.az == *az && row.takes_replicas())?.0, reason)
    })
}
