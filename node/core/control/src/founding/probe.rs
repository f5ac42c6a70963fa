//! What this node tells the peers that probe it: its identity, and what it remembers of them.
//!
//! Invariant: an identity is durable before a peer sees it, except for successors, which the
//! metadata log holds. Must not know who asks or why.

use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use tristream_base::identity::{Founder, Founding, Identity, LockedDirectory};
use tristream_base::members::Address;
use tristream_base::tasks::{Kind, Tasks};
use tristream_base::witness::Witness;
use tristream_boxed::boxed;
use tristream_proto::domain::{Durability, NodeId};
use tristream_proto::wire;
use tristream_state::metadata::SharedSettings;

use super::Stop;

/// The identity that this node shows to peers; the peer service has a clone.
#[derive(Clone)]
pub struct ProbeResponder {
    identity: Arc<RwLock<Identity>>,
    pub(super) cluster_version_max: u32,
    durability: Durability,
    settings: Vec<u8>,
    witness: Witness,
    is_rejoining: bool,
    stop: Arc<OnceLock<Option<Stop>>>,
    /// `None` if the node is named after its zone.
    pub(super) address: Option<Address>,
}

impl ProbeResponder {
    /// Shows this identity, and the newest cluster version that this node speaks.
    pub fn new(identity: Identity, cluster_version_max: u32) -> ProbeResponder {
        ProbeResponder {
            identity: Arc::new(RwLock::new(identity)),
            cluster_version_max,
            durability: Durability::default(),
            settings: Vec::new(),
            witness: Witness::default(),
            is_rejoining: false,
            stop: Arc::default(),
            address: None,
        }
    }

    /// Also shows the durability that this node is set to, what `witness` remembers, and whether
    /// the directory still holds the data of a former identity.
    pub fn with(
        self,
        durability: Durability,
        witness: Witness,
        is_rejoining: bool,
    ) -> ProbeResponder {
        ProbeResponder { durability, witness, is_rejoining, ..self }
    }

    /// Also shows the name of a node that is not named after its zone.
    pub fn at(self, address: Option<Address>) -> ProbeResponder {
        ProbeResponder { address, ..self }
    }

    /// Also shows this node's own values of the settings that the cluster stores.
    pub fn set_to(self, settings: &SharedSettings) -> ProbeResponder {
        ProbeResponder { settings: settings.to_json(), ..self }
    }

    /// The current identity.
    pub fn identity(&self) -> Identity {
        self.identity.read().clone()
    }

    /// What this node remembers of its peers.
    pub fn witness(&self) -> &Witness {
        &self.witness
    }

    /// Stops the node with `error`, and remembers the reason in the first such error.
    pub fn fail(&self, tasks: &Tasks, error: &anyhow::Error) {
        self.stop.get_or_init(|| Stop::of(error));
        tasks.failed(Kind::Boot, format!("{error:#}"));
    }

    /// The reason that [`ProbeResponder::fail`] has remembered.
    pub fn stop_reason(&self) -> Option<Stop> {
        self.stop.get().copied().flatten()
    }

    /// Saves a changed identity, and then shows it to peers. Must not be called concurrently.
    pub async fn change(
        &self,
        directory: &LockedDirectory,
        change: impl FnOnce(&mut Identity),
    ) -> anyhow::Result<()> {
        let mut identity = self.identity();
        change(&mut identity);
        directory.save(&identity).await?;
        *self.identity.write() = identity;
        Ok(())
    }

    /// The response to a probe by anyone.
    pub fn probe(&self) -> wire::ProbeResponse {
        let identity = self.identity.read();
        let founding = identity.founding.as_ref();
        let holds_data = self.is_rejoining || identity.restored_ids_from.is_some();
        wire::ProbeResponse {
            az: identity.az.clone(),
            nonce: identity.nonce.clone(),
            cluster: founding.map(|f| f.cluster.clone()).unwrap_or_default(),
            founders: founding.into_iter().flat_map(|f| &f.founders).map(to_wire).collect(),
            cluster_version_max: self.cluster_version_max,
            durability: self.durability.to_string(),
            node: identity.node().unwrap_or_default().0,
            successors: identity.successors.iter().map(Into::into).collect(),
            is_opening: !self.witness.is_open(),
            shared_settings: self.settings.clone().into(),
            remembered: None,
            is_duplicate: false,
            padding: Default::default(),
            impairment: String::new(),
            now_ms: 0,
            holds_data: holds_data && founding.is_none(),
            is_restored: founding.is_some_and(|f| f.is_restored),
            name: self.address.as_ref().map(|it| it.name.clone()).unwrap_or_default(),
            removed: identity.removed.iter().map(|node| node.0).collect(),
        }
    }

    /// The response to a probe. A member of the cluster and this node also compare what they
    /// remember of each other.
    #[boxed]
    pub async fn respond(&self, request: wire::ProbeRequest) -> wire::ProbeResponse {
        let mut response = self.probe();
        if request.cluster.is_empty() || request.cluster != response.cluster {
            return response;
        }
        if request.to == response.node {
            response.is_opening |= self.witness.judge(request.remembered).is_err();
        }
        let caller = NodeId(request.node);
        response.is_duplicate = self.witness.sees_another(caller, request.start).await;
        response.remembered = self.witness.remembered(caller);
        response
    }
}

fn to_wire(founder: &Founder) -> wire::Founder {
    wire::Founder { node: founder.node.0, az: founder.az.clone(), nonce: founder.nonce.clone() }
}

/// `me` as a member of the cluster that `response` describes. It has an id only if that cluster
/// names its nonce.
pub(super) fn within(me: &Identity, response: &wire::ProbeResponse) -> Identity {
    let founder = |f: &wire::Founder| Founder {
        node: NodeId(f.node),
        az: f.az.clone(),
        nonce: f.nonce.clone(),
    };
    let founding = Founding {
        cluster: response.cluster.clone(),
        is_restored: response.is_restored,
        founders: response.founders.iter().map(founder).collect(),
    };
    let successors = response.successors.iter().map(Into::into).collect();
    let removed = response.removed.iter().copied().map(NodeId).collect();
    Identity { founding: Some(founding), successors, removed, ..me.clone() }
}
