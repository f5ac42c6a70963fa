//! Admits an empty node: as the successor of the lost node of its name, or else as an additional
//! one. The metadata leader decides.
//!
//! Invariant: a node is admitted only if its address leads to it. A node is replaced only if it has
//! been silent for a while, and every group keeps a quorum without it. Must not know how replicas
//! are moved afterwards.

use std::time::Duration;

use tokio::time::Instant;
use tristream_base::members::{Member, Members, Successor, check_name};
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_raft::ProposeError;
use tristream_router::AttemptError;
use tristream_router::Router;
use tristream_router::forward::{Forward, bounded, peer_client, repeatable};
use tristream_state::metadata::{Command, Outcome, SharedSettings, cluster_version};

const PROBE_TIME: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);

/// Decides on the nodes that apply to join.
#[derive(Clone)]
pub struct Admission {
    /// Reaches the metadata and the other nodes.
    pub router: Router,
}

impl Admission {
    /// Admits the applicant, or does nothing if it was admitted before.
    ///
    /// # Errors
    /// Each says what the admission waits for. The applicant tries again.
    #[boxed]
    pub async fn admit(&self, applicant: wire::JoinRequest) -> Result<(), ProposeError> {
        let metadata = self.router.metadata();
        let until = Instant::now() + DEADLINE;
        let leadership = *metadata.watch_leader().borrow();
        if !leadership.ready_here {
            return self.pass_on(applicant, leadership.leader).await;
        }

        self.router.learn_members();
        let members = self.router.members();
        if members.successors.iter().any(|known| known.nonce == applicant.nonce) {
            return Ok(());
        }

        let wire::JoinRequest { az, nonce, address, cluster_version_max, .. } = applicant;
        let newest = members.members.iter().chain(&members.former).map(|it| it.node.0).max();
        let node = NodeId(newest.unwrap_or(0) + 1);
        let address = address.map(Into::into);
        let mut new = Successor { node, az, nonce, replaces: None, address };
        new.replaces = members.named(new.name()).map(|lost| lost.node);
        self.check_applicant(&members, &new).await.map_err(ProposeError::Unavailable)?;

        let name = new.name().to_owned();
        let replaces = new.replaces;
        let command = if let Some(lost) = replaces {
            self.raise_version_without(lost, cluster_version_max).await?;
            Command::AdmitNode { successor: new }
        } else {
            let current = self.router.view().cluster_version;
            if cluster_version_max < current {
                let why =
                    format!("this node does not support cluster version {current}: upgrade it");
                return Err(ProposeError::Unavailable(why));
            }
            let zones = members.members.iter().map(|it| (it.node, it.az.clone())).collect();
            Command::AddNode { new, zones }
        };

        let left = until.saturating_duration_since(Instant::now());
        if let (_, Outcome::Invalid { reason }) = metadata.propose(&command, left).await? {
            return Err(ProposeError::Unavailable(reason));
        }
        self.router.learn_members();

        match replaces {
            Some(lost) => {
                tracing::info!(%node, name, replaces = %lost, "admitted a node in place of a lost one")
            }
            None => tracing::info!(%node, name, "admitted an additional node"),
        }
        Ok(())
    }

    /// Forwards the request to the leader, which the applicant's settings may not list if it is an
    /// additional node.
    async fn pass_on(
        &self,
        applicant: wire::JoinRequest,
        leader: Option<NodeId>,
    ) -> Result<(), ProposeError> {
        let members = self.router.members();
        let is_additional = |node: &NodeId| members.get(*node).is_some_and(|it| it.name != it.az);
        if let Some(node) = leader.filter(is_additional)
            && !applicant.is_forwarded
            && let request = (wire::JoinRequest { is_forwarded: true, ..applicant })
            && let Ok(response) = join_at(self.router.forward(), node, request, DEADLINE).await
        {
            return response
                .refusal
                .map_or(Ok(()), |it| Err(ProposeError::Unavailable(it.message)));
        }
        Err(ProposeError::NotLeader { leader })
    }

    /// Says why the applicant cannot become `new`, if it cannot.
    async fn check_applicant(&self, members: &Members, new: &Successor) -> Result<(), String> {
        let groups = self.router.groups();
        let member = members.member_for(new);
        let Member { name, az, peer, .. } = &member;
        if !members.zones().contains(az.as_str()) {
            return Err(format!("the cluster has no zone {az:?}"));
        }
        if new.address.is_some() {
            check_name(name)?;
        }

        let other_zone = members.named(name).map(|it| &it.az).filter(|zone| *zone != az);
        if other_zone.is_some() || new.address.is_some() && members.zones().contains(name.as_str())
        {
            return Err(format!("the name {name} is taken in another zone: choose another one"));
        }
        if let Some(other) = members.members.iter().find(|it| it.peer == *peer && it.name != *name)
        {
            return Err(format!("{peer} is the address of {}: remove that node first", other.name));
        }

        let needed = groups.lease() * tristream_raft::LOST_LEASES;
        if let Some(lost) = new.replaces
            && (lost == members.me || groups.liveness().silence(lost) < needed)
        {
            return Err(format!(
                "node {lost} in {az} must be silent for {} s before it is replaced; stop it if it is still running",
                needed.as_secs()
            ));
        }

        // With one node per zone, a quorum of the metadata shows that the other two are there.
        let view = self.router.view();
        let partners = if view.layout.is_empty() {
            None
        } else {
            new.replaces.map(|lost| view.partners(lost))
        };
        let is_absent = |node: &NodeId| *node != members.me && !groups.liveness().responds(*node);
        if let Some(absent) = partners.into_iter().flatten().find(is_absent) {
            return Err(format!(
                "{name} shares shards with {}, which does not respond, so they would lose their majority: start one \
                 of the two with its own directory, or run `tristream recover` if both are gone for good",
                members.name_of(absent)
            ));
        }

        let found = probe_address(self.router.forward(), &member, PROBE_TIME).await;
        let Some(found) = found.filter(|found| found.nonce == new.nonce) else {
            return Err(format!(
                "the other nodes look for {name} at {peer}, which does not lead to this node"
            ));
        };
        if let Some((stored, own)) =
            view.shared.as_ref().zip(SharedSettings::from_json(&found.shared_settings))
        {
            stored.check_applicant(&own)?;
        }

        let voters = groups.status(GroupId::META).map(|status| status.members).unwrap_or_default();
        let is_pending = |node: &NodeId| {
            members.is_gone(*node)
                && new.replaces.is_some_and(|it| it != members.in_place_of(*node))
        };
        if voters.iter().any(is_pending) {
            Err("another zone's new node has yet to receive the metadata".to_owned())
        } else {
            Ok(())
        }
    }

    /// The cluster version rises only when all nodes respond. For a node that was lost before it
    /// rose, the applicant responds instead.
    async fn raise_version_without(
        &self,
        lost: NodeId,
        applicant: u32,
    ) -> Result<(), ProposeError> {
        let metadata = self.router.metadata();
        let current = self.router.view().cluster_version;
        if current >= cluster_version::JOINS && applicant >= current {
            return Ok(());
        }
        let mut versions = vec![Some(metadata.cluster_version_max()), Some(applicant)];
        let others =
            self.router.probe_others().await.into_iter().filter(|(other, _)| other.node != lost);
        versions.extend(others.map(|(_, response)| Some(response?.cluster_version_max)));
        match cluster_version::next(current, &versions) {
            Some(to) if to >= cluster_version::JOINS => {
                metadata.raise_cluster_version(to, DEADLINE).await.map(drop)
            }
            _ => Err(ProposeError::Unavailable(format!(
                "all nodes must be running and support cluster version {}: `tristream status` shows which do not",
                current.max(cluster_version::JOINS)
            ))),
        }
    }
}

/// Probes whichever node is at the address of `member`.
async fn probe_address(
    forward: &Forward,
    member: &Member,
    left: Duration,
) -> Option<wire::ProbeResponse> {
    let mut client = peer_client(forward.peers().at_address_of(member).ok()?);
    let asked = client.probe(bounded(wire::ProbeRequest::default(), left));
    repeatable(&member.name, asked, left).await.ok()
}

async fn join_at(
    forward: &Forward,
    node: NodeId,
    request: wire::JoinRequest,
    left: Duration,
) -> Result<wire::JoinResponse, AttemptError> {
    let mut client = forward.peer(node)?;
    repeatable(forward.zone(node), client.join(bounded(request, left)), left).await
}
