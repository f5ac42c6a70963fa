//! Says why a group takes no writes: which of its voters are missing, and what the operator can do.
//!
//! Invariant: this changes only the text of an error, never its kind. `tristream recover` is
//! suggested only if the silent nodes alone take the majority away, and nothing points to a wrong
//! address or secret. Must not know how the other nodes are asked (`unreachable_peers`).

use std::collections::{BTreeMap, BTreeSet};

use tristream_base::members::Members;
use tristream_proto::domain::{Effect, GroupId, NodeId};
use tristream_proto::wire::{self, WarningKind};

use super::unreachable_peers::{Absent, listed, no_majority};
use crate::{Error, Router};

/// How many streams an outage names.
const NAMES_MAX: usize = 5;

/// The nodes that cannot store entries: each with its impairment, or with `None` if it is silent.
type Missing = BTreeMap<NodeId, Option<String>>;
/// The silent nodes that are not simply down: the cause and its remedy, by name.
type Obstacles = BTreeMap<String, String>;

impl Router {
    /// Why this node cannot store entries, as the end of a sentence about it.
    pub fn impairment(&self) -> Option<&'static str> {
        self.inner.groups.is_stalled().then_some("has a stalled disk")
    }

    /// A sentence about this node's disk, while it completes no write.
    pub fn stalled_disk(&self) -> Option<String> {
        let what = self.impairment()?;
        let name = self.members().name_of(self.inner.me);
        Some(format!(
            "{name} {what}, which completes no writes (check the device, or stop that node)"
        ))
    }

    /// A sentence about a pause of this node that has just ended. Its calls have timed out through
    /// no fault of the others.
    fn own_pause(&self) -> Option<String> {
        let seconds = self.inner.groups.liveness().recent_pause()?.as_secs();
        let name = self.members().name_of(self.inner.me);
        Some(format!("{name} did not run for {seconds} s (it was paused, or got no CPU time)"))
    }

    /// Why the metadata group has no majority; `None` while enough nodes respond.
    pub fn no_majority(&self) -> Option<String> {
        self.no_majority_in(GroupId::META)
    }

    /// Why `group` has no majority; `None` while enough nodes respond.
    pub fn no_majority_in(&self, group: GroupId) -> Option<String> {
        let members = self.members();
        let absent = self.absent();
        if let Some(why) = no_majority(&members, &absent) {
            let silent = Vec::from_iter(absent.iter().map(|it| it.name.as_str()));
            return Some(format!("{why} ({})", remedy(&silent, &self.obstacles(&absent))));
        }
        let missing =
            self.missing(absent.iter().filter_map(|it| Some(members.named(&it.name)?.node)));
        if missing.is_empty() {
            return None;
        }
        let why = lack(&members, &self.voters(group)?, &missing, &self.obstacles(&absent))?;
        Some(format!("no majority for {}: {why}", name(group).unwrap_or("a shard")))
    }

    /// If a request to `group` has failed for a known cause, a message that names the cause and
    /// says whether the request may have taken effect.
    pub fn fate_in(&self, group: GroupId, effect: Effect, done: &str) -> Option<String> {
        let why = self.no_majority_in(group).or_else(|| self.stalled_disk());
        let why = why.or_else(|| self.own_pause());
        let why = why.or_else(|| self.no_room_in(group)).or_else(|| {
            let name =
                self.inner.groups.is_slow().then(|| self.members().name_of(self.inner.me))?;
            Some(format!(
                "{name} is slow to reach the other zones (check its network, or use another node)"
            ))
        })?;
        Some(match effect {
            Effect::None => format!("{why}: nothing was {done}, try again later"),
            Effect::Unknown => format!("{why}: it may have been {done}, or may still be"),
        })
    }

    /// Replaces the symptom in an error of the metadata group with its cause, if that is known.
    pub(crate) fn explained(&self, error: Error, done: &str) -> Error {
        self.explained_in(GroupId::META, error, done)
    }

    /// Replaces the symptom in an error of `group` with its cause, if that is known.
    pub fn explained_in(&self, group: GroupId, mut error: Error, done: &str) -> Error {
        let effect = error.effect();
        if let Error::Unavailable(why) | Error::Unknown(why) = &mut error
            && let Some(cause) = self.fate_in(group, effect, done)
        {
            *why = cause;
        }
        error
    }

    /// A sentence for each set of nodes whose absence leaves groups of `status` without a majority.
    pub fn outages(&self, status: &wire::ClusterStatusResponse) -> Vec<String> {
        let silent = status.nodes.iter().filter(|node| !node.alive).map(|node| NodeId(node.id));
        let members = self.members();
        let missing = self.missing(silent);
        let obstacles = self.obstacles(&self.absent());
        let mut by_cause = BTreeMap::<String, BTreeSet<(bool, String)>>::new();
        for group in status.running_groups().chain(&status.dormant_groups) {
            let voters = Vec::from_iter(group.members.iter().copied().map(NodeId));
            if let Some(why) = lack(&members, &voters, &missing, &obstacles) {
                let id = GroupId(group.group);
                let name =
                    name(id).map_or_else(|| format!("shards of {}", group.stream), Into::into);
                by_cause.entry(why).or_default().insert((id.is_shard(), name));
            }
        }
        let sentence = |(why, all): (String, BTreeSet<(bool, String)>)| {
            let more = all.len().saturating_sub(NAMES_MAX);
            let mut names = Vec::from_iter(all.into_iter().take(NAMES_MAX).map(|(_, name)| name));
            names.extend((more > 0).then(|| format!("those of {more} more")));
            format!("no majority for {}: {why}", listed(&names))
        };
        by_cause.into_iter().map(sentence).collect()
    }

    /// The kinds and the texts of this node's warnings, including those about its disk.
    pub fn warnings(&self) -> (Vec<i32>, Vec<String>) {
        let damaged = self.inner.groups.damaged();
        let damage = damaged.first().map(|(group, index)| {
            format!(
                "damaged log entries await an intact copy ({} in all, the first is entry {index} of {}): start any \
                 node that is down, and check this disk",
                damaged.len(),
                name(*group).map_or_else(|| format!("group {group}"), Into::into)
            )
        });
        let stalled = self.stalled_disk().map(|text| (WarningKind::StalledDisk, text));
        let own = stalled.into_iter().chain(damage.map(|text| (WarningKind::DamagedLog, text)));
        let all = own.chain(self.inner.groups.warnings().with_kinds());
        all.map(|(kind, text)| (i32::from(kind), text)).unzip()
    }

    /// Why a shard stores no records although a majority responds: one of those nodes has no room
    /// for them.
    fn no_room_in(&self, group: GroupId) -> Option<String> {
        let groups = &self.inner.groups;
        let members = self.members();
        let mut full = Vec::new();
        let mut silent = Vec::new();
        let mut zones = BTreeSet::new();
        let voters = group.is_shard().then(|| self.voters(group))??;
        for voter in voters.iter().filter_map(|node| members.get(*node)) {
            let is_me = voter.node == self.inner.me;
            let is_low =
                if is_me { groups.room().is_low() } else { groups.room().is_low_at(voter.node) };
            if !is_me && !groups.liveness().responds(voter.node) {
                silent.push(voter.name.clone());
            } else if is_low {
                full.push(voter.name.clone());
            } else {
                continue;
            }
            zones.insert(&voter.az);
        }
        (zones.len() > 1 && !full.is_empty()).then(|| no_room(&full, &silent))
    }

    fn voters(&self, group: GroupId) -> Option<Vec<NodeId>> {
        let voters =
            self.inner.groups.status(group).map(|it| it.members).filter(|it| !it.is_empty());
        voters.or_else(|| self.view().replicas(group).map(<[_]>::to_vec))
    }

    fn obstacles(&self, absent: &[Absent]) -> Obstacles {
        absent
            .iter()
            .filter_map(|it| {
                Some((
                    it.name.clone(),
                    it.obstacle(
                        self.inner.forward.peers().mismatch(self.members().named(&it.name)?.node),
                    )?,
                ))
            })
            .collect()
    }

    fn missing(&self, silent: impl Iterator<Item = NodeId>) -> Missing {
        let own = self.impairment().map(|what| (self.inner.me, what.to_owned()));
        let impaired =
            self.impaired().into_iter().chain(own).map(|(node, what)| (node, Some(what)));
        let silent = silent.filter(|node| !self.is_running(*node));
        silent.map(|node| (node, None)).chain(impaired).collect()
    }

    pub(crate) fn timed_out(&self, node: NodeId) -> String {
        super::forward::silent(&self.members().name_of(node))
    }

    /// Whether a node responds to pulses, in which case a call that timed out was merely slow.
    pub fn is_running(&self, node: NodeId) -> bool {
        self.inner.groups.liveness().responds(node)
    }
}

/// The name of a group that is not a shard.
fn name(group: GroupId) -> Option<&'static str> {
    match group {
        GroupId::META => Some("the metadata"),
        GroupId::TABLES => Some("the lease tables"),
        _ => None,
    }
}

/// The missing voters and the remedy, if they take a group's majority away.
fn lack(
    members: &Members,
    voters: &[NodeId],
    missing: &Missing,
    obstacles: &Obstacles,
) -> Option<String> {
    // Zones are counted, because a zone has two voters while its replica moves.
    let mut lacking = BTreeSet::new();
    let mut lost = BTreeSet::new();
    let mut clauses = Vec::new();
    let mut silent = Vec::new();
    for voter in voters.iter().filter_map(|node| members.get(*node)) {
        let (what, is_lost) = match missing.get(&voter.node) {
            _ if members.is_gone(voter.node) => ("was replaced", true),
            Some(Some(impairment)) => (impairment.as_str(), false),
            Some(None) => {
                silent.push(voter.name.as_str());
                ("does not respond", true)
            }
            None => continue,
        };
        lacking.insert(&voter.az);
        lost.extend(is_lost.then_some(&voter.az));
        clauses.push(format!("{} {what}", voter.name));
    }
    clauses.sort();
    let remedy =
        if lost.len() > 1 { remedy(&silent, obstacles) } else { "check those nodes".to_owned() };
    (lacking.len() > 1).then(|| format!("{} ({remedy})", listed(&clauses)))
}

/// What to do about a majority that is lost with the `silent` nodes.
fn remedy(silent: &[&str], obstacles: &Obstacles) -> String {
    let obstacles = Vec::from_iter(silent.iter().filter_map(|name| obstacles.get(*name).cloned()));
    match silent {
        _ if !obstacles.is_empty() => obstacles.join("; "),
        [] => "run `tristream recover`".to_owned(),
        [one] => format!("start {one}, or run `tristream recover` if it is gone for good"),
        _ => "start them, or run `tristream recover` if they are gone for good".to_owned(),
    }
}

/// The cause and the remedy for a shard whose replicas are on these `full` and `silent` nodes.
fn no_room(full: &[String], silent: &[String]) -> String {
    let fulls = full.iter().map(|name| format!("the disk of {name} is nearly full"));
    let clauses = fulls.chain(silent.iter().map(|name| format!("{name} does not respond")));
    let starts = String::from_iter(silent.iter().map(|name| format!(", or start {name}")));
    format!(
        "a shard needs two replicas with room, but {} (free disk space on {}{starts})",
        listed(&Vec::from_iter(clauses)),
        listed(full)
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_silent_node_is_to_be_started() {
        assert!(super::remedy(&["az-c"], &Default::default()).starts_with("start az-c, or"));
    }
}
