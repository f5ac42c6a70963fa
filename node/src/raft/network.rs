//! openraft's network: sends entries over one stream to each peer and heartbeats over another (`peer_stream`), and asks
//! for votes, leader transfers and snapshots by single calls.
//!
//! Invariants: an append without entries never waits behind large messages; a group has at most one session to a
//! peer, so that its entries arrive in the order in which they were sent. (openraft sends heartbeats through
//! `stream_append` too. A session for each would end the session that carries the entries.) Must not know what is in
//! an entry.

mod feed;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use tonic::transport::Channel;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;
use tristream_proto::wire::raft_client::RaftClient;

use super::convert;
use super::copies::Copies;
use super::lost_memory::Acks;
use super::peer_stream::{Lane, PeerStream, Session};
use super::repair::Fetched;
use super::snapshot::SnapshotOf;
use super::types::{RaftVote, Types};
use crate::disk::FreeSpace;
use crate::log::EntryId;
use crate::members::{Member, Members};
use crate::net::Peers;
use crate::tasks::Tasks;
use crate::warnings::Warnings;
use feed::Feed;

type RpcError = RPCError<Types>;

/// The least timeout of an append without entries: the first one of a term waits until the peer has synced its vote.
const PROBE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

fn unreachable(why: impl std::fmt::Display) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&AnyError::error(why)))
}

/// The connections to all peers, shared by all groups of the node.
pub(super) struct Transport {
    cluster: String,
    me: NodeId,
    peers: BTreeMap<NodeId, Link>,
    pub(super) copies: Arc<Copies>,
}

/// The connections to one peer: `bulk` carries large messages, so that small ones on `control` need not wait.
struct Link {
    entries: PeerStream,
    heartbeats: PeerStream,
    control: Channel,
    bulk: Channel,
    acks: Acks,
}

impl Transport {
    /// Reaches no peer.
    #[cfg(test)]
    pub(super) fn nowhere() -> Transport {
        Transport {
            cluster: String::new(),
            me: NodeId(0),
            peers: BTreeMap::new(),
            copies: Arc::default(),
        }
    }

    pub(super) fn new(
        peers: &Peers,
        members: &Members,
        incarnation: u64,
        room: &FreeSpace,
        tasks: &Tasks,
    ) -> Self {
        let copies = Copies::start(members, tasks);
        let link = |member: &Member| {
            let node = member.node;
            let hello = wire::Hello {
                cluster: members.cluster.clone(),
                node: members.me.0,
                incarnation,
                format: super::peer_stream::FORMAT,
            };
            let (bulk, control) = (peers.bulk(node)?, peers.control(node)?);
            let stream = |lane, channel: &Channel| {
                let (room, copies, tasks) = (room.clone(), copies.clone(), tasks.clone());
                PeerStream::new(lane, node, channel.clone(), hello.clone(), room, copies, tasks)
            };
            let entries = stream(Lane::Entries, &bulk);
            let heartbeats = stream(Lane::Heartbeats, &control);
            let acks = Acks::new(node, &member.az);
            Some((node, Link { entries, heartbeats, control, bulk, acks }))
        };
        let peers = members.others().filter_map(link).collect();
        Transport { cluster: members.cluster.clone(), me: members.me, peers, copies }
    }

    /// How many peers have lost memory, as the groups that this node leads show. Warns of each, and forgets what the peers
    /// acked in all other groups.
    pub(super) fn lost_memories(
        &self,
        is_led: impl Fn(GroupId) -> bool,
        warnings: &Warnings,
    ) -> usize {
        self.peers.values().filter(|link| link.acks.review(&is_led, warnings)).count()
    }
}

/// Makes connections of one group.
pub(super) struct Factory {
    pub(super) transport: Arc<Transport>,
    pub(super) group: GroupId,
}

/// One group's connection to one peer.
pub(super) struct Connection {
    transport: Arc<Transport>,
    group: GroupId,
    to: NodeId,
}

impl RaftNetworkFactory<Types> for Factory {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &()) -> Connection {
        Connection::new(self.transport.clone(), self.group, NodeId(target))
    }
}

impl Connection {
    pub(super) fn new(transport: Arc<Transport>, group: GroupId, to: NodeId) -> Connection {
        Connection { transport, group, to }
    }

    /// Asks whether `to` would vote for this node. Changes nothing there.
    pub(super) async fn ask_pre_vote(
        &self,
        request: &VoteRequest<Types>,
        deadline: Duration,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let mut client = self.client()?;
        let message = self.vote_message(request);
        let answer = call(deadline, client.pre_vote(message)).await?;
        convert::from_wire_vote_answer(&answer).map_err(unreachable)
    }

    /// Asks whether `to` would take over leadership, and has the log as far as `needed`. Changes nothing there.
    pub(super) async fn ask_take_over(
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
        let link = self.transport.peers.get(&self.to);
        link.ok_or_else(|| unreachable(format_args!("node {} is not in the members", self.to)))
    }

    async fn session(&self) -> Result<Session, RpcError> {
        self.link()?.entries.session(self.group.0).await.map_err(unreachable)
    }

    fn client(&self) -> Result<RaftClient<Channel>, RpcError> {
        Ok(RaftClient::new(self.link()?.control.clone()))
    }

    /// Sends an append without entries over the stream for heartbeats.
    async fn probe(
        &self,
        request: AppendEntriesRequest<Types>,
        deadline: Duration,
    ) -> Result<StreamAppendResult<Types>, RpcError> {
        let link = self.link()?;
        let before = link.acks.before(self.group, &request.vote);
        let append = convert::to_wire_append(request);
        let asked = link.heartbeats.ask(self.group.0, append);
        let answer = match tokio::time::timeout(deadline, asked).await {
            Ok(answer) => answer.map_err(unreachable)?,
            Err(_) => return Err(unreachable("no answer in time")),
        };
        let answer = convert::from_wire_appended(&answer).map_err(unreachable)?;
        link.acks.hear(before, answer).map_err(unreachable)
    }

    /// Sends a snapshot in one message, since a state has a few megabytes at most. Uses the `bulk` connection.
    async fn send_snapshot(
        &self,
        vote: RaftVote,
        snapshot: SnapshotOf,
        deadline: Duration,
    ) -> Result<SnapshotResponse<Types>, RpcError> {
        let message = wire::GroupSnapshot {
            group: self.group.0,
            vote: Some(convert::to_wire_vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(convert::to_wire_id),
            state: snapshot.snapshot,
            cluster: self.transport.cluster.clone(),
        };
        let mut client = RaftClient::new(self.link()?.bulk.clone())
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let answer = call(deadline, client.install_snapshot(message)).await?;
        let vote = convert::required_vote(answer.vote.as_ref()).map_err(unreachable)?;
        Ok(SnapshotResponse::new(vote))
    }

    /// Fetches these entries, as far as `to` has them. Uses the `bulk` connection.
    pub(super) async fn fetch_entries(
        &self,
        indexes: &[u64],
        deadline: Duration,
    ) -> Result<Fetched, RpcError> {
        let message = wire::GroupIndexes {
            group: self.group.0,
            cluster: self.transport.cluster.clone(),
            indexes: indexes.to_vec(),
        };
        let mut client = RaftClient::new(self.link()?.bulk.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let answer = call(deadline, client.fetch_entries(message)).await?;
        let id = |id: &wire::LogId| convert::entry_id(&convert::from_wire_id(id));
        let (committed, ids) =
            (answer.committed.as_ref().map(id), answer.ids.iter().map(id).collect());
        let entries = answer.entries.into_iter().map(convert::from_wire_log_entry);
        let entries = entries.collect::<std::io::Result<_>>().map_err(unreachable)?;
        Ok(Fetched { entries, ids, committed })
    }

    /// Fetches a checkpoint of `to` that covers `index`: its last entry and the state. Uses the `bulk` connection.
    pub(super) async fn fetch_checkpoint(
        &self,
        index: u64,
        deadline: Duration,
    ) -> Result<Option<(EntryId, Bytes)>, RpcError> {
        let cluster = self.transport.cluster.clone();
        let message = wire::GroupPosition { group: self.group.0, cluster, index };
        let mut client = RaftClient::new(self.link()?.bulk.clone())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let answer = call(deadline, client.fetch_checkpoint(message)).await?;
        let last = answer.last.as_ref().map(convert::from_wire_id);
        Ok(last.map(|last| (convert::entry_id(&last), answer.state)))
    }

    fn vote_message(&self, request: &VoteRequest<Types>) -> wire::GroupVote {
        wire::GroupVote {
            group: self.group.0,
            vote: Some(convert::to_wire_vote(&request.vote)),
            last: request.last_log_id.as_ref().map(convert::to_wire_id),
            leadership_transfer: request.leadership_transfer,
            cluster: self.transport.cluster.clone(),
            node: self.transport.me.0,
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
        Err(_) => Err(unreachable("no answer in time")),
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = bytes::Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RpcError> {
        match self.probe(request, option.hard_ttl()).await? {
            Ok(_) => Ok(AppendEntriesResponse::Success),
            Err(StreamAppendError::Conflict(_)) => Ok(AppendEntriesResponse::Conflict),
            Err(StreamAppendError::HigherVote(vote)) => Ok(AppendEntriesResponse::HigherVote(vote)),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<StreamAppendResult<Types>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let deadline = option.hard_ttl().max(PROBE_TIMEOUT_MIN);
            let feed = Feed::new(self, input, deadline);
            let answers = futures::stream::unfold(Some(feed), |feed| async move {
                let mut feed = feed?;
                let next = feed.next().await?;
                // The stream ends with its first error.
                let goes_on = matches!(next, Ok(Ok(_)));
                Some((next, goes_on.then_some(feed)))
            });
            Ok(Box::pin(answers) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let mut client = self.client()?;
        let message = self.vote_message(&request);
        let answer = call(option.hard_ttl(), client.vote(message)).await?;
        convert::from_wire_vote_answer(&answer).map_err(unreachable)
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
        let message = wire::GroupTransfer {
            group: self.group.0,
            from: Some(convert::to_wire_vote(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(convert::to_wire_id),
            cluster: self.transport.cluster.clone(),
            only_asks: false,
        };
        let mut client = self.client()?;
        let answer = call(option.hard_ttl(), client.transfer_leader(message)).await?;
        match answer.accepted {
            true => Ok(Ok(())),
            false => Err(unreachable("the peer refused leadership")),
        }
    }
}

#[cfg(test)]
mod tests;
