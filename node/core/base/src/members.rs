//! The members of the cluster: the id, name, AZ and addresses of every node.
//!
//! Invariants: a node id stands for one data directory and is never used again; every node learns
//! the same successors in the same order, because they are committed in the metadata log. Only the
//! nodes that a recovery gave up may know others, and no survivor learns from them. Must not know
//! which nodes are alive.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tristream_proto::domain::NodeId;
use tristream_proto::domain::admissions::{Admission, has_further_recovery};
use tristream_proto::wire;

/// Node ids stay below this number. Each node that joins uses one.
pub const NODE_IDS_MAX: u64 = 4_096;
/// The most nodes that a cluster can have at a time.
pub const NODES_MAX: usize = 48;

/// A node and its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its name, which passes to its successor. The first node of a zone is named after the zone.
    pub name: String,
    /// Its availability zone.
    pub az: String,
    /// host:port of gRPC, for peers and native clients.
    pub peer: String,
    /// host:port of the Kinesis and admin API.
    pub kinesis: String,
}

/// A node that was admitted after the founding. Stored in the metadata and in `identity.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Successor {
    /// Its id.
    pub node: NodeId,
    /// Its availability zone.
    pub az: String,
    /// The nonce of its data directory.
    pub nonce: String,
    /// The lost node whose name and replicas it takes over. `None` for an additional node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<NodeId>,
    /// `None` if it is named after its zone, because the settings of every node have that address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<Address>,
}

/// The name and the addresses with which a node has joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    /// See [`Member::name`].
    pub name: String,
    /// See [`Member::peer`].
    pub peer: String,
    /// See [`Member::kinesis`].
    pub kinesis: String,
}

impl Successor {
    /// See [`Member::name`].
    pub fn name(&self) -> &str {
        self.address.as_ref().map_or(&self.az, |address| &address.name)
    }
}

impl From<Address> for wire::NamedAddress {
    fn from(Address { name, peer, kinesis }: Address) -> Self {
        wire::NamedAddress { name, peer, kinesis }
    }
}

impl From<wire::NamedAddress> for Address {
    fn from(wire::NamedAddress { name, peer, kinesis }: wire::NamedAddress) -> Self {
        Address { name, peer, kinesis }
    }
}

impl From<&Successor> for wire::Successor {
    fn from(successor: &Successor) -> Self {
        let Successor { node, az, nonce, replaces, address } = successor.clone();
        let replaces = replaces.unwrap_or_default().0;
        let address = address.map(Into::into);
        wire::Successor { node: node.0, az, nonce, replaces, address }
    }
}

impl From<&wire::Successor> for Successor {
    fn from(successor: &wire::Successor) -> Self {
        let wire::Successor { node, az, nonce, replaces, address } = successor.clone();
        let replaces = (replaces != 0).then_some(NodeId(replaces));
        Successor { node: NodeId(node), az, nonce, replaces, address: address.map(Into::into) }
    }
}

/// Checks the name of an additional node, which is also used for a directory and in commands.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let begins_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_well && name.len() <= 63 && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a valid node name: use up to 63 letters, digits, `-`, `_` and `.`, beginning with a letter \
         or a digit"
    ))
}

/// `node` and the nodes that took its place one after the other. `successors` are in the order of
/// their admission.
pub fn succession<'a>(
    successors: impl IntoIterator<Item = &'a Successor>,
    node: NodeId,
) -> impl Iterator<Item = NodeId> {
    let mut newest = node;
    let later = successors.into_iter().filter_map(move |successor| {
        if successor.replaces != Some(newest) {
            return None;
        }
        newest = successor.node;
        Some(newest)
    });
    std::iter::once(node).chain(later)
}

/// `successors` in the form in which histories are compared.
pub fn admissions(successors: &[Successor]) -> Vec<Admission> {
    let admission = |it: &Successor| Admission {
        node: it.node,
        nonce: it.nonce.clone(),
        replaces: it.replaces,
    };
    successors.iter().map(admission).collect()
}

/// The nodes of the cluster at one time, and which of them this one is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Name of the cluster, made when it was founded.
    pub cluster: String,
    /// This node.
    pub me: NodeId,
    /// The current nodes: the founders in the order of their zones, then the additional ones in the
    /// order of their admission. A successor has the place of the node that it replaced.
    pub members: Vec<Member>,
    /// The nodes that were replaced or removed.
    pub former: Vec<Member>,
    /// The nodes that joined after the founding, in the order of their admission.
    pub successors: Vec<Successor>,
    /// The nodes that were removed without a successor.
    pub removed: Vec<NodeId>,
    /// The addresses in this node's settings. They override those with which nodes have joined.
    pub configured: Vec<Address>,
}

impl Members {
    /// The node of this id, even if it was replaced or removed.
    pub fn get(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().chain(&self.former).find(|member| member.node == node)
    }

    /// The current node of this name.
    pub fn named(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// How messages name a node.
    pub fn name_of(&self, node: NodeId) -> String {
        self.get(node).map_or_else(|| format!("node {node}"), |member| member.name.clone())
    }

    /// Whether both nodes are known to be in the same zone.
    pub fn share_zone(&self, one: NodeId, other: NodeId) -> bool {
        self.get(one).zip(self.get(other)).is_some_and(|(one, other)| one.az == other.az)
    }

    /// The zones, in the order of their names.
    pub fn zones(&self) -> BTreeSet<&str> {
        self.members.iter().map(|member| member.az.as_str()).collect()
    }

    /// Whether most zones have a node that `counts`. Without that, no group has a quorum.
    pub fn has_most_zones(&self, counts: impl Fn(&Member) -> bool) -> bool {
        let has_one = |zone: &&&str| self.members.iter().any(|it| it.az == **zone && counts(it));
        let zones = self.zones();
        2 * zones.iter().filter(has_one).count() > zones.len()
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

    /// The newest successor of `node`, or `node` itself if it was not replaced.
    pub fn in_place_of(&self, node: NodeId) -> NodeId {
        succession(&self.successors, node).last().unwrap_or(node)
    }

    /// Whether `node` was replaced or removed.
    pub fn is_gone(&self, node: NodeId) -> bool {
        self.former.iter().any(|member| member.node == node)
    }

    /// Whether `node` joined after the founding.
    pub fn is_successor(&self, node: NodeId) -> bool {
        self.successors.iter().any(|successor| successor.node == node)
    }

    /// Whether a node was ever added. Until then every node holds every group.
    pub fn has_grown(&self) -> bool {
        self.successors.iter().any(|successor| successor.replaces.is_none())
    }

    /// The member that `successor` would be.
    pub fn member_for(&self, successor: &Successor) -> Member {
        let name = successor.name().to_owned();
        let configured = self.configured.iter().find(|address| address.name == name);
        let joined = configured.or(successor.address.as_ref());
        let former = || self.get(successor.replaces?).map(|it| (&it.peer, &it.kinesis));
        let addresses = joined.map(|it| (&it.peer, &it.kinesis)).or_else(former);
        let (peer, kinesis) = addresses.map(|(a, b)| (a.clone(), b.clone())).unwrap_or_default();
        Member { node: successor.node, name, az: successor.az.clone(), peer, kinesis }
    }

    /// Takes over the admissions and removals that are new. Both lists begin with the cluster's
    /// first one.
    pub fn learn(&mut self, successors: &[Successor], removed: &[NodeId]) {
        for successor in successors.iter().skip(self.successors.len()) {
            let new = self.member_for(successor);
            match self.members.iter_mut().find(|it| Some(it.node) == successor.replaces) {
                Some(place) => self.former.push(std::mem::replace(place, new)),
                None => self.members.push(new),
            }
            self.successors.push(successor.clone());
        }
        for &node in removed.iter().skip(self.removed.len()) {
            self.former.extend(self.members.extract_if(.., |member| member.node == node));
            self.removed.push(node);
        }
    }

    /// Takes over the `unknown` admissions of a recovery that has ended this node's history. The
    /// node is gone afterward, even if the survivors have never heard of it.
    fn give_up(&mut self, unknown: &[Successor]) {
        self.learn(&[&self.successors, unknown].concat(), &[]);
        if !self.is_gone(self.me) {
            self.learn(&[], &[&self.removed[..], &[self.me]].concat());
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
    pub fn of(count: u64) -> Roster {
        let member = |id| Member {
            node: NodeId(id),
            name: format!("az-{id}"),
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

    /// The receiver wakes when a node was admitted or removed.
    pub fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.0.subscribe()
    }

    /// See [`Members::learn`].
    pub fn learn(&self, successors: &[Successor], removed: &[NodeId]) {
        self.0.send_if_modified(|members| {
            let is_news = successors.len() > members.successors.len()
                || removed.len() > members.removed.len();
            if is_news {
                Arc::make_mut(members).learn(successors, removed);
            }
            is_news
        });
    }

    /// The same, from the response of a node of this cluster. The nodes that a recovery gave up may
    /// have admitted and removed others without the survivors' knowledge. Where the lists differ,
    /// those of the recovered cluster hold.
    pub fn learn_from(&self, response: &wire::ProbeResponse) {
        let successors: Vec<Successor> = response.successors.iter().map(Into::into).collect();
        let members = self.now();
        let own = admissions(&members.successors);
        let theirs = admissions(&successors);
        if has_further_recovery(&own, &theirs) {
            return;
        }
        let shared = own.iter().zip(&theirs).take_while(|(own, theirs)| own == theirs).count();
        if shared == own.len().min(theirs.len()) {
            self.learn(&successors, &Vec::from_iter(response.removed.iter().copied().map(NodeId)));
        } else if has_further_recovery(&theirs, &own) {
            self.0.send_modify(|members| Arc::make_mut(members).give_up(&successors[shared..]));
        }
    }
}

type Make<T> = Box<dyn Fn(&Member) -> Option<T> + Send + Sync>;

/// One value for each peer, made when it is first needed. A replaced peer keeps its value, because
/// groups go on addressing it until its replica has moved.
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
        if node == members.me {
            return None;
        }
        let value = (self.make)(members.get(node)?)?;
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
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn successor(node: u64, replaces: u64) -> Successor {
        let node = NodeId(node);
        let replaces = Some(NodeId(replaces));
        let az = String::new();
        let nonce = node.to_string();
        Successor { node, az, nonce, replaces, address: None }
    }

    #[test]
    fn successors_take_the_place_and_the_addresses_of_lost_nodes() {
        let roster = Roster::of(3);
        let addresses = PerPeer::new(&roster, |member| Some(member.peer.clone()));
        assert_eq!(addresses.get(NodeId(4)), None);
        let all = [successor(4, 2), successor(5, 3), successor(6, 4)];
        roster.learn(&all[..1], &[]);
        roster.learn(&all, &[]);
        // A peer that lags takes nothing back.
        roster.learn(&all[..2], &[]);
        let members = roster.now();
        assert_eq!(members.ids(), [1, 5, 6].map(NodeId));
        assert_eq!([1, 2, 3, 4].map(|id| members.in_place_of(NodeId(id)).0), [1, 6, 5, 6]);
        let current: Vec<_> = addresses.iter().map(|(node, at)| (node.0, at.as_str())).collect();
        assert_eq!(current, [(6, "az-2:1"), (5, "az-3:1")]);
        assert!(addresses.get(NodeId(4)).is_some());
        assert!(addresses.get(NodeId(1)).is_none());
    }

    /// The roster of `me` after the nodes at these places were replaced. The first id is `step`
    /// above the newest.
    fn replaced(members: &Members, me: NodeId, places: &[usize], step: u64) -> Roster {
        let mut members = Members { me, ..members.clone() };
        let first = members.ids()[2].0 + step;
        for (node, place) in (first..).zip(places) {
            let new = successor(node, members.members[*place].node.0);
            members.learn(&[&members.successors[..], &[new]].concat(), &[]);
        }
        Roster::new(members)
    }

    fn response(members: &Members) -> wire::ProbeResponse {
        let successors = members.successors.iter().map(Into::into).collect();
        let removed = members.removed.iter().map(|node| node.0).collect();
        wire::ProbeResponse { successors, removed, ..Default::default() }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(59), failure_persistence: None, ..Default::default() })]

        #[test]
        fn a_recovery_prevails_over_whatever_the_lost_nodes_did_alone(
            known in prop::collection::vec(0..3usize, 0..3),
            unheard in prop::collection::vec(0..3usize, 0..6),
            has_removed_survivor: bool,
            place in 0..3usize,
        ) {
            let before = replaced(&Roster::of(3).now(), NodeId(1), &known, 1).now();
            let survivor = before.members[2].node;
            let recovered = replaced(&before, survivor, &[0, 1], 16);
            let lost = replaced(&before, survivor, &unheard, 1);
            lost.learn(&[], &Vec::from_iter(has_removed_survivor.then_some(survivor)));

            let expected = recovered.now();
            recovered.learn_from(&response(&lost.now()));
            prop_assert_eq!(recovered.now(), expected.clone());

            let ids = lost.now().ids();
            let me = ids[place % ids.len()];
            let returned = Roster::new(Members { me, ..Members::clone(&lost.now()) });
            returned.learn_from(&response(&expected));
            prop_assert!(me == survivor || returned.now().is_gone(me));
        }
    }
}
