//! Watches a stream's shards and leaders for a recording, by asking every node several times a second.
//!
//! Invariants: each node has one question under way, so a silent one delays no news of the others; no connection or
//! cache is shared with a client, so watching does not change where that sends. Must not know where notes go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::time::{sleep, timeout};
use tristream_proto::domain::{NodeId, StreamName};
use tristream_proto::recording::{Changes, Note, Sight};
use tristream_proto::wire::{DescribeStreamRequest, DescribeStreamResponse, NodeAddress};

use crate::connections::{Connections, Stub};
use crate::{Error, Options, StreamDescription};

/// Between a node's answer and the next question. Each shard adds a millisecond, since it makes the answer longer.
const PAUSE: Duration = Duration::from_millis(100);
/// A node that takes longer is silent.
const ANSWER_TIME: Duration = Duration::from_secs(1);

/// Watches one stream.
pub struct Onlooker {
    connections: Connections,
    stream: StreamName,
    nodes: Vec<NodeAddress>,
    questions: FuturesUnordered<BoxFuture<'static, (usize, Option<DescribeStreamResponse>)>>,
    /// The nodes whose first question is under way.
    unheard: BTreeSet<usize>,
    sights: BTreeMap<usize, Sight>,
    changes: Changes,
}

/// What came of one question.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Look {
    /// The zone of the node that was asked.
    pub zone: String,
    /// Whether it answered in time.
    pub answered: bool,
    /// What has changed since the look before.
    pub notes: Vec<Note>,
}

impl Onlooker {
    /// Learns the nodes from the first of `addresses` that knows the stream, and waits until one does.
    pub async fn connect(addresses: Vec<String>, stream: &StreamName) -> Result<Onlooker, Error> {
        let connections = Connections::new(addresses, &Options::default())?;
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
        let (questions, sights, changes) = Default::default();
        let (stream, unheard) = (stream.clone(), (0..nodes.len()).collect());
        let onlooker = Onlooker { connections, stream, nodes, questions, unheard, sights, changes };
        (0..onlooker.nodes.len()).for_each(|node| onlooker.ask_after(node, Duration::ZERO));
        Ok(onlooker)
    }

    /// The nodes that it watches.
    pub fn nodes(&self) -> &[NodeAddress] {
        &self.nodes
    }

    /// The note that comes before all others.
    pub fn watching(&self) -> Note {
        Note::Watching { zones: self.nodes.iter().map(|node| node.az.clone()).collect() }
    }

    /// Waits for the next answer of any node, or for its silence. Cancel safe.
    pub async fn look(&mut self) -> Look {
        let (at, answer) = self.questions.select_next_some().await;
        let (node, zone) = (NodeId(self.nodes[at].node), self.nodes[at].az.clone());
        let (answered, mut pause) = (answer.is_some(), PAUSE);
        self.sights.remove(&at);
        let stream = answer.and_then(|answer| StreamDescription::try_from(answer.stream?).ok());
        if let Some(StreamDescription { map, leaders, .. }) = stream {
            pause += Duration::from_millis(leaders.len() as u64);
            let leaders = map.shards().iter().zip(leaders);
            let leaders = leaders.filter_map(|(shard, leader)| Some((shard.id, leader?))).collect();
            self.sights.insert(at, Sight { node, zone: zone.clone(), map, leaders });
        }
        self.ask_after(at, pause);
        self.unheard.remove(&at);
        // Until each node has had its say, a shard may have a leader that nobody has heard yet.
        let sights = self.sights.values().filter(|_| self.unheard.is_empty());
        let notes = self.changes.notes(&sights.collect::<Vec<_>>());
        Look { zone, answered, notes }
    }

    fn ask_after(&self, node: usize, pause: Duration) {
        let answer = ask(self.connections.stub(&self.nodes[node].peer).ok(), self.stream.clone());
        self.questions.push(sleep(pause).then(move |()| answer.map(move |it| (node, it))).boxed());
    }
}

async fn ask(node: Option<Stub>, stream: StreamName) -> Option<DescribeStreamResponse> {
    let request = DescribeStreamRequest { name: stream.to_string(), map_version_min: 0 };
    let answer = timeout(ANSWER_TIME, node?.describe_stream(request)).await;
    Some(answer.ok()?.ok()?.into_inner())
}
