//! What follows from the storage keys that this node and its peers have.
//!
//! Invariant: this node leaves a shard to the others only while one of them has every key that the
//! shard's stream needs. Must not know how leaderships and reads are passed on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tristream_base::kms::KeyError;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire::{self, WarningKind};
use tristream_security::KeyCopy;
use tristream_state::metadata::View;

use super::StreamAdmin;
use super::encryption::{pause, with_keys};

/// How often a node that lacks a key asks the others for the IDs of theirs.
const ASK_EVERY: Duration = Duration::from_secs(1);
const WARNING: &str = "storage_key";

/// The IDs of the storage keys of each peer that responds.
type PeerKeys = BTreeMap<NodeId, Vec<String>>;

impl StreamAdmin {
    /// The IDs of this node's storage keys. The first one wraps new data keys.
    pub fn storage_key_ids(&self) -> Vec<String> {
        self.inner.keys.storage_key_ids()
    }

    /// Whether this node's storage keys may exist only on the cluster's disks.
    pub fn has_local_storage_keys(&self) -> bool {
        self.inner.keys.has_local_storage_keys()
    }

    /// Those of the `needed` storage keys that may exist only on the cluster's disks.
    #[boxed]
    pub async fn local_storage_key_ids(&self, needed: &[String]) -> Vec<String> {
        let own = self.storage_key_ids();
        let (held, missing): (Vec<_>, Vec<_>) =
            needed.iter().cloned().partition(|id| own.contains(id));

        let mut local = if self.has_local_storage_keys() { held } else { Vec::new() };
        if missing.is_empty() {
            return local;
        }

        let mut peers = self.router.postures(wire::GetPostureRequest::default()).await;
        peers.retain(|peer| peer.has_local_storage_keys);
        let is_at_peer = |id: &String| peers.iter().any(|peer| peer.storage_key_ids.contains(id));
        local.extend(missing.into_iter().filter(is_at_peer));
        local
    }

    /// Copies of the `needed` storage keys for the archive, sealed if the cluster has a secret.
    /// Those that this node lacks are taken from the `earlier` copies, if they are there.
    pub fn copy_storage_keys(
        &self,
        needed: &[String],
        earlier: &[KeyCopy],
    ) -> Result<Vec<KeyCopy>, KeyError> {
        self.inner.keys.copy_storage_keys(needed, earlier)
    }

    /// Leaves the shards whose storage key this node lacks to the replicas that have it, until the
    /// node stops.
    pub(super) async fn follow_storage_keys(&self) {
        let mut views = self.router.watch_view();
        let own = self.storage_key_ids();
        let mut has_asked = false;

        loop {
            let view = views.borrow_and_update().clone();
            let Some(missing) = view.storage_key_ids().into_iter().find(|id| !own.contains(id))
            else {
                self.router.groups().set_unserved(BTreeSet::new());
                self.router.groups().warnings().clear(WARNING);
                has_asked = false;
                pause(&mut views, None).await;
                continue;
            };

            // The node must not count as whole before it knows that nobody has the key.
            if !has_asked {
                self.warn_of_missing_key(&missing, WarningKind::MissingKey);
                has_asked = true;
            }

            let unserved = unserved(&view, &own, &self.keys_of_peers().await);
            let kind =
                if unserved.is_empty() { WarningKind::Other } else { WarningKind::MissingKey };
            self.router.groups().set_unserved(unserved);
            self.warn_of_missing_key(&missing, kind);
            pause(&mut views, Some(ASK_EVERY)).await;
        }
    }

    async fn keys_of_peers(&self) -> PeerKeys {
        let postures = self.router.postures(wire::GetPostureRequest::default()).await;
        let members = self.router.members();

        let of_member = |posture: wire::Posture| {
            let member = members.others().find(|member| member.name == posture.az)?;
            Some((member.node, posture.storage_key_ids))
        };
        postures.into_iter().filter_map(of_member).collect()
    }

    fn warn_of_missing_key(&self, id: &str, kind: WarningKind) {
        let text = format!(
            "encrypted streams need the storage key {id}, which this node lacks: add it as a line \
             to the node's file of storage keys, and restart the node"
        );
        self.router.groups().warnings().set_as(WARNING, kind, text);
    }
}

/// The shards that a node with its `own` keys cannot serve, although another replica can.
fn unserved(view: &View, own: &[String], peers: &PeerKeys) -> BTreeSet<GroupId> {
    let mut groups = BTreeSet::new();
    for stream in with_keys(view) {
        let needed = BTreeSet::from_iter(stream.settings.data_keys.storage_key_ids());
        let suffices = |keys: &[String]| needed.iter().all(|id| keys.iter().any(|key| key == id));
        if suffices(own) {
            continue;
        }

        let can_serve = |node: &NodeId| peers.get(node).is_some_and(|keys| suffices(keys));
        let shards = stream.all_shards().filter(|shard| shard.replicas.iter().any(can_serve));
        groups.extend(shards.map(|shard| shard.group));
    }
    groups
}
