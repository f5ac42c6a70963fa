//! Admits an empty node as the successor of its zone's lost node. Runs on the metadata leader.
//!
//! Invariant: a node is replaced only if it has been silent for a while, its address leads to the applicant, and every
//! group keeps a quorum without it. Must not know how replicas are moved afterwards.

use std::time::Duration;

use tokio::time::Instant;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use super::Router;
use super::status::spoken;
use crate::members::{Member, Members, Successor};
use crate::metadata::{Command, Outcome, cluster_version};
use crate::raft::ProposeError;

/// For how many leases a node must have been silent: 10 s by default.
const SILENT_LEASES: u32 = 10;
const PROBE_TIME: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(5);

impl Router {
    /// Admits the applicant, or does nothing if it was admitted before.
    ///
    /// # Errors
    /// Each says what the admission waits for. The applicant tries again.
    pub async fn admit(&self, applicant: wire::JoinRequest) -> Result<(), ProposeError> {
        let (metadata, until) = (&self.inner.metadata, Instant::now() + DEADLINE);
        let leadership = *metadata.watch_leader().borrow();
        if !leadership.ready_here {
            return Err(ProposeError::NotLeader { leader: leadership.leader });
        }
        self.learn_successors();
        let members = self.members();
        if members.successors().any(|known| known.nonce == applicant.nonce) {
            return Ok(());
        }
        let lost = self.vacancy(&members, &applicant).await.map_err(ProposeError::Unavailable)?;
        self.raise_version_without(lost.node, applicant.cluster_version_max).await?;
        let node = NodeId(members.ids().last().map_or(0, |newest| newest.0) + 1);
        let wire::JoinRequest { az, nonce, .. } = applicant;
        let successor = Successor { node, az, nonce, replaces: lost.node };
        let left = until.saturating_duration_since(Instant::now());
        if let (_, Outcome::Invalid { reason }) =
            metadata.propose(&Command::AdmitNode { successor }, left).await?
        {
            return Err(ProposeError::Unavailable(reason));
        }
        self.learn_successors();
        tracing::info!(%node, az = lost.az, replaces = %lost.node, "admitted a node in place of a lost one");
        Ok(())
    }

    /// Takes the successors of this node's view into its list of members.
    pub fn learn_successors(&self) {
        self.inner.roster.learn(&self.view().successors);
    }

    /// The node that the applicant may replace, or why there is none.
    async fn vacancy<'a>(
        &self,
        members: &'a Members,
        wire::JoinRequest { az, nonce, .. }: &wire::JoinRequest,
    ) -> Result<&'a Member, String> {
        let groups = &self.inner.groups;
        let lost = members.members.iter().find(|member| member.az == *az);
        let lost = lost.ok_or_else(|| format!("the cluster has no zone {az:?}"))?;
        let needed = groups.lease() * SILENT_LEASES;
        if lost.node == members.me || groups.neighbours().silence(lost.node) < needed {
            return Err(format!(
                "node {} in {az} must be silent for {} s before it is replaced; stop it if it is still running",
                lost.node,
                needed.as_secs()
            ));
        }
        if self.inner.forward.nonce_at(lost, PROBE_TIME).await.as_ref() != Some(nonce) {
            return Err(format!(
                "the other nodes look for {az} at {}, which does not lead to this node",
                lost.peer
            ));
        }
        let voters = groups.status(GroupId::META).map(|status| status.members).unwrap_or_default();
        let is_pending =
            |node: &NodeId| members.is_replaced(*node) && members.in_place_of(*node) != lost.node;
        match voters.iter().any(is_pending) {
            true => Err("another zone's new node has yet to receive the metadata".to_owned()),
            false => Ok(lost),
        }
    }

    /// The cluster version rises only when all nodes respond. For a node that was lost before it rose, the applicant
    /// responds instead.
    async fn raise_version_without(
        &self,
        lost: NodeId,
        applicant: u32,
    ) -> Result<(), ProposeError> {
        let (metadata, current) = (&self.inner.metadata, self.view().cluster_version);
        if current >= cluster_version::JOINS && applicant >= current {
            return Ok(());
        }
        let mut versions = vec![Some(metadata.cluster_version_max()), Some(spoken(applicant))];
        let others = self.probe_others().await.into_iter().filter(|(other, _)| other.node != lost);
        versions.extend(others.map(|(_, response)| Some(spoken(response?.cluster_version_max))));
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
