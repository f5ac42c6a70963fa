//! Why a node stops, as a type, and the file in which a refused directory remembers why.
//!
//! Invariants: a refusal that depends on a peer is stored before it is reported, so it holds
//! without that peer. Refusals that the operator can correct, such as a wrong setting, are not
//! stored. No message advises deleting a directory that may hold records which the cluster has
//! lost.

use std::io;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use tristream_base::identity::{Identity, LockedDirectory, REFUSED_FILE};
use tristream_base::members::{Successor, admissions, succession};
use tristream_proto::domain::NodeId;
use tristream_proto::domain::admissions::has_further_recovery;

pub(super) const REJOIN: &str =
    "start with --rejoin, which sets the old data aside and joins as a new node";

/// Why a node has stopped or has not started, for the programs that run nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The node was removed, after the others had taken over its replicas.
    Removed,
    /// Another node has taken its place.
    Replaced,
    /// The cluster was recovered without it, so its directory may hold the only copy of records.
    GivenUp {
        /// Whether no other node has its place: it has no successor, or that successor was removed.
        is_removed: bool,
    },
    /// Its directory lacks writes that it had reported as durable.
    Stale,
    /// Another process has run under its id.
    Copy,
    /// Its log or its identity is missing or damaged.
    Damaged,
    /// It must be started again, to take part in a recovery.
    Recovery,
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct Stopped(Stop, String);

impl Stop {
    /// An error with this reason and `message`.
    pub fn error(self, message: impl Into<String>) -> anyhow::Error {
        Stopped(self, message.into()).into()
    }

    /// The reason in an error, if it has one.
    pub fn of(error: &anyhow::Error) -> Option<Stop> {
        error.downcast_ref().map(|Stopped(stop, _)| *stop)
    }
}

/// The content of [`REFUSED_FILE`]. A stale directory is marked in its identity instead.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Refusal {
    reason: Reason,
    /// The nonce of the refused directory. A directory gets a new nonce when it rejoins or is
    /// emptied.
    nonce: String,
    node: NodeId,
    successor: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reason {
    Removed,
    Replaced,
    GivenUp,
    GivenUpAndRemoved,
    Copy,
}

impl Refusal {
    /// The refusal of a directory whose node ID is also in use by another process.
    pub(super) fn of_copy(own: &Identity) -> Refusal {
        let nonce = own.nonce.clone();
        let node = own.node().unwrap_or_default();
        Refusal { reason: Reason::Copy, nonce, node, successor: None }
    }

    /// For a directory whose node is no longer a member of the cluster that has these `successors`
    /// and `removed` nodes.
    pub(super) fn of_former(
        own: &Identity,
        successors: &[Successor],
        removed: &[NodeId],
    ) -> Refusal {
        let nonce = own.nonce.clone();
        let node = own.node().unwrap_or_default();
        let successor = succession(successors, node).skip(1).last();
        let is_removed = successor.is_none_or(|successor| removed.contains(&successor));
        // A survivor saves the admissions of a recovery before it starts again.
        let is_given_up =
            has_further_recovery(&admissions(successors), &admissions(&own.successors));
        let reason = match (is_given_up, is_removed) {
            (true, true) => Reason::GivenUpAndRemoved,
            (true, false) => Reason::GivenUp,
            (false, true) => Reason::Removed,
            (false, false) => Reason::Replaced,
        };
        Refusal { reason, nonce, node, successor }
    }

    /// The stored refusal of the directory that has the identity `own`.
    pub(super) async fn load(
        directory: &LockedDirectory,
        own: &Identity,
    ) -> anyhow::Result<Option<Refusal>> {
        let path = directory.path().join(REFUSED_FILE);
        let bytes = match directory.read(REFUSED_FILE).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
        };
        let stored: Refusal = toml::from_str(&String::from_utf8_lossy(&bytes)).map_err(|_| {
            Stop::Damaged.error(format!(
                "this data directory was refused before, and {}, which says why, is damaged. To use the directory \
                 again, {REJOIN}",
                path.display()
            ))
        })?;
        Ok(Some(stored).filter(|stored| stored.nonce == own.nonce))
    }

    /// Makes the refusal durable. The directory is refused now even if that fails.
    pub(super) async fn store(&self, directory: &LockedDirectory) {
        let write =
            async { anyhow::Ok(directory.write(REFUSED_FILE, toml::to_string(self)?).await?) };
        if let Err(error) = write.await {
            tracing::warn!(%error, "cannot mark the data directory as refused: do not start a node on it again");
        }
    }

    /// Whether the directory may hold records that a recovery has lost.
    pub(super) fn is_given_up(&self) -> bool {
        matches!(self.reason, Reason::GivenUp | Reason::GivenUpAndRemoved)
    }

    /// The error with which the node stops.
    pub(super) fn error(&self, directory: &LockedDirectory) -> anyhow::Error {
        let dir = directory.path().display();
        let restore = restore_advice(directory.path());
        let fate = match self.successor {
            Some(successor) => format!("was replaced by node {successor}"),
            None => "is no longer a member".to_owned(),
        };
        let owner = format!("data directory {dir} belongs to node {}", self.node);

        match self.reason {
            Reason::Removed => Stop::Removed.error(format!(
                "{owner}, which was removed from the cluster. The other nodes have taken over its replicas, so it is \
                 not needed unless they lose records. To add this node again, start it on an empty directory with --join"
            )),
            Reason::Replaced => Stop::Replaced.error(format!(
                "{owner}, which {fate}. Keep it until `tristream moves --wait` succeeds. If that node is lost too, \
                 {REJOIN}. If the cluster has lost records, {restore}"
            )),
            Reason::GivenUp | Reason::GivenUpAndRemoved => {
                let is_removed = self.reason == Reason::GivenUpAndRemoved;
                Stop::GivenUp { is_removed }.error(format!(
                    "{owner}, which {fate}, and the cluster was recovered without it. Keep this directory, because it \
                     may hold the only copy of acknowledged records. To get them back, {restore}. To use this node \
                     again, {REJOIN}"
                ))
            }
            Reason::Copy => Stop::Copy.error(format!(
                "data directory {dir} is a copy: another process is running as the same node, or was at an earlier \
                 start. To use this directory instead, stop that process and {REJOIN}. Only if that process belongs to \
                 a clone of the cluster, to which a wrong address has led, correct the address and delete {}",
                directory.path().join(REFUSED_FILE).display()
            )),
        }
    }
}

/// How to get at the records of a directory that no node may use.
pub(super) fn restore_advice(dir: &std::path::Path) -> String {
    format!(
        "run `tristream restore {} --data-dir NEW_DIR`, which makes a separate cluster with its records",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tristream_base::disk::SimulatedDisk;
    use tristream_base::entropy::OsEntropy;
    use tristream_base::identity::{Founder, Founding};

    use super::*;

    fn successors(pairs: &[(u64, u64)]) -> Vec<Successor> {
        let successor = |&(node, lost): &(u64, u64)| Successor {
            node: NodeId(node),
            nonce: node.to_string(),
            replaces: Some(NodeId(lost)),
            ..Successor::default()
        };
        pairs.iter().map(successor).collect()
    }

    /// Node 2, which knows of these successors.
    fn identity(known: &[(u64, u64)]) -> Identity {
        let az = "az-b".to_owned();
        let nonce = "own".to_owned();
        let founders = vec![Founder { node: NodeId(2), az: az.clone(), nonce: nonce.clone() }];
        let founding = Some(Founding { cluster: "otter".to_owned(), is_restored: false, founders });
        Identity { az, nonce, founding, successors: successors(known), ..Identity::default() }
    }

    #[test]
    fn a_node_is_given_up_if_it_has_missed_a_recovery() {
        let reason = |known, all, removed: &[u64]| {
            let removed = Vec::from_iter(removed.iter().copied().map(NodeId));
            Refusal::of_former(&identity(known), &successors(all), &removed).reason
        };
        let survived = [(19, 1), (20, 3)];
        assert_eq!(reason(&[], &[], &[2]), Reason::Removed);
        assert_eq!(reason(&[], &[(4, 2)], &[]), Reason::Replaced);
        assert_eq!(reason(&[], &[(4, 2)], &[4]), Reason::Removed);
        assert_eq!(reason(&[], &[(19, 1), (20, 2)], &[]), Reason::GivenUp);
        assert_eq!(reason(&[], &[(19, 1), (20, 2)], &[20]), Reason::GivenUpAndRemoved);
        assert_eq!(reason(&[], &[(4, 2), (20, 1), (21, 4)], &[]), Reason::GivenUp);
        assert_eq!(reason(&survived, &[(19, 1), (20, 3), (21, 2)], &[]), Reason::Replaced);
        assert_eq!(reason(&survived, &[(19, 1), (20, 3), (36, 2)], &[]), Reason::GivenUp);
    }

    #[tokio::test]
    async fn a_refusal_survives_a_power_loss_and_binds_only_its_own_directory() {
        let own = identity(&[]);
        for seed in 0..16 {
            let disk = SimulatedDisk::new();
            let open = async |disk: SimulatedDisk| {
                LockedDirectory::open(Arc::new(disk), &OsEntropy, "data".as_ref(), "az-b")
                    .await
                    .unwrap()
                    .0
            };
            Refusal::of_copy(&own).store(&open(disk.restarted()).await).await;
            disk.power_loss(seed);
            let directory = open(disk.restarted()).await;
            let error = Refusal::load(&directory, &own).await.unwrap().unwrap().error(&directory);
            assert_eq!(Stop::of(&error.context("starting")), Some(Stop::Copy));
            let rejoined = Identity { nonce: "new".to_owned(), ..own.clone() };
            assert!(Refusal::load(&directory, &rejoined).await.unwrap().is_none());

            directory.write(REFUSED_FILE, "reas".to_owned()).await.unwrap();
            let error = Refusal::load(&directory, &own).await.unwrap_err();
            assert_eq!(Stop::of(&error), Some(Stop::Damaged));
        }
    }
}
