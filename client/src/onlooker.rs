//! Watches a stream's shards and leaders by asking every node several times a second, and describes
//! each change in a *note* for a recording.
//!
//! Invariants: each node has its own request in flight, so an unresponsive node does not delay the
//! others. No connection or cache is shared with a client, so watching does not affect its routing.
//! Must not know where notes go.

mod logs;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};
use tristream_proto::domain::{NodeId, ShardMap, StreamName};
use tristream_proto::recording::{Changes, Note, Route, Sight};
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::{
    ClusterStatusResponse, DescribeStreamRequest, DescribeStreamResponse, NodeAddress,
};

use crate::connections::{Connections, Stub};
use crate::{Access, Error, Options, StreamDescription};

/// The pause between two requests to a node. It grows by a millisecond per shard, since each
/// lengthens the response.
const PAUSE: Duration = Duration::from_millis(100);
/// A node that takes longer than this to respond counts as unresponsive.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Watches one stream.
pub struct Onlooker {
    connections: Connections,
    stream: StreamName,
    nodes: Vec<NodeAddress>,
    /// The name of each of `nodes`, as it appears in a `Look`.
    names: Vec<String>,
    /// The nodes that the last response did not list.
    unlisted: BTreeSet<usize>,
    /// Whether any response has listed more than three nodes.
    has_grown: bool,
    /// The replica moves that the last note listed.
    routes: Vec<Route>,
    questions: FuturesUnordered<BoxFuture<'static, (usize, Option<DescribeStreamResponse>)>>,
    /// The nodes whose first request is still in flight.
    unheard: BTreeSet<usize>,
    sights: BTreeMap<usize, Sight>,
    changes: Changes,
    /// The nodes that may lack replicas of the stream, each with the replica count in its last
    /// note.
    receiving: BTreeMap<usize, Option<u64>>,
}

/// The result of one request to a node.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Look {
    /// The zone of the node that was asked.
    pub zone: String,
    /// The name of the node. Until a cluster status gives the name, this is the node's zone, with
    /// its address if the zone has several nodes.
    pub name: String,
    /// Whether the node has been removed from the cluster, so that its silence means nothing.
    pub is_removed: bool,
    /// Whether it responded in time.
    pub answered: bool,
    /// Whether it reported only that it is unavailable, as it does until it has joined its cluster.
    pub is_unavailable: bool,
    /// The changes since the previous `Look`.
    pub notes: Vec<Note>,
}

impl Onlooker {
    /// Learns the nodes from the first of `addresses` that knows the stream, and waits until one
    /// does.
    pub async fn connect(addresses: Vec<String>, stream: &StreamName) -> Result<Onlooker, Error> {
        Onlooker::connect_with(addresses, stream, None).await
    }

    /// Like [`connect`](Self::connect), and also for a secured cluster if `access` is given.
    pub async fn connect_with(
        addresses: Vec<String>,
        stream: &StreamName,
        access: Option<Access>,
    ) -> Result<Onlooker, Error> {
        let connections = Connections::new(addresses, &Options::default(), access)?;
        let nodes = 'found: loop {
            let ask = |address: &String| ask(connections.stub(address).ok(), stream.clone());
            let mut asked: FuturesUnordered<_> = connections.addresses().iter().map(ask).collect();
            while let Some(answer) = asked.next().await {
                if let Some(answer) = answer.filter(|answer| !answer.nodes.is_empty()) {
                    break 'found answer.nodes;
                }
            }
            sleep(ANSWER_TIME).await;
        };
        connections.learn(&nodes);

        let stream = stream.clone();
        let unheard = (0..nodes.len()).collect();
        let receiving = (0..nodes.len()).map(|at| (at, None)).collect();
        let names = nodes.iter().map(|it| name(it, &nodes)).collect();
        let unlisted = BTreeSet::new();
        let onlooker = Onlooker {
            has_grown: nodes.len() > 3,
            routes: Vec::new(),
            connections,
            stream,
            nodes,
            names,
            unlisted,
            questions: Default::default(),
            unheard,
            sights: Default::default(),
            changes: Default::default(),
            receiving,
        };

        (0..onlooker.nodes.len()).for_each(|node| onlooker.ask_after(node, Duration::ZERO));
        Ok(onlooker)
    }

    /// The nodes that it watches.
    pub fn nodes(&self) -> &[NodeAddress] {
        &self.nodes
    }

    /// The note that lists the watched nodes. Record it before all others.
    pub fn watching(&self) -> Note {
        Note::Watching { zones: self.names.clone() }
    }

    /// The names of [`Onlooker::nodes`], as in [`Look::name`].
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Whether the cluster has had more than three nodes. If so, the caller should pass the cluster
    /// status to `take_status`, because only the status has the names of the nodes and the moves
    /// between them.
    pub fn wants_status(&self) -> bool {
        self.has_grown
    }

    /// Takes from the cluster status the names of the nodes that have had no `Look` yet, and begins
    /// to watch added nodes. Returns notes on what has changed.
    pub fn take_status(&mut self, status: ClusterStatusResponse) -> Vec<Note> {
        let known = self.nodes.len();
        let mut notes = Vec::new();
        for node in &status.nodes {
            match self.nodes.iter().position(|known| known.peer == node.peer) {
                Some(at) if self.unheard.contains(&at) => self.names[at] = node.name().to_owned(),
                Some(_) => {}
                None => {
                    let az = node.az.clone();
                    let peer = node.peer.clone();
                    let kinesis = node.kinesis.clone();
                    self.nodes.push(NodeAddress { node: node.id, az, peer, kinesis });
                    self.names.push(node.name().to_owned());
                    self.ask_after(self.nodes.len() - 1, Duration::ZERO);
                }
            }
        }
        notes.extend((self.nodes.len() > known).then(|| self.watching()));
        let routes: Vec<Route> =
            status.moves.into_iter().flat_map(|it| it.routes).map(Route::from).collect();
        if routes != self.routes {
            self.routes.clone_from(&routes);
            notes.push(Note::Moves { routes });
        }
        notes
    }

    /// Waits until any node responds or times out. Cancel safe.
    pub async fn look(&mut self) -> Look {
        let (at, answer) = self.questions.select_next_some().await;
        let zone = self.nodes[at].az.clone();
        let answered = answer.is_some();
        let mut pause = PAUSE;
        let DescribeStreamResponse { stream, nodes, refusal, .. } = answer.unwrap_or_default();
        let is_unavailable = refusal.is_some_and(|refusal| refusal.kind() == Kind::Unavailable);
        self.sights.remove(&at);
        let mut notes = Vec::new();
        let stream = stream.and_then(|stream| StreamDescription::try_from(stream).ok());
        if let Some(StreamDescription { map, leaders, .. }) = stream {
            self.learn(&nodes);
            notes = self.replacements(&nodes, &map);
            let node = NodeId(self.nodes[at].node);
            pause += Duration::from_millis(leaders.len() as u64);
            let leaders = map.shards().iter().zip(leaders);
            let leaders = leaders.filter_map(|(shard, leader)| Some((shard.id, leader?))).collect();
            self.sights.insert(at, Sight { node, zone: self.names[at].clone(), map, leaders });
        }
        self.ask_after(at, pause);
        self.unheard.remove(&at);
        // Wait for the first result of every node, because any of them may lead a shard.
        let sights =
            if self.unheard.is_empty() { self.sights.values().collect() } else { Vec::new() };
        notes.extend(self.changes.notes(&sights));
        let name = self.names[at].clone();
        let is_removed = self.unlisted.contains(&at);
        Look { zone, name, is_removed, answered, is_unavailable, notes }
    }

    /// Notes whether nodes were added, and which were removed.
    fn learn(&mut self, reported: &[NodeAddress]) {
        self.has_grown |= reported.len() > 3;
        let is_unlisted = |at: &usize| reported.iter().all(|it| it.peer != self.nodes[*at].peer);
        self.unlisted = (0..self.nodes.len()).filter(is_unlisted).collect();
    }

    /// Learns the ids of nodes that have replaced lost ones, and notes how many of the shards they
    /// have received.
    fn replacements(&mut self, reported: &[NodeAddress], map: &ShardMap) -> Vec<Note> {
        let mut notes = Vec::new();
        let of = map.shards().len() as u64;
        for (at, known) in self.nodes.iter_mut().enumerate() {
            // A node must hold every shard only if it is the sole node of its zone.
            let mut of_zone = reported.iter().filter(|it| it.az == known.az);
            let (Some(sole), None) = (of_zone.next(), of_zone.next()) else {
                let same = reported.iter().find(|it| it.peer == known.peer);
                known.node = known.node.max(same.map_or(0, |it| it.node));
                self.receiving.remove(&at);
                continue;
            };
            if sole.peer != known.peer {
                continue;
            }

            let node = sole.node;
            let zone = &known.az;
            let mut note = |has| notes.push(Note::Replicas { zone: zone.clone(), node, has, of });
            if node > known.node {
                known.node = node;
                self.receiving.insert(at, Some(0));
                note(0);
            }

            // A node that lags still reports the former id.
            if node != known.node {
                continue;
            }
            let Some(noted) = self.receiving.get_mut(&at) else { continue };
            let has = map.shards().iter().filter(|it| it.replicas.contains(&NodeId(node)));
            let has = has.count() as u64;
            let is_news = if has == of { noted.is_some() } else { Some(has) > *noted };
            if is_news {
                *noted = Some(has);
                note(has);
            }
            if has == of {
                self.receiving.remove(&at);
            }
        }
        notes
    }

    fn ask_after(&self, node: usize, pause: Duration) {
        let answer = ask(self.connections.stub(&self.nodes[node].peer).ok(), self.stream.clone());
        self.questions.push(sleep(pause).then(move |()| answer.map(move |it| (node, it))).boxed());
    }
}

fn name(node: &NodeAddress, all: &[NodeAddress]) -> String {
    match all.iter().filter(|other| other.az == node.az).count() {
        1 => node.az.clone(),
        _ => format!("{} ({})", node.az, node.peer),
    }
}

async fn ask(node: Option<Stub>, stream: StreamName) -> Option<DescribeStreamResponse> {
    let request = DescribeStreamRequest { name: stream.to_string(), ..Default::default() };
    let answer = timeout(ANSWER_TIME, node?.describe_stream(request)).await;
    Some(answer.ok()?.ok()?.into_inner())
}
