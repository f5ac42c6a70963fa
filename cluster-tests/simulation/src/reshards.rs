//! Carries out the events `split` and `merge`, and finds the leaders that a crash in a reshard
//! hits.
//!
//! Invariant: a request leaves the queue when the metadata shows that it has begun or cannot begin,
//! so a lost response neither drops nor repeats it. Must not know how a reshard goes on.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rand::seq::IndexedRandom;
use tokio::time::sleep;
use tristream_client::domain::{Shard, ShardId};
use tristream_state::metadata::{Stream, StreamStatus, View};

use super::board::{Board, Phase};
use super::clients::native_client;
use super::cluster::Cluster;
use super::fault::Fault;
use super::names::node_of;

const PAUSE: Duration = Duration::from_millis(20);

/// The requested reshards of the main stream, which the cluster and the [`requester`] share.
#[derive(Default)]
pub(super) struct Requests {
    pub(super) queue: VecDeque<Fault>,
    /// The parents of the first request, or none until they are chosen.
    parents: Vec<ShardId>,
}

/// What the metadata has shown so far.
#[derive(Default)]
pub(super) struct Reshards {
    /// The newest view that any node has had.
    view: Arc<View>,
    /// The first parent and child of the newest reshard of any stream. They are kept after its
    /// publication.
    pub(super) parent: Option<Shard>,
    pub(super) child: Option<Shard>,
}

/// Sends the first request again and again, until the cluster takes it from the queue.
pub(super) async fn requester(board: Arc<Board>) -> turmoil::Result {
    board.reached(Phase::Storm).await;
    let client = native_client()?;
    while board.phase() < Phase::Audit {
        let parents = board.reshards().parents.clone();
        let response = match parents[..] {
            [shard] => client.split_shard(&board.stream, shard, None).await,
            [shard, adjacent] => client.merge_shards(&board.stream, shard, adjacent).await,
            _ => Ok(()),
        };
        if let Err(error) = response {
            tracing::info!(?parents, %error, "a request to reshard failed");
        }
        sleep(PAUSE).await;
    }
    Ok(())
}

impl Cluster {
    /// Follows the metadata, and advances the queue of requests.
    pub(super) fn follow_reshards(&mut self, board: &Board) {
        if self.recovery.is_under_way() {
            // The metadata may fall back.
            self.reshards = Reshards::default();
            return;
        }
        for view in self.places.iter().filter_map(|place| place.window().view()) {
            self.reshards.learn(view);
        }
        let view = self.reshards.view.clone();
        if let Some(stream) = view.stream(&board.stream) {
            self.advance_requests(&mut board.reshards(), stream);
        }
    }

    fn advance_requests(&mut self, Requests { queue, parents }: &mut Requests, stream: &Stream) {
        let Some(request) = queue.front() else { return };
        if !parents.is_empty() && stream.all_shards().any(|shard| shard.parents == *parents) {
            tracing::info!(?request, ?parents, "a requested reshard has begun");
            self.count(&format!("fault_{}", request.kind()), 1);
        } else {
            let choices = choices(request, stream);
            if stream.status != StreamStatus::Active || choices.contains(parents) {
                return;
            }
            if let Some(chosen) = choices.choose(&mut self.random) {
                parents.clone_from(chosen);
                return;
            }
            tracing::info!(?request, "no open shards match a requested reshard");
            self.count("reshards_refused", 1);
        }
        parents.clear();
        queue.pop_front();
    }

    /// The node that leads a shard in the newest term. Without one it is the first running replica,
    /// since a new shard prefers that one as its leader.
    pub(super) fn leader_of(&self, shard: &Shard) -> Option<usize> {
        let mut holders = shard.replicas.iter().filter_map(|id| node_of(&self.reshards.view, *id));
        self.elected(shard).or_else(|| holders.find(|node| self.runs(*node)))
    }

    /// The open shards of the main stream, each with the node that leads it.
    pub(super) fn leaders(&self, board: &Board) -> Vec<(Shard, Option<usize>)> {
        let Some(stream) = self.reshards.view.stream(&board.stream) else { return Vec::new() };
        stream.map.open().map(|shard| (shard.clone(), self.elected(shard))).collect()
    }

    fn elected(&self, shard: &Shard) -> Option<usize> {
        let leaders = (0..self.places.len()).filter(|node| self.runs(*node)).filter_map(|node| {
            let replicas = self.places[node].window().replicas();
            let (_, status) = replicas.iter().find(|(group, _)| *group == shard.group)?;
            (!status.matched.is_empty()).then_some((status.term, node))
        });
        leaders.max().map(|(_, node)| node)
    }
}

impl Reshards {
    fn learn(&mut self, view: Arc<View>) {
        if view.applied <= self.view.applied {
            return;
        }
        let under_way = view.streams.values().filter_map(|stream| {
            let reshard = stream.reshards.last()?;
            Some((stream.map.get(*reshard.parents.first()?)?, reshard.children.first()?))
        });
        if let Some((parent, child)) = under_way.max_by_key(|(_, child)| child.group) {
            self.parent = Some(parent.clone());
            self.child = Some(child.clone());
        }
        self.view = view;
    }
}

/// Every list of open, adjacent parents that matches a request.
fn choices(request: &Fault, stream: &Stream) -> Vec<Vec<ShardId>> {
    let wanted = match *request {
        Fault::Split { shard } => vec![shard],
        Fault::Merge { shard, adjacent } => vec![shard, adjacent],
        _ => unreachable!("{request:?} is not a reshard"),
    };
    let open = Vec::from_iter(stream.map.by_range().iter().map(|shard| shard.id));
    let matches = |parents: &&[ShardId]| {
        parents.iter().zip(&wanted).all(|(id, index)| index.is_none_or(|it| it == id.index()))
    };
    open.windows(wanted.len()).filter(matches).map(<[_]>::to_vec).collect()
}
