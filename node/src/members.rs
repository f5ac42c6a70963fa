//! The members of the cluster: the id, AZ and addresses of every node.
//!
//! Invariants: a node id stands for one data directory and is never used again; every node learns the same successors
//! in the same order, because they are committed in the metadata log. Must not know which nodes are alive.

use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tristream_proto::domain::NodeId;
use tristream_proto::wire;

/// Node ids stay below this number. Each replacement uses one.
pub const NODE_IDS_MAX: u64 = 4_096;

/// A node and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its availability zone.
    pub az: String,
    /// host:port of gRPC, for peers and native clients.
    pub peer: String,
    /// host:port of the Kinesis and admin API.
    pub kinesis: String,
}

/// A node that was admitted in place of a lost one. Stored in the metadata and in `identity.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// Its id.
    pub node: NodeId,
    /// Its availability zone.
    pub az: String,
    /// The nonce of its data directory.
    pub nonce: String,
    /// The node whose replicas and addresses it takes over.
    pub replaces: NodeId,
}

impl From<&Successor> for wire::Successor {
    fn from(Successor { node, az, nonce, replaces }: &Successor) -> Self {
        wire::Successor { node: node.0, az: az.clone(), nonce: nonce.clone(), replaces: replaces.0 }
    }
}

impl From<&wire::Successor> for Successor {
    fn from(wire::Successor { node, az, nonce, replaces }: &wire::Successor) -> Self {
        let (node, replaces) = (NodeId(*node), NodeId(*replaces));
        Successor { node, az: az.clone(), nonce: nonce.clone(), replaces }
    }
}

/// `node` and the nodes that took its place one after the other. `successors` are in the order of their admission.
pub fn succession<'a>(
    successors: impl IntoIterator<Item = &'a Successor>,
    node: NodeId,
) -> impl Iterator<Item = NodeId> {
    let mut newest = node;
    let later = successors.into_iter().filter_map(move |successor| {
        newest = Some(successor.node).filter(|_| successor.replaces == newest)?;
        Some(newest)
    });
    std::iter::once(node).chain(later)
}

/// The nodes of the cluster at one time, and which of them this one is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Name of the cluster, made when it was founded.
    pub cluster: String,
    /// This node.
    pub me: NodeId,
    /// The current nodes, in the order of their zones.
    pub members: Vec<Member>,
    /// The nodes that were replaced, each with its successor, in the order in which that happened.
    pub replaced: Vec<(Member, Successor)>,
}

impl Members {
    /// The node of this id, even if it was replaced.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        let replaced = self.replaced.iter().map(|(member, _)| member);
        self.members.iter().chain(replaced).find(|member| member.node == node)
    }

    /// The current nodes except this one.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.node != self.me)
    }

    /// The ids of the current nodes, rising.
    pub fn ids(&self) -> Vec<NodeId> {
        let mut ids: Vec<NodeId> = self.members.iter().map(|member| member.node).collect();
        ids.sort_unstable();
        ids
    }

    /// The nodes that joined after the founding, in the order of their admission.
    pub fn successors(&self) -> impl Iterator<Item = &Successor> {
        self.replaced.iter().map(|(_, successor)| successor)
    }

    /// The newest successor of `node`, or `node` itself if it was not replaced.
    pub fn in_place_of(&self, node: NodeId) -> NodeId {
        succession(self.successors(), node).last().unwrap_or(node)
    }

    /// Whether a successor has taken the place of `node`.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.successors().any(|successor| successor.replaces == node)
    }

    /// Whether `node` joined after the founding.
    pub fn is_successor(&self, node: NodeId) -> bool {
        self.successors().any(|successor| successor.node == node)
    }

    /// Takes over the successors that are new. `all` begins with the cluster's first one.
    pub fn learn(&mut self, all: &[Successor]) {
        for successor in all.iter().skip(self.replaced.len()) {
            let place = self.members.iter_mut().find(|member| member.node == successor.replaces);
            let Some(place) = place else { return };
            self.replaced.push((place.clone(), successor.clone()));
            place.node = successor.node;
        }
    }
}

/// The newest members that this node knows of. Clones are handles.
#[derive(Clone, Debug, Default)]
pub struct Roster(Arc<watch::Sender<Arc<Members>>>);

impl Roster {
    /// Begins with these members.
    pub fn new(members: Members) -> Roster {
        Roster(Arc::new(watch::channel(Arc::new(members)).0))
    }

    /// The nodes 1 to `count`, as node 1 sees them.
    #[cfg(test)]
    pub(crate) fn of(count: u64) -> Roster {
        let member = |id| Member {
            node: NodeId(id),
            az: format!("az-{id}"),
            peer: format!("az-{id}:1"),
            kinesis: String::new(),
        };
        let members = (1..=count).map(member).collect();
        Roster::new(Members { me: NodeId(1), members, ..Members::default() })
    }

    /// The members now.
    pub fn now(&self) -> Arc<Members> {
        self.0.borrow().clone()
    }

    /// The receiver wakes when a node was replaced.
    pub fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.0.subscribe()
    }

    /// See [`Members::learn`].
    pub fn learn(&self, all: &[Successor]) {
        self.0.send_if_modified(|members| {
            let is_news = all.len() > members.replaced.len();
            if is_news {
                Arc::make_mut(members).learn(all);
            }
            is_news
        });
    }
}

type Make<T> = Box<dyn Fn(&Member) -> Option<T> + Send + Sync>;

/// One value for each peer, made when it is first needed. A replaced peer keeps its value, because groups go on
/// addressing it until its replica has moved.
pub struct PerPeer<T> {
    roster: Roster,
    by_id: Box<[OnceLock<Box<T>>]>,
    make: Make<T>,
}

impl<T> PerPeer<T> {
    /// Makes the values of the peers in `roster` with `make`.
    pub fn new(
        roster: &Roster,
        make: impl Fn(&Member) -> Option<T> + Send + Sync + 'static,
    ) -> PerPeer<T> {
        let by_id = (0..NODE_IDS_MAX).map(|_| OnceLock::new()).collect();
        PerPeer { roster: roster.clone(), by_id, make: Box::new(make) }
    }

    /// The value of a peer. `None` for this node, and for a node that it has not heard of yet.
    pub fn get(&self, node: NodeId) -> Option<&T> {
        let slot = self.by_id.get(usize::try_from(node.0).ok()?)?;
        if let Some(value) = slot.get() {
            return Some(value);
        }
        let members = self.roster.now();
        let value = (self.make)(members.get(node).filter(|_| node != members.me)?)?;
        Some(slot.get_or_init(|| Box::new(value)))
    }

    /// The current peers with their values.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &T)> {
        let members = self.roster.now();
        (0..members.members.len()).filter_map(move |at| {
            let node = Some(members.members[at].node).filter(|node| *node != members.me)?;
            Some((node, self.get(node)?))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn successor(node: u64, replaces: u64) -> Successor {
        let (node, replaces) = (NodeId(node), NodeId(replaces));
        Successor { node, az: String::new(), nonce: node.to_string(), replaces }
    }

    #[test]
    fn successors_take_the_place_and_the_addresses_of_lost_nodes() {
        let roster = Roster::of(3);
        let addresses = PerPeer::new(&roster, |member| Some(member.peer.clone()));
        assert_eq!(addresses.get(NodeId(4)), None);
        let all = [successor(4, 2), successor(5, 3), successor(6, 4)];
        roster.learn(&all[..1]);
        roster.learn(&all);
        // A peer that lags takes nothing back.
        roster.learn(&all[..2]);
        let members = roster.now();
        assert_eq!(members.ids(), [1, 5, 6].map(NodeId));
        assert_eq!([1, 2, 3, 4].map(|id| members.in_place_of(NodeId(id)).0), [1, 6, 5, 6]);
        let current: Vec<_> = addresses.iter().map(|(node, at)| (node.0, at.as_str())).collect();
        assert_eq!(current, [(6, "az-2:1"), (5, "az-3:1")]);
        assert!(addresses.get(NodeId(4)).is_some() && addresses.get(NodeId(1)).is_none());
    }
}
