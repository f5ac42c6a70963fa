//! Whom this node trusts at the moment: its cluster secrets, and how far the cluster has been
//! secured.
//!
//! Invariant: a stage above `Open` always comes with secrets. Must not know where either comes from
//! (`securing`).

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tristream_proto::wire;
use tristream_security::Secrets;
use tristream_security::authority::NodeTls;

/// How far a cluster has been secured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Any credentials are accepted.
    #[default]
    Open,
    /// All nodes have the secret, and connect over TLS. What would be refused is audited, and
    /// served.
    Trial,
    /// Nobody gets in without a key.
    Enforced,
}

impl From<Stage> for wire::Stage {
    fn from(stage: Stage) -> wire::Stage {
        match stage {
            Stage::Open => wire::Stage::Open,
            Stage::Trial => wire::Stage::Trial,
            Stage::Enforced => wire::Stage::Enforced,
        }
    }
}

/// The secrets of a node, and its certificates.
pub struct Held {
    /// The secrets.
    pub secrets: Secrets,
    /// The settings of the peer port.
    pub tls: NodeTls,
}

/// What a node trusts at one moment.
#[derive(Clone, Default)]
pub struct Posture {
    /// The stage that is in force on this node.
    pub stage: Stage,
    /// `None` on a node without a secret.
    pub held: Option<Arc<Held>>,
    /// Whether the node enforces only because it does not know the cluster's stage yet.
    pub is_provisional: bool,
}

impl Posture {
    /// The secrets, if the node has any.
    pub fn secrets(&self) -> Option<&Secrets> {
        self.held.as_ref().map(|held| &held.secrets)
    }

    /// Their IDs, the newest first.
    pub fn secret_ids(&self) -> Vec<String> {
        let all = self.secrets().map(Secrets::all).unwrap_or_default();
        all.iter().map(|secret| secret.id().to_owned()).collect()
    }
}

/// The current [`Posture`] of a node. Clones share it. The default is open, and has no secret.
#[derive(Clone, Default)]
pub struct Trust(watch::Sender<Posture>);

impl Trust {
    /// The current posture.
    pub fn now(&self) -> Posture {
        self.0.borrow().clone()
    }

    /// The stage that is in force.
    pub fn stage(&self) -> Stage {
        self.0.borrow().stage
    }

    /// The posture, and every later one.
    pub fn watch(&self) -> watch::Receiver<Posture> {
        self.0.subscribe()
    }

    /// Resolves once `holds` is true.
    pub fn when(
        &self,
        holds: impl FnMut(&Posture) -> bool + Send + 'static,
    ) -> futures::future::BoxFuture<'static, ()> {
        let trust = self.clone();
        // The wait cannot fail, because `trust` keeps the sender alive.
        Box::pin(async move { drop(trust.watch().wait_for(holds).await) })
    }

    /// Puts a posture in force.
    pub fn set(&self, posture: Posture) {
        assert!(posture.stage == Stage::Open || posture.held.is_some(), "secured without a secret");
        self.0.send_replace(posture);
    }
}
