//! openraft's network: sends entries over shared streams to each peer, and heartbeats and votes
//! over other streams (`peer_stream`). Leadership transfers and snapshots (`checkpoints`) use
//! separate calls.
//!
//! Invariants: an AppendEntries request without entries never waits behind large messages; a group
//! has at most one session to a peer, so that its entries arrive in the order in which they were
//! sent. (openraft sends heartbeats through `stream_append` too. A session for each would end the
//! session that carries the entries.) Must not know what is in an entry.

mod append_stream;
mod checkpoints;
mod pipeline;
mod retry_backlog;
mod transport;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use tonic::transport::Channel;
use tristream_log::{Entry, EntryId};
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::raft_client::RaftClient;

use crate::convert;
use crate::replication::ballots::Ballot;
use crate::snapshot::SnapshotOf;
use crate::types::{RaftVote, Types};
use append_stream::{AppendStream, Retry};
use transport::Link;

pub(crate) use transport::Transport;

type RpcError = RPCError<Types>;

/// The minimum timeout of an AppendEntries request without entries. The first one of a term waits
/// until the peer has synced its vote.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The longest timeout of a vote or a leadership transfer. openraft asks for its election timeout,
/// which may be endless.
const VOTE_TIMEOUT_MAX: Duration = Duration::from_secs(5);

fn unreachable(why: impl std::fmt::Display) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(why)))
}

/// A peer's response to a request for entries.
pub(crate) struct Fetched {
    /// The entries that are intact there, as many as fit into one response.
    pub(crate) entries: Vec<Entry>,
    /// The ids of all entries that its log has, intact or not.
    pub(crate) ids: Vec<EntryId>,
    /// The newest entry that it knows to be committed.
    pub(crate) committed: Option<EntryId>,
}

/// Makes connections of one group.
pub(crate) struct Factory {
    pub(crate) transport: Arc<Transport>,
    pub(crate) group: GroupId,
}

/// One group's connection to one peer.
pub(crate) struct Connection {
    transport: Arc<Transport>,
    group: GroupId,
    to: NodeId,
    /// Set for the entries of a shard's group, whose retries are paced by `retry_backlog` instead
    /// of openraft.
    retry: Option<Retry>,
    /// How many attempts to send a snapshot have run out of time.
    snapshot_timeouts: u32,
}

impl RaftNetworkFactory<Types> for Factory {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &()) -> Connection {
        let retry = (!self.group.is_meta()).then(Retry::default);
        Connection { retry, ..Connection::new(self.transport.clone(), self.group, NodeId(target)) }
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &()) -> Connection {
        Connection::new(self.transport.clone(), self.group, NodeId(target))
    }

    async fn new_snapshot_client(&mut self, target: u64, _node: &()) -> Connection {
        Connection::new(self.transport.clone(), self.group, NodeId(target))
    }
}

impl Connection {
    pub(crate) fn new(transport: Arc<Transport>, group: GroupId, to: NodeId) -> Connection {
        Connection { transport, group, to, retry: None, snapshot_timeouts: 0 }
    }

    /// Asks whether `to` would vote for this node. Changes no vote and no log there.
    pub(crate) async fn ask_pre_vote(
        &self,
        request: &VoteRequest<Types>,
        deadline: Duration,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.ask_vote(request, true, deadline).await
    }

    /// Uses a stream once the peer has responded to a pulse. A separate call costs more, and HTTP/2
    /// closes a connection on which many calls are canceled, as they are once a quorum has
    /// responded.
    async fn ask_vote(
        &self,
        request: &VoteRequest<Types>,
        is_pre_vote: bool,
        deadline: Duration,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.transport.ballots.record(self.group, Ballot::of(request, is_pre_vote));

        let message = self.vote_message(request);
        let peer = self.transport.liveness.get(self.to);
        let response = if peer.is_some_and(|peer| peer.was_ever_reached()) {
            let (vote, pre_vote) =
                if is_pre_vote { (None, Some(message)) } else { (Some(message), None) };
            let frame =
                wire::ReplicateFrame { group: self.group.0, vote, pre_vote, ..Default::default() };
            let response = tokio::time::timeout(deadline, self.link()?.votes.ask(frame)).await;
            let response = response.map_err(unreachable)?.map_err(unreachable)?;
            response.voted.ok_or_else(|| unreachable(&response.message))?
        } else if is_pre_vote {
            call(deadline, self.client()?.pre_vote(message)).await?
        } else {
            call(deadline, self.client()?.vote(message)).await?
        };
        convert::from_wire_vote_response(&response).map_err(unreachable)
    }

    /// Asks whether `to` would take over leadership, and has the log as far as `needed`. Changes no
    /// vote and no log there.
    pub(crate) async fn ask_take_over(
        &self,
        needed: Option<EntryId>,
        deadline: Duration,
    ) -> Result<bool, RpcError> {
        let message = wire::GroupTransfer {
            group: self.group.0,
            to: self.to.0,
            last: needed.map(|id| convert::to_wire_id(&convert::log_id(id))),
            cluster: self.transport.cluster.clone(),
            only_asks: true,
            ..Default::default()
        };
        let mut client = self.client()?;
        Ok(call(deadline, client.transfer_leader(message)).await?.accepted)
    }

    fn link(&self) -> Result<&Link, RpcError> {
        let link = self.transport.peers.get(self.to);
        link.ok_or_else(|| unreachable(format_args!("node {} is not a cluster member", self.to)))
    }

    fn client(&self) -> Result<RaftClient<Channel>, RpcError> {
        Ok(RaftClient::new(self.link()?.control.clone()))
    }

    /// Sends an AppendEntries request without entries over the stream for heartbeats.
    async fn probe(
        &self,
        request: AppendEntriesRequest<Types>,
        deadline: Duration,
    ) -> Result<AppendResult<Types>, RpcError> {
        let link = self.link()?;
        let before = link.acknowledgments.before(self.group, &request.vote);
        let append = convert::to_wire_append(request);
        let asked = link.heartbeats.ask(wire::ReplicateFrame {
            group: self.group.0,
            append: Some(append),
            ..Default::default()
        });
        let response = match tokio::time::timeout(deadline, asked).await {
            Ok(response) => response.map_err(unreachable)?,
            Err(_) => return Err(unreachable("the request timed out")),
        };
        let response = convert::from_wire_appended(&response).map_err(unreachable)?;
        link.acknowledgments.check_response(before, response).map_err(unreachable)
    }

    /// Fetches these entries, as far as `to` has them. Uses the `bulk` connection.
    pub(crate) async fn fetch_entries(
        &self,
        indexes: &[u64],
        deadline: Duration,
    ) -> Result<Fetched, RpcError> {
        let message = wire::GroupIndexes {
            group: self.group.0,
            cluster: self.transport.cluster.clone(),
            indexes: indexes.to_vec(),
        };
        let mut client = self.bulk_client()?;
        let response = call(deadline, client.fetch_entries(message)).await?;
        let id = |id: &wire::LogId| convert::entry_id(&convert::from_wire_id(id));
        let committed = response.committed.as_ref().map(id);
        let ids = response.ids.iter().map(id).collect();
        let entries = response.entries.into_iter().map(convert::from_wire_log_entry);
        let entries = entries.collect::<std::io::Result<_>>().map_err(unreachable)?;
        Ok(Fetched { entries, ids, committed })
    }

    fn vote_message(&self, request: &VoteRequest<Types>) -> wire::GroupVote {
        wire::GroupVote {
            group: self.group.0,
            vote: Some(convert::to_wire_vote(&request.vote)),
            last: request.last_log_id.as_ref().map(convert::to_wire_id),
            leadership_transfer: request.leadership_transfer_from.is_some(),
            cluster: self.transport.cluster.clone(),
            node: self.transport.me.0,
            to: self.to.0,
        }
    }
}

/// A call with a deadline; any failure means that the peer cannot be reached.
async fn call<T>(
    deadline: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, RpcError> {
    match tokio::time::timeout(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(unreachable(status)),
        Err(_) => Err(unreachable("the request timed out")),
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = crate::snapshot::State;

    fn backoff(&self) -> Option<Backoff> {
        self.retry.as_ref().map(|_| Backoff::new(std::iter::repeat(Duration::from_millis(1))))
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RpcError> {
        self.probe(request, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let deadline = option.hard_ttl().max(PROBE_TIMEOUT_MIN);
            let stream = AppendStream::new(self, input, deadline);
            let responses = futures::stream::unfold(Some(stream), |stream| async move {
                let mut stream = stream?;
                let next = stream.next().await?;
                // The stream ends with its first error.
                let goes_on = matches!(next, Ok(Ok(_)));
                Some((next, goes_on.then_some(stream)))
            });
            Ok(Box::pin(responses) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.ask_vote(&request, false, option.hard_ttl().min(VOTE_TIMEOUT_MAX)).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.ask_pre_vote(&request, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let fail =
            |why: String| StreamingError::Unreachable(Unreachable::new(&AnyError::error(why)));
        let sent = self.send_snapshot(vote, snapshot, option.hard_ttl());
        tokio::select! {
            sent = sent => sent.map_err(|error| fail(error.to_string())),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let term = request.from_leader().leader_id().term;
        let successor = NodeId(*request.to_node_id());
        self.transport.ballots.record(self.group, Ballot::of_transfer(term, successor));

        let message = wire::GroupTransfer {
            group: self.group.0,
            from: Some(convert::to_wire_vote(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(convert::to_wire_id),
            cluster: self.transport.cluster.clone(),
            only_asks: false,
        };
        let mut client = self.client()?;
        let response =
            call(option.hard_ttl().min(VOTE_TIMEOUT_MAX), client.transfer_leader(message)).await?;
        if response.accepted { Ok(Ok(())) } else { Err(unreachable("the peer refused leadership")) }
    }
}

#[cfg(test)]
mod tests;
