//! How a data directory comes to belong to a cluster: three empty ones found it, or an empty one
//! joins it, in place of a lost node or as an additional one.
//!
//! The node of the first AZ (by name) founds the cluster: it waits until both others respond that
//! their directories are empty, writes the founding document with the nonces of all three, and
//! syncs it before it shows it to a peer. A later node asks the metadata leader to admit it. Either
//! way, a node probes its peers until it finds its own nonce. Invariants: a directory takes only an
//! id that was given to its own nonce, so an empty one never votes in place of a lost one; no node
//! founds a cluster while a peer belongs to one. Must not know Raft.

pub mod eligibility;
mod older_peers;
mod probe;
mod refusal;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, timeout};
use tonic::Code;
use tristream_base::entropy::Entropy;
use tristream_base::identity::{FORMAT_JOINED, Founder, Founding, Identity, LockedDirectory};
use tristream_base::net::{PeerChannel, Repeated};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;
use tristream_proto::wire::refusal::Kind;

pub use probe::ProbeResponder;
pub use refusal::Stop;
use refusal::{Refusal, restore_advice};

/// Pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// How long one probe may take, including its connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the metadata leader may take to admit this node.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time the node logs which peers it is still waiting for, and why.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// The other nodes in the settings: the name of each, and the channel to it.
pub type Others = [(String, PeerChannel)];
/// Responses to probes, by the name of the node.
type Responses = BTreeMap<String, wire::ProbeResponse>;

/// What a directory without a cluster may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// It may only found a cluster.
    Found,
    /// It may found a cluster or join one.
    Join,
    /// Replace the node whose data it still holds.
    Rejoin(Box<Identity>),
}

/// What to do after a round of probes.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Probe again.
    Wait,
    /// Take this identity, in which a cluster names this directory.
    Enter(Box<Identity>),
    /// Found a cluster.
    Found,
    /// Ask the cluster for admission.
    Apply,
    /// Stop: this directory must not take part.
    Refuse(String),
}

/// Decides the next step. `zones` are all AZs of the configuration, or none for an additional node,
/// which founds nothing.
fn decide(me: &Identity, arrival: &Arrival, zones: &[&str], responses: &Responses) -> Step {
    let clusters: Vec<_> = responses.values().filter(|one| !one.cluster.is_empty()).collect();
    let mut entered = clusters.iter().map(|response| probe::within(me, response));
    if let Some(identity) = entered.find(|identity| identity.node().is_some()) {
        return Step::Enter(Box::new(identity));
    }

    let is_restored = me.restored_ids_from.is_some();
    let Some(wire::ProbeResponse { az, cluster, .. }) = clusters.first() else {
        let is_empty = |zone: &&str| responses.get(*zone).is_some_and(|one| !one.holds_data);
        let others_are_empty = zones.iter().filter(|zone| **zone != me.az).all(is_empty);
        let is_first = zones.iter().min().is_some_and(|zone| *zone == me.az);
        let founds = (is_first || is_restored && !zones.is_empty())
            && !matches!(arrival, Arrival::Rejoin(_));
        return if founds && others_are_empty { Step::Found } else { Step::Wait };
    };

    let former = match arrival {
        Arrival::Found if zones.is_empty() => {
            return Step::Refuse(format!(
                "this data directory is empty. To add this node to cluster {cluster}, start it with --join \
                 (TRISTREAM_JOIN=1)"
            ));
        }
        _ if is_restored => {
            return Step::Refuse(format!(
                "this data directory was restored and begins a new cluster, but the node in {az} belongs to cluster \
                 {cluster}. Stop the other two nodes and give them empty data directories"
            ));
        }
        Arrival::Found => {
            return Step::Refuse(format!(
                "this data directory is empty, but the node in {az} already belongs to cluster {cluster}: the \
                 directory of {} was lost or data_dir is wrong. This node must not vote in place of the lost one. To \
                 replace it, start with --join (TRISTREAM_JOIN=1). If this cluster is new, the address of {az} leads \
                 to another cluster: correct it",
                me.az
            ));
        }
        Arrival::Join => None,
        Arrival::Rejoin(former) => former.founding.as_ref(),
    };

    let expected = former.map_or(cluster, |former| &former.cluster);
    match clusters.iter().find(|one| one.cluster != *expected) {
        Some(other) => Step::Refuse(format!(
            "the node in {} belongs to cluster {}, not to {expected}. Nothing was changed. Correct the addresses of \
             the other nodes",
            other.az, other.cluster
        )),
        None => Step::Apply,
    }
}

/// The founding document for `me` and the nodes that responded. Node ids rise in the order of AZs.
fn document(cluster: String, me: &Identity, responses: &Responses) -> Founding {
    let firsts = responses.iter().filter(|(_, one)| one.name.is_empty());
    let mut nonces: BTreeMap<&str, &str> =
        firsts.map(|(az, one)| (az.as_str(), one.nonce.as_str())).collect();
    nonces.insert(&me.az, &me.nonce);
    let first = me.restored_ids_from.map_or(1, |first| first.0);
    let founders = (first..).zip(nonces).map(|(node, (az, nonce))| Founder {
        node: NodeId(node),
        az: az.to_owned(),
        nonce: nonce.to_owned(),
    });
    Founding { cluster, is_restored: me.restored_ids_from.is_some(), founders: founders.collect() }
}

/// Probes the other nodes until this directory belongs to a cluster. `waits` receives the reason
/// for the wait.
pub async fn join_or_found(
    directory: &LockedDirectory,
    probe_responder: &ProbeResponder,
    arrival: &Arrival,
    (zones, others): (&[&str], &Others),
    entropy: &dyn Entropy,
    waits: impl Fn(&str),
) -> anyhow::Result<()> {
    let me = probe_responder.identity();
    if me.founding.is_some() {
        return Ok(());
    }
    if *arrival == Arrival::Found {
        tracing::info!("empty data directory: waiting for the other nodes to found a cluster");
    }

    let zones = if probe_responder.address.is_none() { zones } else { &[] };
    let began = Instant::now();
    let mut reports = Repeated::default();
    let mut has_applied = false;

    let mut identity = loop {
        let probe = wire::ProbeRequest { az: me.az.clone(), ..Default::default() };
        let (responses, mut missing) =
            older_peers::probe_without_older(others, &probe, probe_responder, &waits).await;
        match decide(&me, arrival, zones, &responses) {
            Step::Wait => {
                missing.extend(responses.values().filter(|one| one.holds_data).map(|one| {
                    format!("the directory of {} holds data and belongs to no cluster", one.az)
                }));
                missing.extend(matches!(arrival, Arrival::Rejoin(_)).then(|| {
                    format!(
                        "a rejoin needs the running nodes of both other zones. If their directories are refused too, \
                         stop this node and {}",
                        restore_advice(directory.path())
                    )
                }));
                if missing.is_empty() {
                    waits("the other nodes respond, but none belongs to a cluster yet")
                } else {
                    waits(&missing.join("; "))
                }
            }
            Step::Enter(identity) => break *identity,
            Step::Found => {
                let founding = Some(document(entropy.uuid(), &me, &responses));
                break Identity { founding, ..me };
            }
            Step::Apply => {
                if !std::mem::replace(&mut has_applied, true) {
                    tracing::info!("asking the cluster to admit this node");
                }
                missing.extend(apply(others, &me, probe_responder).await.err());
                waits(&missing.join("; "));
            }
            Step::Refuse(why) => bail!(why),
        }

        let is_late = !missing.is_empty() && began.elapsed() > REPORT_AFTER;
        if is_late && reports.again(Instant::now()).is_some() {
            let goal = if *arrival == Arrival::Found { "found a" } else { "join the" };
            tracing::info!("still waiting to {goal} cluster: {}", missing.join("; "));
        }
        tokio::time::sleep(PROBE_INTERVAL).await;
    };

    // Set the old data aside only after the admission, because the cluster may need it until then.
    if let Arrival::Rejoin(former) = arrival {
        // The refusal moves with the old data, which is a data directory itself.
        let refusal = Refusal::of_former(former, &identity.successors, &identity.removed);
        refusal.store(directory).await;
        let aside = directory.set_aside(former).await?;
        let advice = if refusal.is_given_up() {
            format!(
                "keep it, because it may hold records that a recovery has lost. To get them back, {}",
                restore_advice(&aside)
            )
        } else {
            "delete it once this node has caught up".to_owned()
        };
        tracing::info!("moved the old data to {}; {advice}", aside.display());
    }

    let founding = identity.founding.as_ref();
    let cluster = founding.map(|founding| founding.cluster.clone()).unwrap_or_default();
    if founding.is_some_and(|it| it.is_restored || it.names(&identity).is_none()) {
        identity.format = FORMAT_JOINED;
    }

    // Persist the identity before a peer sees it, because a founder that lost its document could
    // found a second cluster.
    probe_responder.change(directory, |saved| *saved = identity).await?;
    tracing::info!(%cluster, "this node belongs to a cluster");
    Ok(())
}

/// Asks the other nodes in turn to admit this one. The error is the reason of the metadata leader,
/// if there is one.
async fn apply(
    others: &Others,
    me: &Identity,
    probe_responder: &ProbeResponder,
) -> Result<(), String> {
    let request = wire::JoinRequest {
        az: me.az.clone(),
        nonce: me.nonce.clone(),
        cluster_version_max: probe_responder.cluster_version_max,
        address: probe_responder.address.clone().map(Into::into),
        is_forwarded: false,
    };
    let mut why = "the metadata group has no leader, and a join needs both other nodes. If two nodes are gone for \
                   good, run `tristream recover`"
        .to_owned();
    for (_, channel) in others {
        let mut client = PeerClient::new(channel.open());
        let Ok(Ok(response)) = timeout(JOIN_TIMEOUT, client.join(request.clone())).await else {
            continue;
        };

        match response.get_ref().refusal.clone() {
            None => return Ok(()),
            Some(refusal) if refusal.kind() == Kind::NotLeader => {
                // That node may be the one that is cut off, so the others are still asked.
                if response.get_ref().lacks_majority() {
                    why = refusal.message;
                }
            }
            Some(refusal) => return Err(refusal.message),
        }
    }
    Err(why)
}

/// The name of the node that has responded.
pub fn name_in(response: &wire::ProbeResponse) -> &str {
    if response.name.is_empty() { &response.az } else { &response.name }
}

/// The responses by name, and the reason for each one that is missing.
async fn probe_all(others: &Others, request: &wire::ProbeRequest) -> (Responses, Vec<String>) {
    let probes = others.iter().map(|(name, channel)| async move {
        // A new connection each time, because the last one may have reached the wrong node.
        let mut client = PeerClient::new(channel.open());
        let response = timeout(PROBE_TIMEOUT, client.probe(request.clone())).await;
        match response.map(|response| response.map(tonic::Response::into_inner)) {
            Ok(Ok(found)) if name_in(&found) == name => Ok((name.clone(), found)),
            Ok(Ok(other)) => Err(format!("the address of {name} leads to {}", name_in(&other))),
            Ok(Err(status)) if status.code() == Code::Unauthenticated => Err(format!(
                "{name} is secured, and this node has another cluster secret or none (correct secret_file)"
            )),
            Ok(Err(status)) => Err(format!("{name} does not respond ({})", status.message())),
            Err(_) => Err(format!("{name} does not respond (timed out)")),
        }
    });
    let probed = futures::future::join_all(probes).await;
    let missing = probed.iter().filter_map(|probe| probe.as_ref().err().cloned()).collect();
    (probed.into_iter().flatten().collect(), missing)
}

#[cfg(test)]
mod tests;
