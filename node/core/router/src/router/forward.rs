//! Forwards requests to other nodes: one hop, each with a deadline.
//!
//! Owns the distinction between "never sent" and "may have taken effect". Invariant: a call that
//! changes something and cannot be repeated fails with `Retry` only when the request certainly
//! reached no handler, or the handler said that it had no effect. Must not know which node should
//! be asked.
//!
//! A call that serves one feature lives with that feature, and uses [`once`] or [`repeatable`].

mod put_stream;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Request, Response, Status, TimeoutExpired};
use tristream_base::members::{Member, PerPeer};
use tristream_base::net::Peers;
use tristream_base::tasks::{self, Tasks};
use tristream_boxed::boxed;
use tristream_proto::domain::limits::GRPC_MESSAGE_BYTES_MAX;
use tristream_proto::domain::{GroupId, InvalidSequenceNumber, MapVersion, NodeId, SequenceNumber};
use tristream_proto::wire;
use tristream_proto::wire::peer_client::PeerClient;
use tristream_proto::wire::refusal::Kind;
use tristream_proto::wire::tristream_client::TristreamClient;
use tristream_state::metadata::Outcome;

use self::put_stream::{PutStream, Turn};
use super::put_answer::PutAnswer;
use super::put_batches::{self, PutBatches, Target, WasSent};
use super::retry::AttemptError;
use crate::Error;

/// The leader gets a deadline that is this much earlier than this node's. Its response, which may
/// say that the request had no effect, then arrives before this node times out and must report an
/// unknown outcome.
const ANSWER_SLACK: Duration = Duration::from_millis(50);
/// A put waits at least this long for its response, even past its deadline. Otherwise an attempt
/// that begins just before the deadline would time out before it is refused, and report an unknown
/// outcome although nothing was stored.
const ANSWER_TIME_MIN: Duration = Duration::from_millis(250);

/// Calls to the other nodes.
#[derive(Clone)]
pub struct Forward {
    peers: Peers,
    /// The name of each node, for errors.
    zones: Arc<PerPeer<String>>,
    batches: PutBatches,
    streams: Arc<PerPeer<Arc<PutStream>>>,
    tasks: Tasks,
}

impl Forward {
    pub(crate) fn new(peers: Peers, tasks: Tasks) -> Forward {
        let zones = Arc::new(PerPeer::new(peers.roster(), |member| Some(member.name.clone())));

        let members = peers.roster().now();
        let channels = peers.clone();
        let streams =
            Arc::new(PerPeer::new(peers.roster(), move |&Member { node: to, .. }: &Member| {
                let cluster = members.cluster.clone();
                let hello =
                    wire::Hello { cluster, node: members.me.0, to: to.0, ..Default::default() };
                Some(Arc::new(PutStream::new(peer_client(channels.requests(to)?), hello)))
            }));

        Forward { peers, zones, batches: PutBatches::default(), streams, tasks }
    }

    /// Sends a put to the leader of its shard. Small puts for the same shard may share a request.
    pub(crate) async fn put(
        &self,
        node: NodeId,
        put: wire::PutRequest,
        left: Duration,
    ) -> Result<PutAnswer, AttemptError> {
        if !put_batches::is_shared(&put, left) {
            return self.send_alone(node, put, left).await;
        }

        let until = Instant::now() + left;
        let (ticket, to_send) = self.batches.join(node, put.clone(), left);
        if let Some(target) = to_send {
            // The task runs to completion, because a stopping node still answers the requests that
            // it has accepted.
            self.tasks.spawn_to_end(tasks::Kind::Helper, self.clone().send_batches(target));
        }

        match ticket.wait().await {
            Ok(Some(answer)) => answer,
            // The put has had no effect, and cannot share a request.
            Ok(None) => {
                let left = until.saturating_duration_since(Instant::now());
                self.send_alone(node, put, left).await
            }
            Err(sent) => Err(self.unanswered(node, sent)),
        }
    }

    /// Sends a put in a request of its own. It is boxed to keep the future of `put` small.
    #[boxed]
    async fn send_alone(
        &self,
        node: NodeId,
        put: wire::PutRequest,
        left: Duration,
    ) -> Result<PutAnswer, AttemptError> {
        self.put_within(node, put, left, left.max(ANSWER_TIME_MIN)).await
    }

    /// Sends a put as a separate RPC. The leader gets the time that is `left` from the put's
    /// arrival on, and its response must come within `wait`.
    pub(crate) async fn put_within(
        &self,
        node: NodeId,
        mut put: wire::PutRequest,
        left: Duration,
        wait: Duration,
    ) -> Result<PutAnswer, AttemptError> {
        let sent = Sent::of(node, &put);
        let mut client = self.tristream(node)?;
        put.deadline_ms = leader_deadline_ms(left);
        sent.answer(once(self.zone(node), client.put(bounded(put, wait)), wait).await?)
    }

    /// The error of a put without a response. Only one that was never sent may be retried.
    fn unanswered(&self, node: NodeId, WasSent(was_sent): WasSent) -> AttemptError {
        let why =
            format!("{} does not respond (timed out, or the connection broke)", self.zone(node));
        if was_sent { AttemptError::Final(Error::Unknown(why)) } else { AttemptError::retry(why) }
    }

    /// Sends the puts that wait for a shard, one batch after the other, until none is left.
    async fn send_batches(self, target: Target) {
        while let Some(mut batch) = self.batches.next(&target) {
            let request = std::mem::take(&mut batch.request);
            let left = batch.until.saturating_duration_since(Instant::now());
            let turn = self.streams.get(target.node).and_then(|stream| stream.turn(&self.tasks));
            let answer = self.send(target.node, turn, request, left).await;

            // One invalid put must not fail the others of its batch.
            let may_be_one_put = matches!(answer, Err(AttemptError::Final(Error::Invalid(_))));
            batch.answer(&answer, may_be_one_put);
        }
    }

    /// Sends one request, on the shared gRPC stream if there is a `turn`, and otherwise as a
    /// separate RPC.
    async fn send(
        &self,
        node: NodeId,
        turn: Option<Turn<'_>>,
        put: wire::PutRequest,
        left: Duration,
    ) -> Result<PutAnswer, AttemptError> {
        let Some(turn) = turn else { return self.send_alone(node, put, left).await };

        let sent = Sent::of(node, &put);
        let response = turn.put(put, Instant::now() + left).await;
        sent.answer(response.map_err(|was_sent| self.unanswered(node, was_sent))?)
    }

    /// Sends a metadata command (JSON) to the metadata leader. Returns its log index and outcome.
    pub(crate) async fn propose_metadata(
        &self,
        node: NodeId,
        command: Bytes,
        left: Duration,
    ) -> Result<(u64, Outcome), AttemptError> {
        let mut client = self.peer(node)?;
        let deadline_ms = leader_deadline_ms(left);
        let request = wire::ProposeMetadataRequest { command, deadline_ms };
        let answer =
            once(self.zone(node), client.propose_metadata(bounded(request, left)), left).await?;
        refused(answer.refusal)?;
        match serde_json::from_slice(&answer.outcome) {
            Ok(outcome) => Ok((answer.index, outcome)),
            Err(error) => Err(AttemptError::Final(Error::Unknown(format!("node {node}: {error}")))),
        }
    }

    /// Asks the leader of a group for a read barrier. Changes nothing, so it may be repeated after
    /// any failure.
    pub(crate) async fn read_barrier(
        &self,
        node: NodeId,
        group: GroupId,
        left: Duration,
    ) -> Result<wire::ReadBarrierResponse, AttemptError> {
        // Use the control connection. On the one for requests, a barrier would wait behind
        // forwarded puts and reads.
        let mut client = peer_client(self.peers.control(node).ok_or_else(|| no_member(node))?);
        let request = wire::ReadBarrierRequest { group: group.0 };
        let answer =
            repeatable(self.zone(node), client.read_barrier(bounded(request, left)), left).await?;
        match answer.refusal {
            None => Ok(answer),
            Some(refusal) => {
                Err(AttemptError::Retry { leader: leader_in(&refusal), why: refusal.message })
            }
        }
    }

    /// Asks a node who it is.
    pub(crate) async fn probe(
        &self,
        node: NodeId,
        az: String,
        left: Duration,
    ) -> Result<wire::ProbeResponse, AttemptError> {
        let mut client = self.peer(node)?;
        let request = wire::ProbeRequest { az, ..Default::default() };
        repeatable(self.zone(node), client.probe(bounded(request, left)), left).await
    }

    /// Asks a node for the state of its security settings.
    pub(crate) async fn posture(
        &self,
        node: NodeId,
        request: wire::GetPostureRequest,
        left: Duration,
    ) -> Result<wire::Posture, AttemptError> {
        let mut client = self.peer(node)?;
        repeatable(self.zone(node), client.get_posture(bounded(request, left)), left).await
    }

    /// Asks a node for the cluster's status as that node sees it.
    pub(crate) async fn cluster_status(
        &self,
        node: NodeId,
        left: Duration,
    ) -> Result<wire::ClusterStatusResponse, AttemptError> {
        let mut client = self.tristream(node)?;
        let asked = client.cluster_status(bounded(wire::ClusterStatusRequest::default(), left));
        repeatable(self.zone(node), asked, left).await
    }

    /// All connections to the other nodes.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// How errors name a node.
    pub fn zone(&self, node: NodeId) -> &str {
        self.zones.get(node).map_or("a node", String::as_str)
    }

    fn tristream(&self, node: NodeId) -> Result<TristreamClient<Channel>, AttemptError> {
        Ok(TristreamClient::new(self.channel(node)?)
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX))
    }

    /// A client of the service that a node offers to the others.
    pub fn peer(&self, node: NodeId) -> Result<PeerClient<Channel>, AttemptError> {
        self.channel(node).map(peer_client)
    }

    /// The connection for requests to a node.
    pub fn channel(&self, node: NodeId) -> Result<Channel, AttemptError> {
        self.peers.requests(node).ok_or_else(|| no_member(node))
    }
}

/// What it takes to understand the response to a put.
struct Sent {
    node: NodeId,
    count: usize,
    routed_by: MapVersion,
}

impl Sent {
    fn of(node: NodeId, put: &wire::PutRequest) -> Sent {
        Sent { node, count: put.records.len(), routed_by: MapVersion(put.map_version) }
    }

    fn answer(self, response: wire::PutResponse) -> Result<PutAnswer, AttemptError> {
        let Sent { node, count, routed_by } = self;
        if let Some(refusal) = &response.refusal
            && refusal.kind() == Kind::StaleMap
        {
            return Ok(moved(refusal, routed_by));
        }
        refused(response.refusal.clone())?;

        // The leader gives a count only if its quota had no room for all records.
        let stored = match response.stored {
            0 => count,
            part => count.min(part as usize),
        };
        let numbers = numbers(&response, stored);
        let unknown = |error| AttemptError::Final(Error::Unknown(format!("node {node}: {error}")));
        numbers.map(PutAnswer::Stored).map_err(unknown)
    }
}

fn no_member(node: NodeId) -> AttemptError {
    AttemptError::retry(format!("node {node} is not a cluster member"))
}

/// A client of the service for peers, with our limits on messages.
pub fn peer_client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX)
}

/// The sequence numbers of an answer, one per record.
fn numbers(
    answer: &wire::PutResponse,
    count: usize,
) -> Result<Vec<SequenceNumber>, InvalidSequenceNumber> {
    // Consecutive numbers are sent as the first one alone.
    if answer.sequence_numbers.is_empty() {
        let first: SequenceNumber = answer.first_sequence_number.parse()?;
        let number = |i| SequenceNumber { counter: first.counter + i, ..first };
        return Ok((0..count as u64).map(number).collect());
    }

    let numbers: Vec<SequenceNumber> =
        answer.sequence_numbers.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
    if numbers.len() != count {
        return Err(InvalidSequenceNumber(format!(
            "{} numbers for {count} records",
            numbers.len()
        )));
    }
    Ok(numbers)
}

/// Converts the refusal of a peer that has another shard map. The result always names a version
/// after `routed_by`, because the put would otherwise be routed in the same way again.
fn moved(refusal: &wire::Refusal, routed_by: MapVersion) -> PutAnswer {
    PutAnswer::Moved(MapVersion(refusal.map_version.max(routed_by.0 + 1)))
}

/// A request that the peer abandons after `left`.
pub fn bounded<T>(message: T, left: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(left);
    request
}

/// The time that the leader gets: see `ANSWER_SLACK`.
pub fn leader_deadline_ms(left: Duration) -> u32 {
    let share = left - ANSWER_SLACK.min(left / 4);
    // Send at least 1 ms, because 0 tells the leader to use its default deadline.
    u32::try_from(share.as_millis()).unwrap_or(u32::MAX).max(1)
}

/// Awaits an RPC that is not idempotent. It may be retried only if it certainly reached no handler.
pub async fn once<T>(
    zone: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
    left: Duration,
) -> Result<T, AttemptError> {
    match timeout(left, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) if never_handled(&status) => {
            Err(AttemptError::retry(describe_failure(zone, &status)))
        }
        Ok(Err(status)) => {
            Err(AttemptError::Final(Error::Unknown(describe_failure(zone, &status))))
        }
        Err(_) => Err(AttemptError::Final(Error::Unknown(silent(zone)))),
    }
}

/// Awaits an idempotent RPC, which may be retried after any failure.
pub async fn repeatable<T>(
    zone: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
    left: Duration,
) -> Result<T, AttemptError> {
    match timeout(left, call).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(AttemptError::retry(describe_failure(zone, &status))),
        Err(_) => Err(AttemptError::retry(silent(zone))),
    }
}

/// Describes a failed RPC. A status without a source error came from the peer, and any other from
/// the transport.
pub(crate) fn describe_failure(zone: &str, status: &Status) -> String {
    let Some(mut cause) = status.source() else { return format!("{zone}: {}", status.message()) };
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }

    if cause.is::<TimeoutExpired>() {
        return silent(zone);
    }

    let text = cause.to_string();
    let text = text.split(" (os error").next().unwrap_or_default().to_lowercase();
    format!("{zone} does not respond ({text})")
}

pub(crate) fn silent(zone: &str) -> String {
    format!("{zone} does not respond (timed out)")
}

/// Whether the request certainly reached no handler. Only two cases prove it: no connection could
/// be opened, or the peer's gRPC router answered that it has no such method. Everything else (a
/// reset, a lost connection, a timeout, a cancelled stream) may come after the handler began.
fn never_handled(status: &Status) -> bool {
    let mut cause = status.source();
    if cause.is_none() {
        return status.code() == Code::Unimplemented;
    }

    while let Some(error) = cause {
        if error.is::<ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

/// What a peer's refusal means for further attempts.
pub fn refused(refusal: Option<wire::Refusal>) -> Result<(), AttemptError> {
    let Some(refusal) = refusal else { return Ok(()) };
    let leader = leader_in(&refusal);
    let why = refusal.message;
    Err(match Kind::try_from(refusal.kind).unwrap_or_default() {
        Kind::NotLeader => AttemptError::Retry { leader, why },
        // One of the two nodes has yet to apply the newest metadata, which takes milliseconds. (A
        // put waits for the newer map: see `moved`.)
        Kind::StreamNotFound | Kind::StaleMap => AttemptError::retry(why),
        Kind::Unavailable => AttemptError::retry(why),
        Kind::Throttled => AttemptError::Final(Error::Throttled(why)),
        Kind::StorageFull => AttemptError::Final(Error::StorageFull(why)),
        Kind::KeyRefused => AttemptError::Final(Error::KeyRefused(why)),
        Kind::Invalid | Kind::Denied => AttemptError::Final(Error::Invalid(why)),
        // Apart from `Unknown`, these refusals are not expected for a forwarded call, so it is not
        // safe to retry.
        Kind::Unknown
        | Kind::Unspecified
        | Kind::AlreadyExists
        | Kind::NotActive
        | Kind::LimitExceeded => AttemptError::Final(Error::Unknown(why)),
    })
}

/// Like `refused`, for an idempotent call: every refusal except `KeyRefused` may be retried.
pub fn refused_repeatable(refusal: Option<&wire::Refusal>) -> Result<(), AttemptError> {
    let Some(refusal) = refusal else { return Ok(()) };
    if refusal.kind() == Kind::KeyRefused {
        return Err(AttemptError::Final(Error::KeyRefused(refusal.message.clone())));
    }
    Err(AttemptError::Retry { leader: leader_in(refusal), why: refusal.message.clone() })
}

/// The leader that a refusal names. On the wire, 0 means none.
fn leader_in(refusal: &wire::Refusal) -> Option<NodeId> {
    (refusal.leader != 0).then_some(NodeId(refusal.leader))
}

#[cfg(test)]
mod tests;
