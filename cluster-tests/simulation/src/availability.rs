//! The phase with lasting faults: two zones are mended, the faults of the third one stay, and
//! clients must be served.
//!
//! Invariant: every node of the two zones must serve its client, and so must every other node for
//! as long as it passes its health check. A node that passes it must also keep up with the
//! metadata, and one that is out of service must give up its leaderships. Must not know what the
//! clients call.

use std::collections::BTreeMap;

use rand::seq::IndexedRandom;
use tristream_client::domain::{GroupId, NodeId};

use super::cluster::Cluster;
use super::names::{AZS, name};
use super::probes::Probes;

/// The word by which a breach is reported.
const PROMISE: &str = "serves_during_faults";
/// A client has been served within this time. Some of its calls may first wait for a node that has
/// just restarted.
const SERVED_MAX_MS: u64 = 25_000;
/// A node of the third zone has at least this long to pass its health check.
const HEALTH_WAIT_MS: u64 = 2_000;
/// A node that passes its health check has applied the metadata that another node had this long
/// ago.
const BEHIND_MAX_MS: u64 = 6_000;

/// A node that is out of service has handed a group over within this time, if two others can lead
/// it.
const HANDOVER_MAX_MS: u64 = 10_000;

/// Runs the phase. `step` runs one tick.
pub(super) fn check(
    cluster: &mut Cluster,
    probes: &Probes,
    mut step: impl FnMut(&mut Cluster) -> Result<(), String>,
) -> Result<(), String> {
    let zone = faulty_zone(cluster);
    cluster.mend_all_but(zone);
    let begun = cluster.now();

    // The nodes that have yet to serve, each with the time since which it has had to.
    let members = cluster.growth.present().filter(|node| cluster.growth.stays(*node));
    let mut waiting: BTreeMap<usize, u64> = members.map(|node| (node, begun)).collect();
    // On links that are all alike, a zone has no excuse unless one of its nodes is down or being
    // replaced.
    let is_equal = cluster.links.is_limited_everywhere()
        && cluster.replacement.node().or(cluster.growth.lost()).is_none()
        && waiting.keys().all(|node| node % 3 != zone || cluster.runs(*node));

    probes.begin(waiting.keys().copied());
    let mut goals = Goals::default();
    let mut kept_since = BTreeMap::new();
    while !waiting.is_empty() {
        step(cluster)?;
        let now = cluster.now();
        check_metadata(cluster, probes, waiting.keys().copied(), &mut goals);
        check_leaders(cluster, &mut kept_since);

        let is_last = now > begun + HEALTH_WAIT_MS && waiting.keys().all(|node| node % 3 == zone);
        waiting.retain(|&node, since| {
            if probes.is_served(node) {
                cluster.count("nodes_served_during_faults", 1);
                let is_cut = cluster.cuts.keys().any(|(from, to)| *from == node || *to == node);
                cluster.count("nodes_served_with_a_cut_link", is_cut.into());
                return false;
            }

            if node % 3 == zone && !is_equal && probes.healthy_at(node).is_none() {
                *since = now;
                return !is_last;
            }

            let is_late = now > *since + SERVED_MAX_MS;
            if is_late {
                let name = name(node);
                let zone = AZS[zone];
                let missing = probes.missing(node);
                cluster.violate(format!(
                    "{PROMISE} BROKEN: with faults only in {zone}, {name} has not served its client within \
                     {SERVED_MAX_MS} ms\n    {missing}"
                ));
            }
            !is_late
        });
    }

    cluster.count("ms_with_lasting_faults", cluster.now() - begun);
    probes.end();
    Ok(())
}

/// For each healthy node that is behind, the index of the metadata that it must reach, and since
/// when.
#[derive(Default)]
struct Goals(BTreeMap<usize, (u64, u64)>);

impl Goals {
    /// Whether the node has passed a health check that was sent after its time to catch up had
    /// ended. An earlier check proves nothing, because the node may have left service since.
    fn is_overdue(
        &mut self,
        node: usize,
        (applied, newest): (u64, u64),
        healthy_at: Option<u64>,
        now: u64,
    ) -> bool {
        let (goal, since) = *self.0.entry(node).or_insert((newest, now));
        let Some(healthy_at) = healthy_at.filter(|_| applied < goal) else {
            self.0.remove(&node);
            return false;
        };
        healthy_at > since + BEHIND_MAX_MS
    }
}

fn check_metadata(
    cluster: &mut Cluster,
    probes: &Probes,
    nodes: impl Iterator<Item = usize>,
    goals: &mut Goals,
) {
    let views = cluster.places.iter().map(|place| place.window().view());
    let applied: Vec<u64> = views.map(|view| view.map_or(0, |view| view.applied)).collect();
    let newest = applied.iter().copied().max().unwrap_or_default();
    let now = cluster.now();
    for node in nodes {
        if goals.is_overdue(node, (applied[node], newest), probes.healthy_at(node), now) {
            let name = name(node);
            cluster.violate(format!(
                "{PROMISE} BROKEN: {name} passes its health check, although its metadata is more than \
                 {BEHIND_MAX_MS} ms behind"
            ));
        }
    }
}

/// `kept_since` has the leaderships that should have been given up, each with the time since when.
fn check_leaders(cluster: &mut Cluster, kept_since: &mut BTreeMap<(usize, GroupId), u64>) {
    let now = cluster.now();
    let kept = leaderships_to_give_up(cluster);
    kept_since.retain(|leadership, _| kept.contains(leadership));

    for (node, group) in kept {
        let since = kept_since.entry((node, group)).or_insert(now);
        if now > *since + HANDOVER_MAX_MS {
            *since = now;
            let name = name(node);
            cluster.violate(format!(
                "{PROMISE} BROKEN: {name} is out of service, but has kept leading group {group} \
                 for {HANDOVER_MAX_MS} ms"
            ));
        }
    }
}

/// The groups whose leader is out of service, although two other voters are in service and have
/// every committed entry.
fn leaderships_to_give_up(cluster: &Cluster) -> Vec<(usize, GroupId)> {
    let is_in_service = |id: NodeId| {
        cluster
            .places
            .iter()
            .map(|place| place.window())
            .any(|window| window.service() == Some((id, true)))
    };

    let mut kept = Vec::new();
    for (node, place) in cluster.places.iter().enumerate() {
        let window = place.window();
        let Some((me, false)) = window.service() else { continue };

        for (group, status) in window.replicas() {
            let successors = status.matched.iter().filter(|(id, matched)| {
                status.members.contains(id) && *matched >= status.committed && is_in_service(*id)
            });
            if status.led_by() == Some(me) && successors.count() >= 2 {
                kept.push((node, group));
            }
        }
    }
    kept
}

/// The zone whose faults stay: the one with incomplete replicas, or else one with a faulty link, or
/// else one with any fault.
fn faulty_zone(cluster: &mut Cluster) -> usize {
    let between_nodes = cluster.cuts.keys().filter(|(a, b)| *a.max(b) < cluster.places.len());
    let limited = cluster.links.faults.iter().flat_map(|fault| fault.ends());
    let choices = [
        cluster.damaged().collect(),
        between_nodes.flat_map(|(from, to)| [*from, *to]).chain(limited).collect(),
        cluster.faulty(),
    ];
    let nodes = choices.into_iter().find(|nodes| !nodes.is_empty()).unwrap_or_default();
    nodes.choose(&mut cluster.random).map_or(0, |node| node % 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHECK_EVERY_MS: u64 = 200;

    /// The node falls behind at 0 and leaves service at `leaves`. Its first health check is sent at
    /// `first`.
    fn is_blamed(leaves: u64, first: u64) -> bool {
        let mut goals = Goals::default();
        (0..2 * BEHIND_MAX_MS).any(|now| {
            let sent = now.checked_sub(first).map_or(0, |time| now - time % CHECK_EVERY_MS);
            goals.is_overdue(0, (63, 64), (sent < leaves).then_some(sent), now)
        })
    }

    #[test]
    fn only_a_node_that_stays_in_service_for_too_long_is_blamed() {
        for first in 0..CHECK_EVERY_MS {
            assert!(!is_blamed(5_858, first), "{first}");
            assert!(!is_blamed(BEHIND_MAX_MS, first), "{first}");
            assert!(is_blamed(BEHIND_MAX_MS + CHECK_EVERY_MS + 1, first), "{first}");
        }
    }
}
