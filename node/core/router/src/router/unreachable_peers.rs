//! Finds out why a node is down, or cannot store entries, for errors, logs and `/readyz` to name.
//!
//! The others are asked only while there is a sign of trouble, so a healthy cluster pays nothing.
//! Invariant: a node that responds to pulses is never absent. Must not know which groups suffer.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;
use tristream_base::members::{Member, Members};
use tristream_base::net::{Mismatch, older_release};
use tristream_boxed::boxed;
use tristream_proto::domain::NodeId;

use super::retry::AttemptError;
use crate::Router;

/// How long a node may take to respond to a probe.
const ANSWER_TIME: Duration = Duration::from_secs(1);
/// Longer, because the node that is asked for its status asks the others first.
const STATUS_TIME: Duration = Duration::from_secs(2);

/// A node that does not respond to this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Absent {
    /// Its name.
    pub name: String,
    /// Its address in this node's settings.
    pub peer: String,
    /// Why the probe failed, as a sentence.
    pub why: String,
    /// When it was first found unreachable.
    pub since: Instant,
    /// Whether it has reached this node since then.
    pub reaches_us: bool,
}

/// What `look_around` found.
#[derive(Debug, Default)]
pub(crate) struct ProbeResults {
    absent: Vec<Absent>,
    impaired: BTreeMap<NodeId, String>,
    elsewhere: Option<String>,
}

impl Absent {
    /// The cause and its remedy, if there is a sign that the node is not simply down.
    pub(crate) fn obstacle(&self, mismatch: Option<Mismatch>) -> Option<String> {
        let Absent { name, peer, .. } = self;
        match mismatch {
            Some(Mismatch::Node(found)) => Some(format!(
                "{name}'s address {peer} leads to {found}: correct `nodes`, DNS or `data_dir`"
            )),
            Some(Mismatch::Secret) => Some(format!(
                "{peer} has another cluster secret, or is not {name}: correct the secret or `nodes`"
            )),
            Some(Mismatch::OlderRelease) => Some(older_release::advice(name)),
            None => self.reaches_us.then(|| {
                format!("{name} is running: if this lasts, correct its address {peer}, or check what blocks it")
            }),
        }
    }

    /// Names the unreachable node and the address that was tried, because the node may have moved.
    pub fn sentence(&self) -> String {
        let Absent { why, peer, .. } = self;
        let looked = format!("{why}; its address in this node's settings is {peer}");
        if self.reaches_us {
            format!(
                "{looked}, but it is running and reaches this node: correct the address, or check \
                 what blocks it"
            )
        } else {
            looked
        }
    }
}

impl Router {
    /// Probes every other node, and remembers those that do not respond with the expected identity.
    /// If all do, but this node has long had no leader (`is_unled`), asks them which address they
    /// have for it.
    #[boxed]
    pub async fn look_around(&self, is_unled: bool) {
        let members = &*self.members();
        let before = &self.absent();
        let impaired = &Mutex::new(BTreeMap::new());
        let own_az = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();

        let ask = members.others().map(|member| {
            let answer = self.inner.forward.probe(member.node, own_az.clone(), ANSWER_TIME);
            async move {
                let why = match answer.await {
                    Ok(answer) if answer.cluster != members.cluster || answer.az != member.az => {
                        format!("a node other than {} responds", member.name)
                    }
                    Ok(answer) => {
                        // A node that was removed no longer gets the metadata that would tell it.
                        self.inner.roster.learn_from(&answer);
                        if !answer.impairment.is_empty() {
                            impaired.lock().insert(member.node, answer.impairment);
                        }
                        return None;
                    }
                    Err(_) if self.is_running(member.node) => return None,
                    Err(AttemptError::Retry { why, .. }) => why,
                    Err(AttemptError::Final(error)) => error.to_string(),
                };

                let known = before.iter().find(|absent| absent.name == member.name);
                let since = known.map_or_else(Instant::now, |absent| absent.since);
                let recently = self.inner.groups.lease().min(since.elapsed());
                let reaches_us = self.inner.groups.liveness().has_called(member.node, recently);
                let name = member.name.clone();
                let peer = member.peer.clone();
                Some(Absent { name, peer, why, since, reaches_us })
            }
        });

        let absent: Vec<Absent> = join_all(ask).await.into_iter().flatten().collect();
        let elsewhere =
            if absent.is_empty() && is_unled { self.ask_where_they_look().await } else { None };
        *self.inner.probe_results.lock() =
            ProbeResults { absent, impaired: impaired.lock().clone(), elsewhere };
    }

    /// Whether another node responds now with the expected identity. No Raft group is involved.
    #[boxed]
    pub async fn answers(&self, member: &Member) -> bool {
        let members = &*self.members();
        let own_az = members.get(members.me).map(|me| me.az.clone()).unwrap_or_default();
        let answer = self.inner.forward.probe(member.node, own_az, ANSWER_TIME).await;
        answer.is_ok_and(|answer| answer.cluster == members.cluster && answer.az == member.az)
    }

    /// Clears the results of `look_around` once the trouble is over.
    pub fn forget_absent(&self) {
        *self.inner.probe_results.lock() = ProbeResults::default();
    }

    /// The nodes that did not respond to `look_around`, and have not returned since.
    pub fn absent(&self) -> Vec<Absent> {
        let mut absent = self.inner.probe_results.lock().absent.clone();
        for member in self.members().others() {
            let is_listed = absent.iter().any(|it| it.name == member.name);
            if is_listed && self.is_running(member.node) {
                absent.retain(|it| it.name != member.name);
            }
        }
        absent
    }

    /// A sentence that names the nodes with a wrong address for this one: it has moved, and their
    /// settings were not updated.
    pub fn looked_for_elsewhere(&self) -> Option<String> {
        self.inner.probe_results.lock().elsewhere.clone()
    }

    /// The nodes that answered `look_around` but cannot store entries, each with the end of a
    /// sentence about it.
    pub fn impaired(&self) -> BTreeMap<NodeId, String> {
        self.inner.probe_results.lock().impaired.clone()
    }

    async fn ask_where_they_look(&self) -> Option<String> {
        let members = &*self.members();
        let me = members.get(members.me)?;
        let ask = members.others().map(|member| async move {
            let status = self.inner.forward.cluster_status(member.node, STATUS_TIME).await.ok()?;
            let known = status.nodes.into_iter().find(|node| NodeId(node.id) == me.node)?;
            (known.peer != me.peer)
                .then(|| format!("{} looks for it at {}", member.name, known.peer))
        });
        let elsewhere: Vec<String> = join_all(ask).await.into_iter().flatten().collect();
        (!elsewhere.is_empty()).then(|| {
            format!(
                "this node is at {}, but {}: correct the settings there",
                me.peer,
                listed(&elsewhere)
            )
        })
    }
}

/// Why no group at all can have a majority.
pub(crate) fn no_majority(members: &Members, absent: &[Absent]) -> Option<String> {
    let is_absent = |member: &Member| absent.iter().any(|absent| absent.name == member.name);
    if members.has_most_zones(|member| !is_absent(member)) {
        return None;
    }
    let names: Vec<String> = absent.iter().map(|absent| absent.name.clone()).collect();
    let own = members.get(members.me).map_or("this node", |me: &Member| me.name.as_str());
    let verb = if names.len() == 1 { "does" } else { "do" };
    Some(format!("no majority: {own} is there, but {} {verb} not answer it", listed(&names)))
}

/// `a`, `a and b`, `a, b and c`.
pub(crate) fn listed(names: &[String]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        names => names.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn absent(az: &str) -> Absent {
        Absent {
            name: az.to_owned(),
            peer: "10.0.0.2:5567".to_owned(),
            why: format!("{az} does not respond (timed out)"),
            since: Instant::now(),
            reaches_us: false,
        }
    }

    #[test]
    fn a_majority_is_missed_with_two_of_three_and_they_are_named() {
        let member = |node: u64| Member {
            node: NodeId(node),
            name: format!("az-{node}"),
            az: format!("az-{node}"),
            peer: String::new(),
            kinesis: String::new(),
        };
        let members = [1, 2, 3].map(member).to_vec();
        let members =
            Members { cluster: String::new(), me: NodeId(1), members, ..Members::default() };
        assert_eq!(no_majority(&members, &[]), None);
        assert_eq!(no_majority(&members, &[absent("az-2")]), None);
        assert_eq!(
            no_majority(&members, &[absent("az-2"), absent("az-3")]).as_deref(),
            Some("no majority: az-1 is there, but az-2 and az-3 do not answer it")
        );
    }

    #[test]
    fn the_sentence_has_the_address_and_says_whether_the_node_lives() {
        let silent = absent("az-b");
        assert_eq!(
            silent.sentence(),
            "az-b does not respond (timed out); its address in this node's settings is 10.0.0.2:5567"
        );
        let moved = Absent { reaches_us: true, ..silent };
        assert!(moved.sentence().contains("reaches this node"), "{moved:?}");
    }
}
