//! A node's port for its peers, without the rest of the node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tristream_proto::domain::NodeId;
use tristream_proto::wire;
use tristream_proto::wire::raft_server::Raft;

use crate::Inbound;

/// What a port withholds.
#[derive(Default)]
pub(super) struct Line {
    /// Entries wait here, and new streams of entries are refused. Heartbeats and votes pass.
    pub(super) holds_entries: bool,
    /// Entries and heartbeats of these nodes wait here, and they get no votes. Pre-votes pass.
    pub(super) deaf_to: Vec<NodeId>,
    /// Responses to the entries of these nodes wait here.
    pub(super) mute_to: Vec<NodeId>,
    /// AppendEntries requests without entries, which only carry the commit index, arrive
    /// unreadable.
    pub(super) spoils_commits: bool,
    /// How long a checkpoint in pieces takes to arrive.
    pub(super) checkpoint_time: Option<std::time::Duration>,
    /// Counts the appends that have arrived.
    pub(super) appends: AtomicU64,
}

/// Passes requests on to the node that is running.
pub(super) struct PeerPort {
    pub(super) inbound: watch::Receiver<Option<Inbound>>,
    pub(super) line: watch::Receiver<Line>,
}

impl PeerPort {
    fn takes_entries(&self) -> Result<(), Status> {
        let refused = || Status::unavailable("the node takes no entries");
        (!self.line.borrow().holds_entries).then_some(()).ok_or_else(refused)
    }

    fn inbound(&self) -> Result<Inbound, Status> {
        let inbound = self.inbound.borrow().clone();
        inbound.ok_or_else(|| Status::unavailable("the node is down"))
    }

    /// The frames of a stream, each once it may pass. The first one tells `from` whose they are.
    fn frames(
        &self,
        request: Request<Streaming<wire::ReplicateFrame>>,
        from: Arc<AtomicU64>,
        passes: fn(&Line, NodeId) -> bool,
    ) -> BoxStream<'static, Result<wire::ReplicateFrame, Status>> {
        let line = self.line.clone();
        let frames = request.into_inner().then(move |mut frame| {
            if let Ok(wire::ReplicateFrame { append: Some(append), .. }) = &mut frame {
                let line = line.borrow();
                line.appends.fetch_add(1, Ordering::Relaxed);
                append.vote.take_if(|_| line.spoils_commits && append.entries.is_empty());
            }
            if let Ok(wire::ReplicateFrame { hello: Some(hello), .. }) = &frame {
                from.store(hello.node, Ordering::Relaxed);
            }
            let mut line = line.clone();
            let from = NodeId(from.load(Ordering::Relaxed));
            async move {
                let is_free = frame
                    .as_ref()
                    .is_ok_and(|frame| frame.hello.is_some() || frame.pre_vote.is_some());
                // Fails when the test is over.
                let _ = line.wait_for(|line| is_free || passes(line, from)).await;
                frame
            }
        });
        frames.boxed()
    }
}

#[tonic::async_trait]
impl Raft for PeerPort {
    type ReplicateStream = BoxStream<'static, Result<wire::ReplicateAnswer, Status>>;
    type BeatStream = ReceiverStream<Result<wire::ReplicateAnswer, Status>>;
    type FetchCheckpointInPiecesStream = BoxStream<'static, Result<wire::GroupCheckpoint, Status>>;

    async fn replicate(
        &self,
        request: Request<Streaming<wire::ReplicateFrame>>,
    ) -> Result<Response<Self::ReplicateStream>, Status> {
        self.takes_entries()?;
        let from = Arc::new(AtomicU64::new(0));
        let line = self.line.clone();
        let passes = |line: &Line, from| !line.holds_entries && !line.deaf_to.contains(&from);
        let frames = self.frames(request, from.clone(), passes);
        let responses = self.inbound()?.replicate(frames).await?.then(move |response| {
            let mut line = line.clone();
            let to = NodeId(from.load(Ordering::Relaxed));
            async move {
                // Fails when the test is over.
                let _ = line.wait_for(|line| !line.mute_to.contains(&to)).await;
                response
            }
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn beat(
        &self,
        request: Request<Streaming<wire::ReplicateFrame>>,
    ) -> Result<Response<Self::BeatStream>, Status> {
        let passes = |line: &Line, from| !line.deaf_to.contains(&from);
        let frames = self.frames(request, Arc::default(), passes);
        Ok(Response::new(self.inbound()?.beat(frames).await?))
    }

    async fn vote(
        &self,
        request: Request<wire::GroupVote>,
    ) -> Result<Response<wire::VoteAnswer>, Status> {
        let message = request.into_inner();
        if self.line.borrow().deaf_to.contains(&NodeId(message.node)) {
            return Err(Status::unavailable("the node does not hear this one"));
        }
        Ok(Response::new(self.inbound()?.vote(message).await?))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::GroupVote>,
    ) -> Result<Response<wire::VoteAnswer>, Status> {
        Ok(Response::new(self.inbound()?.pre_vote(request.into_inner()).await?))
    }

    async fn install_snapshot(
        &self,
        request: Request<wire::GroupSnapshot>,
    ) -> Result<Response<wire::SnapshotAnswer>, Status> {
        self.takes_entries()?;
        Ok(Response::new(self.inbound()?.install_snapshot(request.into_inner()).await?))
    }

    async fn fetch_entries(
        &self,
        request: Request<wire::GroupIndexes>,
    ) -> Result<Response<wire::GroupEntries>, Status> {
        Ok(Response::new(self.inbound()?.fetch_entries(request.into_inner()).await?))
    }

    async fn install_snapshot_in_pieces(
        &self,
        request: Request<Streaming<wire::GroupSnapshot>>,
    ) -> Result<Response<wire::SnapshotAnswer>, Status> {
        self.takes_entries()?;
        let time = self.line.borrow().checkpoint_time;
        if let Some(time) = time {
            tokio::time::sleep(time).await;
        }
        Ok(Response::new(self.inbound()?.install_snapshot_in_pieces(request.into_inner()).await?))
    }

    async fn fetch_checkpoint_in_pieces(
        &self,
        request: Request<wire::GroupPosition>,
    ) -> Result<Response<Self::FetchCheckpointInPiecesStream>, Status> {
        Ok(Response::new(self.inbound()?.fetch_checkpoint_in_pieces(request.into_inner()).await?))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::GroupTransfer>,
    ) -> Result<Response<wire::TransferAnswer>, Status> {
        Ok(Response::new(self.inbound()?.transfer_leader(request.into_inner()).await?))
    }
}
