//! Serves the requests of peers to the groups of this node: replicated entries, heartbeats, votes,
//! leader transfers, snapshots, and entries for the repair of a peer's log.
//!
//! Invariants: a request of another cluster, or entries and votes that are meant for another node,
//! never reach a group; for a group that is not open here the response is "unreachable", and
//! nothing changes. Must not know tonic's services:
//! `rpc` calls this module.

mod sessions;

use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tristream_base::net::{Mismatch, Peers, older_release};
use tristream_base::planted;
use tristream_base::tasks::Kind;
use tristream_boxed::boxed;
use tristream_proto::domain::{GroupId, NodeId};
use tristream_proto::wire;

use crate::elections::pre_vote;
use crate::group::replica;
use crate::groups::Groups;
use crate::health::pulse;
use crate::repair::checkpoint_recovery;
use crate::replication::ballots::{Ballot, Decision};
use crate::replication::peer_stream::{FORMAT, NO_SESSION};
use crate::replication::pieces;
use crate::snapshot::{SnapshotMetaOf, SnapshotOf, State};
use crate::{convert, health, repair};
use sessions::Sessions;

/// How many responses of one stream, of all its sessions, may wait to be sent.
const RESPONSES_WAITING_MAX: usize = 256;

/// How many heartbeats of one stream are processed concurrently. Further ones wait in the
/// connection.
const HEARTBEATS_AT_ONCE_MAX: usize = 1_024;

/// The frames of a peer's stream.
pub trait Frames:
    Stream<Item = Result<wire::ReplicateFrame, Status>> + Send + Unpin + 'static
{
}
impl<T> Frames for T where
    T: Stream<Item = Result<wire::ReplicateFrame, Status>> + Send + Unpin + 'static
{
}

type Responses = mpsc::Sender<Result<wire::ReplicateAnswer, Status>>;

/// Serves peers from the groups of this node. Clones are handles.
#[derive(Clone)]
pub struct Inbound {
    groups: Groups,
    cluster: String,
}

impl Inbound {
    /// Serves `groups` to peers of `cluster`.
    pub fn new(groups: Groups, cluster: String) -> Inbound {
        Inbound { groups, cluster }
    }

    /// The channels to the other nodes.
    pub fn peers(&self) -> &Peers {
        self.groups.peers()
    }

    /// Serves one peer's stream of entries until it ends.
    pub async fn replicate(
        &self,
        mut frames: impl Frames,
    ) -> Result<ReceiverStream<Result<wire::ReplicateAnswer, Status>>, Status> {
        let (responses, out) = mpsc::channel(RESPONSES_WAITING_MAX);
        let inbound = self.clone();
        self.groups.tasks().spawn(Kind::Connection, async move {
            let Some(hello) = inbound.accept_hello(&mut frames, &responses).await else { return };
            inbound.report_held(NodeId(hello.node), &responses);
            let mut sessions = Sessions::new(inbound, responses);
            while let Some(Ok(frame)) = frames.next().await {
                sessions.take(frame).await;
            }
        });
        Ok(ReceiverStream::new(out))
    }

    /// Serves one peer's stream of heartbeats (AppendEntries requests without entries), of pulses
    /// or of votes until it ends.
    pub async fn beat(
        &self,
        mut frames: impl Frames,
    ) -> Result<ReceiverStream<Result<wire::ReplicateAnswer, Status>>, Status> {
        let (responses, out) = mpsc::channel(RESPONSES_WAITING_MAX);
        let inbound = self.clone();
        self.groups.tasks().spawn(Kind::Connection, async move {
            let Some(hello) = inbound.accept_hello(&mut frames, &responses).await else { return };
            // A group that waits for its disk must not delay the responses of the others.
            let mut asked = FuturesUnordered::new();
            loop {
                tokio::select! {
                    biased;
                    Some(response) = asked.next() => {
                        // Fails when the peer has closed the stream.
                        let _ = responses.send(Ok(response)).await;
                    }
                    frame = frames.next(), if asked.len() < HEARTBEATS_AT_ONCE_MAX => match frame {
                        Some(Ok(frame)) => {
                            inbound.groups.liveness().called(NodeId(hello.node));
                            asked.push(inbound.handle_beat(NodeId(hello.node), frame));
                        }
                        _ => break,
                    },
                }
            }
            drop((asked, frames, responses));
            pulse::check_for_death(&inbound.groups, NodeId(hello.node)).await;
        });
        Ok(ReceiverStream::new(out))
    }

    async fn handle_beat(
        &self,
        from: NodeId,
        frame: wire::ReplicateFrame,
    ) -> wire::ReplicateAnswer {
        let group = frame.group;
        let session = frame.session;
        let voted = |response| wire::AppendAnswer { voted: Some(response), ..Default::default() };
        let response = match frame {
            wire::ReplicateFrame { pulse: Some(pulse), .. } => Ok(self.handle_pulse(from, pulse)),
            wire::ReplicateFrame { test_link_to: 1.., .. } => {
                Ok(Box::pin(health::driver::time_for_peer(&self.groups, &frame)).await)
            }
            wire::ReplicateFrame { asks_for_sample: true, .. } => {
                Ok(self.sample(GroupId(group), from).await)
            }
            wire::ReplicateFrame { vote: Some(vote), .. } => self.vote(vote).await.map(voted),
            wire::ReplicateFrame { pre_vote: Some(vote), .. } => {
                self.pre_vote(vote).await.map(voted)
            }
            wire::ReplicateFrame { append, .. } => {
                self.append(group, append.unwrap_or_default()).await
            }
        };
        self.response(
            group,
            session,
            response.unwrap_or_else(|status| unreachable_response(status.message())),
        )
    }

    fn handle_pulse(&self, from: NodeId, pulse: wire::Pulse) -> wire::AppendAnswer {
        let liveness = self.groups.liveness();
        let changed = |id| self.groups.events().changed(id);
        let claims_version = liveness.get(from).map(|peer| peer.record_pulse(pulse, changed));
        let reaches = liveness.monitor.machine().reaches(Instant::now());

        wire::AppendAnswer {
            claims_version,
            mark: self.groups.mark(),
            drained_ms: self.groups.drained_for().as_millis() as u64,
            reaches,
            gives_way: self.groups.is_slow(),
            is_out_of_service: liveness.outage().is_some(),
            ..Default::default()
        }
    }

    /// This replica's part in a read barrier. The response is empty if it cannot take part.
    async fn sample(&self, group: GroupId, partner: NodeId) -> wire::AppendAnswer {
        let Some(replica) = self.groups.replica(group) else {
            return wire::AppendAnswer::default();
        };
        replica.sample(partner).await.map(Into::into).unwrap_or_default()
    }

    async fn append(
        &self,
        group: u64,
        request: wire::AppendRequest,
    ) -> Result<wire::AppendAnswer, Status> {
        let request = convert::from_wire_append(request).map_err(bad)?;
        let appended = self.group(group)?.append(request).await.map_err(Status::unavailable)?;
        Ok(convert::to_wire_appended(&appended))
    }

    /// Builds a response. Each one also tells the peer whether this node's disk is nearly full.
    fn response(
        &self,
        group: u64,
        session: u64,
        append: wire::AppendAnswer,
    ) -> wire::ReplicateAnswer {
        wire::ReplicateAnswer {
            group,
            session,
            append: Some(append),
            storage_full: self.groups.room().is_low(),
            storage_short: self.groups.room().is_short(),
            ..Default::default()
        }
    }

    /// Arranges to tell `leader` over this stream which of its entries are in memory here, if the
    /// durability level needs that.
    fn report_held(&self, leader: NodeId, responses: &Responses) {
        let responses = responses.downgrade();
        let room = self.groups.room().clone();
        let report = move |group: GroupId, id| {
            let response = wire::ReplicateAnswer {
                group: group.0,
                session: NO_SESSION,
                storage_full: room.is_low(),
                held: Some(convert::to_wire_id(&convert::log_id(id))),
                ..Default::default()
            };
            // Without room on the stream, the response that follows the sync tells the leader.
            if let Some(responses) = responses.upgrade() {
                let _ = responses.try_send(Ok(response));
            }
        };
        self.groups.ack_tracker().report_to(leader, Box::new(report));
    }

    /// Reads the Hello with which a stream begins. `None`: the peer was refused.
    async fn accept_hello(
        &self,
        frames: &mut impl Frames,
        responses: &Responses,
    ) -> Option<wire::Hello> {
        let refused = match frames.next().await {
            Some(Ok(wire::ReplicateFrame { hello: Some(hello), .. })) => {
                match self.check_hello(&hello) {
                    Ok(()) => {
                        self.groups.liveness().called(NodeId(hello.node));
                        return Some(hello);
                    }
                    Err(status) => status,
                }
            }
            _ => Status::invalid_argument("no Hello"),
        };
        tracing::warn!(status = %refused, "refused a stream");
        // Fails when the peer has closed the stream.
        let _ = responses.send(Err(refused)).await;
        None
    }

    fn check_hello(&self, hello: &wire::Hello) -> Result<(), Status> {
        self.check_cluster(&hello.cluster)?;
        self.check_addressee(hello.to)?;
        if self.groups.transport().roster.now().is_gone(NodeId(hello.node)) {
            let why = format!("node {} was replaced or removed", hello.node);
            return Err(Status::failed_precondition(why));
        }
        if hello.format != FORMAT {
            let why = format!("replication format {} is not supported by this node", hello.format);
            return Err(Status::failed_precondition(why));
        }
        Ok(())
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), Status> {
        if cluster != self.cluster {
            let why = format!("this node belongs to cluster {}, not {cluster}", self.cluster);
            return Err(Status::failed_precondition(why));
        }
        Ok(())
    }

    /// A node that responded in place of another would count twice in a quorum.
    fn check_addressee(&self, to: u64) -> Result<(), Status> {
        let me = self.groups.me();
        if to != me.0 && !planted!(AddresseeUnchecked) {
            let why = format!(
                "this is node {me}, not node {to}: the sender has a wrong address in its settings"
            );
            return Err(Status::failed_precondition(why));
        }
        Ok(())
    }

    /// A node to which this one refuses to connect must not lead it.
    fn check_candidate(&self, node: NodeId) -> Result<(), Status> {
        if self.peers().mismatch(node) == Some(Mismatch::OlderRelease) {
            return Err(Status::failed_precondition(older_release::advice("the candidate")));
        }
        Ok(())
    }

    fn group(&self, id: u64) -> Result<std::sync::Arc<dyn replica::Replica>, Status> {
        let group = self.groups.replica(GroupId(id));
        let awake = group.filter(|group| group.wake());
        awake.ok_or_else(|| Status::not_found(format!("group {id} is not open here")))
    }

    /// Handles a candidate's RequestVote.
    #[boxed]
    pub async fn vote(&self, message: wire::GroupVote) -> Result<wire::VoteAnswer, Status> {
        self.check_cluster(&message.cluster)?;
        self.check_addressee(message.to)?;
        self.check_candidate(NodeId(message.node))?;
        self.groups.liveness().called(NodeId(message.node));
        let request = convert::from_wire_vote_request(&message).map_err(bad)?;
        let group = self.group(message.group)?;
        // A leader that has restarted sends an ordinary RequestVote. openraft would always reject
        // that, because its lease never expires in a group without timers.
        let ignores_lease =
            message.leadership_transfer || pre_vote::has_lost_leader(&self.groups, &*group);
        let asked = request.vote;
        let ballot = Ballot::of(&request, false);
        let mut response = group.vote(request, ignores_lease).await.map_err(Status::unavailable)?;
        if planted!(ResumedLeadership) && response.vote.leader_id() == asked.leader_id() {
            response.vote = asked;
            response.vote_granted = true;
        }

        let decision = if response.vote_granted { Decision::Granted } else { Decision::Refused };
        let ballot = ballot.decided(decision, response.last_log_id);
        self.groups.transport().ballots.record(GroupId(message.group), ballot);
        Ok(convert::to_wire_vote_response(&response))
    }

    /// Handles a pre-vote request: whether the sender would get this node's vote. Changes no vote
    /// and no log.
    #[boxed]
    pub async fn pre_vote(&self, message: wire::GroupVote) -> Result<wire::VoteAnswer, Status> {
        self.check_cluster(&message.cluster)?;
        self.check_addressee(message.to)?;
        self.check_candidate(NodeId(message.node))?;
        self.groups.liveness().called(NodeId(message.node));
        let request = convert::from_wire_vote_request(&message).map_err(bad)?;
        let group = self.group(message.group)?;
        let response =
            pre_vote::handle_pre_vote(&self.groups, GroupId(message.group), group, request)
                .await
                .map_err(Status::unavailable)?;
        Ok(convert::to_wire_vote_response(&response))
    }

    /// Leadership transfer: a leader asks this node to take over its group, or (`only_asks`)
    /// whether it would.
    #[boxed]
    pub async fn transfer_leader(
        &self,
        message: wire::GroupTransfer,
    ) -> Result<wire::TransferAnswer, Status> {
        self.check_cluster(&message.cluster)?;
        if message.only_asks {
            let needed = message.last.as_ref().map(convert::from_wire_id);
            let needed = needed.as_ref().map(convert::entry_id);
            let avoids_leading =
                self.groups.avoids_leading() || self.groups.should_not_lead(GroupId(message.group));
            let accepted = self.group(message.group)?.may_take_over(needed) && !avoids_leading;
            return Ok(wire::TransferAnswer { accepted });
        }
        let from = convert::required_vote(message.from.as_ref()).map_err(bad)?;
        let last = message.last.as_ref().map(convert::from_wire_id);
        let request = replica::transfer_request(from, message.to, last);
        let group = self.group(message.group)?;
        let accepted = group.take_over(request).await.map_err(Status::unavailable)?;
        Ok(wire::TransferAnswer { accepted })
    }
}

impl Inbound {
    /// Installs a leader's snapshot: the leader has purged entries that this replica lacks.
    #[boxed]
    pub async fn install_snapshot(
        &self,
        message: wire::GroupSnapshot,
    ) -> Result<wire::SnapshotAnswer, Status> {
        self.check_cluster(&message.cluster)?;
        self.check_addressee(message.to)?;
        let vote = convert::required_vote(message.vote.as_ref()).map_err(bad)?;
        let last = message.last.as_ref().map(convert::from_wire_id);
        let last = last.ok_or_else(|| Status::invalid_argument("a snapshot of no entry"))?;
        // A snapshot that cannot be read must not reach the group.
        let (last_membership, _) =
            convert::decode_checkpoint(message.state.clone()).map_err(bad)?;
        let meta = SnapshotMetaOf { last_log_id: Some(last), last_membership };
        let snapshot = SnapshotOf { meta, snapshot: State::Received(message.state) };
        let group = self.group(message.group)?;
        let vote = group.install_snapshot(vote, snapshot).await.map_err(Status::unavailable)?;
        Ok(wire::SnapshotAnswer { vote: Some(convert::to_wire_vote(&vote)) })
    }

    /// Installs a snapshot that arrives in pieces.
    pub async fn install_snapshot_in_pieces(
        &self,
        pieces: impl Stream<Item = Result<wire::GroupSnapshot, Status>> + Unpin,
    ) -> Result<wire::SnapshotAnswer, Status> {
        self.install_snapshot(pieces::join(pieces).await?).await
    }
}

impl Inbound {
    /// Sends a peer the entries that are damaged in its log, as far as they are intact here.
    #[boxed]
    pub async fn fetch_entries(
        &self,
        message: wire::GroupIndexes,
    ) -> Result<wire::GroupEntries, Status> {
        self.check_cluster(&message.cluster)?;
        if message.indexes.len() > repair::ENTRIES_MAX {
            return Err(Status::invalid_argument("too many entries requested at once"));
        }
        // Reads the log, not the group: the group may not be open here yet, because it waits for an
        // entry itself.
        let log = self.groups.log(GroupId(message.group));
        Ok(repair::serve(&log, &message.indexes).await)
    }

    /// Sends a checkpoint to a peer that cannot continue from its own log.
    #[boxed]
    async fn fetch_checkpoint(
        &self,
        message: wire::GroupPosition,
    ) -> Result<wire::GroupCheckpoint, Status> {
        self.check_cluster(&message.cluster)?;
        let id = GroupId(message.group);
        let found = match self.groups.replica(id) {
            Some(group) => group.checkpoint_for(message.index).await,
            // Without the machine, only the purge point shows what is trimmed.
            None => checkpoint_recovery::serve(&self.groups.log(id), None, message.index).await,
        };
        found.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Sends the same checkpoint in pieces.
    #[boxed]
    pub async fn fetch_checkpoint_in_pieces(
        &self,
        message: wire::GroupPosition,
    ) -> Result<BoxStream<'static, Result<wire::GroupCheckpoint, Status>>, Status> {
        Ok(pieces::split(self.fetch_checkpoint(message).await?).map(Ok).boxed())
    }
}

fn bad(error: std::io::Error) -> Status {
    Status::invalid_argument(error.to_string())
}

fn unreachable_response(why: &str) -> wire::AppendAnswer {
    wire::AppendAnswer {
        result: wire::append_answer::Result::Unreachable.into(),
        message: why.to_owned(),
        ..Default::default()
    }
}
